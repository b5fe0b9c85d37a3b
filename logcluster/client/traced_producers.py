"""The producers of a client with `traces=True`. They replace `Producer`, so other clients have no checks per record."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sized
from functools import partial
from typing import Any

from logcluster.client.futures import RecordFuture, SentRecords
from logcluster.client.producer import Producer
from logcluster.client.records import Headers, RecordAck, RecordsLost
from logcluster.client.schedules.timing import Timing
from logcluster.client.send_calls import announced
from logcluster.client.tracing import RECORD_COUNT, begin_sending, end_failed, end_with_outcome
from logcluster.client.transactions.transaction import Transaction
from logcluster.client.typed.producer import TypedProducer
from logcluster.model.errors import BufferFull


class TracedProducer(Producer[Any, Any]):
    """A producer that adds the current trace context to its records. `Client.producer` creates it if tracing is on.

    The span "send TOPIC" ends when its record is acknowledged or fails, whether or not the application waits for that.
    """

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
        """Write one record in a span, which includes any wait for buffer space; see `Producer.send`."""
        span, pairs = begin_sending(topic, headers, partition)
        take = partial(self._take, topic, value, key, pairs, partition, timestamp_ms)
        timing = Timing(deliver_at_ms, delay_ms, ttl_ms, priority, message_id)._asdict()
        try:
            try:
                future = take(**timing)
            except BufferFull:
                with self._failing_if_cancelled(topic):
                    await self._wait_for_space(value, key)
                future = take(**timing)
        except BaseException as error:
            end_failed(span, error)
            raise
        end_with_outcome(span, future)
        return await future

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
        """Buffer one record in a span that ends with its result; see `Producer.send_nowait`."""
        span, pairs = begin_sending(topic, headers, partition)
        try:
            future = self._take(
                topic,
                value,
                key,
                pairs,
                partition,
                timestamp_ms,
                deliver_at_ms=deliver_at_ms,
                delay_ms=delay_ms,
                ttl_ms=ttl_ms,
                priority=priority,
                message_id=message_id,
            )
        except BaseException as error:
            end_failed(span, error)
            raise
        end_with_outcome(span, future)
        return future

    @announced
    async def send_many(
        self,
        topic: str,
        records: Iterable[Any],
        *,
        partition: int | None = None,
        headers: Headers | Mapping[str, bytes | None] = (),
    ) -> SentRecords:
        """Write many records in one span, which ends when this call does; see `Producer.send_many`."""
        span, pairs = begin_sending(topic, headers, partition)
        if isinstance(records, Sized):
            span.set_attribute(RECORD_COUNT, len(records))
        try:
            sent = await super().send_many(topic, records, partition=partition, headers=pairs)
        except BaseException as error:
            if isinstance(error, RecordsLost):
                span.set_attribute(RECORD_COUNT, len(error.outcomes))
            end_failed(span, error)
            raise
        span.set_attribute(RECORD_COUNT, len(sent))
        span.end()
        return sent


class TracedTransaction(Transaction[Any, Any], TracedProducer):
    """A transaction that adds the current trace context to its records."""


class TypedTracedProducer(TypedProducer, TracedProducer):
    """A traced producer that first encodes keys and values."""


class TypedTracedTransaction(TracedTransaction, TypedTracedProducer):
    """A traced transaction that first encodes keys and values."""
