"""The goals about bytes: relieving nearly full disks, and giving each broker a share that matches its disk.

Both have a margin between the level at which they start and the level at which they stop, so that sizes which change
under live writes do not move replicas back and forth.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from itertools import islice
from typing import Final

from logcluster.core.balance.layout import LOOK_COST, MOVE_COST, Layout
from logcluster.core.balance.plan import Goal
from logcluster.core.balance.tally import members
from logcluster.model.limits import MIB
from logcluster.model.steps import Steps

RELIEF_MARGIN_PERCENT: Final = 5
"""A nearly full disk is relieved until it is this far below the threshold. No optional move fills a disk further."""
TOLERANCE_PERCENT: Final = 10
TOLERANCE_BYTES_MIN: Final = 16 * MIB
"""A broker's bytes are balanced if they differ from its share by at most the larger of these two."""
_PARTNERS_MAX: Final = 6
_CANDIDATES_MAX: Final = 100
"""The brokers, and the replicas on each, that are examined for an exchange."""


def _relieved_bytes(layout: Layout, broker: int, percent: int) -> int:
    return layout.brokers[broker].disk_bytes * (percent - RELIEF_MARGIN_PERCENT) // 100


def reserve_margin(layout: Layout, percent: int) -> None:
    """Keep all further moves from making a disk nearly full."""
    for broker, described in enumerate(layout.brokers):
        layout.room[broker] -= max(0, described.limit_bytes - _relieved_bytes(layout, broker, percent))


def relieve(layout: Layout, percent: int) -> Steps[None]:
    """Move replicas off the disks that are more than `percent` full."""
    for source in members(layout.online):
        if layout.used_bytes[source] * 100 <= layout.brokers[source].disk_bytes * percent:
            continue
        layout.relieved |= 1 << source
        unexamined = [partition for partition in layout.by_size[source] if layout.sizes[partition]]
        while unexamined and (excess := layout.used_bytes[source] - _relieved_bytes(layout, source, percent)) > 0:
            # The largest replica that is not more than needed; failing that, the smallest.
            partition = unexamined.pop(max(0, bisect_right(unexamined, excess, key=layout.sizes.__getitem__) - 1))
            destination = layout.choose(partition, layout.destinations(partition, source))
            if destination is not None:
                layout.move(partition, source, destination, Goal.FULL_DISK)
            yield MOVE_COST


class Shares:
    """The fair share of each online broker: an equal number of replicas, and bytes in proportion to its disk."""

    def __init__(self, layout: Layout) -> None:
        self._layout = layout
        online = list(members(layout.online))
        size_bytes = sum(layout.size_bytes[broker] for broker in online)
        disk_bytes = max(1, sum(layout.brokers[broker].disk_bytes for broker in online))
        self._share_bytes = [size_bytes * broker.disk_bytes // disk_bytes for broker in layout.brokers]
        self.replicas_max = -(-sum(len(layout.hosted[broker]) for broker in online) // max(1, len(online)))

    def excess(self, broker: int) -> int:
        """Return the bytes above the broker's share; negative if it has less."""
        return self._layout.size_bytes[broker] - self._share_bytes[broker]

    def tolerance(self, broker: int) -> int:
        """Return the excess or shortfall that is accepted."""
        return max(TOLERANCE_BYTES_MIN, self._share_bytes[broker] * TOLERANCE_PERCENT // 100)

    def wanted_bytes(self, broker: int) -> int:
        """Return the replica size with which the broker would reach both of its shares together."""
        if self._share_bytes[broker] <= TOLERANCE_BYTES_MIN:
            # Copying so little costs nothing, and the replicas with data are the ones that get the traffic.
            lacking = -self.excess(broker)
        else:
            lacking = -self.excess(broker) - self._share_bytes[broker] * TOLERANCE_PERCENT // 200
        return max(0, lacking) // max(1, self.replicas_max - len(self._layout.hosted[broker]))


def spread_bytes(layout: Layout, shares: Shares) -> Steps[None]:
    """Exchange large replicas for small ones until each broker is near its share. No count becomes less even."""
    for broker in sorted(members(layout.online), key=lambda one: -abs(shares.excess(one))):
        if abs(shares.excess(broker)) <= shares.tolerance(broker):
            continue
        sign = 1 if shares.excess(broker) > 0 else -1
        while sign * shares.excess(broker) > shares.tolerance(broker) // 2:
            partners = sorted(members(layout.online), key=lambda one: sign * shares.excess(one))
            yield len(partners)
            for partner in partners[:_PARTNERS_MAX]:
                source, destination = (broker, partner)[::sign]
                if partner != broker and (yield from _exchange(layout, shares, source, destination)):
                    break
            else:
                break


def _exchange(layout: Layout, shares: Shares, source: int, destination: int) -> Steps[bool]:
    """Narrow the gap between two brokers with one move, or with one move in each direction."""
    gap = shares.excess(source) - shares.excess(destination)
    if gap <= TOLERANCE_BYTES_MIN:
        return False
    # Transferring the whole gap would only reverse it. A tiny transfer is not worth a move.
    bytes_max, bytes_min = gap * 3 // 4, gap // 1000 + 1
    sizes, hosted = layout.sizes, layout.by_size[source]
    middle = bisect_left(hosted, gap // 2, key=sizes.__getitem__)
    smaller = hosted[max(0, middle - _CANDIDATES_MAX) : middle][::-1]
    smallest = [
        one for one in layout.by_size[destination][:_CANDIDATES_MAX] if _may_move(layout, one, destination, source)
    ]
    smallest = [one for one in smallest if _keeps_topic_even(layout, one, destination, source)][:1]
    yield 2 * LOOK_COST * _CANDIDATES_MAX
    for large in (*smaller, *hosted[middle : middle + _CANDIDATES_MAX]):
        yield 4 * LOOK_COST
        if sizes[large] < bytes_min or not _may_move(layout, large, source, destination):
            continue
        for small in _counterparts(layout, large, source, destination, smallest):
            small_bytes = 0 if small is None else sizes[small]
            # An exchange of nearly equal replicas would copy much and change little.
            if bytes_min <= sizes[large] - small_bytes <= bytes_max and 2 * small_bytes <= sizes[large]:
                layout.move(large, source, destination, Goal.BALANCE)
                if small is not None:
                    layout.move(small, destination, source, Goal.BALANCE)
                yield 2 * MOVE_COST
                return True
    return False


def _counterparts(
    layout: Layout, large: int, source: int, destination: int, smallest: list[int]
) -> Iterator[int | None]:
    """Yield the replicas that could go the other way to keep the counts even; None if none has to."""
    if _keeps_topic_even(layout, large, source, destination):
        if len(layout.hosted[source]) > len(layout.hosted[destination]):
            yield None
        yield from smallest
    same_topic = layout.hosted_of_topic(destination, layout.topic_of[large])[:_CANDIDATES_MAX]
    yield from islice((one for one in same_topic if _may_move(layout, one, destination, source)), 1)


def _may_move(layout: Layout, partition: int, source: int, destination: int) -> bool:
    return bool(layout.destinations(partition, source) >> destination & 1) and layout.fits(partition, destination)


def _keeps_topic_even(layout: Layout, partition: int, source: int, destination: int) -> bool:
    tally = layout.tally_of(partition)
    return tally.count(source) > tally.count(destination)
