"""An idempotent Kafka producer: batches keep their sequence numbers, and several requests may be in flight.

After a retriable failure, it waits for all later requests to return and then resends in order. A batch that cannot be
written stops the producer, because it would leave a gap in the sequence. The successor uses the next epoch of the same
producer id, like the Java client, or a new id, like librdkafka.
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Any, Final, NamedTuple

from kafka.protocol.producer import InitProducerIdRequest, ProduceRequest

from logcluster.model.errors import LogClusterError
from logcluster.record.builder import BatchBuilder
from logcluster.record.compression import Compression
from logcluster.runtime.scope import TaskScope
from logcluster_sim.workload.kafka.cluster import Cluster, PartitionLeader
from logcluster_sim.workload.kafka.connection import ConnectionEnded, KafkaConnection, Refused

ACKS_ALL: Final = -1
DUPLICATE_SEQUENCE: Final = 46
OUT_OF_ORDER_SEQUENCE: Final = 45
REFUSED_AS_IT_IS: Final = frozenset({10, 18, 32, 87})
"""Too large, or no such record: nothing of the batch is written if this is the first answer about it."""
RETRY_BACKOFF_MS: Final = 50
PRODUCE_TIMEOUT_MS: Final = 1_500


class NotWritten(LogClusterError):
    """The records were never sent, or were rejected because of their content."""

    definite = True


class InDoubt(LogClusterError):
    """The producer stopped before it knew whether the records were written."""


class Identity(NamedTuple):
    """A producer's identity, as returned by InitProducerId."""

    producer_id: int
    epoch: int


class Batch:
    """Records of one partition that are written together."""

    def __init__(self, compression: Compression, size_bytes_max: int, deadline_ms: int) -> None:
        self.builder = BatchBuilder(compression=compression, size_bytes_max=size_bytes_max)
        self.deadline_ms = deadline_ms
        self.offsets: list[asyncio.Future[int]] = []
        self.sequence = -1
        self.content = b""
        self.tries = 0
        self.is_done = False

    def written_at(self, base_offset: int) -> None:
        """It stands in the log; -1: nobody knows where."""
        self.is_done = True
        for index, offset in enumerate(self.offsets):
            if not offset.done():
                offset.set_result(base_offset + index if base_offset >= 0 else -1)

    def failed(self, error: LogClusterError) -> None:
        """Nothing more is tried."""
        self.is_done = True
        for offset in self.offsets:
            if not offset.done():
                offset.set_exception(error)
                offset.exception()  # it may be that nobody waits any more


async def new_identity(cluster: Cluster) -> Identity:
    """Ask for an id of one's own.

    Raises:
        ConnectionEnded, Refused: there is none now.
    """
    request = InitProducerIdRequest(transactional_id=None, transaction_timeout_ms=0, producer_id=-1, producer_epoch=-1)
    answer = await cluster.ask(await cluster.any_broker(), request)
    if answer.error_code:
        raise cluster.refused(answer.error_code, "a producer id")
    return Identity(answer.producer_id, answer.producer_epoch)


class KafkaProducer:
    """A producer, used with `async with`. Once `failure` is set, it accepts no more records.

    Args:
        in_flight_max: the maximum number of requests in flight per partition. With more than 5, order is not preserved.
        transactional_id: if set, all records belong to transactions, which the caller manages.
    """

    def __init__(
        self,
        cluster: Cluster,
        identity: Identity,
        *,
        compression: Compression,
        batch_size_bytes: int,
        in_flight_max: int,
        delivery_timeout_ms: int,
        transactional_id: str | None = None,
    ) -> None:
        self.cluster = cluster
        self.identity = identity
        self.transactional_id = transactional_id
        self.in_flight_max = in_flight_max
        self.failure: LogClusterError | None = None
        self.retries = 0
        """How often a partition was tried again."""
        self.refused_in_order = 0
        """How often a sequence was refused although all before it was acknowledged."""
        self._compression = compression
        self._batch_size_bytes = batch_size_bytes
        self._delivery_timeout_ms = delivery_timeout_ms
        self._lines: dict[tuple[str, int], _PartitionQueue] = {}
        self._scope = TaskScope("kafka-producer")

    async def __aenter__(self) -> KafkaProducer:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.end(InDoubt())
        await self._scope.close()

    def send_nowait(
        self,
        topic: str,
        partition: int,
        value: bytes,
        *,
        key: bytes | None,
        timestamp_ms: int,
        headers: tuple[tuple[str, bytes], ...],
    ) -> asyncio.Future[int]:
        """Take a record; the future gives its offset, -1 where nobody knows it any more, or NotWritten or InDoubt."""
        line = self._lines.get((topic, partition))
        if line is None:
            line = self._lines[topic, partition] = _PartitionQueue(self, topic, partition)
            self._scope.spawn(line.run(), name=f"{topic}-{partition}")
        offset: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        if self.failure is not None:
            offset.set_exception(NotWritten())
            offset.exception()
            return offset
        batch = line.batches[-1] if line.batches and line.batches[-1].tries == 0 else None
        if batch is None or not batch.builder.append(timestamp_ms, key, value, headers):
            deadline_ms = self.cluster.process.clock.monotonic_ms() + self._delivery_timeout_ms
            batch = Batch(self._compression, self._batch_size_bytes, deadline_ms)
            batch.builder.append(timestamp_ms, key, value, headers)
            line.batches.append(batch)
        batch.offsets.append(offset)
        line.changed.set()
        return offset

    def renew(self, identity: Identity) -> None:
        """Go on with another epoch, and count from 0; everything is written."""
        if identity != self.identity:
            self.identity = identity
            for line in self._lines.values():
                line.next_sequence = 0

    def end(self, failure: LogClusterError) -> None:
        """Send nothing more; what was sent without an answer is in doubt."""
        if self.failure is not None:
            return
        self.failure = failure
        for line in self._lines.values():
            for batch in line.batches:
                if not batch.is_done:
                    batch.failed(InDoubt() if batch.tries else NotWritten())
            line.changed.set()


