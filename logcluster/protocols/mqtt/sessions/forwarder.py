"""Sends a shard's staged messages to their partitions. `../core/forwarding.py` says why each arrives once."""

from __future__ import annotations

from typing import Final

from logcluster.broker.cluster_clock import stamp_ms
from logcluster.core.mqtt.reasons import MqttError, Reason, mqtt_error
from logcluster.core.replication.producer_state import NO_PRODUCER_ID
from logcluster.model.errors import (
    InvalidProducerEpoch,
    InvalidRecord,
    InvalidTimestamp,
    LogClusterError,
    MessageTooLarge,
    OutOfOrderSequenceNumber,
)
from logcluster.model.ids import TopicId
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX, KIB
from logcluster.model.probes import probe
from logcluster.protocols.mqtt.core.forwarding import Line
from logcluster.protocols.mqtt.core.sessions import Sessions
from logcluster.protocols.mqtt.sessions import log_topics
from logcluster.protocols.mqtt.sessions.environment import RETRY_PAUSE_MS
from logcluster.protocols.mqtt.sessions.following import LogAccess
from logcluster.protocols.mqtt.sessions.writer import ShardWriter
from logcluster.record.builder import BatchBuilder
from logcluster.record.compression import Compression
from logcluster.runtime.event_log import get_logger

log = get_logger("mqtt")

LATE_MS: Final = 10_000
"""A message that has waited so long for its topic is stamped again: its expiry interval counts from its timestamp."""
BATCH_BYTES: Final = 512 * KIB


class LineForwarder:
    """Empties the lines of one shard."""

    def __init__(self, access: LogAccess, writer: ShardWriter, sessions: Sessions) -> None:
        self._environment, self._topics, self._writer, self._sessions = (
            access.environment,
            access.topics,
            writer,
            sessions,
        )

    async def empty(self, line: Line) -> None:
        """Forward until the line is empty. Only one task may do this for a line."""
        is_logged = False
        while line.staged:
            try:
                await self._forward(line)
            except OutOfOrderSequenceNumber, InvalidProducerEpoch:
                # The partition has lost records, or this leader is deposed and will never commit the new ID.
                probe("mqtt.forward.new_producer")
                self._sessions.forwarding.set_producer(line, NO_PRODUCER_ID)
                self._writer.journal.end()
            except (MessageTooLarge, InvalidRecord, InvalidTimestamp) as error:
                self._refuse(line, mqtt_error(error))
            except LogClusterError as error:
                if not is_logged:
                    is_logged = True
                    log.warning("mqtt_forwarding_delayed", partition=_name(line), error=error.message)
                await self._environment.clock.sleep_ms(RETRY_PAUSE_MS)

    async def _forward(self, line: Line) -> None:
        forwarding, topic = self._sessions.forwarding, line.record.topic
        if line.record.producer_id == NO_PRODUCER_ID:
            forwarding.set_producer(line, await self._environment.take_producer_id())
        target = self._topics.partition(topic, line.record.partition)
        was_sealed = line.record.sealed_count > 0
        forwarding.seal(line, BATCH_BYTES if target is None else min(BATCH_BYTES, target.size_bytes_max))
        self._writer.journal.end()
        await self._writer.committed()
        if target is None:
            await self._await_topic(line)
            return
        if was_sealed:
            probe("mqtt.forward.repeated")
        builder = BatchBuilder(compression=Compression.NONE, size_bytes_max=BATCH_SIZE_BYTES_MAX)
        now_ms = stamp_ms(self._environment.clock)
        for staged in line.sealed:
            message, staged_ms = staged.record.message, staged.record.timestamp_ms
            builder.append(
                now_ms if now_ms - staged_ms >= LATE_MS else staged_ms, message.key, message.value, message.headers
            )
        batch = builder.build(producer_id=line.record.producer_id, producer_epoch=0, base_sequence=line.record.sequence)
        await self._environment.forwarder.send(
            topic, TopicId(target.topic_id), target.partition, batch, timeout_ms=LATE_MS
        )
        self._reroute_late(line)
        self._sessions.forwarded(line, None)

    def _reroute_late(self, line: Line) -> None:
        """Stage a copy of each message that may have reached its topic after a shard has dropped the rule for it."""
        now_ms = stamp_ms(self._environment.clock)
        for record, user in ((staged.record, staged.user) for staged in line.sealed):
            is_late = now_ms - record.timestamp_ms >= log_topics.FORMER_RULES_MS // 2
            if is_late and (message := self._topics.reroute(record.message)).topic != record.message.topic:
                self._sessions.forwarding.stage(
                    record._replace(message=message, timestamp_ms=now_ms, packet_id=0), user
                )

    async def _await_topic(self, line: Line) -> None:
        topic = line.record.topic
        await self._topics.create_missing()
        await self._environment.clock.sleep_ms(RETRY_PAUSE_MS)
        if topic not in self._topics.map.topics and topic not in self._environment.metadata.image.topic_ids:
            self._refuse(line, MqttError(Reason.UNSPECIFIED_ERROR, f"topic {topic!r} was deleted"))

    def _refuse(self, line: Line, error: MqttError) -> None:
        log.warning("mqtt_messages_refused", partition=_name(line), count=line.record.sealed_count, error=error.message)
        self._sessions.forwarded(line, error)


def _name(line: Line) -> str:
    return f"{line.record.topic}-{line.record.partition}"
