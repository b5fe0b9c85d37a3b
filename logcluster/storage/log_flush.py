"""One fdatasync of one log, in three steps: prepared on the event loop, run on a thread, completed on the loop.

When several logs are flushed, those with unsynced records in only one file are synced together first.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, cast

from logcluster.model.errors import LogClusterError
from logcluster.model.probes import probe
from logcluster.runtime.failpoints import failpoint
from logcluster.storage.batched_fsync import FileSyncer
from logcluster.storage.checkpoints import write_checked
from logcluster.storage.disk_space import is_disk_full
from logcluster.storage.exhaustion import final_error, is_exhausted
from logcluster.storage.file_cache import CachedFile, SyncResults, sync_together
from logcluster.storage.filesystem import File, Filesystem
from logcluster.storage.posix_filesystem import PosixFile, PosixFilesystem
from logcluster.storage.segment import Segment

SYNCER: Final = FileSyncer()
BATCHED_FILES_MIN: Final = 8
"""Files; the queues of the kernel, once there, make the end of a killed process known some 30 ms later."""


@dataclass(slots=True, kw_only=True)
class PendingFlush:
    """What must be durable before `target_offset` may be published as flushed.

    Segments are synced oldest first, so that what is durable is always a prefix of the log. Small files that describe
    the log are durable before the offset moves, if they were handed over: see `LogHistory`.
    """

    filesystem: Filesystem
    directory: str
    target_offset: int
    generation: int
    files: Sequence[File]
    segments: Sequence[Segment]
    closed_segments: Sequence[Segment] = ()
    small_files: dict[str, dict[str, Any]] = field(default_factory=dict)
    directories: Sequence[str] = ()
    on_error: Callable[[OSError], LogClusterError]
    is_abandoned: Callable[[], bool]
    """Whether the log is out of use meanwhile: closed, or found damaged; it may have been moved away since."""
    sync_lock: threading.Lock
    is_postponed: bool = False
    """Space, descriptors or memory ran out: nothing is lost, and nothing counts before the next flush."""
    is_interrupted: bool = False
    """Even the segments may be left to the next flush."""
    is_synced: bool = False
    """Its file was synced together with those of other logs."""
    sync_error: OSError | None = None
    """That failed."""

    def run(self, shared: set[str] | None = None) -> None:
        """Sync; on any thread, once.

        Args:
            shared: directories above the logs that were synced since all flushes of this group were prepared: one sync
                makes the names of all of them durable.

        A log that was deleted or set aside meanwhile has nothing to keep, so files that are gone are no failure then.

        Raises:
            StorageFailure: the disk failed; the log is failed for good, and nothing of this flush counts.
        """
        try:
            self._sync_files()
            failpoint("storage.log.flush.after_sync")
            if not self._write_small_files():
                return
            failpoint("storage.log.flush.before_sync_dir")
            self._sync_directories(set() if shared is None else shared)
        except FileNotFoundError as error:
            if not self.is_abandoned():
                raise self.on_error(error) from error
            probe("storage.flush.of_moved_log")
        except OSError as error:
            if not is_exhausted(error):
                probe("storage.flush.failed")
                raise self.on_error(error) from error
            probe("storage.flush.postponed")
            self.is_postponed = self.is_interrupted = True

    def _sync_files(self) -> None:
        if self.sync_error is not None:
            raise self.sync_error
        if not self.is_synced:
            about_to_sync()
            for file in self.files:
                # ablation failed-fsync-stops: retry
                file.sync()

    def _sync_directories(self, shared: set[str]) -> None:
        # ablation directory-sync: ()
        for directory in self.directories:
            if directory not in shared:
                self.filesystem.sync_dir(directory)
                if directory != self.directory:
                    shared.add(directory)

    def _write_small_files(self) -> bool:
        """Indexes, which can be rebuilt, and what describes the log; false when the disk has no room for the latter."""
        for segment in self.closed_segments:
            try:
                segment.write_index()
            except OSError as error:
                if not is_disk_full(error):
                    raise
                probe("storage.index.no_room")
        try:
            for name, content in self.small_files.items():
                write_checked(self.filesystem, self.directory, name, content, with_name=False, writer=".flush")
        except OSError as error:
            if not is_disk_full(error):
                raise
            probe("storage.flush.postponed")
            self.is_postponed = True
        return not self.is_postponed


def about_to_sync() -> None:
    """The failpoint that every sync of appended records passes."""
    failpoint("storage.log.flush.before_sync")


def run_batched(group: Sequence[PendingFlush]) -> None:
    """Run the flushes of several logs, on any thread; the first failure ends it.

    Raises: as `PendingFlush.run`.
    """
    for pending in group:
        pending.sync_lock.acquire()
    try:
        _sync_batched([pending for pending in group if len(pending.files) == 1])
        shared: set[str] = set()
        for pending in group:
            pending.run(shared)
    finally:
        for pending in group:
            pending.sync_lock.release()


def sync_files(files: Sequence[File]) -> None:
    """Sync files, concurrently if the operating system can.

    Raises:
        OSError: one of them failed.
    """
    results = sync_together(files, _sync_descriptors) if _is_worth_batching(files) else {}
    for error in results.values():  # first, because the others may only be postponed
        if error is not None:
            raise error
    for index, file in enumerate(files):
        if index not in results:
            file.sync()


def _sync_batched(group: Sequence[PendingFlush]) -> None:
    """Sync as many of them as the operating system takes at once; `PendingFlush.run` sees to the others."""
    files = [pending.files[0] for pending in group]
    if not _is_worth_batching(files):
        return
    try:
        about_to_sync()
    except OSError as error:
        group[0].sync_error = error
        return
    for index, failure in sync_together(files, _sync_descriptors).items():
        group[index].is_synced, group[index].sync_error = failure is None, failure


def _is_worth_batching(files: Sequence[File]) -> bool:
    return len(files) >= BATCHED_FILES_MIN and all(
        isinstance(file.system, PosixFilesystem) if isinstance(file, CachedFile) else isinstance(file, PosixFile)
        for file in files
    )


def _sync_descriptors(files: Sequence[File]) -> SyncResults:
    real = cast(Sequence[PosixFile], files)
    return {
        index: final_error(OSError(number, os.strerror(number), real[index].path)) if number else None
        for index, number in SYNCER.sync([file.descriptor for file in real]).items()
    }