class _PartitionQueue:
    """The ordered batches of one partition."""

    def __init__(self, producer: KafkaProducer, topic: str, partition: int) -> None:
        self.batches: deque[Batch] = deque()
        self.changed = asyncio.Event()
        self._producer = producer
        self._topic = topic
        self._partition = partition
        self.next_sequence = 0

    async def run(self) -> None:
        """Write them, until the producer has ended."""
        producer = self._producer
        clock = producer.cluster.process.clock
        while producer.failure is None:
            if not self.batches:
                self.changed.clear()
                await self.changed.wait()
                continue
            try:
                connection, leader = await producer.cluster.leader(self._topic, self._partition)
            except ConnectionEnded, Refused:
                pass
            else:
                await self._stream(connection, leader)
                if not self.batches:
                    continue
                producer.cluster.forget(self._topic, self._partition)
            producer.retries += 1
            self._expire()
            await clock.sleep_ms(RETRY_BACKOFF_MS)

    def _expire(self) -> None:
        """Give up what has waited too long; behind what was sent there is no going on."""
        now_ms = self._producer.cluster.process.clock.monotonic_ms()
        while self.batches and now_ms >= self.batches[0].deadline_ms and self._producer.failure is None:
            if self.batches[0].sequence >= 0:
                self._producer.end(InDoubt("the delivery timeout expired"))
            else:
                self.batches.popleft().failed(NotWritten("the delivery timeout expired"))

    async def _stream(self, connection: KafkaConnection, leader: PartitionLeader) -> None:
        """Keep requests on their way until one fails, or nothing is left; then all have come back."""
        self.batches = deque(batch for batch in self.batches if not batch.is_done)
        on_their_way: deque[tuple[Batch, asyncio.Future[Any]]] = deque()
        is_failing = False
        while True:
            while on_their_way and on_their_way[0][1].done():
                batch, answer = on_their_way.popleft()
                is_failing |= not self._settle(batch, answer)
            while self.batches and self.batches[0].is_done:
                self.batches.popleft()
            if self._producer.failure is not None:
                return
            if not is_failing:
                for batch in list(self.batches)[len(on_their_way) : self._producer.in_flight_max]:
                    on_their_way.append((batch, self._send(batch, connection, leader)))
            if not on_their_way:
                return
            self.changed.clear()
            if not on_their_way[0][1].done():
                await self.changed.wait()

    def _send(self, batch: Batch, connection: KafkaConnection, leader: PartitionLeader) -> asyncio.Future[Any]:
        if batch.sequence < 0:
            identity = self._producer.identity
            batch.sequence = self.next_sequence
            self.next_sequence += batch.builder.record_count
            batch.content = batch.builder.build(
                producer_id=identity.producer_id,
                producer_epoch=identity.epoch,
                base_sequence=batch.sequence,
                is_transactional=self._producer.transactional_id is not None,
            )
        batch.tries += 1
        part = ProduceRequest.TopicProduceData.PartitionProduceData(index=self._partition, records=batch.content)
        topic = ProduceRequest.TopicProduceData(name=self._topic, topic_id=leader.topic_id, partition_data=[part])
        request = ProduceRequest(
            transactional_id=self._producer.transactional_id,
            acks=ACKS_ALL,
            timeout_ms=PRODUCE_TIMEOUT_MS,
            topic_data=[topic],
        )
        answer = connection.ask(request, self._producer.cluster.version("Produce"))
        answer.add_done_callback(lambda _: self.changed.set())
        return answer

    def _settle(self, batch: Batch, answer: asyncio.Future[Any]) -> bool:
        """Whether it is written; otherwise it is sent again, unless that ends the producer."""
        if answer.exception() is not None:
            return False
        part = answer.result().responses[0].partition_responses[0]
        if part.error_code in (0, DUPLICATE_SEQUENCE):
            batch.written_at(part.base_offset if part.error_code == 0 else -1)
            return True
        error = self._producer.cluster.refused(part.error_code, f"records for {self._topic}-{self._partition}")
        if error.retriable and part.error_code != OUT_OF_ORDER_SEQUENCE:
            return False
        if part.error_code == OUT_OF_ORDER_SEQUENCE:
            if self.batches[0] is not batch:
                return False  # the one before it has failed
            self._producer.refused_in_order += 1
        if part.error_code in REFUSED_AS_IT_IS and batch.tries == 1:
            batch.failed(NotWritten(error.message))
        self._producer.end(error)
        return False
