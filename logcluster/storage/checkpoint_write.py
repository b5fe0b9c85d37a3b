"""One checkpoint of all logs. It is collected on the event loop, in parts if necessary, and written on a thread."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping

from logcluster.storage.checkpoints import PartitionCheckpoint
from logcluster.storage.journal.writer import Journal
from logcluster.storage.log import PartitionLog


class CheckpointWrite:
    """A checkpoint in progress. It is not written if a log was truncated after its part was collected.

    Args:
        checkpoints: those of the logs that are not in use.
        stored: those on the disk. A log that is being truncated keeps its own, which the truncation lowers.
        write: called by `run`; retires the journal's old file, and stores the checkpoints unless they are None.
    """

    __slots__ = ("_checkpoints", "_is_covered", "_journal", "_stored", "_write")

    def __init__(
        self,
        checkpoints: dict[str, PartitionCheckpoint],
        stored: Mapping[str, PartitionCheckpoint],
        write: Callable[[dict[str, PartitionCheckpoint] | None], None],
        journal: Journal | None = None,
    ) -> None:
        self._checkpoints = checkpoints
        self._stored = stored
        self._write = write
        self._journal = journal
        self._is_covered = journal is None

    def take(self, logs: Iterable[PartitionLog]) -> None:
        """Take the recovery points, high watermarks and log starts of these."""
        for log in logs:
            # ablation checkpoint-during-truncation: False
            if log.files.is_truncating:
                if log.directory_name in self._stored:
                    self._checkpoints[log.directory_name] = self._stored[log.directory_name]
            elif log.segment_count:
                self._checkpoints[log.directory_name] = PartitionCheckpoint(
                    log.recovery_point, log.high_watermark, log.log_start_offset
                )

    def seal(self) -> None:
        """Call after the last `take`, so that no journal entry below these recovery points outlives `run`."""
        self._is_covered = self._journal is None or self._journal.rotate()

    def run(self) -> None:
        """Write it; on any thread, one at a time.

        Raises:
            StorageFailure: the disk failed; the directory has stopped.
        """
        # ablation rotation-before-checkpoint: self._write(self._checkpoints)
        self._write(self._checkpoints if self._is_covered else None)
