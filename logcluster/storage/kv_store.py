"""Key-value storage: the interface, its RocksDB implementation, and an in-memory implementation.

A batch is applied atomically. A synced batch is on disk when `write` returns, together with every earlier batch. Later
unsynced batches survive a process crash, but a power failure may lose any of them, even an older one while a newer one
survives. Keys sort as bytes. Methods block, so call them through the disk executor. Only one thread at a time may write
to a store; reads may run concurrently.
"""

from __future__ import annotations

import random
from bisect import bisect_left, insort
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Protocol

import rocksdict

from logcluster.model.errors import StorageFailure
from logcluster.model.limits import MIB
from logcluster.storage.damaged_files import damage_error
from logcluster.storage.filesystem import join
from logcluster.storage.posix_filesystem import PosixFilesystem
from logcluster.storage.rocks_recovery import LOCK_FILE, SyncedMark, recover, reports_damage

_WRITE_BUFFER_SIZE_BYTES: Final = 4 * MIB
OPEN_FILES_MAX: Final = 64
_FILTER_BITS_PER_KEY: Final = 10
_WRITE_BUFFER_FILTER_RATIO: Final = 0.02
_SUSPECT_FILE: Final = "suspect"


@dataclass(slots=True)  # a frozen one takes three times as long to create
class Put:
    key: bytes
    value: bytes


@dataclass(slots=True)
class Delete:
    key: bytes


@dataclass(frozen=True, slots=True)
class DeleteRange:
    """Every key in `[start, end)`."""

    start: bytes
    end: bytes


Operation = Put | Delete | DeleteRange


@dataclass(slots=True)
class Batch:
    """Changes that are applied together, in order."""

    operations: list[Operation] = field(default_factory=list)

    def put(self, key: bytes, value: bytes) -> None:
        self.operations.append(Put(key, value))

    def delete(self, key: bytes) -> None:
        self.operations.append(Delete(key))

    def delete_range(self, start: bytes, end: bytes) -> None:
        """Delete every key in `[start, end)`."""
        self.operations.append(DeleteRange(start, end))

    def __len__(self) -> int:
        return len(self.operations)


