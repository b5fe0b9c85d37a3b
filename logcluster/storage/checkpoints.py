"""Small files that are replaced atomically and carry a checksum.

A file is written under a temporary name, synced, and renamed over the old one; then its directory is synced. A reader
sees either the old or the new content in full. The content is JSON after one line
`logcluster 1 <crc32 of the rest, 8 hex digits>`.

This module defines that format and the contents of a log directory's files: `LogDirectoryIdentity`,
`PartitionMetadata`, `PartitionCheckpoint`, and the clean-shutdown and boot markers. The marker of a torn log is empty.
"""

from __future__ import annotations

import json
import re
import zlib
from collections.abc import Callable, Mapping
from contextlib import closing
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from logcluster.model.errors import CorruptLog
from logcluster.model.ids import TopicId, TopicPartition
from logcluster.runtime.failpoints import failpoint
from logcluster.storage.exhaustion import final_error
from logcluster.storage.filesystem import Filesystem, join

IDENTITY_FILE: Final = "identity.json"
IDENTITY_COPY_FILE: Final = "identity-copy.json"
IDENTITY_FILES: Final = (IDENTITY_FILE, IDENTITY_COPY_FILE)
QUORUM_DIRECTORY: Final = "quorum"
LOCK_FILE: Final = "lock"
CHECKPOINT_FILE: Final = "checkpoint.json"
CLEAN_SHUTDOWN_FILE: Final = "clean-shutdown.json"
BOOT_FILE: Final = "boot.json"
HISTORY_FILE: Final = "history.json"
PARTITION_METADATA_FILE: Final = "partition.json"
LEADER_EPOCHS_FILE: Final = "leader-epochs.json"
QUARANTINE_FILE: Final = "quarantined.json"
TORN_FILE: Final = "torn"
TEMPORARY_SUFFIX: Final = ".tmp"
ABBREVIATION_MARK: Final = "~"
"""No topic name has this character; see `long_names`."""
FILE_NAME_LENGTH_MAX: Final = 255
_ABBREVIATED_END_LENGTH: Final = 100
_DIRECTORY_NAME: Final = re.compile(r"([a-zA-Z0-9._~-]+)-(0|[1-9][0-9]*)\.([0-9a-f]{32})")

_MAGIC: Final = b"logcluster 1 "
_HEADER_SIZE_BYTES: Final = len(_MAGIC) + 8 + 1


def fitted_name(name: str) -> str:
    """Cut the middle out of a name that is too long for a file. The end, with partition and topic ID, is kept."""
    if len(name) <= FILE_NAME_LENGTH_MAX:
        return name
    return name[:_ABBREVIATED_END_LENGTH] + ABBREVIATION_MARK + name[-_ABBREVIATED_END_LENGTH:]


def encode_checked(content: Mapping[str, Any]) -> bytes:
    """The bytes of a small file."""
    body = json.dumps(content, separators=(",", ":"), sort_keys=True).encode()
    return b"%s%08x\n%s" % (_MAGIC, zlib.crc32(body), body)


def decode_checked(data: bytes, *, path: str) -> dict[str, Any]:
    """Read what `encode_checked` wrote.

    Raises:
        CorruptLog: the bytes are damaged.
    """
    header, body = data[:_HEADER_SIZE_BYTES], data[_HEADER_SIZE_BYTES:]
    if header != b"%s%08x\n" % (_MAGIC, zlib.crc32(body)):
        raise CorruptLog(f"{path} is damaged", path=path)
    content = json.loads(body)
    if not isinstance(content, dict):
        raise CorruptLog(f"{path} is damaged", path=path)
    return content


def write_whole(
    filesystem: Filesystem,
    directory: str,
    name: str,
    data: bytes,
    *,
    durable: bool = True,
    with_name: bool = True,
    writer: str = "",
) -> None:
    """Replace the file `name` by `data`, atomically.

    With `durable` false nothing is synced: after a power cut the file may be old, missing or damaged. With `with_name`
    false, it may be old until the caller has synced the directory. `writer` tells apart the temporary files of two
    threads that may replace the same file at once.
    """
    temporary = join(directory, name + writer + TEMPORARY_SUFFIX)
    file = filesystem.open(temporary, create=True)
    try:
        file.truncate(0)
        file.write_at(0, data)
        failpoint("storage.small_file.before_sync")
        if durable:
            file.sync()
    finally:
        file.close()
    failpoint("storage.small_file.before_rename")
    filesystem.rename(temporary, join(directory, name))
    failpoint("storage.small_file.after_rename")
    if durable and with_name:
        try:
            filesystem.sync_dir(directory)
        except OSError as error:
            raise final_error(error) from None  # callers that postpone a write assume that the old file stays


def read_whole(filesystem: Filesystem, path: str) -> bytes | None:
    """All bytes of a file, or None when it does not exist."""
    try:
        file = filesystem.open(path)
    except FileNotFoundError:
        return None
    try:
        return file.read_at(0, file.size())
    finally:
        file.close()


def write_checked(
    filesystem: Filesystem,
    directory: str,
    name: str,
    content: Mapping[str, Any],
    *,
    with_name: bool = True,
    writer: str = "",
) -> None:
    """Replace a small file, atomically and durably; see `write_whole`."""
    write_whole(filesystem, directory, name, encode_checked(content), with_name=with_name, writer=writer)


