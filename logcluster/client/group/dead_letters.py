"""Writes the records whose handler failed in a consumer group as dead letters, in the same format as queues do."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final, Protocol, Self

from logcluster.client.error_text import describe_error
from logcluster.client.metadata_cache import TopicFacts
from logcluster.client.records import ConsumerRecord, Headers, RecordAck
from logcluster.client.sending.accumulator import AccumulatorOptions
from logcluster.client.tracebacks import format_traceback
from logcluster.model.errors import MessageTooLarge
from logcluster.model.limits import KIB, MIB
from logcluster.record.dead_letters import LetterHistory, letter_headers
from logcluster.record.expiry import expiry_of
from logcluster.runtime.clock import Clock

PRODUCER_OPTIONS: Final = AccumulatorOptions(
    batch_size_bytes=512 * KIB,
    buffer_size_bytes=64 * MIB,
    linger_ms=0,
    delivery_timeout_ms=120_000,
    max_in_flight=1,
    compression=None,
    is_idempotent=True,
)


class Writer(Protocol):
    """The part of a producer that dead letters need."""

    async def __aenter__(self) -> Self: ...

    async def send(
        self, topic: str, value: bytes | None, key: bytes | None, headers: Headers, partition: int
    ) -> RecordAck:
        """Write one record, and wait for its acknowledgement."""
        ...

    async def close(self) -> None:
        """Flush and close."""
        ...


class DeadLetterProducer:
    """Writes the dead letters of one group. The first `send` after construction or `close` opens a producer.

    Args:
        ensure_topic: returns the dead-letter topic, creating it if necessary.
        create_producer: returns a producer that is not open yet.
    """

    def __init__(
        self,
        group: str,
        *,
        clock: Clock,
        ensure_topic: Callable[[], Awaitable[TopicFacts]],
        create_producer: Callable[[], Writer],
    ) -> None:
        self._group = group
        self._clock = clock
        self._ensure_topic = ensure_topic
        self._create_producer = create_producer
        self._lock = asyncio.Lock()
        self._producer: Writer | None = None
        self._topic = ""
        self._partition_count = 0

    async def send(self, record: ConsumerRecord, error: Exception, attempts: int) -> None:
        """Write a dead letter, and wait for its acknowledgement.

        Raises:
            InvalidConfig: the topic would lose letters.
            LogClusterError: it was not written, or the outcome is unknown.
        Cancellation: it may be written.
        """
        async with self._lock:
            producer = self._producer or await self._open()
        wall_ms = self._clock.now_ms()
        history = LetterHistory(
            topic=record.topic,
            partition=record.partition,
            offset=record.offset,
            timestamp_ms=max(0, record.timestamp_ms),
            group=self._group,
            reason="failed",
            error=describe_error(error),
            delivery_count=attempts,
            failure_count=attempts,
            first_delivered_ms=0,
            time_ms=wall_ms,
            expires_at_ms=expiry_of(record.headers) or 0,
        )
        partition = record.partition % self._partition_count
        try:
            headers = letter_headers(record.headers, history, format_traceback(error))
            await producer.send(self._topic, record.value, record.key, headers, partition)
        except MessageTooLarge:  # the record matters more than its traceback
            headers = letter_headers(record.headers, history)
            await producer.send(self._topic, record.value, record.key, headers, partition)

    async def _open(self) -> Writer:
        topic = await self._ensure_topic()
        self._topic, self._partition_count = topic.name, len(topic.partitions)
        self._producer = await self._create_producer().__aenter__()
        return self._producer

    async def close(self) -> None:
        """Close the producer, if one was opened."""
        producer, self._producer = self._producer, None
        if producer is not None:
            await producer.close()
