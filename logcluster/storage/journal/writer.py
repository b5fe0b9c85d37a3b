"""Writes the journal: copies of small appends, which count as flushed as soon as the journal is synced.

Appends still go to their segments first, so nothing reads the journal while the broker runs. It has two files. A
checkpoint switches to the other one, syncs the segments that the old one covers, and only then invalidates it.

Invariants:
    Every flushed byte is synced in its segment, or is in a synced entry that is neither fenced nor invalidated.
    A log is fenced before any byte that an entry covers changes. Compaction needs no fence, because it stays below the
    stored recovery point, which no entry covers. Neither does a new log, which waits until no entry covers its name.

`Round.sync`, `sync_log`, `write_fences`, `retire` and `close` run on any thread, and everything else on the event loop.
Failures raise `OSError`.
"""

from __future__ import annotations

import hashlib
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from typing import Final, NamedTuple, Protocol, TypeVar

from logcluster.model.errors import DiskFull
from logcluster.model.limits import KIB, MIB
from logcluster.model.probes import probe
from logcluster.record.checksum import crc_of
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.failpoints import failpoint
from logcluster.storage.disk_space import DiskSpace, is_disk_full
from logcluster.storage.exhaustion import is_exhausted
from logcluster.storage.filesystem import File, Filesystem, join
from logcluster.storage.journal.layout import (
    CHECKSUM,
    DATA_SIZE_BYTES_MAX,
    HEADER,
    JOURNAL_DIRECTORY,
    MARKER_FILE,
    SALT_SIZE_BYTES,
    fence_name,
    file_name,
)
from logcluster.storage.journal.replay import discard_journal
from logcluster.storage.log import PartitionLog
from logcluster.storage.log_flush import about_to_sync, sync_files
from logcluster.storage.log_truncation import Truncation

GROWTH_BYTES_MIN: Final = 256 * KIB
GROWTH_BYTES_MAX: Final = 8 * MIB
RESERVE_SHARE: Final = 4
"""The journal is at most a quarter as large as the disk's reserve."""
OPEN_FILES_MAX: Final = 32
_log = get_logger("node")


class HasLog(Protocol):
    """The owner of a log."""

    @property
    def log(self) -> PartitionLog: ...


Owner = TypeVar("Owner", bound=HasLog)


class Round[Owner: HasLog]:
    """One write to the journal.

    Attributes:
        accepted: each log's end offset and truncation count, for `PartitionLog.mark_flushed` after the sync.
        rejected: the logs that need a flush of their own.
    """

    __slots__ = ("_file", "accepted", "rejected")

    def __init__(self, file: File, accepted: list[tuple[Owner, int, int]], rejected: list[Owner]) -> None:
        self._file = file
        self.accepted = accepted
        self.rejected = rejected

    def sync(self) -> None:
        """Make the round durable."""
        about_to_sync()
        # ablation journal-sync: skip
        self._file.sync()


class _CoveredLog(NamedTuple):
    sync_lock: threading.Lock
    paths: list[str]


@dataclass(slots=True)
class Fence:
    """The marker file that invalidates the journal entries of the log in `directory`."""

    directory: str
    path: str
    covered: list[_CoveredLog]
    is_created: bool = False
    is_durable: bool = False


class _JournalFile:
    """The state of one journal file under its current salt."""

    def __init__(self, file: File, salt: bytes, allocated_bytes: int = 0) -> None:
        self.file = file
        self.salt = salt
        self.allocated_bytes = allocated_bytes
        self.size_bytes = 0
        self.is_full = False
        self.paths: set[str] = set()
        self.logs: dict[str, _CoveredLog] = {}
        """By directory."""
        self.fences: list[str] = []

    def cover(self, log: PartitionLog, path: str) -> None:
        self.paths.add(path)
        earlier = self.logs.get(log.directory)
        self.logs[log.directory] = _CoveredLog(log.files.sync_lock, [*(earlier.paths if earlier else ()), path])


