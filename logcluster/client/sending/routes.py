"""A producer's view of its topics: routing records to partitions, and following topic changes."""

from __future__ import annotations

from operator import attrgetter
from typing import Final

from logcluster.client.context import Context
from logcluster.client.metadata import Metadata
from logcluster.client.sending.accumulator import Accumulator, PartitionQueue
from logcluster.client.sending.arguments import PLAUSIBLE_TIMESTAMP_MS_MAX, checked_partition
from logcluster.client.sending.batch import Batch, Part
from logcluster.client.sending.partitioner import StickyPartition, key_hash, key_hash_of
from logcluster.model.error_reasons import PARTITION_OUT_OF_RANGE
from logcluster.model.errors import UnknownTopicOrPartition
from logcluster.model.limits import MESSAGE_SIZE_BYTES_DEFAULT
from logcluster.model.probes import probe
from logcluster.record.batch import decode_records
from logcluster.record.compression import codec_for_topic
from logcluster.runtime import forks

DELETED_HINT: Final = "send the record again if it belongs in a new topic of that name"


class _Queues(dict[int, PartitionQueue]):
    """The queues of a topic by partition.

    Each is created on first use, since a large topic may have idle partitions.
    """

    __slots__ = ("_accumulator", "_topic", "_topic_id", "is_moving", "partition_count")

    def __init__(self, accumulator: Accumulator, topic: str, topic_id: bytes, partition_count: int) -> None:
        super().__init__()
        self.partition_count, self.is_moving = partition_count, False
        self._accumulator = accumulator
        self._topic = topic
        self._topic_id = topic_id

    def __missing__(self, partition: int) -> PartitionQueue:
        queue = self[partition] = self._accumulator.queue(self._topic, partition, self._topic_id)
        queue.partition_count, queue.is_moving = self.partition_count, self.is_moving
        return queue


class Route:
    """A topic with its queues by partition number."""

    __slots__ = (
        "_accumulator",
        "_metadata",
        "key_hash",
        "known_count",
        "partition_count",
        "queues",
        "sticky",
        "sticky_queue",
        "topic",
        "topic_id",
    )

    def __init__(
        self,
        topic: str,
        topic_id: bytes,
        partition_count: int,
        *,
        accumulator: Accumulator,
        sticky: StickyPartition,
        metadata: Metadata,
    ) -> None:
        self.topic = topic
        self.topic_id = topic_id
        self.queues = _Queues(accumulator, topic, topic_id, partition_count)
        self.partition_count = self.known_count = partition_count
        """Keys are mapped by the first, which follows the second in `move`."""
        self._accumulator = accumulator
        self.key_hash = key_hash
        self.sticky = sticky
        self.sticky_queue: PartitionQueue | None = None
        """Where records without a key go at the moment."""
        self._metadata = metadata

    def rotate(self) -> PartitionQueue:
        """Choose another partition for records without a key: if possible, one that has a leader and is not failing."""
        led = self._metadata.cache.led_partitions(self.topic)
        if led and led[-1] >= self.partition_count:  # the route has not followed the metadata yet
            led = [partition for partition in led if partition < self.partition_count]
        queues = self.queues
        queue = queues[self.sticky.rotate(led or range(self.partition_count))]
        if queue.is_failing and (healthy := [one for one in led if one not in queues or not queues[one].is_failing]):
            queue = queues[self.sticky.rotate(healthy)]
        self.sticky_queue, queue.is_avoided = queue, False
        return queue

    def queue_of(self, key: bytes | None, partition: int | None) -> PartitionQueue:
        """The queue of the partition that was named, or that the key decides.

        Raises:
            UnknownTopicOrPartition: there is no such partition.
        """
        if partition is None:
            return self.queues[self.key_hash(key or b"") % self.partition_count]
        if type(partition) is not int:
            partition = checked_partition(partition)
        if not 0 <= partition < self.known_count:
            self._metadata.request_refresh()
            raise UnknownTopicOrPartition(
                f"topic {self.topic!r} has partitions 0 to {self.known_count - 1}, not {partition}",
                hint="choose an existing partition, or omit `partition`; if it was just added, send the record again",
                reason=PARTITION_OUT_OF_RANGE,
                topic=self.topic,
                partition=partition,
            )
        queue = self.queues[partition]
        if key is not None:
            queue.partition_count = 0
        return queue

    def has_new_partitions(self, partition_count: int) -> None:
        """Partitions were added. Keys keep their partitions until `move` succeeds."""
        self.known_count = partition_count
        self._set_moving(is_moving=True)
        self._accumulator.moves[self.topic] = self.move
        if all(queue.is_idle for queue in self.queues.values()):
            self.move()

    def _set_moving(self, *, is_moving: bool) -> None:
        self.queues.is_moving = is_moving
        for queue in self.queues.values():
            queue.is_moving = is_moving

    def move(self) -> list[PartitionQueue]:
        """Switch to the new count, unless a batch may still be written. Return the queues that can send again.

        The unwritten records go to the new partitions of their keys, so that no later record overtakes them.
        """
        mapped = [queue for queue in self.queues.values() if queue.partition_count]
        if not all(queue.is_settled for queue in mapped):
            return []
        del self._accumulator.moves[self.topic]
        self.partition_count = self.queues.partition_count = self.known_count
        self.sticky_queue = None
        self._set_moving(is_moving=False)
        batches = [batch for queue in mapped for batch in queue.take_unwritten()]
        for queue in mapped:
            queue.partition_count = self.partition_count
        for batch in sorted(batches, key=attrgetter("created_ms")):  # which keeps the order of each partition
            self._remap(batch)
        for queue in self.queues.values():
            queue.close_batch()
        return [queue for queue in self.queues.values() if not queue.is_idle]

    def _remap(self, batch: Batch) -> None:
        records = decode_records(batch.builder.build(), check_crc=False)
        share_bytes, rest_bytes = divmod(batch.buffered_size_bytes, len(records))
        parts = []
        for index, record in enumerate(records):
            fields = (record.timestamp, record.key, record.value, record.headers)
            key = record.key
            queue = self.queues[batch.partition if key is None else self.key_hash(key) % self.partition_count]
            is_alone = record.timestamp > PLAUSIBLE_TIMESTAMP_MS_MAX  # a broker may reject it
            target = queue.open_batch
            if target is None or is_alone or not target.append(*fields):
                target = queue.begin_batch(batch.created_ms)
                target.origin = batch.origin
                target.append(*fields)
            if is_alone:
                queue.close_batch()
            target.buffered_size_bytes += share_bytes + (index < rest_bytes)
            parts.append(Part(index, target, target.record_count - 1))
        batch.move_to(parts)


