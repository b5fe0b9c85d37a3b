"""The component that detects faults which leave the heartbeats running; see docs/protocol/health.md."""

from __future__ import annotations

from typing import Final

from logcluster.broker.health.disk_watch import DiskWatch
from logcluster.broker.health.peer_watch import PeerWatch
from logcluster.broker.metadata.pauses import TICK_MS
from logcluster.core.health.culprit import better_controller, describe
from logcluster.core.health.evidence import ROUND_MS
from logcluster.core.metadata.image import MetadataImage
from logcluster.model.ids import Endpoint
from logcluster.node.component import Component
from logcluster.node.context import NodeContext
from logcluster.node.metrics.exposition import Sink
from logcluster.node.metrics.registry import NodeMetrics
from logcluster.node.status.report import NodeWarning
from logcluster.runtime import logs
from logcluster.runtime.scope import TaskScope
from logcluster.runtime.ticks import wait_for_tick

log = logs.get_logger("health")

SLOW_DISK_ALLOWANCE_MS: Final = 5_000
"""If a node's disk is slow, those of the others may be too, and their responses wait for syncs."""


class Health(Component):
    """Gathers evidence on every node. The active controller acts on it, and so does a broker that it implicates."""

    def __init__(self, context: NodeContext) -> None:
        self._context, self._evidence, self._pauses = context, context.evidence, context.lifecycle.pauses
        self._scope = TaskScope("health", on_fault=context.on_fault)
        self._disk = DiskWatch(
            context.filesystem,
            context.logs.directory,
            disk=context.disk,
            clock=context.clock,
            pending_ms=self._pending_sync_ms,
        )
        self.peers = PeerWatch(
            context.node_id,
            cluster_id=context.config.cluster.id,
            evidence=context.evidence,
            channels=context.channels,
            clock=context.clock,
            disk_slow_ms=self._disk.slow_ms,
            has_controller=lambda: not context.lifecycle.may_be_fenced(),
        )
        self._problem = ""
        self._is_stopping = False
        self._next_round_ms = self._next_resignation_ms = 0
        context.replicas.set_stall_allowance(self._sync_allowance_ms)
        if context.quorum.raft is not None:
            context.quorum.raft.allowance_ms = self._sync_allowance_ms

    async def start(self) -> None:
        self._pauses.tick()
        self._scope.spawn(self._run(), name="watch")

    def end_waits(self) -> None:
        self._is_stopping = True  # a node that probes after it has closed its port would look faulty

    async def close(self) -> None:
        await self._scope.close()
        self._pauses.stop()

    def health(self) -> list[str]:
        own = self._context.image().brokers.get(self._context.node_id)
        if own is None or not own.impairment or own.broker_epoch != self._context.lifecycle.broker_epoch:
            return []
        return [f"impaired: {own.impairment}"]

    def warnings(self) -> list[NodeWarning]:
        """Report the symptoms that no impaired broker accounts for."""
        impaired = [key for key, broker in self._image().brokers.items() if broker.impairment]
        rest = [one for one in self._evidence.symptoms if one.is_lasting and not any(map(one.involves, impaired))]
        problem = describe(rest, self._context.node_id)
        return (
            [NodeWarning("progress", problem, "check its disk, and the lane ports of these nodes")] if problem else []
        )

    def add_metrics(self, metrics: NodeMetrics) -> None:
        metrics.add(self._collect)

    def _collect(self, sink: Sink) -> None:
        sink.put("logcluster_disk_slow_seconds", self._disk.slow_ms() / 1000)
        for broker_id, broker in self._image().brokers.items():
            if broker.impairment:
                sink.put("logcluster_broker_impaired", 1, str(broker_id), broker.impairment)

    async def _run(self) -> None:
        while True:
            await wait_for_tick(self._context.clock, TICK_MS)
            self._pauses.tick()
            now_ms = self._context.clock.monotonic_ms()
            if not self._is_stopping and (now_ms >= self._next_round_ms or self._is_troubled()):
                self._check(now_ms)

    def _is_troubled(self) -> bool:
        lifecycle = self._context.lifecycle
        return self.peers.has_unanswered_probes() or self._evidence.has_complaints() or lifecycle.is_out_of_contact()

    def _check(self, now_ms: int) -> None:
        context, evidence, allowance_ms = self._context, self._evidence, self._pauses.allowance_ms()
        settings = context.settings.current.broker
        timeout_ms = max(settings.impairment_timeout_ms, settings.session_timeout_ms + ROUND_MS) + allowance_ms
        if now_ms >= self._next_round_ms:
            self._next_round_ms = now_ms + ROUND_MS - TICK_MS // 2
            self._disk.check(self._scope, is_any_disk_slow=any(one.is_disk for one in evidence.symptoms))
            self.peers.probe(self._addresses(), self._scope, timeout_ms=timeout_ms)
        else:
            self.peers.renew_report(now_ms)
        evidence.update(now_ms=now_ms, timeout_ms=timeout_ms)
        context.isolation.update(self.peers.links, now_ms=now_ms, timeout_ms=timeout_ms, allowance_ms=allowance_ms)
        self._log_problem()
        self._reset_stuck_links(timeout_ms)
        self._resign_if_at_fault(now_ms, timeout_ms)

    def _log_problem(self) -> None:
        own_id = self._context.node_id
        problem = describe([one for one in self._evidence.symptoms if one.is_lasting and one.source == own_id], own_id)
        if problem and problem != self._problem:
            log.warning("node_problem_found", problem=problem)
        elif self._problem and not problem:
            log.info("node_problem_ended")
        self._problem = problem

    def _reset_stuck_links(self, timeout_ms: int) -> None:
        """Only links to and from replaced brokers: elsewhere, a retry would take the same link."""
        replaced = {key for key, broker in self._image().brokers.items() if broker.impairment or broker.is_fenced}
        for node_id in self.peers.links:
            if node_id in replaced or self._context.isolation.is_isolated():
                self.peers.reset_if_stuck(node_id, timeout_ms=timeout_ms)

    def _resign_if_at_fault(self, now_ms: int, timeout_ms: int) -> None:
        quorum, own_id, symptoms = self._context.quorum, self._context.node_id, self._evidence.symptoms
        if not symptoms or now_ms < self._next_resignation_ms:
            return
        successor = better_controller(symptoms, self._image().brokers, own_id, quorum.responsive_followers())
        if successor is not None:
            self._next_resignation_ms = now_ms + timeout_ms
            log.warning("controller_resigning", evidence=describe(symptoms, own_id))
            self._scope.spawn(quorum.resign(successor), name="resign")

    def _image(self) -> MetadataImage:
        return self._context.quorum.newest_image()

    def _addresses(self) -> dict[int, Endpoint]:
        brokers = self._image().brokers.items()
        registered = {key: Endpoint(broker.host, broker.lane_port) for key, broker in brokers if broker.host}
        return {**self._context.quorum.known_voters(), **registered}

    def _pending_sync_ms(self, with_large: bool) -> int:
        flusher, raft = self._context.replicas.flusher, self._context.quorum.raft
        return max(flusher.pending_ms(with_large=with_large), 0 if raft is None else raft.pending_write_ms())

    def _sync_allowance_ms(self) -> int:
        return self._pauses.allowance_ms() + (SLOW_DISK_ALLOWANCE_MS if self._disk.slow_ms() else 0)
