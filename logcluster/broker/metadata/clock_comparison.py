"""The task that keeps a node's cluster time right by reading the clocks of other nodes."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

import grpc

from logcluster.broker.cluster_clock import ClusterTimeClock
from logcluster.broker.metadata.controller_client import Channels
from logcluster.core.cluster_time import TOLERANCE_MS, Reading
from logcluster.model.ids import Endpoint
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.fan_out import together
from logcluster.runtime.ticks import wait_for_tick
from logcluster.wire.gen.logcluster.internal.v1 import controller_pb2, controller_pb2_grpc

log = get_logger("node")

CHECK_INTERVAL_MS: Final = 1_000
COMPARE_INTERVAL_MS: Final = 10_000
"""While nothing is in doubt. Otherwise, every check compares the clocks."""
TIMEOUT_MS: Final = 2_000
FIRST_TIMEOUT_MS: Final = 250
"""A starting broker waits no longer for a hung peer if another one has responded."""


class ClockComparison:
    """Compares a node's clock with those of its peers.

    Args:
        machine_name: the name of this node's machine.
        peers: returns the lane addresses of the nodes to ask.
        suspended_ms: returns the total time for which the machine has slept, which the monotonic clock omits.
    """

    def __init__(
        self,
        clock: ClusterTimeClock,
        *,
        machine_name: str,
        cluster_id: str,
        peers: Callable[[], Sequence[Endpoint]],
        channels: Channels,
        suspended_ms: Callable[[], int],
    ) -> None:
        self._clock = clock
        self._machine_name = machine_name
        self._request = controller_pb2.ProbeRequest(cluster_id=cluster_id)
        self._peers = peers
        self._channels = channels
        self._suspended_ms = suspended_ms
        self._slept_ms = suspended_ms()
        self._next_ms = 0
        self._is_reported = False

    async def run(self, is_member: Callable[[], bool]) -> None:
        """Work until cancelled. Nothing is compared before `is_member` is true, because the peers are not known."""
        clock = self._clock
        while True:
            await wait_for_tick(clock, CHECK_INTERVAL_MS)
            is_unsure = clock.is_skewed or clock.time.is_in_doubt or not clock.time.is_established
            if (is_unsure or clock.monotonic_ms() >= self._next_ms) and is_member():
                await self.compare()

    async def establish(self) -> None:
        """Compare the clocks for the first time, unless that has been done."""
        for timeout_ms in (FIRST_TIMEOUT_MS, TIMEOUT_MS):
            if not self._clock.time.is_established:
                await self.compare(timeout_ms)
        if gap := self._clock.time.gap:
            log.warning("expiry_postponed", since_ms=gap.start)

    async def compare(self, timeout_ms: int = TIMEOUT_MS) -> None:
        """Read the clocks of the peers once, and update the cluster time. Cancellation: atomic."""
        clock, readings = self._clock, list[Reading]()
        self._count_sleep()
        responded = await together(*(partial(self._read, peer, timeout_ms, readings) for peer in self._peers()))
        now_ms, before_ms = clock.monotonic_ms(), clock.time.offset_ms
        own = Reading(self._machine_name, clock.machine.now_ms() - now_ms)
        clockless_count = responded.count(True) - len(readings)
        clock.time.compare(now_ms, own, readings, silent_count=responded.count(False), clockless_count=clockless_count)
        self._next_ms = now_ms + COMPARE_INTERVAL_MS
        self._report(clock.time.offset_ms - before_ms)

    async def _read(self, peer: Endpoint, timeout_ms: int, readings: list[Reading]) -> bool:
        """Add a peer's clocks to `readings`, and return whether it responded."""
        channel, clock = self._channels.channel(peer), self._clock
        stub: controller_pb2_grpc.NodeServiceAsyncStub = controller_pb2_grpc.NodeServiceStub(channel)
        sent_ms = clock.monotonic_ms()
        try:
            response = await stub.Probe(self._request, timeout=timeout_ms / 1000)
        except grpc.aio.AioRpcError:
            return False
        if response.HasField("clocks"):
            clocks = response.clocks
            offset_of = partial(clock.time.offset_of, sent_ms=sent_ms, received_ms=clock.monotonic_ms())
            cluster_offset_ms = offset_of(clocks.cluster_ms) if clocks.HasField("cluster_ms") else None
            readings.append(Reading(clocks.machine, offset_of(clocks.wall_ms), cluster_offset_ms, clocks.is_confirmed))
        return True

    def _count_sleep(self) -> None:
        """The time for which a laptop was suspended has really passed, and is no jump of its clock."""
        slept_ms = self._suspended_ms()
        if slept_ms - self._slept_ms > TOLERANCE_MS:
            self._clock.time.skip(slept_ms - self._slept_ms)
        self._slept_ms = slept_ms

    def _report(self, step_ms: int) -> None:
        if abs(step_ms) > TOLERANCE_MS:
            log.warning("cluster_time_stepped", step_ms=step_ms)
        is_skewed = self._clock.is_skewed
        if is_skewed and not self._is_reported:
            log.warning("clock_skewed", skew_ms=self._clock.skew_ms)
        elif self._is_reported and not is_skewed:
            log.info("clock_agrees_again")
        self._is_reported = is_skewed