class Routes(dict[str, Route]):
    """The topics of one producer by name. It is empty in a forked child, so no record joins a batch of the parent."""

    __hash__ = object.__hash__  # type: ignore[assignment]  # for `forks`: one producer's are no other's

    def __init__(self, accumulator: Accumulator, *, context: Context) -> None:
        super().__init__()
        self._accumulator = accumulator
        self._metadata = context.metadata
        self._generator = context.generator
        self._sealed: dict[str, Route] = {}
        forks.register(self)

    def on_forked(self) -> None:
        self.clear()

    def seal(self) -> None:
        """Hide the routes from new records. They still follow the metadata, because buffered records depend on it."""
        self._sealed.update(self)
        super().clear()

    def clear(self) -> None:
        """Forget all routes, sealed or not."""
        self._sealed.clear()
        super().clear()

    def find(self, topic: str) -> Route | None:
        """The route to a topic, as far as the client knows its partitions."""
        route = self.get(topic)
        cache = self._metadata.cache
        if route is not None or not (partition_count := cache.partition_count(topic)):
            return route
        self._metadata.add_topics(topic)
        route = self[topic] = Route(
            topic,
            cache.topic_id(topic),
            partition_count,
            accumulator=self._accumulator,
            sticky=StickyPartition(self._generator),
            metadata=self._metadata,
        )
        self._follow_settings(route)
        return route

    def _follow_settings(self, route: Route) -> None:
        compression, partitioner, size_bytes_max = self._metadata.cache.producer_defaults(route.topic)
        self._accumulator.topic_codecs[route.topic] = (
            codec_for_topic(compression),
            size_bytes_max or MESSAGE_SIZE_BYTES_DEFAULT,
        )
        route.key_hash = key_hash_of(self._accumulator.options.partitioner or partitioner)

    def follow_metadata(self) -> bool:
        """Follow partitions that were added, and give up what was meant for topics that are gone; was there such a one?

        Another topic of the same name gets only records that were taken after it had been noticed.
        """
        cache = self._metadata.cache
        routes, has_lost = self._sealed or self, False
        for topic, route in list(routes.items()):
            if deleted := cache.deletion_error(topic, route.topic_id, hint=DELETED_HINT):
                probe("client.producer.topic_gone")
                del routes[topic], self._accumulator.topic_codecs[topic]
                self._accumulator.retire_topic(topic, deleted)
                has_lost = True
            elif partition_count := cache.partition_count(topic):
                self._follow_settings(route)
                if partition_count != route.known_count:
                    route.has_new_partitions(partition_count)
        return has_lost
