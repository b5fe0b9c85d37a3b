"""Places the replicas of new partitions: a pure function of brokers, counts, load and a seeded Random.

The goals, in order: the replicas of a partition are on different brokers; on different racks, if there are enough;
on different machines, if there are enough; replicas are spread evenly over brokers; leaders (the first replicas)
are spread evenly over brokers, and then over machines; and the second replicas of one broker's partitions are
spread over the other brokers, so that its failure does not move all its leaderships to one of them.

The algorithm is greedy. For each partition it takes the brokers with the fewest replicas of this topic. Ties go to
the broker with the least load from other topics, and then follow an order that is shuffled once per call. A new,
empty broker therefore fills up without receiving all of a new topic.

Sets of brokers are bit masks, in the order that breaks ties, with one mask per load level. The best of hundreds of
brokers is found with a few set operations, so the cost per partition barely grows with the number of brokers.
"""

from __future__ import annotations

from bisect import insort
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain
from operator import itemgetter
from random import Random

from logcluster.model.errors import InvalidReplicationFactor


@dataclass(frozen=True, slots=True, kw_only=True)
class PlacementBroker:
    """A broker that can host replicas. `may_lead` is False while it is draining.

    The counts cover all other topics: the partitions that it hosts, and those of which it is the preferred leader.
    """

    broker_id: int
    rack: str = ""
    machine: str = ""
    may_lead: bool = True
    replicas_elsewhere: int = 0
    leaders_elsewhere: int = 0


class _Levels:
    """Bit masks of brokers by load. A broker that was never counted has no load."""

    __slots__ = ("_levels", "_masks", "_of_bit")

    def __init__(self, everybody: int) -> None:
        self._levels = [0]
        self._masks = {0: everybody}
        self._of_bit: dict[int, int] = {}

    def add(self, bit: int, count: int = 1) -> None:
        """The broker carries more."""
        level = self._of_bit.get(bit, 0)
        after = self._of_bit[bit] = level + count
        self._masks[level] ^= bit
        if not self._masks[level]:
            del self._masks[level]
            self._levels.remove(level)
        if after in self._masks:
            self._masks[after] |= bit
        else:
            self._masks[after] = bit
            insort(self._levels, after)

    def least(self, candidates: int) -> int:
        """Those of the candidates that carry least."""
        for level in self._levels:
            found = self._masks[level] & candidates
            if found:
                return found
        return 0


class _Order:
    """Assigns a bit to each broker. The lowest bit of a set wins ties."""

    def __init__(
        self, brokers: Sequence[PlacementBroker], tie_breaks: Sequence[int], elsewhere: Callable[[PlacementBroker], int]
    ) -> None:
        ranked = sorted(zip(brokers, tie_breaks, strict=True), key=lambda item: (elsewhere(item[0]), item[1]))
        self.brokers = [broker for broker, _ in ranked]
        self.bits = {broker.broker_id: 1 << rank for rank, broker in enumerate(self.brokers)}
        self.everybody = (1 << len(ranked)) - 1
        self.replicas = _Levels(self.everybody)

    def first(self, candidates: int) -> int:
        """Id of the broker that the tie goes to."""
        return self.brokers[(candidates & -candidates).bit_length() - 1].broker_id


class _Fates:
    """Bit masks of brokers by failure domain: a rack or a machine."""

    __slots__ = ("_members", "_of", "tells_apart")

    def __init__(self, names: Mapping[int, str], bits: Mapping[int, int]) -> None:
        self._of = names
        self._members: dict[str, int] = {}
        for broker_id, name in names.items():
            self._members[name] = self._members.get(name, 0) | bits[broker_id]
        self.tells_apart = 1 < len(self._members) < len(names)
        """Whether any choice depends on it: not where all brokers share one fate, or each has its own."""

    def members_with(self, broker_id: int) -> int:
        """The broker and those that share its fate."""
        return self._members[self._of[broker_id]]

    def least_used(self, free: int, chosen: Sequence[int]) -> int:
        """Those of the free brokers that share a fate with as few of the chosen ones as possible."""
        if not self.tells_apart:
            return free
        used: dict[str, int] = {}
        for broker_id in chosen:
            name = self._of[broker_id]
            used[name] = used.get(name, 0) + 1
        elsewhere = free
        for name in used:
            elsewhere &= ~self._members[name]
        if elsewhere:
            return elsewhere
        least = min(count for name, count in used.items() if self._members[name] & free)
        return sum(self._members[name] & free for name, count in used.items() if count == least)


