"""Dead letters of a consumer group: records whose handler has failed, in the same form as those of queues."""

from __future__ import annotations

import asyncio
from typing import Final

from logcluster.client.admin.cluster import Admin
from logcluster.client.context import Context
from logcluster.client.error_text import describe_error
from logcluster.client.producer import Producer
from logcluster.client.records import ConsumerRecord
from logcluster.client.sending.accumulator import AccumulatorOptions
from logcluster.model.errors import InvalidConfig
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX, KIB, MIB
from logcluster.record.compression import Compression
from logcluster.record.dead_letters import LetterHistory, letter_headers
from logcluster.record.expiry import expiry_of
from logcluster.wire.gen.logcluster.v1 import data_pb2

TOPIC_CONFIG: Final = {"retention.ms": "-1", "max.message.bytes": str(BATCH_SIZE_BYTES_MAX)}
"""As leaders make these topics."""
_OPTIONS: Final = AccumulatorOptions(
    batch_size_bytes=512 * KIB,
    buffer_size_bytes=64 * MIB,
    linger_ms=0,
    delivery_timeout_ms=120_000,
    max_in_flight=1,
    compression=Compression.LZ4,
    is_idempotent=True,
)


class DeadLetterProducer:
    """Sends letters of one group; `close` it once."""

    def __init__(self, group: str, *, context: Context) -> None:
        self._group = group
        self._context = context
        self._lock = asyncio.Lock()
        self._producer: Producer | None = None
        self._topic = ""
        self._partition_count = 0

    async def send(self, record: ConsumerRecord, error: Exception, attempts: int) -> None:
        """Return when the letter is written.

        Raises:
            InvalidConfig: the topic would lose letters.
            LogClusterError: it was not written, or nobody knows.
        Cancellation: it may be written.
        """
        async with self._lock:
            producer = self._producer or await self._begin()
        wall_ms = self._context.clock.now_ms()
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
        headers = letter_headers(record.headers, history)
        partition = record.partition % self._partition_count
        await producer.send(self._topic, record.value, record.key, headers, partition)

    async def _begin(self) -> Producer:
        admin = Admin(self._context)
        topic = (await admin.describe_group_config(self._group))["queue.dead.letter.topic"].value
        facts = await admin.create_topic(topic, config=TOPIC_CONFIG, exist_ok=True)
        if "compact" in (await admin.describe_config(topic))["cleanup.policy"].value:
            raise InvalidConfig(
                f"dead-letter topic {topic!r} is compacted: dead letters with the same key would replace one another"
            )
        self._topic, self._partition_count = topic, len(facts.partitions)
        producer = Producer(_OPTIONS, context=self._context, acks=data_pb2.ACKS_ALL)
        self._producer = await producer.__aenter__()
        return self._producer

    async def close(self) -> None:
        """Nothing is sent any more."""
        producer, self._producer = self._producer, None
        if producer is not None:
            await producer.close()