class Journal:
    """A new, empty journal.

    Args:
        seed: random bytes, from which the salts are derived.
        check_usable: raises if a write or sync in the log directory has failed.
    """

    def __init__(
        self,
        filesystem: Filesystem,
        log_directory: str,
        *,
        size_bytes_max: int,
        seed: bytes,
        space: DiskSpace,
        check_usable: Callable[[], None],
    ) -> None:
        self.directory = join(log_directory, JOURNAL_DIRECTORY)
        self.written_bytes = 0
        self._filesystem = filesystem
        self._log_directory = log_directory
        self._size_bytes_max = size_bytes_max
        self._seed = seed
        self._space = space
        self._check_usable = check_usable
        self._fence_epoch = 0
        self._retiring = threading.RLock()
        self._syncing = threading.Lock()
        self._sync_error: OSError | None = None
        self._is_closed = False
        filesystem.make_dir(self.directory)
        with ExitStack() as on_error:
            self._active, self._other = self._create_file(on_error), self._create_file(on_error)
            filesystem.sync_dir(self.directory)
            filesystem.open(join(log_directory, MARKER_FILE), create=True).close()
            filesystem.sync_dir(log_directory)
            on_error.pop_all()

    def _create_file(self, on_error: ExitStack) -> _JournalFile:
        salt = self._next_salt()
        return _JournalFile(on_error.enter_context(closing(self._filesystem.open(self._path(salt), create=True))), salt)

    def _next_salt(self) -> bytes:
        self._seed = hashlib.sha256(self._seed).digest()
        return self._seed[:SALT_SIZE_BYTES]

    def _path(self, salt: bytes) -> str:
        return join(self.directory, file_name(salt))

    @property
    def size_bytes(self) -> int:
        """The size of the entries that a restart would replay."""
        return self._active.size_bytes + self._other.size_bytes

    @property
    def needs_checkpoint(self) -> bool:
        """Whether the active file is three quarters full."""
        return 4 * self._active.size_bytes > 3 * self._file_bytes_max

    @property
    def _file_bytes_max(self) -> int:
        return min(self._size_bytes_max, self._space.reserve_bytes // RESERVE_SHARE) // 2

    def write(self, owners: Iterable[Owner]) -> Round[Owner]:
        """Copy the unflushed bytes of these logs with one write. The previous round must have been synced."""
        active, fence_epoch = self._active, self._fence_epoch
        salt, paths = active.salt, active.paths
        written: list[tuple[Owner, int, int]] = []
        rejected: list[Owner] = []
        parts: list[bytes] = []
        for owner in owners:
            log = owner.log
            data = log.unflushed(DATA_SIZE_BYTES_MAX)
            segment = log.files.segments.active
            if not data or segment is None:
                rejected.append(owner)
                continue
            if segment.path not in paths:
                active.cover(log, segment.path)
            size = len(data)
            topic_id, index = log.topic_id_partition
            position = segment.size_bytes - size
            data = HEADER.pack(salt, size, fence_epoch, topic_id, index, segment.base_offset, position) + data
            parts.append(data)
            parts.append(CHECKSUM.pack(crc_of(data)))
            written.append((owner, log.log_end_offset, log.files.cut_count))
        if parts and not self._append(active, b"".join(parts)):
            probe("storage.journal.full")
            return Round(active.file, [], [*rejected, *(owner for owner, _, _ in written)])
        return Round(active.file, written, rejected)

    def _append(self, active: _JournalFile, data: bytes) -> bool:
        """Write entries to the file. Return false if the journal or the disk is full."""
        end = active.size_bytes + len(data)
        try:
            if active.is_full or (end > active.allocated_bytes and not self._grow(active, end)):
                return False
            active.file.write_at(active.size_bytes, data)
        except OSError as error:
            if not (is_disk_full(error) or is_exhausted(error)):
                raise
            active.is_full = True
            return False
        active.size_bytes = end
        self.written_bytes += len(data)
        return True

    def _grow(self, active: _JournalFile, end: int) -> bool:
        step = min(max(active.allocated_bytes, GROWTH_BYTES_MIN), GROWTH_BYTES_MAX)
        target = min(end + step, self._file_bytes_max)
        if end > target or not self._space.may_reserve(target - active.allocated_bytes):
            return False
        try:
            active.file.preallocate(target)
        except OSError:
            return False  # not a failure, because nothing is written yet
        active.allocated_bytes = target
        return True

    def sync_log(self, directory: str) -> None:
        """Sync the segments that a log's entries cover; on any thread."""
        self._write_back(self._covered(directory))

    def _covered(self, directory: str) -> list[_CoveredLog]:
        return [log for file in (self._other, self._active) if (log := file.logs.get(directory))]

    def covers(self, directory: str) -> bool:
        """Whether a restart could replay entries into a log in this directory."""
        return bool(self._covered(directory))

    def begin_fences(self, truncations: Iterable[Truncation]) -> list[Fence]:
        """Return the fences that these truncations need. Call `write_fences` and then `end_fences` with them."""
        fences = [
            Fence(one.directory, join(self.directory, fence_name(one.key, self._fence_epoch)), covered)
            for one in truncations
            if (covered := self._covered(one.directory))
        ]
        self._fence_epoch += bool(fences)
        return fences

    def write_fences(self, fences: Sequence[Fence]) -> None:
        """Sync the logs' segments, and then invalidate their entries.

        Raises:
            DiskFull: the entries may still be valid.
        """
        if not fences:
            return
        probe("storage.journal.fenced")
        # ablation write-back-before-fence: skip
        self._write_back([log for fence in fences for log in fence.covered])
        failpoint("storage.journal.before_fence")
        for fence in fences:
            with self._raising_disk_full():
                self._filesystem.open(fence.path, create=True).close()
            fence.is_created = True
        # ablation fence-sync: skip
        self._filesystem.sync_dir(self.directory)
        for fence in fences:
            fence.is_durable = True

    def end_fences(self, fences: Iterable[Fence]) -> None:
        """Keep the fences until the active file is retired, by which time all the entries that they cover are gone."""
        active = self._active
        for fence in fences:
            if fence.is_created:
                active.fences.append(fence.path)
            if fence.is_durable and (log := active.logs.pop(fence.directory, None)):
                active.paths.difference_update(log.paths)

    def rotate(self) -> bool:
        """Switch to the other file. Return false if that one is not retired yet."""
        if self._other.logs or self._other.fences:
            return False
        if self._active.logs or self._active.fences:
            self._active, self._other = self._other, self._active
        return True

    def retire(self) -> bool:
        """Sync the segments that were written before `rotate`, and invalidate their entries.

        Returns false if the entries may still be valid, for lack of space or descriptors, or after `close`.
        """
        with self._retiring:
            if self._is_closed:
                return False
            try:
                if self._other.logs or self._other.fences:
                    self._retire(self._other)
            except (DiskFull, OSError) as error:
                if isinstance(error, OSError) and not is_exhausted(error):
                    raise
                _log.warning("checkpoint_postponed", error=str(error))
                return False
            return True

    def _retire(self, old: _JournalFile) -> None:
        # ablation write-back-before-retiring: skip
        self._write_back(list(old.logs.values()))
        failpoint("storage.journal.retire.before_rename")
        # ablation journal-new-salt: old.salt
        salt = self._next_salt()
        with self._raising_disk_full():
            self._filesystem.rename(self._path(old.salt), self._path(salt))
        old.salt = salt  # in case this is tried again
        self._filesystem.sync_dir(self.directory)
        failpoint("storage.journal.retire.before_remove_fences")
        for path in old.fences:
            self._filesystem.remove(path)
        self._other = _JournalFile(old.file, salt, old.allocated_bytes)

    @contextmanager
    def _raising_disk_full(self) -> Iterator[None]:
        """Raise `DiskFull` if the disk is full. Only for operations that then have no effect, which excludes a sync."""
        try:
            yield
        except OSError as error:
            if is_disk_full(error):
                raise DiskFull(f"the disk of {self._log_directory} is full", path=self._log_directory) from error
            raise

    def _write_back(self, logs: Sequence[_CoveredLog]) -> None:
        """Sync the segments that entries cover. They are opened by path, which also works for quarantined logs."""
        paths = list(dict.fromkeys(path for log in logs for path in log.paths))
        directories: dict[str, None] = {}
        for start in range(0, len(paths), OPEN_FILES_MAX):
            with ExitStack() as stack:
                files = []
                for path in paths[start : start + OPEN_FILES_MAX]:
                    try:
                        files.append(stack.enter_context(closing(self._filesystem.open(path))))
                    except FileNotFoundError:
                        directories[path.rpartition("/")[0]] = None
                self._sync_segments(files)
        self._sync_deletions(list(directories))
        # A new descriptor misses a write error that another sync has just received, so wait for that one's result.
        for log in logs:
            # ablation write-error-of-a-flush: skip
            with log.sync_lock:
                pass
        self._check_usable()

    def _sync_segments(self, files: Sequence[File]) -> None:
        """`write_fences` and `retire` may sync the same segment, and only one of them would receive its write error."""
        with self._syncing:
            if self._sync_error is not None:
                raise self._sync_error
            try:
                sync_files(files)
            except OSError as error:
                if not is_exhausted(error):
                    # ablation write-error-of-a-fence: skip
                    self._sync_error = error
                raise

    def _sync_deletions(self, directories: Sequence[str]) -> None:
        """A deleted segment must not return after a power loss, because it would lack its entries."""
        is_log_deleted = False
        for directory in directories:
            try:
                # ablation sync-of-deleted-segments: self._filesystem.list(directory)
                self._filesystem.sync_dir(directory)
            except FileNotFoundError:
                is_log_deleted = True
        # ablation sync-of-deleted-logs: False
        if is_log_deleted:
            self._filesystem.sync_dir(self._log_directory)

    def close(self, *, clean: bool) -> None:
        """Release the files; idempotent. With `clean`, sync the segments and remove the journal."""
        with self._retiring:
            self._is_closed = True
            self._active.file.close()
            self._other.file.close()
            if clean:
                self._write_back([*self._other.logs.values(), *self._active.logs.values()])
                discard_journal(self._filesystem, self._log_directory)