def write_checked_files(
    filesystem: Filesystem,
    directory: str,
    contents: Mapping[str, Mapping[str, Any]],
    *,
    before_sync_dir: Callable[[], None] = lambda: None,
) -> None:
    """Replace small files by name, each atomically, and make them durable with one sync of the directory.

    Unlike `write_checked`, it can run out of descriptors after a file is replaced. The caller must then repeat it.
    """
    for name, content in contents.items():
        write_checked(filesystem, directory, name, content, with_name=False)
    before_sync_dir()
    filesystem.sync_dir(directory)


def read_checked(filesystem: Filesystem, directory: str, name: str) -> dict[str, Any] | None:
    """Read a small file; None when it does not exist.

    Raises:
        CorruptLog: it is damaged.
    """
    path = join(directory, name)
    data = read_whole(filesystem, path)
    return None if data is None else decode_checked(data, path=path)


@dataclass(frozen=True, slots=True)
class LogDirectoryIdentity:
    """The cluster and node that a log directory belongs to."""

    cluster_id: str
    node_id: int
    directory_id: bytes

    def to_content(self) -> dict[str, Any]:
        return {"cluster_id": self.cluster_id, "node_id": self.node_id, "directory_id": self.directory_id.hex()}

    @classmethod
    def from_content(cls, content: Mapping[str, Any]) -> LogDirectoryIdentity:
        return cls(str(content["cluster_id"]), int(content["node_id"]), bytes.fromhex(content["directory_id"]))


@dataclass(frozen=True, slots=True)
class PartitionMetadata:
    """Identifies the topic incarnation and the partition that a directory holds.

    `has_gaps` is set once a batch is appended beyond the log end, which happens on followers of compacted logs. Only
    then may a scan find gaps. `transactions_from` is the offset of the first transactional batch, if any; from there
    on, indexes must list the aborted transactions.
    """

    topic_partition: TopicPartition
    topic_id: TopicId
    has_gaps: bool = False
    transactions_from: int | None = None

    @property
    def directory_name(self) -> str:
        """The name of the partition's directory."""
        return fitted_name(f"{self.topic_partition}.{self.topic_id.hex()}")

    def to_content(self) -> dict[str, Any]:
        content = {
            "topic": self.topic_partition.topic,
            "partition": self.topic_partition.partition,
            "topic_id": self.topic_id.hex(),
            "has_gaps": self.has_gaps,
        }
        if self.transactions_from is not None:
            content["transactions_from"] = self.transactions_from
        return content

    @classmethod
    def from_content(cls, content: Mapping[str, Any]) -> PartitionMetadata:
        return cls(
            TopicPartition(str(content["topic"]), int(content["partition"])),
            TopicId(bytes.fromhex(content["topic_id"])),
            bool(content["has_gaps"]),
            content.get("transactions_from"),
        )

    @classmethod
    def from_directory_name(cls, name: str) -> PartitionMetadata | None:
        """Read a directory's name; None when it is no partition's."""
        match = _DIRECTORY_NAME.fullmatch(name)
        if match is None:
            return None
        topic, index, topic_id = match.groups()
        return cls(TopicPartition(topic, int(index)), TopicId(bytes.fromhex(topic_id)))


class PartitionCheckpoint(NamedTuple):
    """The state of a log that is kept across restarts, in addition to its own files.

    Args:
        recovery_point: everything below it was synced and committed. A scan after a crash starts here, and invalid data
            below it is damage, not a torn tail.
        high_watermark: the last known value; only a lower bound.
        log_start_offset: the last known value; only a lower bound.
    """

    recovery_point: int = 0
    high_watermark: int = 0
    log_start_offset: int = 0


def checkpoint_content(checkpoints: Mapping[str, PartitionCheckpoint]) -> dict[str, Any]:
    """The content of `CHECKPOINT_FILE`."""
    return {"partitions": {name: list(checkpoint) for name, checkpoint in checkpoints.items()}}


def write_partition_checkpoints(
    filesystem: Filesystem, directory: str, checkpoints: Mapping[str, PartitionCheckpoint], *, writer: str = ""
) -> None:
    """Replace the checkpoints of all logs of a directory, keyed by the name of the partition's directory."""
    write_checked(filesystem, directory, CHECKPOINT_FILE, checkpoint_content(checkpoints), writer=writer)


def read_partition_checkpoints(filesystem: Filesystem, directory: str) -> dict[str, PartitionCheckpoint] | None:
    """Read them back; None when there is no file.

    Raises:
        CorruptLog: the file is damaged.
    """
    content = read_checked(filesystem, directory, CHECKPOINT_FILE)
    if content is None:
        return None
    return {name: PartitionCheckpoint(*values) for name, values in content["partitions"].items()}


def mark_torn(filesystem: Filesystem, directory: str) -> None:
    """Record durably that recovery truncates this log, which destroys the only other evidence (ADR 58)."""
    with closing(filesystem.open(join(directory, TORN_FILE), create=True)) as file:
        file.sync()
    filesystem.sync_dir(directory)


def is_marked_torn(filesystem: Filesystem, directory: str) -> bool:
    """Whether `mark_torn` applies to the partition directory."""
    return filesystem.exists(join(directory, TORN_FILE))


def unmark_torn(filesystem: Filesystem, directory: str) -> None:
    """Remove the mark, without a sync: if it reappears, it can only delay an election."""
    if is_marked_torn(filesystem, directory):
        filesystem.remove(join(directory, TORN_FILE))
