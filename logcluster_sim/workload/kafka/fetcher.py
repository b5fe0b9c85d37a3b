"""Reads partitions in order and, like Kafka's consumers, skips aborted records and control batches."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator, Mapping
from struct import Struct
from typing import Any, Final

from aiokafka.record.default_records import DefaultRecordBatch
from kafka.protocol.consumer import FetchRequest, ListOffsetsRequest

from logcluster.client.records import ConsumerRecord
from logcluster_sim.workload.kafka.cluster import Cluster, PartitionLeader
from logcluster_sim.workload.kafka.connection import ConnectionEnded, KafkaConnection, Refused

Partition = tuple[str, int]
LATEST: Final = -1
EARLIEST: Final = -2
OFFSET_OUT_OF_RANGE: Final = 1
CORRUPT_MESSAGE: Final = 2
BACKOFF_MS: Final = 30
FETCH_SIZE_BYTES_MAX: Final = 1 << 20
_START: Final = Struct(">qii")
"""Of a batch: base offset, size of what follows the size, leader epoch."""
_SIZE_FROM: Final = 12
_MARKER: Final = Struct(">hh")
_ABORT: Final = 0


async def list_offset(cluster: Cluster, partition: Partition, point: int, *, isolation: int) -> int:
    """Where a partition begins or ends.

    Raises:
        ConnectionEnded, Refused: its leader did not say.
    """
    topic, index = partition
    connection, leader = await cluster.leader(topic, index)
    part = ListOffsetsRequest.ListOffsetsTopic.ListOffsetsPartition(
        partition_index=index, current_leader_epoch=leader.leader_epoch, timestamp=point
    )
    asked = ListOffsetsRequest.ListOffsetsTopic(name=topic, partitions=[part])
    request = ListOffsetsRequest(replica_id=-1, isolation_level=isolation, topics=[asked])
    answer = (await cluster.ask(connection, request)).topics[0].partitions[0]
    if answer.error_code:
        cluster.forget(topic, index)
        raise cluster.refused(answer.error_code, f"offsets of {topic}-{index}")
    return int(answer.offset)


class Fetcher:
    """Fetches the partitions of one assignment.

    Args:
        positions: the start offset of each partition.
        isolation: the isolation level; 1 means read_committed.
        resets: whether a topic has `auto.offset.reset=earliest`. Otherwise, an offset out of range is an error.
    """

    def __init__(
        self,
        cluster: Cluster,
        positions: Mapping[Partition, int],
        *,
        isolation: int,
        max_wait_ms: int,
        partition_size_bytes_max: int,
        resets: Callable[[str], bool] = lambda topic: False,
    ) -> None:
        self.positions = dict(positions)
        self.has_advanced = False
        """Whether the last poll moved a position, if only over markers or aborted records."""
        self._epochs = dict.fromkeys(positions, -1)
        self._cluster = cluster
        self._isolation = isolation
        self._max_wait_ms = max_wait_ms
        self._partition_size_bytes_max = partition_size_bytes_max
        self._resets = resets
        self._out_of_range: list[Partition] = []

    async def poll(self, *, is_hurrying: bool = False) -> list[ConsumerRecord]:
        """What every leader has next.

        Args:
            is_hurrying: do not wait for records while there is a backlog. A poll ends with the last response, so a
                leader without records would limit the others to one fetch per `max_wait_ms`.

        Raises:
            Refused: an offset is out of range, or something else that no other try changes.
        """
        while self._out_of_range:
            partition = self._out_of_range.pop()
            self.positions[partition] = await list_offset(self._cluster, partition, EARLIEST, isolation=self._isolation)
            self._epochs[partition] = -1
        by_leader: dict[KafkaConnection, list[tuple[Partition, PartitionLeader]]] = {}
        for partition in self.positions:
            try:
                connection, leader = await self._cluster.leader(*partition)
            except ConnectionEnded, Refused:
                continue
            by_leader.setdefault(connection, []).append((partition, leader))
        max_wait_ms = 0 if is_hurrying and self.has_advanced else self._max_wait_ms
        self.has_advanced = False
        answers = [self._ask(connection, wanted, max_wait_ms) for connection, wanted in by_leader.items()]
        records: list[ConsumerRecord] = []
        is_failing = not answers
        for wanted, answer in zip(by_leader.values(), answers, strict=True):
            try:
                found = await answer
            except ConnectionEnded:
                is_failing = True
                for partition, _ in wanted:
                    self._cluster.forget(*partition)
                continue
            for topic in found.responses:
                name = topic.topic or self._cluster.topic_names[topic.topic_id]
                for part in topic.partitions:
                    records += self._take(name, part)
        if is_failing:
            await self._cluster.process.clock.sleep_ms(BACKOFF_MS)
        return records

    def _ask(
        self, connection: KafkaConnection, wanted: list[tuple[Partition, PartitionLeader]], max_wait_ms: int
    ) -> asyncio.Future[Any]:
        topics: dict[tuple[str, Any], list[Any]] = {}
        for (topic, index), leader in wanted:
            part = FetchRequest.FetchTopic.FetchPartition(
                partition=index,
                current_leader_epoch=leader.leader_epoch,
                fetch_offset=self.positions[topic, index],
                last_fetched_epoch=self._epochs[topic, index],
                partition_max_bytes=self._partition_size_bytes_max,
            )
            topics.setdefault((topic, leader.topic_id), []).append(part)
        request = FetchRequest(
            replica_id=-1,
            max_wait_ms=max_wait_ms,
            min_bytes=1,
            max_bytes=FETCH_SIZE_BYTES_MAX,
            isolation_level=self._isolation,
            session_id=0,
            session_epoch=-1,
            topics=[
                FetchRequest.FetchTopic(topic=topic, topic_id=topic_id, partitions=parts)
                for (topic, topic_id), parts in topics.items()
            ],
            forgotten_topics_data=[],
            rack_id="",
        )
        return connection.ask(request, self._cluster.version("Fetch"))

    def _take(self, topic: str, part: Any) -> Iterable[ConsumerRecord]:
        """The records of one partition's answer, from its position on."""
        partition = (topic, part.partition_index)
        if part.error_code == OFFSET_OUT_OF_RANGE and self._resets(topic):
            self._out_of_range.append(partition)
            return []
        if part.error_code:
            self._cluster.forget(*partition)
            error = self._cluster.refused(part.error_code, f"records of {topic}-{part.partition_index}")
            if error.retriable and part.error_code not in (OFFSET_OUT_OF_RANGE, CORRUPT_MESSAGE):
                return []
            raise error
        if part.diverging_epoch is not None and part.diverging_epoch.end_offset >= 0:
            raise Refused(OFFSET_OUT_OF_RANGE, f"{topic}-{part.partition_index}, whose log was truncated")
        aborted = part.aborted_transactions or [] if self._isolation else []
        batches = _batches(bytes(part.records or b""), [(one.first_offset, one.producer_id) for one in aborted])
        records: list[ConsumerRecord] = []
        for batch, leader_epoch, is_wanted in batches:
            if batch.next_offset <= self.positions[partition]:
                continue
            if not batch.validate_crc():
                raise self._cluster.refused(CORRUPT_MESSAGE, f"a batch of {topic} at {batch.base_offset}")
            if is_wanted:
                records += _records(batch, partition, self.positions[partition])
            self.positions[partition], self._epochs[partition] = batch.next_offset, leader_epoch
            self.has_advanced = True
        return records


