"""Restores the producer state of a log after a start or a truncation, from the newest valid snapshot and
later batches.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from logcluster.core.replication.producer_state import ProducerStates
from logcluster.model.errors import CorruptLog
from logcluster.model.probes import probe
from logcluster.record.control import ControlRecord
from logcluster.record.header import TRANSACTIONAL_FLAG, BatchHeader
from logcluster.storage.log import PartitionLog
from logcluster.storage.log_truncation import Truncation

BatchesFrom = Callable[[int], Iterator[tuple[BatchHeader, ControlRecord | None]]]


def load_producers(log: PartitionLog, producers: ProducerStates, *, now_ms: int) -> None:
    """Rebuild the producer state of a log from its newest valid snapshot and the batch headers after it. Blocks.

    All producers count as seen at `now_ms`, on the monotonic clock.

    Raises:
        CorruptLog: the log is damaged.
    """
    producers.clear()
    # Batches below the log start may still be in the object store, so their producers count too.
    offset = log.files.segments.segments[0].base_offset if log.size_bytes else log.log_start_offset
    # ablation producer-state-at-recovery: return
    snapshot = log.latest_producer_snapshot()
    _replay(producers, snapshot, log.transactions.batches_from, offset, log.log_end_offset, now_ms=now_ms)


def read_kept_producers(truncation: Truncation, *, newest_offset: int, now_ms: int) -> ProducerStates | None:
    """Rebuild the producer state that survives a truncation, on its thread. None if the state is unaffected.

    Args:
        newest_offset: see `ProducerStates.newest_offset`.
    """
    end_offset = truncation.offset
    # ablation producer-state-after-truncation: truncation.log_start_offset != end_offset
    if newest_offset < end_offset and truncation.log_start_offset != end_offset:
        return None
    producers, snapshot = ProducerStates(), truncation.snapshots.latest(end_offset)
    offset = truncation.files.segments.segments[0].base_offset
    _replay(producers, snapshot, truncation.kept_batches_from, offset, end_offset, now_ms=now_ms)
    return producers


def _replay(
    producers: ProducerStates,
    snapshot: tuple[int, bytes] | None,
    batches_from: BatchesFrom,
    offset: int,
    end_offset: int,
    *,
    now_ms: int,
) -> None:
    known_offset = 0  # the snapshot covers all lower offsets
    if snapshot is not None:
        try:
            known_offset = producers.load_snapshot(snapshot[1], now_ms=now_ms)
            offset = max(offset, known_offset)
        except CorruptLog:
            probe("producer.state.snapshot_damaged")
            producers.clear()  # a snapshot is derived data, which the log can replace
    if offset >= end_offset:
        return
    probe("producer.state.replayed_from_log")
    for header, marker in batches_from(offset):
        if header.producer_id >= 0 and header.base_offset >= known_offset:
            producers.record(
                header.producer_id,
                header.producer_epoch,
                header.base_sequence,
                base_offset=header.base_offset,
                last_offset=header.last_offset,
                timestamp_ms=header.max_timestamp_ms,
                now_ms=now_ms,
            )
            if header.attributes & TRANSACTIONAL_FLAG:
                producers.record_transactional(header.producer_id, header.base_offset, marker)
