"""The producer and transaction that encode keys and values. They replace the plain classes, which check no types.

A record whose codec needs a lookup waits among the unrouted records, and later records of its topic wait behind it.
Order, `flush`, commits and `RecordsLost` therefore work as they do while a topic's metadata is missing.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from contextvars import copy_context
from copy import deepcopy
from functools import partial
from typing import Any

from logcluster.client.error_text import add_note, describe_error
from logcluster.client.futures import RecordFuture, SentRecords
from logcluster.client.group.consumer import GroupConsumer
from logcluster.client.handler_threads import call_and_wait, is_handler_thread, running_calls
from logcluster.client.producer import TURN_RECORDS_MAX, Producer
from logcluster.client.records import Headers, RecordAck
from logcluster.client.schedules.timing import Timing
from logcluster.client.send_calls import announced
from logcluster.client.sending.arguments import checked_record, checked_timestamp, key_and_value
from logcluster.client.sending.chunks import RECORD_OVERHEAD_BYTES
from logcluster.client.transactions.producer import TransactionalProducer
from logcluster.client.transactions.transaction import Transaction
from logcluster.client.typed.formats import FieldCodec, Formats
from logcluster.client.typed.lookups import look_up
from logcluster.codecs.protocols import LookupNeeded
from logcluster.model.errors import BufferFull, InvalidRecord


class _Field:
    """A key or value, encoded now or after a lookup. It is unaffected by later changes to the application's object."""

    __slots__ = ("codec", "data", "is_encoded", "item", "size_bytes")

    def __init__(self, codec: FieldCodec, item: object) -> None:
        self.codec, self.item = codec, item
        self.data: bytes | None = None
        self.is_encoded = False
        try:
            self.data, self.is_encoded = codec.encode(item), True
            self.size_bytes = len(self.data or b"")
        except LookupNeeded as needed:
            self.size_bytes = needed.size_bytes
            try:
                self.item = deepcopy(item)
            except Exception as error:
                message = f"the {codec.name} must be copied while its codec waits for a lookup: {describe_error(error)}"
                raise InvalidRecord(message, hint="send the first record of the topic with `send_many`") from error


class _WaitingRecord:
    """A record that waits for a lookup of its own, or behind one that does; a `Deferred` of `UnroutedRecords`."""

    def __init__(
        self, producer: TypedProducer, topic: str, value: _Field, key: _Field, take: Callable[..., RecordFuture]
    ) -> None:
        self._producer = producer
        self._topic = topic
        self._fields = value, key
        self._take = take
        self._variables = copy_context()  # the caller's trace
        self._error: InvalidRecord | None = None

    async def prepare(self) -> None:
        for field in self._fields:
            if not field.is_encoded:
                try:
                    field.data = await self._producer._encode_patiently(self._topic, field.codec, field.item)
                except InvalidRecord as error:
                    self._error = error

    def take(self) -> RecordFuture:
        if self._error is not None:
            raise self._error
        return self._variables.run(self._take, *(field.data for field in self._fields))


