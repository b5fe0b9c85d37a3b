"""The records that a worker holds, and since when. The worker renews these and reports them to a new leader.

Pure. Invariant: a record is held from its arrival until the result of its settlement is known. If a record is delivered
twice, the later delivery counts.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Final, NamedTuple

from logcluster.client.queue.delivery import Delivery, Lease, Place

OLD_MS: Final = 60_000
"""Records that the application has had for so long are reported."""


class HeldRange(NamedTuple):
    """An inclusive range of consecutive offsets with the same delivery count."""

    first_offset: int
    last_offset: int
    delivery_count: int


class HeldRecords:
    """All places of one worker."""

    def __init__(self) -> None:
        self._places: dict[tuple[str, bytes, int], Place] = {}

    def place(self, topic: str, topic_id: bytes, partition: int) -> Place:
        """The place of a partition; a topic created again under its name has other ones."""
        place = self._places.get((topic, topic_id, partition))
        if place is None:
            place = self._places[topic, topic_id, partition] = Place(topic, topic_id, partition)
        return place

    @property
    def places(self) -> Collection[Place]:
        """Every one of which something was held."""
        return tuple(self._places.values())

    def drop(self, place: Place) -> None:
        """The topic is gone."""
        place.leases.clear()
        place.taken_ms.clear()
        self._places.pop((place.topic, place.topic_id, place.partition), None)

    @staticmethod
    def taken(deliveries: Iterable[Delivery], now_ms: int) -> None:
        """The application has these from now on."""
        for delivery in deliveries:
            lease, offset = delivery._lease, delivery.offset
            if lease.holds(offset):
                taken_ms = lease.place.taken_ms
                taken_ms.pop(offset, None)  # what is last is the latest
                taken_ms[offset] = now_ms

    @staticmethod
    def untaken(deliveries: Iterable[Delivery]) -> None:
        """The application did not get these after all."""
        for delivery in deliveries:
            delivery._lease.place.taken_ms.pop(delivery.offset, None)

    def overdue(self, taken_before_ms: int) -> Iterator[tuple[Lease, list[int]]]:
        """Records that the application has had since before this time."""
        for place in self.places:
            found: dict[Lease, list[int]] = {}
            for offset, taken_ms in place.taken_ms.items():
                if taken_ms > taken_before_ms:
                    break
                found.setdefault(place.leases[offset], []).append(offset)
            yield from found.items()

    def by_lease(self, is_meant: Callable[[Lease], bool]) -> Iterator[tuple[Lease, list[int]]]:
        """What is held with certain leases; place by place."""
        for place in self.places:
            found: dict[Lease, list[int]] = {}
            for offset, lease in place.leases.items():
                if is_meant(lease):
                    found.setdefault(lease, []).append(offset)
            yield from found.items()


def held_ranges(place: Place) -> list[HeldRange]:
    """What is held of a place, in order of offsets."""
    by_count: dict[int, list[int]] = {}
    for offset, lease in place.leases.items():
        by_count.setdefault(lease.delivery_count, []).append(offset)
    return sorted(HeldRange(*ends, count) for count, offsets in by_count.items() for ends in ranges_of(offsets))


def ranges_of(offsets: Iterable[int]) -> list[tuple[int, int]]:
    """Offsets as ranges, both ends included, in order."""
    ordered = sorted(set(offsets))
    if not ordered:
        return []
    if ordered[-1] - ordered[0] == len(ordered) - 1:
        return [(ordered[0], ordered[-1])]
    ranges: list[tuple[int, int]] = []
    first = last = ordered[0]
    for offset in ordered:
        if offset > last + 1:
            ranges.append((first, last))
            first = offset
        last = offset
    ranges.append((first, last))
    return ranges
