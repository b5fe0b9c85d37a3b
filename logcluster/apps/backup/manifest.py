"""The manifest of a backup, and the names of its files. docs/reference/backup.md specifies the format.

A manifest holds no paths. A file's name is built from a backup ID and a number, which are validated when they are read,
so no manifest can name a file outside its location.
"""

from __future__ import annotations

import hashlib
import json
import re
import sys
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any, Final, NamedTuple

from logcluster.model.errors import BackupDamaged, BackupRefused

FORMAT: Final = "logcluster-backup"
VERSION: Final = 1
MANIFESTS: Final = "backups"
DATA: Final = "data"
RUNNING: Final = "running"
BACKUP_ID: Final = re.compile(r"[0-9]{8}-[0-9]{6}\.[0-9]{3}-[0-9a-f]{8}")
CHUNK_SIZE_BYTES: Final = 2 << 20
"""A chunk is closed at about this size. Its last batch may take it further."""
FILE_SIZE_BYTES_MAX: Final = 32 << 20
_OLD_LOSS: Final = re.compile(
    r"\S+ starts at offset [0-9]+: earlier records were deleted during the backup"
    r"|the backup lacks the AMQP definitions that ACLs hide from its user"
)
OF_A_STANDBY: Final = "the backup has topics of a standby"
"""The start of a warning that backups store."""
_OLD_OMISSION: Final = re.compile(r"and ([0-9]+) more warnings")
"""These texts are part of the format of release 0.13.0, whose manifests record a loss in no other way."""
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_TIME_FORMAT: Final = "%Y%m%d-%H%M%S.%f"


class FileReference(NamedTuple):
    """A chunk, or an index that lists chunks."""

    backup_id: str
    """Of the backup that wrote the file."""
    number: int
    size_bytes: int
    sha256: str
    end_offset: int
    """The offset after the last record that it covers; 1 in a section."""

    @property
    def name(self) -> str:
        return f"{DATA}/{self.backup_id}/{self.number:08d}"


class ChunkList(NamedTuple):
    """The chunks of a partition or section in order: those listed in `indexes`, followed by `chunks`."""

    indexes: tuple[FileReference, ...] = ()
    chunks: tuple[FileReference, ...] = ()
    size_bytes: int = 0
    """Of the chunks that are in use."""


class StoredPartition(NamedTuple):
    """The batches of a partition between two offsets. The first batch may start below `start_offset`."""

    start_offset: int
    end_offset: int
    last_epoch: int
    """The leader epoch of the last batch; -1 without batches."""
    leader_epoch: int
    """The partition's leader epoch when it was copied."""
    data: ChunkList
    last_crc: int = -1
    """The checksum of the last batch; -1 without batches, and before release 0.14.0."""


