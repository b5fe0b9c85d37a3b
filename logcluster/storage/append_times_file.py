"""The file `append-times` of a log directory, which keeps the `AppendTimes` of all its logs across restarts.

    magic 4 | entries | crc32 4
    entry: topic ID 16 | partition 4 | leader epoch 4 | value count 4 | the values of the periods 8 x n

Integers are little-endian. An entry covers only synced, committed records. It also names the leader epoch of the last
one, so it is ignored if the log has been truncated below it since. Records that no entry covers count as stored when
a leader finds them. A missing or damaged file is replaced by estimates.
"""

from __future__ import annotations

import struct
import sys
import zlib
from array import array
from collections.abc import Mapping
from typing import Final, NamedTuple

from logcluster.core.replication.append_times import AppendTimes
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.storage.checkpoints import read_whole
from logcluster.storage.filesystem import Filesystem, join
from logcluster.storage.log import PartitionLog

APPEND_TIMES_FILE: Final = "append-times"
_MAGIC: Final = b"LCT1"
_ENTRY: Final = struct.Struct("<16siiI")
_CRC: Final = struct.Struct("<I")


class StoredTimes(NamedTuple):
    """The periods of one log, and the leader epoch of the last record that they cover; -1 if that is deleted."""

    leader_epoch: int
    periods: array[int]


def entry_of(log: PartitionLog) -> bytes:
    """The part of the file that describes a log; empty if there is nothing to keep."""
    times = log.append_times
    end_offset = min(log.flushed_offset, max(log.high_watermark, log.log_start_offset), times.end_offset)
    if not (periods := times.between(0, end_offset)):
        return b""
    if sys.byteorder == "big":
        periods.byteswap()
    return _ENTRY.pack(*log.topic_id_partition, _epoch_before(log, end_offset), len(periods)) + periods.tobytes()


def encode_append_times(entries: list[bytes]) -> bytes:
    """The bytes of the file."""
    content = b"".join((_MAGIC, *entries))
    return content + _CRC.pack(zlib.crc32(content))


def read_append_times(filesystem: Filesystem, directory: str) -> dict[TopicIdPartition, StoredTimes] | None:
    """The entries of the file; None if it is missing or damaged."""
    data = read_whole(filesystem, join(directory, APPEND_TIMES_FILE)) or b""
    content = data[: -_CRC.size]
    if not content.startswith(_MAGIC) or data[-_CRC.size :] != _CRC.pack(zlib.crc32(content)):
        return None
    found, position = {}, len(_MAGIC)
    while position < len(content):
        topic_id, partition, leader_epoch, count = _ENTRY.unpack_from(content, position)
        position += _ENTRY.size + 8 * count
        periods = array("q", content[position - 8 * count : position])
        if sys.byteorder == "big":
            periods.byteswap()
        found[TopicIdPartition(TopicId(topic_id), partition)] = StoredTimes(leader_epoch, periods)
    return found


def recover_times(log: PartitionLog, stored: Mapping[TopicIdPartition, StoredTimes] | None) -> None:
    """Give its times to a log that was just opened. `stored` is the result of `read_append_times`.

    Raises:
        OSError: the disk cannot say when a segment was written.
    """
    if stored is None:
        log.append_times.adopt(0, _estimated(log))
    elif (entry := stored.get(log.topic_id_partition)) is not None:
        end_offset = AppendTimes(entry.periods).end_offset
        if end_offset <= log.log_end_offset and _epoch_before(log, end_offset) in (-1, entry.leader_epoch):
            log.append_times.adopt(0, entry.periods)


def _estimated(log: PartitionLog) -> list[int]:
    """Releases before 0.15.0 age a segment by its largest timestamp or its last write. The later one deletes less."""
    periods: list[int] = []
    previous_ms = 0
    for segment in log.files.segments.segments:
        if segment.size_bytes:
            written_ms, timestamp_ms = segment.last_write_ms, segment.max_timestamp_ms
            is_ahead = written_ms < timestamp_ms < 2 * written_ms  # a larger one is in another unit, and never counted
            periods += segment.next_offset, min(previous_ms, written_ms), timestamp_ms if is_ahead else written_ms
            previous_ms = written_ms
    return periods


def _epoch_before(log: PartitionLog, offset: int) -> int:
    epoch = log.leader_epochs.epoch_at(offset - 1) if offset > log.log_start_offset else None
    return -1 if epoch is None else epoch
