"""Batches as Apache Kafka stores them."""

from __future__ import annotations

from logcluster.apps.standby.source import SourcePartition
from logcluster.record.control import ControlType, build_control_batch
from logcluster.record.header import TRANSACTIONAL_FLAG, BatchHeader, seal

ORDERS = SourcePartition("orders", b"o" * 16, 0)
LEADER_EPOCH = 4


def data(offset: int, producer_id: int = -1, *, count: int = 1, size_bytes: int = 10) -> bytes:
    """A batch whose records nobody decodes; with a producer, it is transactional."""
    attributes = TRANSACTIONAL_FLAG if producer_id >= 0 else 0
    header = BatchHeader(offset, 0, LEADER_EPOCH, 2, 0, attributes, count - 1, 5, 5, producer_id, 0, 0, count)
    return seal(header, bytes(size_bytes))


def marker(offset: int, producer_id: int, outcome: str = "commit", *, producer_epoch: int = 0, **own: int) -> bytes:
    """A marker without offsets, unless `own` has them."""
    return build_control_batch(
        ControlType[outcome.upper()],
        producer_id=producer_id,
        producer_epoch=producer_epoch,
        coordinator_epoch=3,
        timestamp_ms=77,
        base_offset=offset,
        leader_epoch=LEADER_EPOCH,
        **own,
    )
