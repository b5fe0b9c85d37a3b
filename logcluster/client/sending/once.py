"""Sends a producer's records that have a message ID. The leader stores each ID once, so every retry is safe."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from logcluster.client.futures import RecordFuture
from logcluster.client.queue.lease_calls import call_lease_service
from logcluster.client.records import DuplicateAck, Headers, RecordAck
from logcluster.client.sending.batch import Batch
from logcluster.client.sending.side_sender import SideRecord, SideSender
from logcluster.model.errors import InvalidRecord, LogClusterError
from logcluster.model.limits import KIB, LEASED_AT_ONCE_MAX
from logcluster.wire.gen.logcluster.v1 import leases_pb2 as pb
from logcluster.wire.record_messages import fill_record


class _Identity:
    """The message ID of a record, and its acknowledgement once the leader has responded."""

    __slots__ = ("ack", "message_id")

    def __init__(self, message_id: str) -> None:
        self.message_id = message_id
        self.ack: RecordAck | None = None


class OnceFuture(RecordFuture):
    """The outcome of sending a record with a message ID."""

    __slots__ = ("_identity",)

    def __init__(self, batch: Batch, index: int, identity: _Identity) -> None:
        super().__init__(batch, index, -1)
        self._identity = identity

    def result(self) -> RecordAck:
        """The position of the record, or of its original. Raises: as `RecordFuture.result`."""
        super().result()
        assert self._identity.ack is not None
        return self._identity.ack


class OnceSender(SideSender[_Identity]):
    """Buffers and sends the records of one producer that have a message ID."""

    task_name = "once"
    request_record_count_max = LEASED_AT_ONCE_MAX
    request_size_bytes_max = 512 * KIB
    """The records become one batch, which must stay below the topic's `max.message.bytes`."""

    def add(
        self,
        topic: str,
        value: bytes | None,
        key: bytes | None,
        headers: Headers,
        partition: int | None,
        *,
        message_id: str,
        size_bytes: int,
    ) -> OnceFuture:
        """Buffer a record.

        Raises:
            RequestError: it is invalid.
        """
        if value is None:
            raise InvalidRecord("a tombstone cannot have a `message_id`", hint="send it without one")
        identity, id_bytes = _Identity(message_id), message_id.encode()
        routing_key = id_bytes if key is None else key
        destination = routing_key if partition is None else partition
        batch, index = self._enqueue(topic, (key, value, headers, identity), destination, size_bytes, len(id_bytes))
        return OnceFuture(batch, index, identity)

    async def _call(
        self,
        topic: str,
        partition: int,
        records: Sequence[SideRecord[_Identity]],
        *,
        timeout_ms: int,
        on_failure: Callable[[LogClusterError], None],
    ) -> None:
        request = pb.AppendOnceRequest(topic=topic, partition=partition)
        for key, value, headers, identity in records:
            fill_record(request.records.add(message_id=identity.message_id).record, key, value, headers)
        response: pb.AppendOnceResponse = await call_lease_service(
            self._context, lambda leases: leases.AppendOnce, request, timeout_ms=timeout_ms, on_failure=on_failure
        )
        for (_, _, _, identity), stored in zip(records, response.records, strict=True):
            kind = DuplicateAck if stored.is_duplicate else RecordAck
            identity.ack = kind(topic, partition, stored.offset, stored.timestamp_ms)
