"""A log directory with one partition of several segments, on a real or a simulated disk."""

from __future__ import annotations

from logcluster.model.ids import TopicId, TopicPartition
from logcluster.record.batch import stamp
from logcluster.record.builder import build_batch
from logcluster.storage.log import PartitionLog
from logcluster.storage.log_config import LogConfig
from logcluster.storage.log_manager import LogManager

BATCHES_PER_SEGMENT = 4
BATCH_SIZE_BYTES = len(build_batch([(1_000, b"k", bytes(100), [])]))
CONFIG = LogConfig(segment_batches_max=BATCHES_PER_SEGMENT, index_interval_bytes=200)


def open_directory(filesystem, directory: str) -> tuple[LogManager, PartitionLog]:
    manager = LogManager.open(filesystem, directory, cluster_id="c", node_id=1, new_directory_id=lambda: b"d" * 16)
    return manager, manager.get_or_create(TopicPartition("orders", 0), TopicId(b"t" * 16), CONFIG)


def append_batch(log: PartitionLog, batch: bytes, *, epoch: int = 1) -> None:
    """Append, sync and commit one batch."""
    log.append(bytes(stamp(batch, base_offset=log.log_end_offset, leader_epoch=epoch)))
    log.high_watermark = log.flush()


def append(log: PartitionLog, count: int, *, epoch: int = 1, value: bytes = bytes(100)) -> None:
    """Append batches of one record each."""
    for _ in range(count):
        append_batch(log, build_batch([(1_000, b"k", value, [])]), epoch=epoch)


def segment_path(log: PartitionLog, number: int) -> str:
    return log.files.segments.segments[number].path
