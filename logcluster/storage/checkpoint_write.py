"""One checkpoint of all logs. It is collected on the event loop, in parts if necessary, and written on a thread."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from logcluster.storage.checkpoints import PartitionCheckpoint
from logcluster.storage.log import PartitionLog


class CheckpointWrite:
    """A checkpoint in progress. It is not written if a log was truncated after its part was collected.

    Args:
        checkpoints: those of the logs that are not in use.
        write: called by `run`.
    """

    __slots__ = ("_checkpoints", "_write")

    def __init__(
        self, checkpoints: dict[str, PartitionCheckpoint], write: Callable[[dict[str, PartitionCheckpoint]], None]
    ) -> None:
        self._checkpoints = checkpoints
        self._write = write

    def take(self, logs: Iterable[PartitionLog]) -> None:
        """Take the recovery points, high watermarks and log starts of these."""
        for log in logs:
            if log.segment_count:
                self._checkpoints[log.directory_name] = PartitionCheckpoint(
                    log.recovery_point, log.high_watermark, log.log_start_offset
                )

    def run(self) -> None:
        """Write it; on any thread, one at a time.

        Raises:
            StorageFailure: the disk failed; the directory has stopped.
        """
        self._write(self._checkpoints)
