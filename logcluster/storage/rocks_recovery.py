"""Checks a directory before RocksDB opens it, so that it opens after any power failure and never drops synced data.

RocksDB either rejects a write-ahead log with an unfamiliar torn tail, or reads up to the first invalid record and
discards the rest. A read-only trial therefore determines first how far it would get. It must reach everything that is
known to have been synced:

* every batch in the write-ahead log, except a last one that lacks sectors or its end (`rocks_log`);
* the mark: each synced write records in the file `synced-sequence` how far it got. The mark itself is not synced, so
  after a power failure it may be about 30 s old. It reveals a log that has lost its end.

A last write that was in progress cannot be distinguished from one that was acknowledged and then lost sectors. This
module changes only one thing: it truncates a torn edit at the end of the manifest, which RocksDB cannot read.
"""

from __future__ import annotations

import errno
import os
import struct
import zlib
from typing import Final, NamedTuple

import rocksdict

from logcluster.runtime.event_log import get_logger
from logcluster.storage.checkpoints import read_whole
from logcluster.storage.damaged_files import damage_error
from logcluster.storage.filesystem import Filesystem, join
from logcluster.storage.rocks_log import find_damage, follow_batches, read_records

SYNCED_FILE: Final = "synced-sequence"
LOCK_FILE: Final = "store.lock"
_MARK: Final = struct.Struct(">QI")
_SEQUENCE: Final = struct.Struct(">Q")
_DAMAGE_STATUSES: Final = ("Corruption", os.strerror(errno.ENOENT), os.strerror(errno.EIO))

log = get_logger("storage")


class SyncedMark:
    """The sequence number up to which a store is known to be synced; never too high."""

    def __init__(self, filesystem: Filesystem, directory: str) -> None:
        self._filesystem = filesystem
        self._directory = directory
        self._file = filesystem.open(join(directory, SYNCED_FILE), create=True)

    def read(self) -> int:
        """The number; 0 when there is none, or a damaged one."""
        data = self._file.read_at(0, _MARK.size)
        if len(data) < _MARK.size:
            return 0
        sequence, checksum = _MARK.unpack(data)
        return sequence if zlib.crc32(data[: _SEQUENCE.size]) == checksum else 0

    def write(self, sequence: int) -> None:
        """Replace the number; durable when the kernel writes it back, or with `sync`."""
        data = _SEQUENCE.pack(sequence)
        self._file.write_at(0, _MARK.pack(sequence, zlib.crc32(data)))

    def sync(self) -> None:
        """Make the number durable, and the file's name."""
        self._file.sync()
        self._filesystem.sync_dir(self._directory)

    def close(self) -> None:
        """Release the file."""
        self._file.close()


class _Found(NamedTuple):
    """What RocksDB would find when it stopped at the first bad record."""

    last_sequence: int
    first_log: int
    """The oldest write-ahead log that counts; older ones are in tables, and may be there still."""


def recover(filesystem: Filesystem, directory: str, *, synced_sequence: int) -> bool:
    """Make sure that nothing synced is missing; returns whether the last write is torn and must be dropped.

    Raises:
        StorageFailure: something is missing or damaged.
        Exception: the disk failed, or RocksDB rejects the store; see `reports_damage`.
    """
    if not filesystem.exists(join(directory, "CURRENT")):
        if synced_sequence:
            raise damage_error(directory, "the file CURRENT is missing")
        return False
    try:
        found = _look(directory)
    except Exception:
        if not _cut_manifest(filesystem, directory):
            raise
        found = _look(directory)
    # A store that never had a table has all its changes in its logs.
    next_sequence = None if found.first_log else 1
    is_torn = False
    for name in filesystem.list(directory):
        stem, _, suffix = name.partition(".")
        if suffix != "log" or not stem.isdigit() or int(stem) < found.first_log:
            continue
        data = read_whole(filesystem, join(directory, name)) or b""
        end = follow_batches(data, next_sequence)
        if end.problem is not None:
            raise damage_error(join(directory, name), end.problem)
        next_sequence = end.next_sequence
        is_torn = is_torn or end.size_bytes < len(data)
    needed = max(synced_sequence, (next_sequence or 1) - 1)
    if found.last_sequence < needed:
        problem = f"the store ends at sequence number {found.last_sequence}, but was synced up to {needed}"
        raise damage_error(directory, problem)
    if is_torn:
        log.info("torn_write_dropped", directory=directory, last_sequence=found.last_sequence)
    return is_torn


def _look(directory: str) -> _Found:
    options = rocksdict.Options(raw_mode=True)
    options.set_wal_recovery_mode(rocksdict.DBRecoveryMode.point_in_time())
    database = rocksdict.Rdict(directory, options=options, access_type=rocksdict.AccessType.read_only(False))
    try:
        first_log = database.property_int_value("rocksdb.min-log-number-to-keep") or 0
        return _Found(database.latest_sequence_number(), first_log)
    finally:
        database.close()


def _cut_manifest(filesystem: Filesystem, directory: str) -> bool:
    """Drop an edit at the end of the manifest that was never synced; returns whether there was one."""
    current = (read_whole(filesystem, join(directory, "CURRENT")) or b"").decode("ascii", "replace").strip()
    path = join(directory, current)
    data = read_whole(filesystem, path) if current else None
    if data is None:
        return False
    end = 0
    for record in read_records(data):
        end = record.end_position
    if end in (0, len(data)) or find_damage(data, end) is not None:
        return False
    log.info("torn_manifest_cut", path=path, size_bytes=end)
    file = filesystem.open(path)
    try:
        file.truncate(end)
        file.sync()
    finally:
        file.close()
    return True


def reports_damage(error: Exception) -> bool:
    """Whether a file is corrupt, missing or unreadable. `rocksdict` reports RocksDB's status only as text."""
    return any(status in str(error) for status in _DAMAGE_STATUSES)
