"""The lines of `debug dump-segment`: batches, markers, records and index entries."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import closing
from pathlib import Path
from typing import Final

from logcluster.cli.command import CommandFailed, ExitCode
from logcluster.cli.debug.lines import Line, described, plain
from logcluster.model.errors import LogClusterError
from logcluster.model.internal_topics import CATALOG_TOPIC, GROUP_TOPIC, QUEUE_TOPIC, SCHEDULE_TOPIC, TRANSACTION_TOPIC
from logcluster.record.batch import DecodedRecord, TimestampType, decode_records
from logcluster.record.control import read_marker
from logcluster.record.json_lines import put_bytes
from logcluster.storage.checkpoints import PartitionMetadata
from logcluster.storage.indexes import SparseIndex
from logcluster.storage.inspection.files import Files, ReadOnlyFiles, read_file
from logcluster.storage.inspection.log_check import Checkpoints
from logcluster.storage.inspection.replayed_files import ReplayedFiles
from logcluster.storage.inspection.segment_walk import InvalidRange, ValidBatch, base_offset_of, walk_segment
from logcluster.storage.segment import INDEX_SUFFIX
from logcluster.wire.catalog_records import decode_stored_entry
from logcluster.wire.group_records import GroupRecordCodec
from logcluster.wire.queue_records import QueueRecordCodec
from logcluster.wire.schedule_records import ScheduleRecordCodec
from logcluster.wire.transaction_records import TransactionRecordCodec

Decoder = Callable[[bytes, bytes | None], object]
"""Takes a record's key and value, and returns None if it cannot say more than they do."""

_DECODERS: Final[Mapping[str, Decoder]] = {
    GROUP_TOPIC: GroupRecordCodec().decode,
    TRANSACTION_TOPIC: TransactionRecordCodec().decode,
    QUEUE_TOPIC: QueueRecordCodec().decode,
    SCHEDULE_TOPIC: ScheduleRecordCodec().decode,
    CATALOG_TOPIC: decode_stored_entry,
}


def dump_lines(path: Path, *, with_records: bool, from_offset: int) -> Iterator[Line]:
    """Yield the lines for a segment, an index or a partition directory.

    Raises:
        CommandFailed: the path is a directory without segments.
    """
    files = ReplayedFiles(ReadOnlyFiles())
    if not path.is_dir():
        yield from (
            _index_lines(path)
            if path.suffix == INDEX_SUFFIX
            else _segment_lines(files, path, with_records, from_offset)
        )
        return
    segments = sorted((base, one) for one in path.iterdir() if (base := base_offset_of(one.name)) is not None)
    if not segments:
        raise CommandFailed(
            f"{path} contains no segments",
            exit_code=ExitCode.NOT_FOUND,
            hint="pass a partition directory, named TOPIC-PARTITION.TOPIC_ID",
        )
    skipped = sum(base_offset <= from_offset for base_offset, _ in segments[1:])
    for _, segment in segments[skipped:]:
        try:
            yield from _segment_lines(files, segment, with_records, from_offset)
        except FileNotFoundError:
            yield {"type": "removed", "path": str(segment)}  # by retention or compaction, since it was listed


def _segment_lines(files: Files, path: Path, with_records: bool, from_offset: int) -> Iterator[Line]:
    partition = PartitionMetadata.from_directory_name(path.parent.name)
    decode = None if partition is None else _DECODERS.get(partition.topic_partition.topic)
    directory = path.absolute().parent
    gaps_limit = Checkpoints.read(files, str(directory.parent)).gaps_limit(files, str(directory))
    with closing(files.open(str(path))) as file:
        yield {"type": "segment", "path": str(path), "size_bytes": file.size()}
        for item in walk_segment(file, base_offset=base_offset_of(path.name) or 0, segment_end=gaps_limit):
            if isinstance(item, InvalidRange):
                yield {"type": "invalid", **item._asdict()}
            elif item.header.next_offset > from_offset:
                try:
                    yield _batch_line(item)
                    if with_records and not item.header.is_control:
                        yield from (_record_line(record, decode) for record in decode_records(item.data))
                except LogClusterError as error:
                    end_position, header = item.position + item.header.size_bytes, item.header
                    invalid = InvalidRange(
                        item.position, end_position, header.base_offset, header.next_offset, error.message
                    )
                    yield {"type": "invalid", **invalid._asdict()}


def _batch_line(batch: ValidBatch) -> Line:
    header = batch.header
    marker = read_marker(bytes(batch.data), header) if header.is_control else None
    return {
        "type": "batch",
        "position": batch.position,
        "size_bytes": header.size_bytes,
        "base_offset": header.base_offset,
        "last_offset": header.last_offset,
        "record_count": header.record_count,
        "leader_epoch": header.leader_epoch,
        "compression": plain(header.codec),
        "max_timestamp_ms": header.max_timestamp_ms,
        "timestamp_type": "append" if header.timestamp_type == TimestampType.LOG_APPEND_TIME else "create",
        "producer_id": header.producer_id if header.has_producer else None,
        "producer_epoch": header.producer_epoch if header.has_producer else None,
        "base_sequence": header.base_sequence if header.base_sequence >= 0 else None,
        "transactional": header.is_transactional,
        "marker": None if marker is None else plain(marker.control_type),
        "coordinator_epoch": None if marker is None else marker.coordinator_epoch,
        "transaction_first_offset": None if marker is None or marker.first_offset < 0 else marker.first_offset,
    }


def _record_line(record: DecodedRecord, decode: Decoder | None) -> Line:
    line: Line = {"type": "record", "offset": record.offset, "timestamp_ms": record.timestamp}
    if decode is not None and record.key is not None:
        try:
            decoded = decode(record.key, record.value)
        except LogClusterError:
            decoded = None  # such as the barrier that a new coordinator writes
        if decoded is not None:
            return line | described(decoded)
    put_bytes(line, "key", record.key)
    put_bytes(line, "value", record.value)
    headers: list[Line] = []
    for name, value in record.headers:
        headers.append({"key": name})
        put_bytes(headers[-1], "value", value)
    return line | {"headers": headers}


def _index_lines(path: Path) -> Iterator[Line]:
    data = read_file(ReadOnlyFiles(), str(path)) or b""
    decoded = SparseIndex.decode(data)
    if decoded is None:
        problem = "the index is truncated or has an invalid checksum"
        yield {"type": "invalid", "position": 0, "end_position": len(data), "problem": problem}
        return
    index, summary = decoded
    yield {"type": "index", "path": str(path), **summary._asdict()}
    for offset, position, timestamp_ms in index.entries():
        yield {"type": "entry", "offset": offset, "position": position, "max_timestamp_before_ms": timestamp_ms}
    for producer_id, first_offset, marker_offset in zip(*index.aborted.columns, strict=True):
        yield {
            "type": "aborted",
            "producer_id": producer_id,
            "first_offset": first_offset,
            "marker_offset": marker_offset,
        }
