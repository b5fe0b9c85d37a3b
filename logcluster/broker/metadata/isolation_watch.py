"""Finds out whether a broker without contact to the controller is cut off, or whether there is no controller.

In the first case, its partitions have other leaders by now, and its clients must leave. In the second, nothing can
change, and it must keep serving. It probes the other brokers to tell the two apart. The result only redirects clients;
no promise depends on it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from logcluster.broker.controller.probing import LaneProber, Outcome
from logcluster.core.metadata.image import MetadataImage
from logcluster.core.metadata.registrations import PartitionRegistration
from logcluster.model.probes import probe
from logcluster.runtime.clock import Clock
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.scope import FaultHandler, TaskScope
from logcluster.runtime.ticks import wait_for_tick

log = get_logger("lifecycle")

ROUND_MS: Final = 500
ISOLATED_AFTER_MS: Final = 5_000
"""Closing a connection costs its exclusive queues and publishes its will, so short outages must not cause it."""
ISOLATED: Final = "the broker is cut off from the rest of the cluster; connect to another one"


class IsolationWatch:
    """`async with` runs it.

    Args:
        is_out_of_contact: see `BrokerLifecycle.is_out_of_contact`.
        on_rivals: called after every round of probes that leaves `rivals`.
    """

    def __init__(
        self,
        broker_id: int,
        *,
        image: Callable[[], MetadataImage],
        is_out_of_contact: Callable[[], bool],
        prober: LaneProber,
        clock: Clock,
        on_rivals: Callable[[], None],
        on_fault: FaultHandler,
    ) -> None:
        self._on_rivals = on_rivals
        self._scope = TaskScope("isolation", on_fault=on_fault)
        self._broker_id = broker_id
        self._image = image
        self._is_out_of_contact = is_out_of_contact
        self._prober = prober
        self._clock = clock
        self._suspects: frozenset[int] = frozenset()
        self._rivals: tuple[int, ...] = ()
        self._outvoted_since_ms: int | None = None
        self._is_isolated = False

    async def __aenter__(self) -> IsolationWatch:
        self._scope.spawn(self._run(), name="watch")
        return self

    async def __aexit__(self, *details: object) -> None:
        await self._scope.close()

    @property
    def rivals(self) -> tuple[int, ...]:
        """The brokers that may have taken over, in two rounds: those with a controller, then the silent ones."""
        return self._rivals if self._rivals and self._is_out_of_contact() else ()

    def is_isolated(self) -> bool:
        """Whether, for several seconds, another broker has had a controller, or most others have been silent."""
        return self._is_isolated and self._is_out_of_contact()

    def successor(self, partition: PartitionRegistration) -> int | None:
        """The broker that may have replaced this one as the partition's leader, if there is one."""
        if partition.leader_id != self._broker_id or not (rivals := self.rivals):
            return None
        electable = (*partition.in_sync_replicas, *partition.eligible_leader_replicas)
        return next((broker_id for broker_id in rivals if broker_id in electable), None)

    async def _run(self) -> None:
        while True:
            await wait_for_tick(self._clock, ROUND_MS)
            if self._is_out_of_contact():
                self._judge(await self._probe_others())
            elif self._suspects:
                self._judge({})

    async def _probe_others(self) -> dict[int, Outcome]:
        others = [one for one in self._image().brokers.values() if one.broker_id != self._broker_id]
        async with TaskScope("probe-brokers") as scope:
            probes = {
                one.broker_id: scope.spawn(self._prober.probe(one), name=f"broker-{one.broker_id}")
                for one in others
                if not one.is_fenced
            }
            return {broker_id: await task for broker_id, task in probes.items()}

    def _judge(self, outcomes: dict[int, Outcome]) -> None:
        # A broker that refuses connections is down, so it has replaced nobody.
        running = {broker_id: outcome for broker_id, outcome in outcomes.items() if not outcome.is_refused}
        silent = {broker_id for broker_id, outcome in running.items() if outcome.incarnation_id is None}
        connected = {broker_id for broker_id, outcome in running.items() if outcome.has_controller}
        # If most brokers respond and none has a controller, it is the controller that is missing.
        is_outvoted = bool(connected) or 2 * len(silent) > len(running)
        suspects = [*sorted(connected), *sorted(silent)] if is_outvoted else []
        self._rivals, self._suspects = tuple(one for one in suspects if one in self._suspects), frozenset(suspects)
        self._note_outvoted(is_outvoted)
        if self._rivals:
            probe("broker.isolation.rivals_found")
            self._on_rivals()

    def _note_outvoted(self, is_outvoted: bool) -> None:
        now_ms = self._clock.monotonic_ms()
        if not is_outvoted:
            self._outvoted_since_ms = None
        elif self._outvoted_since_ms is None:
            self._outvoted_since_ms = now_ms
        is_isolated = self._outvoted_since_ms is not None and now_ms - self._outvoted_since_ms >= ISOLATED_AFTER_MS
        if is_isolated and not self._is_isolated:
            log.warning("broker_isolated", rivals=list(self._rivals))
        self._is_isolated = is_isolated
