"""Derives a node's health from its components: live, started, ready, and which services are available.

There are three probes, and each reports its reasons for failing (docs/kubernetes.md explains their use):

    /livez     The event loop responds and no fatal error has occurred. Independent of other nodes.
    /startupz  The logs are recovered and the listeners are open. Independent of other nodes.
    /readyz    The node is registered, unfenced, in contact with the controller, and all its replicas are in sync.

Readiness must never be stale. The controller's last response is trusted only while the controller cannot have
fenced this node: for one session timeout after the latest acknowledged heartbeat was sent. A process that was
paused does not report its earlier state either; `HealthWatch` detects a pause from its own late ticks.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from typing import Final

from logcluster.core.metadata.image import MetadataImage
from logcluster.runtime.clock import Clock
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.scope import TaskScope
from logcluster.runtime.ticks import wait_for_tick

log = get_logger("health")

TICK_MS: Final = 200
NAMES_SHOWN_MAX: Final = 5
RECOVERING: Final = "still recovering logs and opening listeners"
DATA_SERVICES: Final = tuple(
    f"logcluster.v1.{name}Service"
    for name in (
        "Data",
        "Messaging",
        "Group",
        "Transaction",
        "Queue",
        "Lease",
        "Schedule",
        "Routing",
        "Mqtt",
        "Restore",
        "BackupState",
    )
)
METADATA_SERVICE: Final = "logcluster.v1.MetadataService"
AUTHENTICATION_SERVICE: Final = "logcluster.v1.AuthenticationService"
CHANGING_SERVICES: Final = ("logcluster.v1.AdminService", "logcluster.v1.RightsService")
"""They pass changes on to the active controller."""
PUBLIC_SERVICES: Final = (*DATA_SERVICES, METADATA_SERVICE, *CHANGING_SERVICES, AUTHENTICATION_SERVICE)
WHOLE_SERVER: Final = ""
"""The name under which the standard health service speaks for the server as a whole."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Observed:
    """The state of a node's components at one moment."""

    is_broker: bool
    is_controller: bool
    is_started: bool
    """Logs recovered, stores and listeners open, every component started."""
    is_shutting_down: bool
    fatal: str | None = None
    """Why the node cannot go on."""
    log_failure: str | None = None
    has_controller: bool = True
    """Is an active controller known?"""
    hindrance: str | None = None
    """What keeps the quorum from having a leader, or this node from voting."""
    is_refused: bool = False
    """Does the quorum not let this node vote, with the disk that it has?"""
    is_registered: bool = True
    is_fenced: bool = False
    silence_ms: int | None = None
    """Since the newest answered heartbeat was sent; None when none was answered."""
    silence_ms_max: int = 1_500
    """The controller may have fenced this node after so much silence."""
    standstill_ms: int = 0
    """How long the process stood still, while what it knows may still be from before; 0: it runs."""
    behind: tuple[str, ...] = ()
    """Partitions led by another broker whose in-sync replicas do not have this node's."""
    has_metadata: bool = True
    component_problems: tuple[str, ...] = ()
    """The reasons that components give why the node is not ready."""


def not_live(seen: Observed) -> list[str]:
    """Why the process should be replaced; empty while it is worth keeping."""
    return [] if seen.fatal is None else [f"the node has failed: {seen.fatal}"]


def not_started(seen: Observed) -> list[str]:
    """What the start still waits for; never other nodes, so that a restart is never the answer to their absence."""
    return [] if seen.is_started else [RECOVERING]


def not_joined(seen: Observed) -> list[str]:
    """Why the node is no working member of the cluster now."""
    reasons = [*not_live(seen), *not_started(seen)]
    if seen.standstill_ms:
        reasons.append(f"the process was paused for {seen.standstill_ms / 1000:.1f} s and is catching up")
    if seen.is_controller and not seen.has_controller:
        detail = f": {seen.hindrance}" if seen.hindrance else ", or this node cannot reach it"
        reasons.append(f"the metadata quorum has no leader{detail}")
    if seen.log_failure is not None:
        reasons.append(f"the log directory has failed: {seen.log_failure}")
    if seen.is_broker:
        if not seen.is_registered:
            reasons.append("not registered with the active controller yet")
        elif seen.is_fenced:
            reasons.append("fenced by the active controller")
        elif _is_silent(seen):
            silence = "yet" if seen.silence_ms is None else f"for {seen.silence_ms / 1000:.1f} s"
            reasons.append(f"no heartbeat response {silence}: the controller may have fenced this broker")
    if seen.is_shutting_down:
        reasons.append("shutting down")
    return reasons


def _is_silent(seen: Observed) -> bool:
    if seen.silence_ms is None:  # also after a stopping broker has closed its session
        return not seen.is_shutting_down and seen.fatal is None
    return seen.silence_ms > seen.silence_ms_max


