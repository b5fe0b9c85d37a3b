"""The planner's working copy of the assignments, with the indexes that its goals need.

Brokers are numbered in the order of their IDs. Partitions are numbered by topic, and by size within a topic, so a
sorted list of partition numbers is also grouped by topic and ordered by size. The data is in a few long lists rather
than in an object per partition, which keeps the pauses of the garbage collector short.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterable, Sequence
from itertools import chain
from operator import attrgetter
from typing import Final

from logcluster.core.balance.plan import BrokerState, Goal, PlanBroker, PlanPartition, PlanTopic
from logcluster.core.balance.tally import Tally, first, members
from logcluster.model.balance import BrokerLoad
from logcluster.model.ids import TopicId
from logcluster.model.steps import Steps

LOOK_COST: Final = 4
"""The cost of checking where one replica may go, in the unit of `model.steps`."""
MOVE_COST: Final = 80
"""The cost of choosing and applying one move."""
_LOAD_COST: Final = 12
_PARTITIONS_PER_YIELD: Final = 200


class Layout:
    """The assignments as planned so far.

    Attributes:
        online, staying: the brokers that may get replicas now, and those that remain in the cluster.
        is_settled: by partition: it has a leader, is not moving, and all its replicas are on online brokers.
        hosted, by_size: by broker: its partitions, sorted by number, and by size and number.
        room: by broker: the bytes that it may still receive. Space that a move frees is not added, because it is free
            only after that move, and the moves of a plan may run in any order.
        goals: the most important reason for the change of each changed partition.
        relieved: the brokers with a nearly full disk.
        changes: the number of changes so far.
    """

    def __init__(self, brokers: Iterable[PlanBroker]) -> None:
        self.brokers = sorted(brokers, key=attrgetter("broker_id"))
        self.online = self._set_of(BrokerState.ONLINE)
        self.staying = self.online | self._set_of(BrokerState.OFFLINE)
        self.same_rack = _domains([broker.rack for broker in self.brokers])
        self.same_machine = _domains([broker.machine for broker in self.brokers])
        self.topic_ids: list[TopicId] = []
        self.elastic_factors: list[int] = []
        self.topic_starts = [0]
        self.topic_tallies: list[Tally] = []
        self.topic_of: list[int] = []
        self.indexes: list[int] = []
        self.sizes: list[int] = []
        self._size_keys: list[int] = []
        self.originals: list[tuple[int, ...]] = []
        self.replicas: list[tuple[int, ...]] = []
        self.has_leader: list[bool] = []
        self.is_moving: list[bool] = []
        self.is_settled: list[bool] = []
        self.hosted: list[list[int]] = [[] for _ in self.brokers]
        self.by_size: list[list[int]] = []
        self.totals = Tally()
        self.size_bytes = [0] * len(self.brokers)
        self.used_bytes = [broker.used_bytes for broker in self.brokers]
        self.room = [broker.limit_bytes - broker.used_bytes for broker in self.brokers]
        self.leader_counts = [0] * len(self.brokers)
        self.goals: dict[int, Goal] = {}
        self.changes = 0
        self.relieved = 0
        self._numbers = {broker.broker_id: number for number, broker in enumerate(self.brokers)}

    def _set_of(self, state: BrokerState) -> int:
        return sum(1 << number for number, broker in enumerate(self.brokers) if broker.state is state)

    def load(self, topics: Iterable[PlanTopic]) -> Steps[None]:
        """Add all partitions; call it once. Every replica must be on one of the brokers."""
        for topic in topics:
            start = len(self.replicas)
            for count, partition in enumerate(sorted(topic.partitions, key=attrgetter("size_bytes", "partition")), 1):
                self._add(partition)
                if count % _PARTITIONS_PER_YIELD == 0:
                    yield _PARTITIONS_PER_YIELD * _LOAD_COST
            self.topic_ids.append(topic.topic_id)
            self.elastic_factors.append(topic.elastic_factor)
            self.topic_starts.append(len(self.replicas))
            self.topic_tallies.append(Tally(chain.from_iterable(self.replicas[start:])))
            yield _LOAD_COST * (2 + len(topic.partitions) % _PARTITIONS_PER_YIELD)
        for broker, hosted in enumerate(self.hosted):
            self.totals.set_initial(broker, len(hosted))
            self.by_size.append(sorted(hosted, key=self.sizes.__getitem__))
            yield len(hosted)

    def _add(self, partition: PlanPartition) -> None:
        number, size_bytes = len(self.replicas), partition.size_bytes
        replicas = tuple(map(self._numbers.__getitem__, partition.replicas))
        is_settled = partition.has_leader and not partition.is_moving
        for broker in replicas:
            self.hosted[broker].append(number)
            self.size_bytes[broker] += size_bytes
            if not self.online >> broker & 1:
                is_settled = False
        for broker_id in partition.adding:
            self.room[self._numbers[broker_id]] -= size_bytes
        self.leader_counts[replicas[0]] += 1
        self.topic_of.append(len(self.topic_ids))
        self.indexes.append(partition.partition)
        self.sizes.append(size_bytes)
        self._size_keys.append(size_bytes << 32 | number)
        self.originals.append(replicas)
        self.replicas.append(replicas)
        self.has_leader.append(partition.has_leader)
        self.is_moving.append(partition.is_moving)
        self.is_settled.append(is_settled)

    def tally_of(self, partition: int) -> Tally:
        """Return the replica counts of the partition's topic."""
        return self.topic_tallies[self.topic_of[partition]]

    def hosted_of_topic(self, broker: int, topic: int) -> list[int]:
        """Return the broker's partitions of one topic, smallest first."""
        hosted = self.hosted[broker]
        return hosted[bisect_left(hosted, self.topic_starts[topic]) : bisect_left(hosted, self.topic_starts[topic + 1])]

    def destinations(self, partition: int, source: int) -> int:
        """Return the brokers to which an optional move may take a replica without losing a rack or a machine."""
        if not self.is_settled[partition]:
            return 0
        racks = machines = 0
        excluded = bit = 1 << source
        for broker in self.replicas[partition]:
            if broker != source:
                excluded |= 1 << broker
                racks |= self.same_rack[broker]
                machines |= self.same_machine[broker]
        if not racks & bit:
            excluded |= racks
        if not machines & bit:
            excluded |= machines
        return self.online & ~excluded

    def reach(self) -> Steps[list[int]]:
        """Return, for each broker, a set that contains the destinations of all its replicas at present.

        A partition with exactly one replica in every rack can move only within racks. Racks of different sizes then
        never become even, and this saves searching all replicas for a move between them.
        """
        racks = {self.same_rack[broker] for broker in members(self.online)}
        reach = [self.online & rack for rack in self.same_rack]
        for start in range(0, len(self.replicas), _PARTITIONS_PER_YIELD):
            for replicas in self.replicas[start : start + _PARTITIONS_PER_YIELD]:
                if len(replicas) != len(racks) or racks != set(map(self.same_rack.__getitem__, replicas)):
                    for broker in replicas:
                        reach[broker] = self.online
            yield _PARTITIONS_PER_YIELD * LOOK_COST
        return reach

    def fits(self, partition: int, broker: int) -> bool:
        """Return whether the broker has room for a replica. Undoing a move needs none, unless it undoes a relief."""
        if self.sizes[partition] <= self.room[broker]:
            return True
        return broker in self.originals[partition] and not self.relieved >> broker & 1

    def choose(self, partition: int, candidates: int) -> int | None:
        """Return the candidate with room that has the fewest replicas of the topic, and then of all topics."""
        tally = self.tally_of(partition)
        while candidates:
            broker = first(self.totals.least(tally.least(candidates)))
            if self.fits(partition, broker):
                return broker
            candidates = sum(1 << other for other in members(candidates) if self.fits(partition, other))
        return None

    def move(self, partition: int, source: int, destination: int, goal: Goal) -> None:
        """Replace one replica; the new one takes its position in the assignment."""
        self.assign(partition, tuple(destination if one == source else one for one in self.replicas[partition]), goal)
        self._leave(partition, source)
        self._enter(partition, destination)

    def add_replica(self, partition: int, broker: int, goal: Goal) -> None:
        """Raise the replication factor of a partition."""
        self.assign(partition, (*self.replicas[partition], broker), goal)
        self._enter(partition, broker)

    def remove_replica(self, partition: int, broker: int, goal: Goal) -> None:
        """Lower the replication factor of a partition."""
        self.assign(partition, tuple(one for one in self.replicas[partition] if one != broker), goal)
        self._leave(partition, broker)

    def _enter(self, partition: int, broker: int) -> None:
        insort(self.hosted[broker], partition)
        insort(self.by_size[broker], partition, key=self._size_keys.__getitem__)
        self.tally_of(partition).increment(broker)
        self.totals.increment(broker)
        self._count_bytes(partition, broker, self.sizes[partition])

    def _leave(self, partition: int, broker: int) -> None:
        del self.hosted[broker][bisect_left(self.hosted[broker], partition)]
        del self.by_size[broker][
            bisect_left(self.by_size[broker], self._size_keys[partition], key=self._size_keys.__getitem__)
        ]
        self.tally_of(partition).decrement(broker)
        self.totals.decrement(broker)
        self._count_bytes(partition, broker, -self.sizes[partition])

    def _count_bytes(self, partition: int, broker: int, size_bytes: int) -> None:
        self.size_bytes[broker] += size_bytes
        self.used_bytes[broker] += size_bytes
        if broker not in self.originals[partition]:
            self.room[broker] -= size_bytes

    def assign(self, partition: int, replicas: tuple[int, ...], goal: Goal) -> None:
        """Record an assignment. Call it directly only to change the order of the replicas."""
        self.leader_counts[self.replicas[partition][0]] -= 1
        self.leader_counts[replicas[0]] += 1
        self.replicas[partition] = replicas
        if not self.is_settled[partition]:
            self.is_settled[partition] = all(self.online >> broker & 1 for broker in replicas)
        self.goals[partition] = min(goal, self.goals.get(partition, goal))
        self.changes += 1

    def ids_of(self, brokers: Iterable[int]) -> tuple[int, ...]:
        """Return the IDs of brokers."""
        return tuple(self.brokers[broker].broker_id for broker in brokers)

    def loads(self) -> list[BrokerLoad]:
        """Return what each broker hosts."""
        return [
            BrokerLoad(
                broker_id=broker.broker_id,
                replicas=len(self.hosted[number]),
                leaders=self.leader_counts[number],
                size_bytes=self.size_bytes[number],
            )
            for number, broker in enumerate(self.brokers)
        ]


def _domains(names: Sequence[str]) -> list[int]:
    """Return, for each broker, the set of brokers with the same name."""
    sets: dict[str, int] = {}
    for broker, name in enumerate(names):
        sets[name] = sets.get(name, 0) | 1 << broker
    return [sets[name] for name in names]
