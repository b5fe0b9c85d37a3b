"""The component that keeps a node's clock on the cluster time, and reports a machine whose clock is wrong."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial
from typing import Final

from logcluster.broker.cluster_clock import ClusterTimeClock
from logcluster.broker.metadata.clock_comparison import ClockComparison
from logcluster.model.errors import CorruptLog
from logcluster.model.ids import Endpoint
from logcluster.node.component import Component
from logcluster.node.context import NodeContext
from logcluster.node.metrics.registry import NodeMetrics
from logcluster.node.status.report import NodeWarning
from logcluster.runtime.clock import SystemClock, suspended_ms
from logcluster.runtime.scope import TaskScope
from logcluster.storage.checkpoints import read_checked, write_checked
from logcluster.wire.gen.logcluster.internal.v1 import controller_pb2

PEERS_MAX: Final = 6
TIME_FILE: Final = "time.json"
RECORD_INTERVAL_MS: Final = 120_000
WARNING_SKEW_MS: Final = 5_000
"""A warning fails `cluster health`, so a clock that is only slightly off does not cause one."""


def cluster_time(context: NodeContext) -> Component | None:
    """Omit the component if the node is configured to use its own clock."""
    return ClusterTimeKeeper(context, context.clock) if isinstance(context.clock, ClusterTimeClock) else None


class ClusterTimeKeeper(Component):
    """A broker first compares the clocks when it has registered, and so before it can lead a partition."""

    def __init__(self, context: NodeContext, clock: ClusterTimeClock) -> None:
        self._context, self._clock = context, clock
        self._machine_name = context.config.node.machine or context.config.listeners.public_host
        self._scope = TaskScope("cluster-time", on_fault=context.on_fault)
        self._has_compared = asyncio.Event()
        self._comparison = ClockComparison(
            clock,
            machine_name=self._machine_name,
            cluster_id=context.config.cluster.id,
            peers=self._peers,
            channels=context.channels,
            suspended_ms=suspended_ms if isinstance(clock.machine, SystemClock) else lambda: 0,
        )
        context.lifecycle.on_registered = self._establish
        if context.config.is_broker:
            self._resume()

    def _resume(self) -> None:
        """Tell the clock when this broker last ran. Without the file, it relies on the other machines alone."""
        with suppress(OSError, CorruptLog):
            content = read_checked(self._context.filesystem, self._context.logs.directory, TIME_FILE)
            if content is not None:
                self._clock.time.resume(content["time_ms"])

    async def _establish(self) -> None:
        await self._comparison.establish()
        self._has_compared.set()

    async def _record_times(self) -> None:
        """Store the time for the next start. A full or failed disk leaves an earlier time, which deletes less."""
        context, clock = self._context, self._clock
        await self._has_compared.wait()
        while True:
            if clock.time.is_established:
                content = {"time_ms": clock.now_ms()}
                write = partial(write_checked, context.filesystem, context.logs.directory, TIME_FILE, content)
                with suppress(OSError):
                    await context.disk.run(write)
            await clock.sleep_ms(RECORD_INTERVAL_MS)

    def _peers(self) -> list[Endpoint]:
        """The voters, and then brokers. The first broker of each machine comes before the second of any."""
        context = self._context
        peers = dict(context.config.voter_endpoints())
        image = context.quorum.newest_image()
        brokers = [broker for _, broker in sorted(image.brokers.items()) if not broker.is_fenced]
        first_of_machines = {broker.machine_name: broker for broker in reversed(brokers)}
        # After an outage, the others are all fenced, and their silence keeps this node from trusting itself.
        fenced = [broker for _, broker in sorted(image.brokers.items()) if broker.is_fenced and broker.host]
        for broker in (*reversed(first_of_machines.values()), *brokers, *fenced):
            peers.setdefault(broker.broker_id, Endpoint(broker.host, broker.lane_port))
        peers.pop(context.node_id, None)
        # ablation clocks-compared-at-start: []
        return list(peers.values())[:PEERS_MAX]

    def clocks(self) -> controller_pb2.NodeClocks:
        """What this node tells the peers that probe it. Only a broker's cluster time has stamped any record."""
        clock = self._clock
        is_established = clock.time.is_established and self._context.config.is_broker
        return controller_pb2.NodeClocks(
            machine=self._machine_name,
            wall_ms=clock.machine.now_ms(),
            cluster_ms=clock.now_ms() if is_established else None,
            is_confirmed=clock.time.is_confirmed,
        )

    def add_metrics(self, metrics: NodeMetrics) -> None:
        metrics.add(lambda sink: sink.put("logcluster_clock_skew_seconds", self._clock.skew_ms / 1000))

    def warnings(self) -> list[NodeWarning]:
        return [*self._skew_warnings(), *self._expiry_notices()]

    def _expiry_notices(self) -> list[NodeWarning]:
        if not self._has_compared.is_set():  # a dedicated controller expires nothing
            return []
        if self._clock.time.gap:
            reason = "no other machine has confirmed its clock since it started"
        elif self._clock.time.is_in_doubt:
            reason = "a clock is ahead of the cluster time, and no majority decides which is right"
        else:
            return []
        hint = "check the clocks of all machines, and start the nodes that are down; a single machine only needs time"
        return [NodeWarning("expiry", f"expiry and retention are postponed, because {reason}", hint, is_notice=True)]

    def _skew_warnings(self) -> list[NodeWarning]:
        skew_ms = self._clock.skew_ms
        if abs(skew_ms) <= WARNING_SKEW_MS:
            return []
        message = f"its clock is {abs(skew_ms) / 1000:.1f} s {'ahead of' if skew_ms > 0 else 'behind'} the cluster time"
        return [NodeWarning("clock", message, "synchronize the clocks of all machines with NTP")]

    async def start(self) -> None:
        context = self._context
        run = self._comparison.run(lambda: not context.config.is_broker or context.lifecycle.broker_epoch is not None)
        self._scope.spawn(run, name="compare")
        self._scope.spawn(self._record_times(), name="record")

    async def close(self) -> None:
        await self._scope.close()