class TypedProducer(Producer[Any, Any]):
    """A producer with a `value_type` or `key_type`. `Producer` documents its interface."""

    _formats: Formats

    @announced
    async def send(  # noqa: PLR0913 - the record's fields
        self,
        topic: str,
        value: Any,
        key: Any = None,
        headers: Headers | Mapping[str, bytes | None] | None = None,
        partition: int | None = None,
        timestamp_ms: int | None = None,
        *,
        deliver_at_ms: int | None = None,
        delay_ms: int | None = None,
        ttl_ms: int | None = None,
        priority: int | None = None,
        message_id: str | None = None,
    ) -> RecordAck:
        """Encode and write one record; see `Producer.send`."""
        timing = Timing(deliver_at_ms, delay_ms, ttl_ms, priority, message_id)
        has_waited = False
        while (encoded := self._encode_now(topic, value, key)) is None:
            fields = self._fields(topic, value, key)
            try:
                future = self._defer(topic, *fields, headers, partition, timestamp_ms, timing)
            except BufferFull:
                if has_waited:
                    raise
            else:
                return await future
            with self._failing_if_cancelled(topic):
                await self._wait_for_bytes(_size_bytes(*fields))
            has_waited = True
        return await super().send(topic, *encoded, headers, partition, timestamp_ms, **timing._asdict())

    def send_nowait(  # noqa: PLR0913 - the record's fields
        self,
        topic: str,
        value: Any,
        key: Any = None,
        headers: Headers | Mapping[str, bytes | None] | None = None,
        partition: int | None = None,
        timestamp_ms: int | None = None,
        *,
        deliver_at_ms: int | None = None,
        delay_ms: int | None = None,
        ttl_ms: int | None = None,
        priority: int | None = None,
        message_id: str | None = None,
    ) -> RecordFuture:
        """Encode and buffer one record; see `Producer.send_nowait`."""
        if running_calls and is_handler_thread(loop := self._context.origin.loop):
            send = partial(self.send_nowait, **Timing(deliver_at_ms, delay_ms, ttl_ms, priority, message_id)._asdict())
            return call_and_wait(loop, partial(send, topic, value, key, headers, partition, timestamp_ms))
        encoded = self._encode_now(topic, value, key)
        if encoded is None:
            timing = Timing(deliver_at_ms, delay_ms, ttl_ms, priority, message_id)
            return self._defer(topic, *self._fields(topic, value, key), headers, partition, timestamp_ms, timing)
        return super().send_nowait(
            topic,
            *encoded,
            headers,
            partition,
            timestamp_ms,
            deliver_at_ms=deliver_at_ms,
            delay_ms=delay_ms,
            ttl_ms=ttl_ms,
            priority=priority,
            message_id=message_id,
        )

    @announced
    async def send_many(
        self,
        topic: str,
        records: Iterable[Any],
        *,
        partition: int | None = None,
        headers: Headers | Mapping[str, bytes | None] = (),
    ) -> SentRecords:
        """Encode all records, and write them only if none is refused; see `Producer.send_many`."""
        self._check_open()
        if isinstance(records, str | bytes | Mapping) or not isinstance(records, Iterable):
            raise InvalidRecord(
                f"`records` must be a list or another iterable of records, not {type(records).__name__}",
                hint="use `send` for one record",
            )
        with self._failing_if_cancelled(topic):
            encoded = await self._encode_many(topic, records)
            await self._unrouted.wait_for_deferred(topic)
        return await super().send_many(topic, encoded, partition=partition, headers=headers)

    async def _encode_many(self, topic: str, records: Iterable[Any]) -> list[Any]:
        formats = self._formats.of(topic)
        encoded: list[Any] = []
        for record in records:
            is_pair = type(record) is tuple  # a named tuple is a value
            try:
                key, value = key_and_value(record) if is_pair else (None, record)
                try:
                    key, value = formats.key.encode(key), formats.value.encode(value)
                except LookupNeeded:
                    key = await self._encode_patiently(topic, formats.key, key)
                    value = await self._encode_patiently(topic, formats.value, value)
            except InvalidRecord as error:
                add_note(error, f"this is record {len(encoded)} of the call, counted from 0; no record was sent")
                if is_pair:
                    add_note(error, "a tuple is always a (key, value) pair; pass a tuple value as `(None, value)`")
                raise
            encoded.append(value if key is None and value is not None else (key, value))
            if len(encoded) % TURN_RECORDS_MAX == 0:
                await self._clock.sleep_ms(0)
        return encoded

    def _encode_now(self, topic: str, value: object, key: object) -> tuple[bytes | None, bytes | None] | None:
        """The bytes of the value and key; None if the record has to wait."""
        formats = self._formats.of(topic)
        if self._unrouted.has_deferred(topic):
            return None
        try:
            return formats.value.encode(value), formats.key.encode(key)
        except LookupNeeded:
            return None

    def _encode_early(self, topic: str, value: object, key: object) -> tuple[object, object] | None:
        return self._encode_now(topic, value, key) if self._formats.is_thread_safe else None

    def _fields(self, topic: str, value: object, key: object) -> tuple[_Field, _Field]:
        formats = self._formats.of(topic)
        return _Field(formats.value, value), _Field(formats.key, key)

    async def _encode_patiently(self, topic: str, codec: FieldCodec, item: object) -> bytes | None:
        timeout_ms = min(self._context.options.request_timeout_ms, self._options.delivery_timeout_ms)
        count = 0
        while True:
            try:
                return codec.encode(item)
            except LookupNeeded as raised:
                needed = raised
            count += 1
            await look_up(needed, topic=topic, context=self._context, count=count, timeout_ms=timeout_ms)

    def _defer(
        self,
        topic: str,
        value: _Field,
        key: _Field,
        headers: object,
        partition: int | None,
        timestamp_ms: int | None,
        timing: Timing,
    ) -> RecordFuture:
        """Check the other arguments now, and let the record wait."""
        self._check_open()
        self._context.origin.check_thread()
        _, _, pairs, partition = checked_record(topic, None, None, headers, partition)
        now_ms = self._cluster_clock.stamp_ms()
        deliver_at_ms = timing.resolve(now_ms)
        if deliver_at_ms is not None or timing.message_id is not None:
            self._check_side_record(timing, timestamp_ms)
        else:
            timestamp_ms = now_ms if timestamp_ms is None else checked_timestamp(timestamp_ms)
        size_bytes = _size_bytes(value, key)
        if self._accumulator.buffered_size_bytes + size_bytes > self._buffer_size_bytes:
            self._refuse(size_bytes)
        take = partial(
            super().send_nowait,
            topic,
            headers=pairs,
            partition=partition,
            timestamp_ms=timestamp_ms,
            deliver_at_ms=deliver_at_ms,
            ttl_ms=timing.ttl_ms,
            priority=timing.priority,
            message_id=timing.message_id,
        )
        record = _WaitingRecord(self, topic, value, key, take)
        return self._noted(self._unrouted.add_deferred(topic, record, size_bytes))


def _size_bytes(value: _Field, key: _Field) -> int:
    return RECORD_OVERHEAD_BYTES + value.size_bytes + key.size_bytes


class TypedTransaction(Transaction[Any, Any], TypedProducer):
    """A transaction of a typed producer."""


class TypedTransactionalProducer(TransactionalProducer, TypedProducer):
    """Creates typed transactions, and explains that it cannot send a typed value itself."""

    def transaction(
        self, consumer: GroupConsumer[Any, Any] | None = None, *, prepare: bool = False
    ) -> Transaction[Any, Any]:
        """Create the next transaction; see `Producer.transaction`."""
        transaction = super().transaction(consumer, prepare=prepare)
        assert isinstance(transaction, TypedProducer)
        transaction._formats = self._formats
        return transaction