class _Placement:
    """The load that the topic has put on each broker so far."""

    def __init__(self, brokers: Sequence[PlacementBroker], tie_breaks: Sequence[int]) -> None:
        self._as_leaders = _Order(brokers, tie_breaks, lambda broker: broker.leaders_elsewhere)
        self._as_followers = _Order(brokers, tie_breaks, lambda broker: broker.replicas_elsewhere)
        self._leaders = _Levels(self._as_leaders.everybody)
        self._may_lead = sum(self._as_leaders.bits[broker.broker_id] for broker in brokers if broker.may_lead)
        follower_bits, leader_bits = self._as_followers.bits, self._as_leaders.bits
        self._racks = _Fates({broker.broker_id: broker.rack for broker in brokers}, follower_bits)
        machines = {broker.broker_id: broker.machine for broker in brokers}
        self._machines = _Fates(machines, follower_bits)
        self._leading_machines = _Fates(machines, leader_bits)
        self._leaders_by_machine = _Levels(self._as_leaders.everybody)
        self._successions: dict[int, _Levels] = {}
        """By leader: how often each broker is second to it."""

    def count_all(self, assignments: Collection[Sequence[int]]) -> None:
        """Add partitions to what brokers carry; brokers that take no replicas now do not matter."""
        followers, leaders = self._as_followers, self._as_leaders
        for broker_id, count in Counter(chain.from_iterable(assignments)).items():
            if broker_id in followers.bits:
                followers.replicas.add(followers.bits[broker_id], count)
                leaders.replicas.add(leaders.bits[broker_id], count)
        for broker_id, count in Counter(map(itemgetter(0), assignments)).items():
            if broker_id in leaders.bits:
                self._count_leader(broker_id, count)
        pairs = Counter(tuple(assignment[:2]) for assignment in assignments if len(assignment) > 1)
        for (leader_id, broker_id), count in pairs.items():
            if broker_id in followers.bits:
                self._successions_of(leader_id).add(followers.bits[broker_id], count)

    def count(self, assignment: Sequence[int]) -> None:
        """Add one partition that was placed here."""
        followers, leaders = self._as_followers, self._as_leaders
        for broker_id in assignment:
            followers.replicas.add(followers.bits[broker_id])
            leaders.replicas.add(leaders.bits[broker_id])
        self._count_leader(assignment[0], 1)
        if len(assignment) > 1:
            self._successions_of(assignment[0]).add(followers.bits[assignment[1]])

    def _count_leader(self, broker_id: int, count: int) -> None:
        self._leaders.add(self._as_leaders.bits[broker_id], count)
        if self._leading_machines.tells_apart:
            self._leaders_by_machine.add(self._leading_machines.members_with(broker_id), count)

    def _successions_of(self, leader_id: int) -> _Levels:
        found = self._successions.get(leader_id)
        if found is None:
            found = self._successions[leader_id] = _Levels(self._as_followers.everybody)
        return found

    def choose(self, replication_factor: int) -> tuple[int, ...]:
        """Brokers for the next partition."""
        order = self._as_leaders
        candidates = self._leaders_by_machine.least(self._leaders.least(self._may_lead or order.everybody))
        leader_id = order.first(order.replicas.least(candidates))
        successions = self._successions_of(leader_id)
        order = self._as_followers
        chosen = [leader_id]
        free = order.everybody
        while True:
            free ^= order.bits[chosen[-1]]
            if len(chosen) == replication_factor:
                return tuple(chosen)
            # ablation replicas-on-different-machines: self._racks.least_used(free, chosen)
            candidates = self._machines.least_used(self._racks.least_used(free, chosen), chosen)
            chosen.append(order.first(successions.least(order.replicas.least(candidates))))


def place(
    *,
    brokers: Sequence[PlacementBroker],
    partitions: int,
    replication_factor: int,
    rng: Random,
    existing: Collection[Sequence[int]] = (),
) -> Iterator[tuple[int, ...]]:
    """Choose replicas for `partitions` new partitions, one at a time; the first of each is its preferred leader.

    Args:
        existing: assignments of the topic's present partitions, counted as load.
        rng: makes ties fall differently from topic to topic.

    Raises:
        InvalidReplicationFactor: there are fewer brokers than replicas asked for, or the factor is below 1.
    """
    if not 1 <= replication_factor <= len(brokers):
        raise InvalidReplicationFactor(
            f"replication factor {replication_factor} is larger than the number of available brokers ({len(brokers)})",
            usable_brokers=len(brokers),
            replication_factor=replication_factor,
        )
    order = list(range(len(brokers)))
    rng.shuffle(order)
    placement = _Placement(brokers, order)
    placement.count_all(existing)
    return _place(placement, partitions, replication_factor)


def _place(placement: _Placement, partitions: int, replication_factor: int) -> Iterator[tuple[int, ...]]:
    for _ in range(partitions):
        assignment = placement.choose(replication_factor)
        placement.count(assignment)
        yield assignment
