"""Evens out the number of replicas: first within each topic, then in total without making a topic less even.

A replica moves only between brokers whose counts differ by at least two, so every move is an improvement. The smallest
replica moves, unless the destination also lacks bytes; one move then serves both goals.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from typing import Final

from logcluster.core.balance.disks import Shares
from logcluster.core.balance.layout import LOOK_COST, MOVE_COST, Layout
from logcluster.core.balance.plan import Goal
from logcluster.core.balance.tally import first, members
from logcluster.model.steps import Steps

_ALTERNATIVES_MAX: Final = 4
"""Of the replicas that can move, this many are examined for one that can go to an emptiest broker."""


def spread_topics(layout: Layout, shares: Shares, reach: Sequence[int]) -> Steps[None]:
    """Even out the replicas of each topic."""
    for topic, tally in enumerate(layout.topic_tallies):
        sources = layout.online if tally.highest > 1 else 0
        while sources and tally.highest_of(sources) - tally.lowest_of(layout.online) > 1:
            source = first(layout.totals.most(tally.most(sources)))
            may_move = reach[source] & tally.below(tally.count(source) - 1)
            if not may_move or not (yield from _move_one_of_topic(layout, shares, topic, source)):
                sources ^= 1 << source
        yield LOOK_COST


def _move_one_of_topic(layout: Layout, shares: Shares, topic: int, source: int) -> Steps[bool]:
    tally = layout.topic_tallies[topic]
    emptier = tally.below(tally.count(source) - 1)
    emptiest = tally.least(layout.online)
    wanted_bytes = shares.wanted_bytes(first(layout.totals.least(emptiest)))
    partitions = _nearest(layout, layout.hosted_of_topic(source, topic), wanted_bytes)
    while True:
        options: list[tuple[int, int]] = []
        reachable = 0
        for partition in partitions:
            if candidates := layout.destinations(partition, source) & emptier:
                options.append((partition, candidates))
                reachable |= candidates
                if candidates & emptiest or len(options) == _ALTERNATIVES_MAX:
                    break
            else:
                yield LOOK_COST
        if not options:
            return False
        best = tally.least(reachable)
        for partition, candidates in sorted(options, key=lambda option: not option[1] & best):
            yield MOVE_COST
            if (destination := layout.choose(partition, candidates)) is not None:
                layout.move(partition, source, destination, Goal.BALANCE)
                return True


def spread_totals(layout: Layout, shares: Shares, reach: Sequence[int]) -> Steps[None]:
    """Even out the number of replicas per broker."""
    totals, sources = layout.totals, layout.online
    unexamined: dict[int, Iterator[int]] = {}
    while sources and totals.highest_of(sources) - totals.lowest_of(layout.online) > 1:
        source = first(totals.most(sources))
        emptier = reach[source] & totals.below(totals.count(source) - 1)
        if not emptier:
            sources ^= 1 << source
            continue
        # Filling a broker beyond the average would only make another move necessary, so that is the last resort.
        emptier = emptier & totals.below(shares.replicas_max) or emptier
        if source not in unexamined:
            wanted_bytes = shares.wanted_bytes(first(totals.least(emptier)))
            unexamined[source] = _nearest(layout, list(layout.by_size[source]), wanted_bytes)
        if not (yield from _move_one(layout, source, unexamined[source], emptier)):
            emptier = reach[source] & totals.below(totals.count(source) - 1) & ~emptier
            if not emptier or not (yield from _move_one(layout, source, iter(list(layout.by_size[source])), emptier)):
                sources ^= 1 << source


def _move_one(layout: Layout, source: int, partitions: Iterator[int], emptier: int) -> Steps[bool]:
    for partition in partitions:
        yield LOOK_COST
        if source not in layout.replicas[partition]:
            continue
        candidates = layout.destinations(partition, source) & emptier
        if candidates:
            tally = layout.tally_of(partition)
            candidates &= tally.below(tally.count(source))
        while candidates:
            emptiest = layout.totals.least(candidates)
            for destination in members(emptiest):
                if layout.fits(partition, destination):
                    layout.move(partition, source, destination, Goal.BALANCE)
                    yield MOVE_COST
                    return True
            candidates ^= emptiest
            yield LOOK_COST
    return False


def _nearest(layout: Layout, partitions: Sequence[int], wanted_bytes: int) -> Iterator[int]:
    """Yield partitions that are sorted by size, starting with those whose size is nearest to `wanted_bytes`."""
    sizes = layout.sizes
    above = bisect_left(partitions, wanted_bytes, key=sizes.__getitem__)
    below = above - 1
    while below >= 0 or above < len(partitions):
        if above == len(partitions) or (
            below >= 0 and wanted_bytes - sizes[partitions[below]] <= sizes[partitions[above]] - wanted_bytes
        ):
            yield partitions[below]
            below -= 1
        else:
            yield partitions[above]
            above += 1