def _batches(content: bytes, aborted: list[tuple[int, int]]) -> Iterator[tuple[Any, int, bool]]:
    """Each whole batch, its leader epoch, and whether its records count.

    Args:
        aborted: first offset and producer id of each transaction that was.
    """
    ahead = sorted(aborted, reverse=True)
    aborting: set[int] = set()
    start = 0
    while start + _START.size <= len(content):
        _, size_bytes, leader_epoch = _START.unpack_from(content, start)
        end = start + _SIZE_FROM + size_bytes
        if end > len(content):
            return  # the last one may be cut
        batch = DefaultRecordBatch(content[start:end])
        while ahead and ahead[-1][0] < batch.next_offset:
            aborting.add(ahead.pop()[1])
        if batch.is_control_batch:
            if _MARKER.unpack_from(next(batch).key or b"")[1] == _ABORT:
                aborting.discard(batch.producer_id)
            yield batch, leader_epoch, False
        else:
            yield batch, leader_epoch, not (batch.is_transactional and batch.producer_id in aborting)
        start = end


def _records(batch: Any, partition: Partition, position: int) -> Iterator[ConsumerRecord]:
    for record in batch:
        if record.offset >= position:
            yield ConsumerRecord(
                *partition, record.offset, record.timestamp, record.key, record.value, tuple(record.headers)
            )
