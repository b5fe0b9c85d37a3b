"""Whether a log is usable. A failed log rejects every operation permanently, with the first error (KAFKA-10778)."""

from __future__ import annotations

import errno
from collections.abc import Callable
from typing import TypeVar

from logcluster.model.errors import LogClusterError, OffsetOutOfRange, StorageFailure
from logcluster.model.ids import TopicPartition
from logcluster.model.probes import probe
from logcluster.storage.disk_space import is_disk_full
from logcluster.storage.exhaustion import HINTS, is_exhausted, refusal

Result = TypeVar("Result")


class LogHealth:
    """The failure state of one log, shared by its writer and its readers.

    Args:
        directory: the log's directory.
        on_failure: called with the first error, on the thread that encountered it.

    Attributes:
        failure: why the log is unusable, or None.
    """

    __slots__ = ("_directory", "_on_failure", "failure")

    def __init__(self, directory: str, on_failure: Callable[[LogClusterError], None] | None) -> None:
        self.failure: LogClusterError | None = None
        self._directory = directory
        self._on_failure = on_failure

    def fail(self, error: LogClusterError) -> None:
        """Refuse every operation from now on; the first reason counts. Callable from any thread."""
        if self.failure is None:
            self.failure = error
            if self._on_failure is not None:
                self._on_failure(error)

    def disk_failed(self, error: OSError) -> StorageFailure:
        """Fail because of the disk; returns the error to raise."""
        failure = storage_failure(error, self._directory)
        self.fail(failure)
        return failure

    def check_usable(self) -> None:
        """Raise the failure, if there is one."""
        failure = self.failure
        if failure is not None:
            raise type(failure)(failure.message, hint=failure.hint, **failure.facts) from failure

    def step_failed(self, error: OSError) -> LogClusterError:
        """Return the error to raise for a step that can be repeated. Only a failure of the disk fails the log."""
        return refusal(error, self._directory) if is_exhausted(error) else self.disk_failed(error)

    def attempt(self, work: Callable[[], Result]) -> Result:
        """Do `work`, which leaves the log usable wherever it stops; see `step_failed`."""
        try:
            return work()
        except OSError as error:
            raise self.step_failed(error) from error

    def on_disk(self, work: Callable[[], Result]) -> Result:
        """Do `work`, which must not stop halfway: every `OSError` fails the log."""
        try:
            return work()
        except OSError as error:
            raise self.disk_failed(error) from error


def out_of_range(
    topic_partition: TopicPartition, offset: int, log_start_offset: int, log_end_offset: int
) -> OffsetOutOfRange:
    """The error that says what there is instead."""
    return OffsetOutOfRange(
        f"offset {offset} of {topic_partition} is outside [{log_start_offset}, {log_end_offset}]",
        offset=offset,
        log_start_offset=log_start_offset,
        log_end_offset=log_end_offset,
    )


def storage_failure(error: OSError, path: str) -> StorageFailure:
    """The error that a failure of the disk becomes."""
    if is_disk_full(error):
        probe("storage.disk.full")
    hints = {
        errno.ENOSPC: "the disk is full: free space or inodes (see `df` and `df -i`), then restart the broker",
        errno.EDQUOT: "the disk quota is exceeded: raise it, then restart the broker",
        errno.EROFS: "the filesystem is read-only: check the disk, remount it, then restart the broker",
        errno.EACCES: "check the owner and the permissions of the directory",
        **HINTS,
    }
    return StorageFailure(
        f"{error.filename or path}: {error.strerror or error}",
        hint=hints.get(error.errno or 0, "check the disk, then restart the broker"),
        path=error.filename or path,
        errno=error.errno,
    )