def not_ready(seen: Observed) -> list[str]:
    """Why the next node must not be restarted now, and why clients had better begin elsewhere."""
    reasons = not_joined(seen)
    if seen.is_controller and seen.has_controller and seen.is_refused:
        reasons.append(f"this node does not vote in the metadata quorum: {seen.hindrance}")
    if seen.behind:
        shown = ", ".join(seen.behind[:NAMES_SHOWN_MAX])
        more = f" and {len(seen.behind) - NAMES_SHOWN_MAX} more" if len(seen.behind) > NAMES_SHOWN_MAX else ""
        reasons.append(f"replicas not in sync: {shown}{more}")
    return [*reasons, *seen.component_problems]


def lacks_only_its_vote(seen: Observed) -> bool:
    """Whether the node would be ready if an operator added it as a voter."""
    # A refused node hears from no leader, but answered heartbeats show that there is an active controller.
    admitted = replace(seen, is_refused=False, has_controller=seen.has_controller or seen.is_broker)
    return seen.is_refused and not not_ready(admitted)


def serving(seen: Observed) -> dict[str, bool]:
    """For each service of the gRPC port: may it be called here? A lagging replica does not keep others from serving."""
    is_joined = not not_joined(seen)
    services = dict.fromkeys(DATA_SERVICES, seen.is_broker and is_joined)
    services[METADATA_SERVICE] = is_joined and seen.has_metadata
    services[AUTHENTICATION_SERVICE] = is_joined
    services |= dict.fromkeys(CHANGING_SERVICES, is_joined and seen.has_controller)
    services[WHOLE_SERVER] = not not_ready(seen)
    return services


def state_of(seen: Observed) -> str:
    """The one word for it: "starting", "fenced", "active", "shutting-down" or "failed"."""
    if seen.fatal is not None or seen.log_failure is not None:
        return "failed"
    if seen.is_shutting_down:
        return "shutting-down"
    if not seen.is_started or (seen.is_broker and not seen.is_registered):
        return "starting"
    return "fenced" if seen.is_broker and seen.is_fenced else "active"


def partitions_behind(image: MetadataImage, broker_id: int) -> tuple[str, ...]:
    """Partitions with a leader elsewhere that does not count this broker's replica as in sync.

    Those without a leader are left out: this broker can do nothing about them, and they show in `cluster health`.
    So are replicas that a move is adding, because no other node's restart depends on them.
    """
    return tuple(
        f"{topic.name}-{partition.partition}"
        for topic in image.topics.values()
        for partition in topic.partitions.values()
        if broker_id in partition.replicas
        and broker_id not in partition.in_sync_replicas
        and partition.leader_id is not None
        and (partition.move is None or broker_id in partition.move.original)
    )


class HealthWatch:
    """Publishes changes to the standard gRPC health service, and detects pauses of the process.

    Args:
        observe: called at every tick; must not block.
        set_serving: receives the name of a service and whether it is available.
        standstill_ms_min: a tick that is late by this much means that the process was paused.
    """

    def __init__(
        self,
        *,
        clock: Clock,
        observe: Callable[[], Observed],
        set_serving: Callable[[str, bool], Awaitable[None]],
        standstill_ms_min: int,
    ) -> None:
        self._clock = clock
        self._observe = observe
        self._set_serving = set_serving
        self._standstill_ms_min = standstill_ms_min
        self._told: dict[str, bool] = {}
        self._ticked_ms: int | None = None
        self._standstill_ms = 0
        self._doubt_until_ms = 0
        self._scope = TaskScope("health")

    def start(self) -> None:
        """Begin to watch."""
        self._ticked_ms = self._clock.monotonic_ms()
        self._scope.spawn(self._run(), name="watch")

    async def stop(self) -> None:
        """Stop watching; what was told last stays."""
        await self._scope.close()

    def standstill_ms(self) -> int:
        """How long the process stood still, until as much time as a fencing takes has passed since; else 0."""
        if self._ticked_ms is None:
            return 0
        now_ms = self._clock.monotonic_ms()
        late_ms = now_ms - self._ticked_ms
        if late_ms >= self._standstill_ms_min:
            return late_ms
        return self._standstill_ms if now_ms < self._doubt_until_ms else 0

    async def _run(self) -> None:
        while True:
            await self._tick()
            await wait_for_tick(self._clock, TICK_MS)

    async def _tick(self) -> None:
        standstill_ms = self.standstill_ms()
        self._ticked_ms = self._clock.monotonic_ms()
        if standstill_ms and self._ticked_ms >= self._doubt_until_ms:
            log.warning("process_stood_still", duration_ms=standstill_ms)
            self._standstill_ms = standstill_ms
            self._doubt_until_ms = self._ticked_ms + self._standstill_ms_min
        await self.refresh()

    async def refresh(self) -> None:
        """Tell what has changed since it was told last."""
        services = serving(self._observe())
        for name, is_serving in services.items():
            if self._told.get(name) != is_serving:
                self._told[name] = is_serving
                await self._set_serving(name, is_serving)