class KeyValueStore(Protocol):
    """The interface for ordered key-value storage with atomic batches."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value, or None if there is none.

        Raises:
            StorageFailure: the store is closed or cannot be read.
        """
        ...

    def scan(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """Yield the pairs with `start <= key < end` in order of key, or from the end with `reverse`.

        Writes during the scan may or may not be seen.

        Raises:
            StorageFailure: the store is closed or cannot be read.
        """
        ...

    def write(self, batch: Batch, *, sync: bool) -> None:
        """Apply a batch; with `sync`, return once it and all before it are on disk. An empty synced batch syncs.

        Raises:
            StorageFailure: the outcome is unknown and the store must not be used further.
        """
        ...

    def close(self) -> None:
        """Release the store; idempotent. Later calls of the other methods raise StorageFailure."""
        ...


class RocksKeyValueStore:
    """A small RocksDB store: two write buffers of 4 MiB, 64 open files, and no compression of small, short-lived files.

    `rocks_recovery` checks the directory before it is opened. A write torn by a power failure is dropped, while damage
    to synced data is an error. That check requires log file recycling to be off.

    After a failed sync, a record may exist only in the page cache. Opening writes the log's contents to a new table and
    syncs it before the log is dropped (avoid_flush_during_recovery is off), so what a restart reads is durable.
    `rocksdict` raises plain `Exception`, which this class catches and translates.

    RocksDB finds damage inside a table only when it reads that block, so opening reads every key. Only a compaction
    reads blocks of deleted keys. A store that reports damage while it is open is therefore compacted at the next
    opening, which then fails instead of the running node.

    Raises:
        StorageFailure: the directory cannot be opened, is in use, or is damaged.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._database: rocksdict.Rdict | None = None
        with ExitStack() as on_failure:
            try:
                self._open(PosixFilesystem(), str(directory), on_failure)
            except BlockingIOError as error:
                raise StorageFailure(
                    f"another process is using the store in {directory}", directory=directory
                ) from error
            except StorageFailure:
                raise
            except Exception as error:
                raise self._failure("opened", error) from error
            self._release = on_failure.pop_all()

    def _open(self, filesystem: PosixFilesystem, directory: str, stack: ExitStack) -> None:
        filesystem.make_dir(directory)
        stack.callback(filesystem.lock(join(directory, LOCK_FILE)).release)
        self._mark = SyncedMark(filesystem, directory)
        stack.callback(self._mark.close)
        options = _options()
        if recover(filesystem, directory, synced_sequence=self._mark.read()):
            options.set_wal_recovery_mode(rocksdict.DBRecoveryMode.point_in_time())
        database = rocksdict.Rdict(directory, options=options, access_type=rocksdict.AccessType.read_write())
        stack.callback(_close, database)
        if filesystem.exists(suspect := join(directory, _SUSPECT_FILE)):
            database.compact_range(None, None)
            database.write(rocksdict.WriteBatch(raw_mode=True))  # reports the failure of a compaction
            filesystem.remove(suspect)
        _read_all(database)
        self._mark.write(database.latest_sequence_number())
        self._mark.sync()
        self._database = database

    def get(self, key: bytes) -> bytes | None:
        database = self._open_database()
        try:
            value = database.get(key)
        except Exception as error:
            raise self._failure("read", error) from error
        return None if value is None else bytes(value)

    def scan(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        iterator = self._open_database().iter()
        if reverse:
            iterator.seek_for_prev(end)
        else:
            iterator.seek(start)
        while iterator.valid():
            key = bytes(iterator.key())
            if (key < start) if reverse else (key >= end):
                break
            if key < end:
                yield key, bytes(iterator.value())
            if reverse:
                iterator.prev()
            else:
                iterator.next()
        try:
            iterator.status()
        except Exception as error:
            del iterator  # the traceback would keep it, and with it the store, open
            raise self._failure("read", error) from error

    def write(self, batch: Batch, *, sync: bool) -> None:
        database = self._open_database()
        try:
            if batch.operations:
                database.write(_raw_batch(batch))
            if sync:
                database.flush_wal(True)  # a synced `write` would hold the GIL, so a slow disk would stop the node
                self._mark.write(database.latest_sequence_number())
        except Exception as error:
            raise self._failure("written", error) from error

    def close(self) -> None:
        self._database = None
        self._release.close()

    def _failure(self, action: str, error: Exception) -> StorageFailure:
        if not reports_damage(error):
            message = f"the store in {self._directory} cannot be {action}: {error}"
            return StorageFailure(message, directory=self._directory)
        if self._database is not None:
            with suppress(OSError):
                PosixFilesystem().open(join(str(self._directory), _SUSPECT_FILE), create=True).close()
        return damage_error(str(self._directory), str(error))

    def _open_database(self) -> rocksdict.Rdict:
        if self._database is None:
            raise StorageFailure("the key-value store is closed", directory=self._directory)
        return self._database


def _close(database: rocksdict.Rdict) -> None:
    # Closing flushes, and so repeats an earlier failure. Everything that was written is in the write-ahead log.
    with suppress(Exception):
        database.close()


def _read_all(database: rocksdict.Rdict) -> None:
    """Verify the checksums of the blocks that hold current keys."""
    options = rocksdict.ReadOptions()
    options.fill_cache(False)  # type: ignore[call-arg]  # the stub lacks the argument
    iterator = database.iter(options)
    try:
        iterator.seek_to_first()
        while iterator.valid():
            iterator.next()
        iterator.status()
    finally:
        del iterator  # a traceback would keep it, and with it the store, open


def _options() -> rocksdict.Options:
    options = rocksdict.Options(raw_mode=True)
    options.create_if_missing(True)
    options.set_write_buffer_size(_WRITE_BUFFER_SIZE_BYTES)
    options.set_max_write_buffer_number(2)
    options.set_max_open_files(OPEN_FILES_MAX)
    options.set_keep_log_file_num(2)
    options.set_max_background_jobs(2)
    options.set_wal_recovery_mode(rocksdict.DBRecoveryMode.tolerate_corrupted_tail_records())
    options.set_compression_type(rocksdict.DBCompressionType.none())
    options.set_max_total_wal_size(4 * _WRITE_BUFFER_SIZE_BYTES)
    options.set_stats_dump_period_sec(0)
    options.set_paranoid_checks(True)
    # Every new key of a coordinator is looked up first. Bloom filters answer for absent keys without a search.
    tables = rocksdict.BlockBasedOptions()
    tables.set_bloom_filter(_FILTER_BITS_PER_KEY, False)
    options.set_block_based_table_factory(tables)
    options.set_memtable_prefix_bloom_ratio(_WRITE_BUFFER_FILTER_RATIO)
    options.set_memtable_whole_key_filtering(True)
    return options


def _raw_batch(batch: Batch) -> rocksdict.WriteBatch:
    raw = rocksdict.WriteBatch(raw_mode=True)
    for operation in batch.operations:
        if isinstance(operation, Put):  # class patterns would cost more than the write
            raw.put(operation.key, operation.value)
        elif isinstance(operation, Delete):
            raw.delete(operation.key)
        elif operation.start < operation.end:
            raw.delete_range(operation.start, operation.end)
    return raw


class MemoryKeyValueStore:
    """An in-memory store for tests and the simulator. `crash` discards the batches written since the last sync.

    A failed write is never applied, although the interface allows either outcome.
    """

    def __init__(self) -> None:
        self._values: dict[bytes, bytes] = {}
        self._keys: list[bytes] = []
        self._undo: list[tuple[bytes, bytes | None]] = []
        self._unsynced: list[Batch] = []
        self._is_closed = False
        self._writes_before_failure: int | None = None
        self.synced_write_count = 0

    def get(self, key: bytes) -> bytes | None:
        self._check_open()
        return self._values.get(key)

    def scan(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        self._check_open()
        keys = self._keys[bisect_left(self._keys, start) : bisect_left(self._keys, end)]
        for key in reversed(keys) if reverse else keys:
            value = self._values.get(key)
            if value is not None:
                yield key, value

    def write(self, batch: Batch, *, sync: bool) -> None:
        self._check_open()
        if self._writes_before_failure is not None:
            if self._writes_before_failure == 0:
                raise StorageFailure("injected write failure")
            self._writes_before_failure -= 1
        self._apply(batch)
        self._unsynced.append(batch)
        if sync:
            self._forget_undo()
            self.synced_write_count += 1

    def close(self) -> None:
        self._is_closed = True

    def crash(self, rng: random.Random | None = None) -> None:
        """Lose what was not synced, and open again as after a power cut.

        With `rng`, some of it is kept as RocksDB keeps it: of two logs, the older and the newer one, each may have lost
        its end. Without, nothing.
        """
        unsynced = self._unsynced
        while self._undo:
            key, value = self._undo.pop()
            self._replace(key, value)
        if rng is not None:
            switch = rng.randint(0, len(unsynced))
            for log in (unsynced[:switch], unsynced[switch:]):
                for batch in log[: rng.randint(0, len(log))]:
                    self._apply(batch)
        self._forget_undo()
        self._is_closed = False
        self._writes_before_failure = None

    def fail_after(self, write_count: int) -> None:
        """Let every write after the next `write_count` ones fail, until `crash`."""
        self._writes_before_failure = write_count

    def _check_open(self) -> None:
        if self._is_closed:
            raise StorageFailure("the key-value store is closed")

    def _apply(self, batch: Batch) -> None:
        for operation in batch.operations:
            match operation:
                case Put(key=key, value=value):
                    self._set(key, value)
                case Delete(key=key):
                    self._set(key, None)
                case DeleteRange(start=start, end=end):
                    for key in self._keys[bisect_left(self._keys, start) : bisect_left(self._keys, end)]:
                        self._set(key, None)

    def _forget_undo(self) -> None:
        self._undo.clear()
        self._unsynced = []

    def _set(self, key: bytes, value: bytes | None) -> None:
        self._undo.append((key, self._values.get(key)))
        self._replace(key, value)

    def _replace(self, key: bytes, value: bytes | None) -> None:
        if value is None:
            if self._values.pop(key, None) is not None:
                del self._keys[bisect_left(self._keys, key)]
            return
        if key not in self._values:
            insort(self._keys, key)
        self._values[key] = value
