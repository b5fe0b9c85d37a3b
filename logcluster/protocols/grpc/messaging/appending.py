"""Appends the batches of one call at their leaders, and retries through failovers.

A partition has one batch in flight, because a leader accepts any sequence from a producer that it does not know.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

from logcluster.broker.forwarding import find_leader
from logcluster.broker.requests.typed_records import RECORD_COST
from logcluster.client.sending import produce_requests
from logcluster.client.sending.accumulator import is_misrouted
from logcluster.core.metadata.image import MetadataImage, TopicImage
from logcluster.core.replication.producer_state import advance_sequence
from logcluster.model.backoff import Backoff
from logcluster.model.caller import Caller
from logcluster.model.errors import LogClusterError, RequestTimedOut, UnknownTopicId
from logcluster.model.ids import Endpoint
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX, DEADLINE_MS_MAX, KIB
from logcluster.protocols.grpc.messaging.backend import Backend
from logcluster.protocols.grpc.messaging.batches import Batch
from logcluster.record.builder import BatchBuilder
from logcluster.record.compression import Buffer, Compression, codec_for_topic
from logcluster.runtime.fan_out import fan_out
from logcluster.wire.gen.logcluster.v1 import data_pb2
from logcluster.wire.status import error_from_detail

_BATCH_COST: Final = 40
_COMPRESSED_INLINE_BYTES_MAX: Final = 16 * KIB
LEADER_RESPONSE_MS: Final = 100
"""A leader responds this long before the deadline, so that one stuck partition does not hide the other outcomes."""


class Writer(NamedTuple):
    """The producer of the batches."""

    caller: Caller
    producer_id: int
    producer_epoch: int
    transactional_id: str = ""
    partition_count: int = 0
    """By which the keys were mapped. If it is not 0, a batch fails once partitions have been added."""


class Appender:
    """Appends batches to one topic, once.

    Args:
        writer_of: returns the writer of a partition. All have the same caller and transactional ID.

    Attributes:
        sequences: the next sequence of each partition.
        throttle_ms: the longest pause that a leader has asked for.
    """

    def __init__(
        self,
        backend: Backend,
        topic: TopicImage,
        writer_of: Callable[[int], Writer],
        sequences: Mapping[int, int],
        *,
        deadline_ms: int,
    ) -> None:
        self.sequences = dict(sequences)
        self.throttle_ms = 0
        self._backend, self._topic, self._writer_of, self._deadline_ms = backend, topic, writer_of, deadline_ms
        self._codec = codec_for_topic(topic.settings.compression_type)
        self._pending: dict[int, deque[Batch]] = {}

    async def append(
        self,
        batches: Mapping[int, Sequence[Batch]],
        *,
        patience_ms: int = DEADLINE_MS_MAX,
        on_progress: Callable[[], None] = lambda: None,
    ) -> None:
        """Leave each batch stored, or with an error: a permanent one, or the latest when the deadline has passed.

        The batches behind a failed one get its error. Cancellation: any of them may be stored.

        Args:
            patience_ms: after this time, a leader reports the other partitions of a request without a stuck one. It
                doubles with each such response, so that a slow leader can finish.
            on_progress: called when outcomes or errors may have changed.
        """
        self._pending = {partition: deque(queue) for partition, queue in batches.items()}
        await self._append(patience_ms, on_progress, list(batches))
        for partition, queue in list(self._pending.items()):
            self._give_up(partition, queue[0].error or RequestTimedOut("the deadline passed before the batch was sent"))

    async def _append(self, patience_ms: int, on_progress: Callable[[], None], partitions: list[int]) -> None:
        """Partitions continue separately as soon as their leaders differ, so that none waits for another's leader."""
        backend, backoff = self._backend, Backoff(5, 250)
        while partitions and self._remaining_ms() > 0:
            image, began_ms = backend.image(), backend.clock.monotonic_ms()
            groups = self._by_leader(image, partitions)
            if len(groups) > 1:
                append = partial(self._append, patience_ms, on_progress)
                await fan_out(append, list(groups.values()), limit=len(groups))
                return
            if (endpoint := next(iter(groups), None)) is not None:
                await self._produce(image, endpoint, [self._pending[one][0] for one in groups[endpoint]], patience_ms)
            on_progress()
            if backend.clock.monotonic_ms() - began_ms >= patience_ms:
                patience_ms *= 2
            partitions = [partition for partition in partitions if partition in self._pending]
            if partitions and all(self._pending[partition][0].error for partition in partitions):
                await backend.next_image(image, timeout_ms=min(backoff.next_ms(), self._remaining_ms()))

    def _remaining_ms(self) -> int:
        return self._deadline_ms - self._backend.clock.monotonic_ms()

    def _by_leader(self, image: MetadataImage, partitions: Sequence[int]) -> dict[Endpoint | None, list[int]]:
        """Partitions without a leader are listed under None."""
        by_leader: dict[Endpoint | None, list[int]] = {}
        for partition in partitions:
            try:
                leader = find_leader(image, self._topic.name, self._topic.topic_id, partition)
            except UnknownTopicId as error:
                self._give_up(partition, error)
            except LogClusterError as error:
                self._failed(self._pending[partition][0], error)
                by_leader.setdefault(None, []).append(partition)
            else:
                by_leader.setdefault(Endpoint(leader.host, leader.lane_port), []).append(partition)
        return by_leader

    def _leader_epochs(self, image: MetadataImage, batches: Sequence[Batch]) -> list[int]:
        partitions = (image.partition(self._topic.topic_id, batch.partition) for batch in batches)
        return [-1 if partition is None else partition.leader_epoch for partition in partitions]

    async def _produce(self, image: MetadataImage, endpoint: Endpoint, batches: list[Batch], patience_ms: int) -> None:
        topic, epochs, parts = self._topic, self._leader_epochs(image, batches), []
        for batch, epoch in zip(batches, epochs, strict=True):
            writer = self._writer_of(batch.partition)
            place = produce_requests.encode_place(
                topic.name, batch.partition, epoch, topic.topic_id, writer.partition_count
            )
            batch.encoded = batch.encoded or await self._encode(batch, writer)
            parts += produce_requests.encode_partition(place, batch.encoded)
        timeout_ms = max(1, self._remaining_ms())
        wait_ms = timeout_ms if len(batches) == 1 else min(timeout_ms, patience_ms)
        parts.append(produce_requests.encode_rest(data_pb2.ACKS_ALL, wait_ms, writer.transactional_id))
        try:
            channel = self._backend.channels(writer.caller).channel(endpoint)
            produce = channel.unary_unary(produce_requests.METHOD, b"".join, data_pb2.ProduceResponse.FromString)
            call = produce(parts, timeout=(timeout_ms + LEADER_RESPONSE_MS) / 1000)
            response = await self._backend.response(
                call, unless=lambda new: self._leader_epochs(new, batches) != epochs
            )
        except LogClusterError as error:
            for batch in batches:
                self._failed(batch, error)
            return
        self.throttle_ms = max(self.throttle_ms, response.throttle_ms)
        for batch, ack in zip(batches, response.partitions, strict=True):
            if ack.HasField("error"):
                self._failed(batch, self._backend.relayed(error_from_detail(ack.error), topic.topic_id))
            else:
                self._stored(batch, ack.base_offset)

    async def _encode(self, batch: Batch, writer: Writer) -> Sequence[Buffer]:
        await self._backend.turns.begin(_BATCH_COST + RECORD_COST * len(batch.records))
        builder = BatchBuilder(compression=self._codec, size_bytes_max=BATCH_SIZE_BYTES_MAX)
        if batch.given is None:
            builder.fill(batch.records)
            batch.records = []
        else:
            data, count, base_ms, max_ms = batch.given
            builder.adopt(data, count, base_timestamp_ms=base_ms, max_timestamp_ms=max_ms)
        build = partial(
            builder.build_parts,
            producer_id=writer.producer_id,
            producer_epoch=writer.producer_epoch,
            base_sequence=self.sequences.get(batch.partition, 0),
            is_transactional=bool(writer.transactional_id),
        )
        if builder.compression is not Compression.NONE and builder.size_bytes > _COMPRESSED_INLINE_BYTES_MAX:
            return await self._backend.disk.run(build)
        return build()

    def _stored(self, batch: Batch, base_offset: int) -> None:
        partition = batch.partition
        batch.is_stored, batch.base_offset, batch.error, batch.encoded = True, base_offset, None, ()
        self.sequences[partition] = advance_sequence(self.sequences.get(partition, 0), batch.record_count)
        self._pending[partition].popleft()
        if not self._pending[partition]:
            del self._pending[partition]

    def _failed(self, batch: Batch, error: LogClusterError) -> None:
        batch.error = error.with_traceback(None)
        batch.is_in_doubt |= not error.definite
        if not error.retriable or is_misrouted(error):
            self._give_up(batch.partition, error)

    def _give_up(self, partition: int, error: LogClusterError) -> None:
        for batch in self._pending.pop(partition):
            batch.error = error