class StoredTopic(NamedTuple):
    """A topic in a backup."""

    name: str
    topic_id: bytes
    replication_factor: int
    config: Mapping[str, str]
    partitions: tuple[StoredPartition, ...]
    inherited_keys: tuple[str, ...] = ()
    """The keys of `config` whose values are cluster-wide defaults."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupFacts:
    """The description of a backup."""

    backup_id: str
    """The ID, which starts with the time in UTC. The IDs of a location sort from oldest to newest."""
    cluster_id: str
    """The ID of the cluster that was backed up."""
    time_ms: int
    """The instant that the backup shows, in milliseconds since 1970."""
    selected_topics: tuple[str, ...] | None
    """The topics that were asked for, or `None` for a backup of the whole cluster."""
    topics: tuple[str, ...]
    """The names of the topics in the backup."""
    partition_count: int
    """The number of partitions."""
    size_bytes: int
    """The size of everything that a restore reads, including the files of earlier backups."""
    written_bytes: int
    """The size of the files that this backup added to the location."""
    counts: Mapping[str, int]
    """The numbers of committed offsets, queues, users and other objects, by kind."""
    warnings: tuple[str, ...] = ()
    """What an operator should know about this backup."""
    left_out_topics: tuple[str, ...] = ()
    """The topics that are missing because they were being restored. If there are any, the backup is partial."""
    excluded_patterns: tuple[str, ...] = ()
    """The patterns of the topics that were excluded on purpose."""
    losses: tuple[str, ...] = ()
    """What the backup lacks, or may lack, of its instant. Only release 0.13.0 completed such backups."""


class Manifest(NamedTuple):
    """Everything that a backup consists of."""

    facts: BackupFacts
    sections: Mapping[str, ChunkList]
    topics: tuple[StoredTopic, ...]


def new_backup_id(now_ms: int, random_bits: int, *, after: str | None) -> str:
    """Return an ID that sorts after that of the newest backup, even if the clock was set back."""
    time = _EPOCH + timedelta(milliseconds=now_ms)
    if after is not None:
        with reading(manifest_name(after)):
            newest = datetime.strptime(after.rpartition("-")[0], _TIME_FORMAT).replace(tzinfo=UTC)
        time = max(time, newest + timedelta(milliseconds=1))
    return f"{time.strftime(_TIME_FORMAT)[:-3]}-{random_bits:08x}"


def manifest_name(backup_id: str) -> str:
    return f"{MANIFESTS}/{backup_id}.jsonl"


def encode_manifest(manifest: Manifest) -> bytes:
    facts = {name: getattr(manifest.facts, name) for name in BackupFacts.__slots__}
    topics = ({**topic._asdict(), "topic_id": topic.topic_id.hex()} for topic in manifest.topics)
    body = b"".join([_line(facts), _line(manifest.sections), *map(_line, topics)])
    return _line({"format": FORMAT, "version": VERSION, "sha256": hashlib.sha256(body).hexdigest()}) + body


def decode_manifest(backup_id: str, data: bytes, *, with_contents: bool = True) -> Manifest:
    """Check and parse a manifest; without `with_contents`, only its `facts`.

    Raises:
        BackupDamaged: it fails its checksum, or is malformed.
        BackupRefused: its format is of a later release.
    """
    name = manifest_name(backup_id)
    with reading(name):
        first, _, body = data.partition(b"\n")
        header = json.loads(first)
        if header["format"] != FORMAT or header["sha256"] != hashlib.sha256(body).hexdigest():
            raise BackupDamaged(f"{name} does not match its checksum", file=name)
        if header["version"] != VERSION:
            raise BackupRefused(
                f"backup {backup_id} has format version {header['version']}; this release reads version {VERSION}",
                hint="upgrade logcluster",
            )
        lines = body.splitlines()
        facts = _facts(json.loads(lines[0]))
        if facts.backup_id != backup_id:
            raise BackupDamaged(f"{name} is the manifest of backup {facts.backup_id}", file=name)
        if not with_contents:
            return Manifest(facts, {}, ())
        sections = {section: _chunk_list(value) for section, value in json.loads(lines[1]).items()}
        return Manifest(facts, sections, tuple(_topic(json.loads(line)) for line in lines[2:]))


def encode_index(chunks: Iterable[FileReference]) -> bytes:
    return _line(list(chunks))


def decode_index(name: str, data: bytes) -> list[FileReference]:
    with reading(name):
        return [_reference(value) for value in json.loads(data)]


@contextmanager
def reading(name: str) -> Iterator[None]:
    """Report whatever the block cannot parse as damage of this file."""
    try:
        yield
    except (ValueError, TypeError, LookupError, AttributeError, RecursionError) as error:
        raise BackupDamaged(f"{name} is malformed", file=name) from error


def _line(value: object) -> bytes:
    return json.dumps(value, separators=(",", ":")).encode() + b"\n"


def _typed[Value](kind: type[Value], value: object) -> Value:
    if not isinstance(value, kind):
        raise TypeError(f"expected {kind.__name__}")
    return value


def _texts(values: Any) -> tuple[str, ...]:
    return tuple(_typed(str, value) for value in values)


def _facts(value: Any) -> BackupFacts:
    return BackupFacts(
        backup_id=_typed(str, value["backup_id"]),
        cluster_id=_typed(str, value["cluster_id"]),
        time_ms=_typed(int, value["time_ms"]),
        selected_topics=None if value["selected_topics"] is None else _texts(value["selected_topics"]),
        topics=_texts(value["topics"]),
        partition_count=_typed(int, value["partition_count"]),
        size_bytes=_typed(int, value["size_bytes"]),
        written_bytes=_typed(int, value["written_bytes"]),
        counts={kind: _typed(int, count) for kind, count in value["counts"].items()},
        warnings=_texts(value["warnings"]),
        left_out_topics=_texts(value.get("left_out_topics", ())),
        excluded_patterns=_texts(value.get("excluded_patterns", ())),
        losses=_texts(value["losses"]) if "losses" in value else tuple(_old_losses(_texts(value["warnings"]))),
    )


def _old_losses(warnings: Iterable[str]) -> Iterator[str]:
    for warning in warnings:
        if _OLD_LOSS.fullmatch(warning):
            yield warning
        elif omitted := _OLD_OMISSION.fullmatch(warning):
            yield f"records may be missing, because {omitted[1]} warnings of this backup were not recorded"


def _reference(value: Any) -> FileReference:
    backup_id, number, size_bytes, sha256, end_offset = value
    if not BACKUP_ID.fullmatch(backup_id) or _typed(int, number) < 0 or not 0 <= size_bytes <= FILE_SIZE_BYTES_MAX:
        raise ValueError("invalid file reference")
    return FileReference(
        sys.intern(backup_id), number, _typed(int, size_bytes), _typed(str, sha256), _typed(int, end_offset)
    )


def _chunk_list(value: Any) -> ChunkList:
    indexes, chunks, size_bytes = value
    return ChunkList(tuple(map(_reference, indexes)), tuple(map(_reference, chunks)), _typed(int, size_bytes))


def _partition(value: Any) -> StoredPartition:
    start_offset, end_offset, last_epoch, leader_epoch = (_typed(int, number) for number in value[:4])
    if not 0 <= start_offset <= end_offset:
        raise ValueError("invalid offsets")
    last_crc = _typed(int, value[5]) if value[5:] else -1
    return StoredPartition(start_offset, end_offset, last_epoch, leader_epoch, _chunk_list(value[4]), last_crc)


def _topic(value: Any) -> StoredTopic:
    return StoredTopic(
        _typed(str, value["name"]),
        bytes.fromhex(value["topic_id"]),
        _typed(int, value["replication_factor"]),
        {key: _typed(str, text) for key, text in value["config"].items()},
        tuple(map(_partition, value["partitions"])),
        tuple(_typed(str, key) for key in value.get("inherited_keys", ())),
    )
