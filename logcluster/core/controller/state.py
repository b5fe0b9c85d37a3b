"""The controller's replicated state: the metadata image and the indexes derived from it.

The image is the state; the indexes only speed up queries, such as the partitions that a broker hosts. Both change
in `replay`, which the active controller calls with the entries that it proposes, and other voters with committed
entries. Images are immutable and share structure, so the cost of reverting to the committed state is proportional
to the uncommitted changes. No history of values is kept; Kafka's timeline structures achieve the same at a cost on
every read.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from logcluster.core.metadata.image import EMPTY, MetadataDelta, MetadataImage, TopicImage
from logcluster.core.metadata.records import MetadataRecord
from logcluster.core.metadata.registrations import BrokerRegistration, PartitionRegistration
from logcluster.core.metadata.topic_config import TopicConfig
from logcluster.model.ids import TopicId
from logcluster.model.invariants import InvariantViolation, invariant
from logcluster.model.steps import Steps, run_all

PARTITIONS_PER_STEP: Final = 250
"""The size of a step of the controller's long work. Its costs count partitions: placing one, writing its record and
applying the record cost 1 each, and take up to a few tens of microseconds."""
ENTRIES_PER_COST: Final = 5
"""Indexing this many new partitions costs as much as changing one."""

PartitionKey = tuple[TopicId, int]


class ControllerState:
    """A metadata image with indexes.

    Attributes:
        image: the state, uncommitted changes included on the active controller.
    """

    def __init__(self, image: MetadataImage = EMPTY) -> None:
        self.image = image
        self._hosted: dict[int, dict[TopicId, dict[int, None]]] = {}
        self._hosted_counts: dict[int, int] = {}
        self._preferred_counts: dict[int, int] = {}
        self._in_sync_counts: dict[int, int] = {}
        self._led_counts: dict[int | None, int] = {}
        self._leaderless: dict[PartitionKey, None] = {}
        self._misplaced: dict[PartitionKey, None] = {}
        self._moving: dict[PartitionKey, None] = {}
        self._partition_count = 0
        for topic in image.topics.values():
            for partition in topic.partitions.values():
                self._add_partition(partition)

    @property
    def partition_count(self) -> int:
        """Partitions of all topics."""
        return self._partition_count

    def hosted_keys(self, broker_id: int) -> Iterator[PartitionKey]:
        """Every partition that had a replica on the broker when this was called, in a repeatable order.

        The state may change during the iteration. Deleted partitions may still appear, and new ones may be missing.
        """
        topics = self._hosted.get(broker_id, {})
        return ((topic_id, index) for topic_id in list(topics) for index in list(topics.get(topic_id, ())))

    def hosted_count(self, broker_id: int) -> int:
        """How many partitions have a replica on the broker."""
        return self._hosted_counts.get(broker_id, 0)

    def preferred_count(self, broker_id: int) -> int:
        """How many partitions name the broker first in their assignment."""
        return self._preferred_counts.get(broker_id, 0)

    def led_count(self, broker_id: int) -> int:
        """How many partitions the broker leads."""
        return self._led_counts.get(broker_id, 0)

    def in_sync_count(self, broker_id: int) -> int:
        """How many partitions count the broker as in sync."""
        return self._in_sync_counts.get(broker_id, 0)

    @property
    def leaderless_count(self) -> int:
        """Partitions without a leader."""
        return len(self._leaderless)

    @property
    def misplaced_count(self) -> int:
        """Partitions that are not led by the first replica of their assignment."""
        return len(self._misplaced)

    @property
    def moving_count(self) -> int:
        """Partitions with a move in progress."""
        return len(self._moving)

    def moving_keys(self) -> list[PartitionKey]:
        """Every partition with a move in progress."""
        return list(self._moving)

    def leaderless_keys(self) -> list[PartitionKey]:
        """Every partition without a leader."""
        return list(self._leaderless)

    def misplaced_keys(self) -> list[PartitionKey]:
        """Every partition that is not led by the first replica of its assignment."""
        return list(self._misplaced)

    def config_of(self, topic_id: TopicId) -> TopicConfig:
        """Parsed settings of a topic that exists."""
        topic = self.image.topics[topic_id]
        return topic.settings

    def topic_name(self, topic_id: TopicId) -> str:
        """Name of a topic that exists."""
        return self.image.topics[topic_id].name

    def broker(self, broker_id: int) -> BrokerRegistration | None:
        """The registration under this id, or None."""
        return self.image.brokers.get(broker_id)

    def replay(self, records: Iterable[MetadataRecord], *, index: int, term: int) -> MetadataDelta:
        """Apply the records of entry `index` of the metadata log.

        Raises:
            InvariantViolation: the records contradict the state.
        """
        image, delta = self.image.apply(records, offset=index, term=term)
        self.advance(image, delta)
        return delta

    def advance(self, image: MetadataImage, delta: MetadataDelta) -> None:
        """Switch to the image that results from applying `delta` to the current one."""
        run_all(self.advancing(image, delta))

    def advancing(self, image: MetadataImage, delta: MetadataDelta) -> Steps[None]:
        """Like `advance`, but in steps. The indexes are invalid between the steps."""
        before, self.image = self.image, image
        for topic in delta.removed_topics:
            known = before.topics.get(topic.topic_id)
            if known is not None:
                self._remove_topic(known)
                yield 1 + len(known.partitions) // ENTRIES_PER_COST
        for number, (earlier, partition) in enumerate(delta.steps(before), 1):
            if number % PARTITIONS_PER_STEP == 0:
                yield PARTITIONS_PER_STEP // ENTRIES_PER_COST
            if earlier is None:
                self._add_partition(partition)
            else:
                self._update_partition(earlier, partition)

    @staticmethod
    def building(image: MetadataImage) -> Steps[ControllerState]:
        """Build the state of an image in steps."""
        state = ControllerState()
        state.image = image
        for topic in image.topics.values():
            for number, partition in enumerate(topic.partitions.values(), 1):
                state._add_partition(partition)
                if number % PARTITIONS_PER_STEP == 0:
                    yield PARTITIONS_PER_STEP // ENTRIES_PER_COST
            yield 1
        return state

    def add_topics(self, new: ControllerState, *, index: int, term: int) -> None:
        """Like `replay` of the records that create the topics of `new`, at a cost per topic and broker."""
        self.image = self.image.with_topics(new.image, offset=index, term=term)
        for broker_id, topics in new._hosted.items():
            self._hosted.setdefault(broker_id, {}).update(topics)
        _add_counts(self._hosted_counts, new._hosted_counts)
        _add_counts(self._preferred_counts, new._preferred_counts)
        _add_counts(self._in_sync_counts, new._in_sync_counts)
        _add_counts(self._led_counts, new._led_counts)
        self._leaderless.update(new._leaderless)
        self._misplaced.update(new._misplaced)
        self._moving.update(new._moving)
        self._partition_count += new._partition_count

    def move_to(self, image: MetadataImage) -> None:
        """Switch to any image, such as the committed one after losing leadership. Only what differs is indexed."""
        before, self.image = self.image, image
        for topic_id, topic in before.topics.items():
            after = image.topics.get(topic_id)
            if after is None:
                self._remove_topic(topic)
            elif after is not topic:
                for partition in topic.partitions.missing_from(after.partitions):
                    self._remove_partition(partition)
        for topic_id, topic in image.topics.items():
            earlier = before.topics.get(topic_id)
            if earlier is topic:
                continue
            changed = (
                topic.partitions.values() if earlier is None else topic.partitions.changed_since(earlier.partitions)
            )
            for partition in changed:
                known = None if earlier is None else earlier.partitions.get(partition.partition)
                if known is None:
                    self._add_partition(partition)
                else:
                    self._update_partition(known, partition)

    def _add_partition(self, partition: PartitionRegistration) -> None:
        topic_id, index = partition.topic_id, partition.partition
        self._partition_count += 1
        for broker_id in partition.replicas:
            self._hosted.setdefault(broker_id, {}).setdefault(topic_id, {})[index] = None
            self._hosted_counts[broker_id] = self._hosted_counts.get(broker_id, 0) + 1
        preferred = partition.preferred_leader_id
        self._preferred_counts[preferred] = self._preferred_counts.get(preferred, 0) + 1
        self._count_in_sync(partition.in_sync_replicas, 1)
        self._led_counts[partition.leader_id] = self._led_counts.get(partition.leader_id, 0) + 1
        if partition.leader_id != preferred or partition.move is not None:
            self._update_key_sets(partition)

    def _update_partition(self, before: PartitionRegistration, after: PartitionRegistration) -> None:
        if after.replicas != before.replicas or after.move is not before.move:
            self._remove_partition(before)
            self._add_partition(after)
            return
        members, members_before = after.in_sync_replicas, before.in_sync_replicas
        if members != members_before:
            self._count_in_sync([member for member in members_before if member not in members], -1)
            self._count_in_sync([member for member in members if member not in members_before], 1)
        if after.leader_id != before.leader_id:
            self._led_counts[before.leader_id] -= 1
            self._led_counts[after.leader_id] = self._led_counts.get(after.leader_id, 0) + 1
            self._update_key_sets(after)

    def _remove_partition(self, partition: PartitionRegistration) -> None:
        for broker_id in partition.replicas:
            del self._hosted[broker_id][partition.topic_id][partition.partition]
            self._hosted_counts[broker_id] -= 1
        self._remove_from_counts(partition)

    def _remove_topic(self, topic: TopicImage) -> None:
        for partition in topic.partitions.values():
            self._remove_from_counts(partition)
        for broker_id, topics in self._hosted.items():
            self._hosted_counts[broker_id] -= len(topics.pop(topic.topic_id, ()))

    def _remove_from_counts(self, partition: PartitionRegistration) -> None:
        self._partition_count -= 1
        self._preferred_counts[partition.preferred_leader_id] -= 1
        self._count_in_sync(partition.in_sync_replicas, -1)
        self._led_counts[partition.leader_id] -= 1
        key = (partition.topic_id, partition.partition)
        self._leaderless.pop(key, None)
        self._misplaced.pop(key, None)
        self._moving.pop(key, None)

    def _count_in_sync(self, broker_ids: Iterable[int], difference: int) -> None:
        counts = self._in_sync_counts
        for broker_id in broker_ids:
            counts[broker_id] = counts.get(broker_id, 0) + difference

    def _update_key_sets(self, partition: PartitionRegistration) -> None:
        key = (partition.topic_id, partition.partition)
        for keys, is_in in (
            (self._leaderless, partition.leader_id is None),
            (self._misplaced, partition.leader_id != partition.preferred_leader_id),
            (self._moving, partition.move is not None),
        ):
            if is_in:
                keys[key] = None
            else:
                keys.pop(key, None)

    def check(self, *, may_be_leaving: bool = False) -> None:
        """Check the image, that the indexes follow from it, and that only active brokers lead or are in sync.

        Args:
            may_be_leaving: brokers that are not active may still be in sync, since leaving takes several entries.

        Raises:
            InvariantViolation: one of these does not hold.
        """
        self.image.check()
        fresh = ControllerState(self.image)
        for name in ("_leaderless", "_misplaced", "_moving", "_partition_count"):
            invariant(getattr(self, name) == getattr(fresh, name), "the indexes match the image", index=name)
        invariant(_sorted(self._hosted) == _sorted(fresh._hosted), "the index of hosted partitions matches the image")
        for name in ("_hosted_counts", "_preferred_counts", "_in_sync_counts", "_led_counts"):
            invariant(
                _nonzero(getattr(self, name)) == _nonzero(getattr(fresh, name)),
                "the counts match the image",
                counts=name,
            )
        for topic in self.image.topics.values():
            for partition in topic.partitions.values():
                if not may_be_leaving:
                    self._check_members(partition)

    def _check_members(self, partition: PartitionRegistration) -> None:
        brokers = self.image.brokers
        for broker_id in partition.in_sync_replicas:
            broker = brokers.get(broker_id)
            if broker is None or not broker.is_active:
                raise InvariantViolation("in-sync replicas are active", broker=broker, partition=partition)
        if partition.leader_id is None and partition.in_sync_replicas:
            raise InvariantViolation("a partition with in-sync replicas has a leader", partition=partition)


def _add_counts[K](counts: dict[K, int], more: Mapping[K, int]) -> None:
    for key, count in more.items():
        counts[key] = counts.get(key, 0) + count


def _sorted(hosted: Mapping[int, Mapping[TopicId, Mapping[int, None]]]) -> dict[tuple[int, TopicId], list[int]]:
    return {
        (broker_id, topic_id): sorted(indexes)
        for broker_id, topics in hosted.items()
        for topic_id, indexes in topics.items()
        if indexes
    }


def _nonzero(counts: Mapping[int | None, int]) -> dict[int | None, int]:
    return {key: value for key, value in counts.items() if value}
