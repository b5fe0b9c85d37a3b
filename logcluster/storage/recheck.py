"""Rechecks a log that went offline, because data that could not be read may be readable and valid again.

A read error, such as from a loose cable or a controller reset, takes a replica offline like damage does, because the
two are indistinguishable while the error lasts. If another replica exists, the log is copied again. Otherwise the
partition is offline, and only a recheck can restore it. A recheck requires the complete log: it reads and verifies
every batch, including those below the recovery point, and the log must be as long as when it went offline. See promise
P8.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from logcluster.model.errors import CorruptLog, LogClusterError, StorageFailure
from logcluster.runtime.failpoints import failpoint
from logcluster.storage.checkpoints import QUARANTINE_FILE
from logcluster.storage.exhaustion import is_exhausted
from logcluster.storage.filesystem import Filesystem, join
from logcluster.storage.journal.writer import Journal
from logcluster.storage.log import PartitionLog
from logcluster.storage.log_health import storage_failure

READ_SIZE_BYTES: Final = 1 << 20


@dataclass(frozen=True, slots=True)
class Recheck:
    """One attempt, created by `LogManager.prepare_recheck`. Call `run` on a thread.

    Args:
        error: why the log went offline; a later error invalidates the attempt.
        end_offset_min: the log end offset at that time.
        open_for_trial: opens the log without reporting what it finds.
        open_for_use: opens the log like any other log of the directory.
        fail: stops the directory.
    """

    filesystem: Filesystem
    directory: str
    error: CorruptLog
    end_offset_min: int
    open_for_trial: Callable[[], PartitionLog]
    open_for_use: Callable[[], PartitionLog]
    fail: Callable[[StorageFailure], StorageFailure]
    journal: Journal | None = None

    def run(self) -> PartitionLog | None:
        """Read everything; returns the log, open and no longer marked as damaged, or None if it is not sound.

        Raises:
            StorageFailure: the log cannot be synced, or the mark removed; the directory has stopped.
        """
        try:
            if self.journal is not None:  # the trial ignores a failed sync, so a checkpoint would drop the entries
                # ablation write-back-before-recheck: skip
                self.journal.sync_log(self.directory)
        except OSError as error:
            if is_exhausted(error):
                return None
            raise self.fail(storage_failure(error, self.directory)) from error
        try:
            if not self._is_sound():
                return None
            log = self.open_for_use()
        except CorruptLog, StorageFailure:
            return None
        try:
            failpoint("storage.second_look.before_remove_mark")
            with suppress(FileNotFoundError):  # there may have been no descriptor to write it
                self.filesystem.remove(join(self.directory, QUARANTINE_FILE))
            failpoint("storage.second_look.after_remove_mark")
            self.filesystem.sync_dir(self.directory)
        except OSError as error:
            log.close(clean=False)
            if is_exhausted(error):
                return None
            raise self.fail(storage_failure(error, self.directory)) from error
        return log

    def _is_sound(self) -> bool:
        log = self.open_for_trial()
        try:
            offset = log.log_start_offset
            while offset < log.log_end_offset:
                offset = log.read(offset, size_bytes_max=READ_SIZE_BYTES, end_offset=log.log_end_offset).next_offset
            return log.log_end_offset >= self.end_offset_min
        except LogClusterError:
            return False
        finally:
            log.close(clean=False)
