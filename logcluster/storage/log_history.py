"""The history of a log: its leader epochs, whether it may have offset gaps, and where its first transaction is.

All three are stored in small files beside the segments. The first two distinguish a valid batch from a damaged one. The
third distinguishes an index without transaction data from an index of a segment without transactions.

The gap flag is durable before a batch that creates a gap counts as flushed, and so is the first transaction. Leader
epochs are written later, when the checkpoint requires it: batches carry their epochs, and recovery rereads them from
the recovery point, which stays below `described_offset`. A leader change of thousands of partitions therefore does not
wait for thousands of files.

The owner changes the history on its thread. Readers on other threads use `known_epochs`, which is replaced as a whole
and never modified.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import Any

from logcluster.model.epochs import LeaderEpochHistory
from logcluster.model.invariants import InvariantViolation, invariant
from logcluster.storage.batch_scan import OFFSET_MAX
from logcluster.storage.checkpoints import LEADER_EPOCHS_FILE, PARTITION_METADATA_FILE, PartitionMetadata

HISTORY_FILES = (PARTITION_METADATA_FILE, LEADER_EPOCHS_FILE)


class LogHistory:
    """The history of one log.

    Attributes:
        epochs: the leader epochs; the log's owner may drop one that wrote nothing.
        known_epochs: the same for other threads.
        latest_epoch: the newest epoch; -1 when there is none.
        has_gaps: whether offsets may be missing between batches.
        stale_files: names of the small files whose content has changed since they were written.
        transactions_from: below it no batch belongs to a transaction.
    """

    __slots__ = (
        "_metadata",
        "_undescribed_from",
        "_written_from",
        "epochs",
        "known_epochs",
        "latest_epoch",
        "stale_files",
        "transactions_from",
    )

    def __init__(
        self, metadata: PartitionMetadata, epochs: LeaderEpochHistory, described_offset: int = OFFSET_MAX
    ) -> None:
        self.epochs = epochs
        self.stale_files: dict[str, None] = {} if described_offset == OFFSET_MAX else {LEADER_EPOCHS_FILE: None}
        self._metadata = metadata
        self.transactions_from = OFFSET_MAX if metadata.transactions_from is None else metadata.transactions_from
        self._undescribed_from, self._written_from = described_offset, OFFSET_MAX
        self._changed()

    @property
    def has_gaps(self) -> bool:
        return self._metadata.has_gaps

    @property
    def described_offset(self) -> int:
        """Below it the leader epochs on the disk are those of the log."""
        return min(self._undescribed_from, self._written_from)

    def is_told_by_batches(self, log_end_offset: int) -> bool:
        """Whether a start finds all of it in the batches, without the small files."""
        latest = self.epochs.latest_entry
        return not self.has_gaps and (latest is None or latest.start_offset < log_end_offset)

    def allow_gaps(self) -> None:
        """From now on offsets may be missing."""
        self._metadata = replace(self._metadata, has_gaps=True)
        self.stale_files[PARTITION_METADATA_FILE] = None

    def expect_transactions(self, offset: int) -> None:
        """From `offset` on batches may belong to transactions."""
        self.transactions_from = offset
        self._metadata = replace(self._metadata, transactions_from=offset)
        self.stale_files[PARTITION_METADATA_FILE] = None

    def assign(self, leader_epoch: int, start_offset: int) -> None:
        """Note that `leader_epoch` writes from `start_offset` on."""
        if leader_epoch < 0:
            raise InvariantViolation("a stored batch must have a leader epoch", leader_epoch=leader_epoch)
        # Going back to an older epoch changes the history too: its owner has dropped one that wrote nothing.
        if self.epochs.assign(leader_epoch, start_offset) or leader_epoch < self.latest_epoch:
            self.stale_files[LEADER_EPOCHS_FILE] = None
            # ablation epochs-before-checkpoint: skip
            self._undescribed_from = min(self._undescribed_from, start_offset)
        self._changed()

    def truncate_from_start(self, offset: int) -> None:
        """Forget what wrote only below `offset`."""
        if self.epochs.truncate_from_start(offset):
            self.stale_files[LEADER_EPOCHS_FILE] = None
            self._changed()

    def truncate_from_end(self, offset: int) -> None:
        """Forget what wrote only from `offset` on."""
        self.epochs.truncate_from_end(offset)
        self._changed()

    def content(self, name: str) -> dict[str, Any]:
        """What the small file `name` is to hold now."""
        if name == LEADER_EPOCHS_FILE:
            return _epochs_content(self.epochs)
        return self._metadata.to_content()

    def contents_below(self, offset: int) -> dict[str, dict[str, Any]]:
        """What the small files are to hold after a truncation at `offset`; on any thread."""
        epochs = self.known_epochs.copy()
        epochs.truncate_from_end(offset)
        return {PARTITION_METADATA_FILE: self._metadata.to_content(), LEADER_EPOCHS_FILE: _epochs_content(epochs)}

    def take_stale(self, *, with_epochs: bool) -> dict[str, dict[str, Any]]:
        """The small files that are to be written now, with their content; `wrote` is to follow.

        Without `with_epochs`, only what must be durable before appended batches count.
        """
        is_urgent = {PARTITION_METADATA_FILE: self.has_gaps or self.transactions_from < OFFSET_MAX}
        names = [name for name in self.stale_files if with_epochs or is_urgent.get(name)]
        for name in names:
            del self.stale_files[name]
        if LEADER_EPOCHS_FILE in names:
            self._written_from, self._undescribed_from = self._undescribed_from, OFFSET_MAX
        return {name: self.content(name) for name in names}

    def wrote(self, names: Iterable[str], *, is_postponed: bool) -> None:
        """These files are durable, or there was no room for them."""
        if is_postponed:
            self.stale_files |= dict.fromkeys(names)
            self._undescribed_from = self.described_offset
        self._written_from = OFFSET_MAX

    def settle(self, offset: int) -> None:
        """The log was truncated at `offset`, and `contents_below` is durable."""
        self.truncate_from_end(offset)
        self.stale_files = {}
        self._undescribed_from = OFFSET_MAX

    def check(self, *, log_end_offset: int) -> None:
        """Check that the epochs fit one another and the log.

        Raises:
            InvariantViolation: they do not.
        """
        self.epochs.check()
        latest = self.epochs.latest_entry
        if latest is not None:
            invariant(latest.start_offset <= log_end_offset, "an epoch must not start beyond the log end", entry=latest)
            invariant(latest.leader_epoch == self.latest_epoch, "the newest epoch must be cached", entry=latest)

    def _changed(self) -> None:
        self.latest_epoch = -1 if self.epochs.latest is None else self.epochs.latest
        self.known_epochs = self.epochs.copy()


def _epochs_content(epochs: LeaderEpochHistory) -> dict[str, Any]:
    return {"entries": [list(entry) for entry in epochs.entries]}
