"""Applies a topic's limits to records when they are prepared.

No leader sees the records before the commit, and by then the application's database has committed. A record that
the topic rejects could therefore never be delivered.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

from logcluster.core.metadata.image import MetadataImage
from logcluster.core.metadata.topic_config import TopicConfig
from logcluster.model.errors import InvalidRecord, MessageTooLarge
from logcluster.model.limits import PREPARED_SIZE_BYTES_MAX
from logcluster.record.batch import decode_records
from logcluster.record.builder import build_batch
from logcluster.record.compression import codec_for_topic
from logcluster.record.header import read_header
from logcluster.record.steps import BatchRecords
from logcluster.record.timestamps import check_times, times_in_header
from logcluster.runtime.clock import Clock
from logcluster.runtime.disk import DiskExecutor
from logcluster.wire.gen.logcluster.v1.transactions_pb2 import PreparedBatch


class PreparedRecordChecks:
    """Checks timestamps, keys and sizes against the topic configuration that this broker knows."""

    def __init__(self, image: Callable[[], MetadataImage], *, clock: Clock, disk: DiskExecutor) -> None:
        self._image = image
        self._clock = clock
        self._disk = disk

    async def __call__(self, batches: Sequence[PreparedBatch]) -> None:
        """Check batches whose headers and checksums are valid.

        Raises:
            InvalidTimestamp, InvalidRecord, MessageTooLarge: as the leader of the partition would.
        """
        image, now_ms = self._image(), self._clock.now_ms()
        to_decode: list[tuple[PreparedBatch, TopicConfig]] = []
        for item in batches:
            topic = image.topic_by_name(item.topic)
            if topic is None:
                continue  # this broker may not know a new topic yet
            config = topic.settings
            if config.message_timestamp_type != "LogAppendTime":
                times = times_in_header(read_header(item.batch))
                check_times(
                    times, now_ms, config.message_timestamp_before_max_ms, config.message_timestamp_after_max_ms
                )
            if config.is_compacted or len(item.batch) > config.max_message_bytes:
                to_decode.append((item, config))
        if to_decode:
            await self._disk.run(partial(_check_records, to_decode))


def _check_records(batches: list[tuple[PreparedBatch, TopicConfig]]) -> None:
    """Decodes no more than the Python client can prepare, so that a compressed request cannot cost more."""
    left_bytes = PREPARED_SIZE_BYTES_MAX
    for item, config in batches:
        try:
            left_bytes -= BatchRecords(item.batch, read_header(item.batch), size_bytes_max=left_bytes).size_bytes
        except MessageTooLarge:
            return
        if left_bytes <= 0:
            return
        for record in decode_records(item.batch):
            if config.is_compacted and record.key is None:
                raise InvalidRecord(
                    f"compacted topic {item.topic!r} cannot accept a record without a key",
                    hint="give every record a key, or set cleanup.policy=delete",
                )
            # The commit splits and compresses batches, so only a record that is too large on its own is refused.
            alone = [(record.timestamp, record.key, record.value, record.headers)]
            size_bytes_max = config.max_message_bytes
            codec = codec_for_topic(config.compression_type)
            if (
                len(item.batch) > size_bytes_max
                and len(build_batch(alone)) > size_bytes_max
                and (size_bytes := len(build_batch(alone, compression=codec, topic_bytes_max=size_bytes_max)))
                > size_bytes_max
            ):
                raise MessageTooLarge(
                    f"a record has {size_bytes} bytes, but topic {item.topic!r} accepts at most {size_bytes_max}",
                    size_bytes=size_bytes,
                    size_bytes_max=size_bytes_max,
                )
