"""Network faults: partitions, delays and resets. Links are directed, so most partitions have a one-way variant."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import combinations
from typing import Final

from logcluster_sim.faults.active_fault import Action, ActiveFault, Skipped
from logcluster_sim.faults.holds import LinkTrouble
from logcluster_sim.faults.kinds import FaultKind

CUT: Final = LinkTrouble(is_cut=True)
Links = list[tuple[str, str]]


def _outward(sources: Iterable[str], targets: Iterable[str]) -> Links:
    target_names = list(targets)
    return [(source, target) for source in sources for target in target_names]


def _both_ways(links: Links) -> Links:
    return links + [(target, source) for source, target in links]


async def _trouble(active: ActiveFault, links: Links, trouble: LinkTrouble) -> None:
    if not links:
        raise Skipped("there is no link to trouble")
    try:
        active.tools.links.hold(active.number, links, trouble)
        await active.last()
    finally:
        active.tools.links.release(active.number)


def _names(active: ActiveFault) -> list[str]:
    return [node.name for node in active.nodes]


async def isolate(active: ActiveFault) -> None:
    links = _outward(_names(active), active.others(clients=active.fault.flag("clients")))
    await _trouble(active, _both_ways(links), CUT)


async def isolate_one_way(active: ActiveFault) -> None:
    links = _outward(_names(active), active.others(clients=active.fault.flag("clients")))
    if active.fault.text("direction") == "in":
        links = [(target, source) for source, target in links]
    await _trouble(active, links, CUT)


async def cut_link(active: ActiveFault) -> None:
    names = _names(active)
    if len(names) < 2:
        raise Skipped("both ends are the same node")
    links = [(names[0], names[1])]
    await _trouble(active, links if active.fault.flag("one_way") else _both_ways(links), CUT)


async def majority_ring(active: ActiveFault) -> None:
    """Each node sees just enough neighbours on a shuffled ring to be one of a majority (Jepsen's majorities ring).

    Of three nodes two neighbours are all there are; one link is cut then, so that one node sees both others.
    """
    nodes = active.tools.world.nodes
    names = [nodes[node_id].name for node_id in sorted(nodes)]
    active.rng.shuffle(names)
    count = len(names)
    reach = max(1, (count // 2 + 1) // 2)
    links = [
        (names[first], names[second])
        for first, second in combinations(range(count), 2)
        if min(second - first, count - second + first) > reach
    ]
    if not links and count > 2:
        links = [(names[0], names[1])]
    await _trouble(active, _both_ways(links), CUT)


async def swizzle(active: ActiveFault) -> None:
    """FoundationDB's swizzle-clogging: a random subset is cut off one by one, and comes back in another order."""
    nodes = active.tools.world.nodes
    names = [nodes[node_id].name for node_id in sorted(nodes)]
    chosen = active.rng.sample(names, min(len(names), active.fault.integer("nodes")))
    step_ms = max(1, active.fault.duration_ms // (2 * len(chosen) + 1))
    links = active.tools.links
    # Each node's cut is a hold of its own under the fault's number; links between two chosen ones belong to the later.
    held: dict[str, Links] = {}
    try:
        for name in chosen:
            taken = {link for own in held.values() for link in own}
            own = [link for link in _both_ways(_outward([name], names)) if link not in taken and link[0] != link[1]]
            held[name] = own
            links.hold(active.number, own, CUT)
            active.note("swizzle_cut", node=name)
            await active.sleep(step_ms)
        await active.sleep(step_ms)
        order = list(chosen)
        active.rng.shuffle(order)
        for name in order:
            links.release(active.number, held[name])
            active.note("swizzle_heal", node=name)
            await active.sleep(step_ms)
    finally:
        links.release(active.number)


async def clients_cut(active: ActiveFault) -> None:
    clients = active.tools.clients()
    count = (len(clients) * active.fault.integer("percent") + 99) // 100
    links = _outward(active.rng.sample(clients, count), _names(active))
    if not active.fault.flag("one_way"):
        links = _both_ways(links)
    elif active.rng.random() < 0.5:
        links = [(target, source) for source, target in links]
    await _trouble(active, links, CUT)


def _all_links(active: ActiveFault) -> Links:
    """Both ways between the targets and everybody, each other included."""
    names = _names(active)
    between = list(combinations(names, 2))
    return _both_ways(_outward(names, active.others(clients=True)) + between)


async def delay(active: ActiveFault) -> None:
    low, high = active.fault.integer("delay_ms_min"), active.fault.integer("delay_ms_max")
    await _trouble(active, _all_links(active), LinkTrouble(delay_ms_min=low, delay_ms_max=max(low, high)))


async def slow_tail(active: ActiveFault) -> None:
    trouble = LinkTrouble(
        tail_probability=active.fault.number_of("probability"),
        tail_delay_ms_max=active.fault.integer("delay_ms_max"),
    )
    await _trouble(active, _all_links(active), trouble)


async def resets(active: ActiveFault) -> None:
    trouble = LinkTrouble(reset_probability=active.fault.number_of("probability"))
    await _trouble(active, _all_links(active), trouble)


async def reset_storm(active: ActiveFault) -> None:
    times = active.fault.integer("times")
    interval_ms = max(1, active.fault.duration_ms // times)
    for _ in range(times):
        for source, target in _all_links(active):
            active.tools.world.network.reset(source, target)
        await active.sleep(interval_ms)


ACTIONS: Final[Mapping[FaultKind, Action]] = {
    FaultKind.ISOLATE: isolate,
    FaultKind.ISOLATE_ONE_WAY: isolate_one_way,
    FaultKind.CUT_LINK: cut_link,
    FaultKind.MAJORITY_RING: majority_ring,
    FaultKind.SWIZZLE: swizzle,
    FaultKind.CLIENTS_CUT: clients_cut,
    FaultKind.DELAY: delay,
    FaultKind.SLOW_TAIL: slow_tail,
    FaultKind.RESETS: resets,
    FaultKind.RESET_STORM: reset_storm,
}
