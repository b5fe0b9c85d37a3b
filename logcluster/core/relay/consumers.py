"""The consumers of one queue, their credit, and which of them receives each message.

Credit bounds the messages on their way to a consumer. What its prefetch count allows beyond that is its reserve, which
keeps that bound from deciding who receives a message, or whether anybody does.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Hashable, Iterator, Sequence
from itertools import islice
from typing import TypeVar

from logcluster.model.errors import QueueInExclusiveUse

Item = TypeVar("Item")


class _Consumer:
    __slots__ = ("credit", "is_blocked", "priority", "reserve")

    def __init__(self, priority: int) -> None:
        self.priority = priority
        self.credit = self.reserve = 0
        self.is_blocked = False


class QueueConsumers[Key: Hashable]:
    """Deals messages to the consumers that have credit: the highest priority first, and in turn within a priority.

    Args:
        is_single_active: only one consumer receives messages. When it leaves, the oldest of those with the highest
            priority takes over.

    Attributes:
        credit: how many messages `deal` can place now.
        active: the single active consumer, or None.
        starved: the consumers that have a reserve but no credit.
    """

    __slots__ = (
        "_consumers",
        "_is_exclusive",
        "_is_single_active",
        "_reserve",
        "_rings",
        "active",
        "credit",
        "starved",
    )

    def __init__(self, *, is_single_active: bool = False) -> None:
        self._is_single_active = is_single_active
        self._is_exclusive = False
        self._consumers: dict[Key, _Consumer] = {}
        self._rings: dict[int, OrderedDict[Key, _Consumer]] = {}
        """The consumers that can receive a message, by priority, in the order of their turns."""
        self.credit = self._reserve = 0
        self.active: Key | None = None
        self.starved: dict[Key, None] = {}

    def __len__(self) -> int:
        return len(self._consumers)

    def __contains__(self, key: Key) -> bool:
        return key in self._consumers

    def __iter__(self) -> Iterator[Key]:
        return iter(self._consumers)

    def add(self, key: Key, *, is_exclusive: bool = False, priority: int = 0) -> None:
        """Add a consumer with a new key and no credit.

        Raises:
            QueueInExclusiveUse: it cannot share the queue with the existing consumers.
        """
        if is_exclusive and self._is_single_active:
            raise QueueInExclusiveUse(
                "a queue with a single active consumer cannot have an exclusive consumer",
                hint="consume without the exclusive flag",
            )
        if self._is_exclusive:
            raise QueueInExclusiveUse("the queue has an exclusive consumer")
        if is_exclusive and self._consumers:
            raise QueueInExclusiveUse("an exclusive consumer cannot be added, because the queue has consumers")
        self._is_exclusive = is_exclusive
        self._consumers[key] = _Consumer(priority)
        if self._is_single_active and self.active is None:
            self.active = key

    def remove(self, key: Key) -> bool:
        """Remove a consumer. Return whether it was there."""
        if key not in self._consumers:
            return False
        self.withdraw(key)
        consumers = self._consumers
        del consumers[key]
        self._is_exclusive = False
        if key == self.active:
            self.active = None
            if consumers:
                self.activate(max(consumers, key=lambda other: consumers[other].priority))
        return True

    def activate(self, key: Key) -> None:
        """Make a consumer the single active one. This has no effect on other kinds of queues."""
        if self._is_single_active and key != self.active:
            if self.active is not None:
                self._leave_ring(self.active)
            self.active = key
            self._join_ring(key)

    def grant(self, key: Key, count: int) -> None:
        """Allow a consumer `count` more messages. An unknown key is ignored."""
        consumer = self._consumers.get(key)
        if consumer is None or count <= 0:
            return
        consumer.credit += count
        if self.starved:
            self.starved.pop(key, None)
        if key in self._rings.get(consumer.priority, ()):
            self.credit += count
        elif not self._is_single_active or key == self.active:
            self._join_ring(key)

    def withdraw(self, key: Key) -> None:
        """Take back a consumer's unused credit and its reserve. An unknown key is ignored."""
        if key in self._consumers:
            self._leave_ring(key)
            self._consumers[key].credit = 0
            self.set_reserve(key, 0)

    def set_reserve(self, key: Key, count: int, *, is_blocked: bool = False) -> None:
        """Replace a consumer's reserve. Others do not wait for one that `is_blocked`. An unknown key is ignored."""
        if (consumer := self._consumers.get(key)) is not None:
            self._reserve += count - consumer.reserve
            consumer.reserve, consumer.is_blocked = count, is_blocked
            if count and not consumer.credit:
                self.starved[key] = None
            elif self.starved:
                self.starved.pop(key, None)

    def advance(self, key: Key, count_max: int) -> None:
        """Turn part of a consumer's reserve into credit."""
        reserve = self._consumers[key].reserve
        self.set_reserve(key, max(0, reserve - count_max))
        self.grant(key, min(reserve, count_max))

    @property
    def room(self) -> int:
        """How many messages the consumers are waiting for."""
        return self.credit + (self._reserve if self.active is None else self._consumers[self.active].reserve)

    def awaited(self) -> list[Key]:
        """Return the consumers that keep their turn, because their next credit is on its way."""
        return [key for key in self.starved if not self._consumers[key].is_blocked and self.active in (None, key)]

    def count_in_turn(self, count_max: int, *, is_even: bool) -> int:
        """Return how many messages `deal` can place without passing over a consumer that has a reserve.

        Unless `is_even`, consumers wait only for those with a higher priority.
        """
        if not self._reserve or len(self._consumers) == 1:
            return min(count_max, self.credit)
        count, awaited = 0, max([self._consumers[key].priority for key in self.awaited()], default=None)
        for priority in sorted(self._rings, reverse=True):
            if count >= count_max or (awaited is not None and awaited + is_even > priority):
                break
            turns = list(islice(self._rings[priority].values(), count_max))
            rounds = min([one.credit for one in turns if one.reserve], default=0)
            share = rounds if rounds and is_even else count_max
            count += sum([min(one.credit, share) for one in turns])
            if rounds:
                break
        return min(count, count_max)

    def challenger(self) -> Key | None:
        """Return the next single active consumer, if it has a higher priority than the current one."""
        if self.active is None:
            return None
        consumers = self._consumers
        best = max(consumers, key=lambda key: consumers[key].priority)
        return best if consumers[best].priority > consumers[self.active].priority else None

    def credit_of(self, key: Key) -> int:
        """Return a consumer's unused credit."""
        return self._consumers[key].credit

    def deal(self, items: Sequence[Item]) -> dict[Key, list[Item]]:
        """Distribute the first `credit` items, with the same result as dealing them one at a time."""
        hands: dict[Key, list[Item]] = {}
        position, end = 0, min(len(items), self.credit)
        self.credit -= end
        while position < end:
            priority = max(self._rings)
            ring = self._rings[priority]
            turns = list(islice(ring.items(), end - position))
            # As many whole rounds as pass before a consumer runs out of credit.
            rounds = min((end - position) // len(turns), *[consumer.credit for _, consumer in turns])
            stop = position + rounds * len(turns)
            for start, (key, consumer) in enumerate(turns, position):
                hands.setdefault(key, []).extend(items[start : stop : len(turns)])
                consumer.credit -= rounds
                if consumer.credit:
                    ring.move_to_end(key)
                else:
                    del ring[key]
                    if consumer.reserve:
                        self.starved[key] = None
            if not ring:
                del self._rings[priority]
            position = stop
        return hands

    def _join_ring(self, key: Key) -> None:
        consumer = self._consumers[key]
        if consumer.credit:
            if consumer.priority not in self._rings:
                self._rings[consumer.priority] = OrderedDict()
            self._rings[consumer.priority][key] = consumer
            self.credit += consumer.credit

    def _leave_ring(self, key: Key) -> None:
        consumer = self._consumers[key]
        ring = self._rings.get(consumer.priority)
        if ring is not None and ring.pop(key, None) is not None:
            self.credit -= consumer.credit
            if not ring:
                del self._rings[consumer.priority]
