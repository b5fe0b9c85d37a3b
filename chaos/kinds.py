"""The kinds of faults: what each needs of a target, how it is begun and how it is undone. Another one is one entry.

A kind strikes brokers (ids bound from a role) or client processes. `begin` returns what is said of it in the report;
`end` undoes it, and is called also when the run is cut short.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import permutations
from typing import TYPE_CHECKING, Any, Final, cast

from chaos.full_disks import fill_disk
from chaos.interfaces import CLIENTS, FaultFailed, FilteringTarget, PacketFilter, Target
from chaos.object_store.run_store import RunStore, fail_store
from chaos.operations.moves import move_partitions

if TYPE_CHECKING:
    from chaos.operations.standby import Standby
    from chaos.processes import ClientProcesses
    from logcluster.client.client import Client


@dataclass(slots=True)
class ActiveFault:
    """One fault in force.

    Args:
        brokers: whom it strikes.
        options: the kind's defaults with what the scenario says.
    """

    target: Target
    clients: ClientProcesses
    brokers: Sequence[int]
    options: Mapping[str, Any]
    rng: random.Random
    standby: Standby | None = None
    store: RunStore | None = None
    administrator: Client | None = None
    undo: list[Callable[[], Awaitable[None]]] = field(default_factory=list)
    """How to undo it, in this order."""

    def others(self, broker_id: int) -> list[int]:
        """Every other broker."""
        return [other for other in self.target.broker_ids if other != broker_id]


Begin = Callable[[ActiveFault], Awaitable[str]]


@dataclass(frozen=True, slots=True)
class Kind:
    """How a kind of fault is done.

    Args:
        text: what happens to those whom it strikes.
        capability: one of `interfaces.CAPABILITIES`.
        options: names and defaults.
        is_availability: whether writes may stop while it lasts (so that the report attributes gaps to it).
    """

    text: str
    capability: str
    begin: Begin
    options: Mapping[str, Any] = field(default_factory=dict)
    is_availability: bool = True


def _each(active: ActiveFault, undo: Callable[[int], Awaitable[None]]) -> None:
    active.undo += [lambda broker_id=broker_id: undo(broker_id) for broker_id in active.brokers]


async def _restart(target: Target, broker_id: int) -> None:
    """Start it without waiting until it is ready: with the others down it cannot be, and they are started next."""
    if not target.is_running(broker_id):
        await target.start_broker(broker_id, wait=False)


async def _restart_missing(target: Target) -> None:
    for broker_id in target.broker_ids:
        await _restart(target, broker_id)


async def _kill(active: ActiveFault) -> str:
    _each(active, lambda broker_id: _restart(active.target, broker_id))
    await asyncio.gather(*(active.target.kill(broker_id) for broker_id in active.brokers))
    return "kill -9"


async def _terminate(active: ActiveFault) -> str:
    _each(active, lambda broker_id: _restart(active.target, broker_id))
    await asyncio.gather(*(active.target.terminate(broker_id) for broker_id in active.brokers))
    return "SIGTERM, stopped cleanly"


async def _pause(active: ActiveFault) -> str:
    _each(active, active.target.resume)
    await asyncio.gather(*(active.target.pause(broker_id) for broker_id in active.brokers))
    return "SIGSTOP"


async def _power_loss(active: ActiveFault) -> str:
    _each(active, lambda broker_id: _restart(active.target, broker_id))
    await active.target.power_loss(active.brokers)
    return "power loss: unsynced data discarded"


async def _wipe(active: ActiveFault) -> str:
    _each(active, lambda broker_id: _restart(active.target, broker_id))
    for broker_id in active.brokers:
        await active.target.kill(broker_id)
        await active.target.wipe(broker_id)
    return "killed, and its disk replaced by an empty one"


async def _old_disk(active: ActiveFault) -> str:
    """All brokers go down together, so the controller still counts the old copy among the eligible replicas."""
    target, broker_id = active.target, active.brokers[0]
    active.undo.append(lambda: _restart_missing(target))
    await target.pause(broker_id)
    try:
        await target.copy_disk(broker_id)
    finally:
        await target.resume(broker_id)
    await asyncio.sleep(float(active.options["pause_s"]))
    await asyncio.gather(*(target.kill(other) for other in target.broker_ids if target.is_running(other)))
    await target.restore_disk(broker_id)
    return f"all brokers killed; this one returns with a copy of its disk that is {active.options['pause_s']} s old"


async def _restart_storm(active: ActiveFault) -> str:
    _each(active, lambda broker_id: _restart(active.target, broker_id))
    for _ in range(int(active.options["rounds"])):
        for broker_id in active.brokers:
            await active.target.kill(broker_id)
            await active.target.start_broker(broker_id, wait=False)
            await asyncio.sleep(active.rng.uniform(0.05, float(active.options["pause_s"])))
    return f"killed and started {active.options['rounds']} times"


async def _rolling_restart(active: ActiveFault) -> str:
    active.undo.append(lambda: _restart_missing(active.target))
    for broker_id in active.target.broker_ids:
        await active.target.terminate(broker_id)
        await active.target.start_broker(broker_id)
        await asyncio.sleep(float(active.options["pause_s"]))
    return "every broker restarted in turn"


async def _change_code(active: ActiveFault, *, to_release: bool) -> None:
    """As people do it: nobody is touched before all are ready. They may be struck again while the new one starts."""
    await active.target.wait_ready(active.target.broker_ids)
    _each(active, lambda broker_id: _restart(active.target, broker_id))
    for broker_id in active.brokers:
        await active.target.terminate(broker_id)
        await active.target.change_code(broker_id, to_release=to_release)


async def _upgrade(active: ActiveFault) -> str:
    await _change_code(active, to_release=False)
    return "stopped cleanly and restarted with the current code"


async def _downgrade(active: ActiveFault) -> str:
    await _change_code(active, to_release=True)
    return "stopped cleanly and restarted with the release's code"


async def _isolate(active: ActiveFault) -> str:
    active.undo.append(active.target.heal_links)
    for broker_id in active.brokers:
        ends: list[int | str] = [*active.others(broker_id)]
        if active.options["clients"]:
            ends.append(CLIENTS)
        for other in ends:
            if active.options["direction"] in ("both", "out"):
                await active.target.cut(broker_id, other)
            if active.options["direction"] in ("both", "in"):
                await active.target.cut(other, broker_id)
    return f"isolated ({active.options['direction']}) from the other brokers" + (
        " and from clients" if active.options["clients"] else ", but reachable by clients"
    )


async def _cut_link(active: ActiveFault) -> str:
    active.undo.append(active.target.heal_links)
    for source, destination in permutations(active.brokers, 2):
        await active.target.cut(source, destination)
    return "cut off from each other, but not from the other brokers or from clients"


async def _firewall(active: ActiveFault) -> str:
    """With `lane_only`, the connections that the broker opens keep working. Otherwise both directions are filtered."""
    target, options = cast("FilteringTarget", active.target), active.options
    inbound = [(other, broker_id) for broker_id in active.brokers for other in active.others(broker_id)]
    outbound = [(broker_id, other) for other, broker_id in inbound]
    rule = PacketFilter(
        links=inbound if options["lane_only"] else inbound + outbound,
        lane_only=bool(options["lane_only"]),
        above_bytes=int(options["above_bytes"]),
        reject=bool(options["reject"]),
    )
    name = await target.add_filter(rule)

    async def remove() -> None:
        if not await target.remove_filter(name):
            raise FaultFailed("the firewall had no effect: no packet matched")

    active.undo.append(remove)
    packets = f"packets above {rule.above_bytes} bytes" if rule.above_bytes else "packets"
    path = "from the other brokers to its lane port" if rule.lane_only else "to and from the other brokers"
    return f"{packets} {path} are {'rejected' if rule.reject else 'dropped'}"


async def _clients_cut(active: ActiveFault) -> str:
    active.undo.append(active.target.heal_links)
    for broker_id in active.brokers:
        await active.target.cut(CLIENTS, broker_id)
        await active.target.cut(broker_id, CLIENTS)
    return "isolated from all clients"


async def _majority_ring(active: ActiveFault) -> str:
    """Every broker sees a majority, no two the same one (Jepsen's majorities-ring)."""
    active.undo.append(active.target.heal_links)
    ring = list(active.target.broker_ids)
    active.rng.shuffle(ring)
    reach = len(ring) // 2
    for position, broker_id in enumerate(ring):
        near = {ring[(position + step) % len(ring)] for step in range(-((reach + 1) // 2), reach // 2 + 1)}
        for other in ring:
            if other not in near:
                await active.target.cut(broker_id, other)
    return f"majority ring {ring}"


def _links(active: ActiveFault) -> list[tuple[int | str, int | str]]:
    links: list[tuple[int | str, int | str]] = []
    for broker_id in active.brokers:
        ends: list[int | str] = [*active.others(broker_id), CLIENTS]
        links += [(broker_id, end) for end in ends] + [(end, broker_id) for end in ends]
    return links


async def _delay(active: ActiveFault) -> str:
    active.undo.append(active.target.heal_links)
    for source, destination in _links(active):
        await active.target.delay(
            source,
            destination,
            delay_ms=int(active.options["delay_ms"]),
            jitter_ms=int(active.options["jitter_ms"]),
        )
    return f"{active.options['delay_ms']} ± {active.options['jitter_ms']} ms each way"


async def _bandwidth(active: ActiveFault) -> str:
    active.undo.append(active.target.heal_links)
    for source, destination in _links(active):
        await active.target.limit(source, destination, bytes_per_s=int(active.options["bytes_per_s"]))
    return f"{int(active.options['bytes_per_s']) // 1024} KiB/s each way"


async def _resets(active: ActiveFault) -> str:
    for _ in range(int(active.options["rounds"])):
        for source, destination in _links(active):
            await active.target.reset(source, destination)
        await asyncio.sleep(float(active.options["pause_s"]))
    return f"connections reset {active.options['rounds']} times"


async def _slow_disk(active: ActiveFault) -> str:
    delay_ms, syncs_only = int(active.options["delay_ms"]), bool(active.options["syncs_only"])
    _each(active, lambda broker_id: active.target.slow_disk(broker_id, delay_ms=0))
    for broker_id in active.brokers:
        await active.target.slow_disk(broker_id, delay_ms=delay_ms, syncs_only=syncs_only)
    return f"each {'sync' if syncs_only else 'write and sync'} takes {delay_ms} ms longer"


async def _disk_error(active: ActiveFault) -> str:
    _each(active, lambda broker_id: _revive(active.target, broker_id))
    for broker_id in active.brokers:
        await active.target.fail_disk(
            broker_id,
            operation=active.options["operation"],
            error=active.options["error"],
            count=int(active.options["count"]),
        )
    return (
        f"the next {active.options['count']} {active.options['operation']} operations fail with "
        f"{active.options['error']}"
    )


async def _revive(target: Target, broker_id: int) -> None:
    """A broker whose log directory has stopped needs a new process; whether it died by itself or not."""
    if target.is_running(broker_id):
        await target.kill(broker_id)
    await target.start_broker(broker_id, wait=False)


async def _clock_jump(active: ActiveFault) -> str:
    by_ms = int(active.options["by_ms"])
    for broker_id in active.brokers:
        await active.target.jump_clock(broker_id, by_ms=by_ms)
        if active.options["back"]:
            active.undo.append(lambda broker_id=broker_id: active.target.jump_clock(broker_id, by_ms=-by_ms))  # type: ignore[misc]
    return f"the wall clock jumps by {by_ms} ms"


async def _bit_flip(active: ActiveFault) -> str:
    """Of a stopped broker, so that what is served later was read from the disk."""
    said = []
    _each(active, lambda broker_id: _restart(active.target, broker_id))
    for broker_id in active.brokers[:1]:
        await active.target.kill(broker_id)
        said.append(await active.target.damage(broker_id, seed=active.rng.getrandbits(32)))
    return "; ".join(said)


async def _corrupt_tails(active: ActiveFault) -> str:
    """The quorum returns at once, so that it could elect the corrupt replicas while their intact peer is down."""
    target, corrupt = active.target, active.brokers[0]
    late = active.rng.choice(active.others(corrupt))
    active.undo.append(lambda: _restart_missing(target))
    await target.power_loss(target.broker_ids)
    said = await target.damage(corrupt, seed=active.rng.getrandbits(32), in_tails=True)
    for broker_id in active.others(late):
        await _restart(target, broker_id)
    return f"power loss of all brokers, of which {late} stays down; {said}"


async def _client_kill(active: ActiveFault) -> str:
    return "killed " + ", ".join(await active.clients.kill(active.rng, int(active.options["count"])))


async def _client_pause(active: ActiveFault) -> str:
    names = active.clients.pause(active.rng, int(active.options["count"]))
    active.undo.append(lambda: active.clients.resume(names))
    return "paused " + ", ".join(names)


async def _standby_kill(active: ActiveFault) -> str:
    assert active.standby is not None
    target = active.standby.target
    broker_id = active.rng.choice(target.broker_ids)
    active.undo.append(lambda: _restart(target, broker_id))
    await target.kill(broker_id)
    return f"killed broker {broker_id} of the standby"


async def _follower_kill(active: ActiveFault) -> str:
    assert active.standby is not None
    await active.standby.catch_up()  # on a slow machine, every follower would otherwise die while it starts
    active.undo.append(active.standby.start_follower)
    await active.standby.kill_follower()
    return "killed the standby's follower"


KINDS: Final[Mapping[str, Kind]] = {
    "kill": Kind("killed with SIGKILL", "kill", _kill),
    "terminate": Kind("stopped with SIGTERM", "terminate", _terminate),
    "pause": Kind("paused with SIGSTOP, then resumed", "pause", _pause),
    "power-loss": Kind("loses power and all unsynced data", "power-loss", _power_loss),
    "wipe": Kind("killed, and its disk replaced by an empty one", "wipe", _wipe),
    "old-disk": Kind(
        "all brokers are killed; this one returns with an older copy of its disk",
        "old-disk",
        _old_disk,
        {"pause_s": 8.0},
    ),
    "restart-storm": Kind("killed and restarted repeatedly", "kill", _restart_storm, {"rounds": 5, "pause_s": 0.5}),
    "rolling-restart": Kind("every broker is restarted in turn", "terminate", _rolling_restart, {"pause_s": 1.0}),
    "upgrade": Kind("restarted with the current code", "upgrade", _upgrade),
    "downgrade": Kind("restarted with the code of the scenario's release", "upgrade", _downgrade),
    "isolate": Kind("isolated from the other brokers", "cut", _isolate, {"clients": False, "direction": "both"}),
    "cut-link": Kind("the brokers of the role cannot reach each other", "cut", _cut_link),
    "firewall": Kind(
        "packets between the broker and its peers are dropped or rejected",
        "packet-filter",
        _firewall,
        {"lane_only": False, "above_bytes": 0, "reject": False},
    ),
    "clients-cut": Kind("isolated from all clients", "cut", _clients_cut),
    "majority-ring": Kind("each broker can reach a different majority", "cut", _majority_ring),
    "delay": Kind("messages are delayed", "delay", _delay, {"delay_ms": 80, "jitter_ms": 40}),
    "bandwidth": Kind("bandwidth is limited", "bandwidth", _bandwidth, {"bytes_per_s": 256 << 10}),
    "resets": Kind("connections are reset", "reset", _resets, {"rounds": 5, "pause_s": 0.2}),
    "slow-disk": Kind("writes and syncs take longer", "slow-disk", _slow_disk, {"delay_ms": 30, "syncs_only": False}),
    "io-error": Kind(
        "the next disk operations fail",
        "io-error",
        _disk_error,
        {"operation": "write", "error": "EIO", "count": 1},
    ),
    "disk-full": Kind(
        "the next writes fail with ENOSPC",
        "io-error",
        _disk_error,
        {"operation": "write", "error": "ENOSPC", "count": 50},
    ),
    "fill-disk": Kind("the disk is filled, then space is freed", "disk-full", fill_disk, {"room_by": "files"}),
    "store-failure": Kind(
        "the object store is slow or down, answers 403 or 503, or returns damaged data",
        "object-store",
        fail_store,
        {"failure": "down"},
    ),
    "clock-jump": Kind(
        "the wall clock jumps", "clock-jump", _clock_jump, {"by_ms": 3_600_000, "back": True}, is_availability=False
    ),
    "bit-flip": Kind("one bit of a stored log is flipped while the broker is down", "bit-flip", _bit_flip),
    "corrupt-tails": Kind(
        "all brokers lose power; this one returns with corrupt log tails while an intact one is still down",
        "bit-flip",
        _corrupt_tails,
    ),
    "move": Kind("random partitions are moved off the broker", "resize", move_partitions, {"count": 3}),
    "client-kill": Kind(
        "client processes are killed", "client-kill", _client_kill, {"count": 1}, is_availability=False
    ),
    "standby-kill": Kind("a broker of the standby is killed", "kill", _standby_kill, is_availability=False),
    "standby-follower-kill": Kind("the standby's follower is killed", "kill", _follower_kill, is_availability=False),
    "client-pause": Kind(
        "client processes are paused, then resumed", "client-pause", _client_pause, {"count": 1}, is_availability=False
    ),
}
