"""Counts, purges and shortens the records that wait in a queue partition.

A record waits while it is unfinished and not in use: no worker or transaction holds it, and it is not on its way to the
dead letters. That includes delayed and blocked records, and those that have not been read.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from logcluster.core.queues.acquisition_locks import AcquisitionLocks
from logcluster.core.queues.archiving import Archiver
from logcluster.core.queues.backlog import Backlog
from logcluster.core.queues.counts import QueueCounts
from logcluster.core.queues.ended_records import EndedRecords
from logcluster.core.queues.length_limits import Length, RecordSizes
from logcluster.core.queues.taken_lengths import TakenLengths
from logcluster.core.queues.transactions import TransactionalAccepts
from logcluster.model.queues import EndReason


class RecordCounts(NamedTuple):
    """How many records of a queue partition wait, and how many are held by workers or their transactions."""

    ready: int
    in_flight: int


class WaitingRecords:
    """The waiting records of one queue partition."""

    __slots__ = ("_archiver", "_backlog", "_counts", "_ended", "_locks", "_taken", "_transactions")

    def __init__(
        self,
        backlog: Backlog,
        locks: AcquisitionLocks,
        archiver: Archiver,
        *,
        ended: EndedRecords,
        transactions: TransactionalAccepts,
        counts: QueueCounts,
    ) -> None:
        self._backlog = backlog
        self._locks = locks
        self._archiver = archiver
        self._ended = ended
        self._transactions = transactions
        self._counts = counts
        self._taken: TakenLengths | None = None

    @property
    def read_count(self) -> int:
        """The number of waiting records that have been read or are tracked."""
        backlog = self._backlog
        unfinished = backlog.window.open_count + len(backlog.delivery_states.kept) + len(backlog.ahead)
        unfinished += backlog.parked.count
        return unfinished - len(self._locks.held) - self._transactions.count - len(self._archiver.archiving)

    @property
    def lacks_head(self) -> bool:
        """Whether no record waits, or only later ones can be available."""
        backlog = self._backlog
        return not len(backlog.ready) if backlog.delayed or backlog.parked.count else not self.read_count

    @property
    def has_claims(self) -> bool:
        """Whether workers hold records that this leader has not read yet."""
        return bool(self._locks.claims)

    @property
    def unknown_offset(self) -> int:
        """From this offset on, the queue does not know which offsets have records."""
        return self._backlog.window.start_offset + self._backlog.window.length

    @property
    def has_expiries(self) -> bool:
        """Whether an unfinished record that has been read has a time to live."""
        return self._backlog.has_expiries

    def expires(self, offset: int) -> bool:
        """Whether an unfinished record has an expiry time."""
        return self._backlog.expires(offset)

    def has_expired(self, wall_ms: int) -> bool:
        """Whether more records have expired than the last call of `expire` has ended."""
        return self._backlog.is_due(wall_ms)

    def counts(self, end_offset: int) -> RecordCounts:
        """Count the records below the end of the log. Each offset that has not been read counts as one."""
        claimed = len(self._locks.claims)
        return RecordCounts(
            ready=self.read_count + max(0, self._backlog.count_unread(end_offset) - claimed),
            in_flight=len(self._locks.held) + claimed + self._transactions.count,
        )

    @property
    def start_offset(self) -> int:
        """Below it, only tracked records are unfinished."""
        return self._backlog.window.start_offset

    def measure(self, sizes: RecordSizes) -> tuple[Length, list[int]]:
        """Measure the waiting records below `sizes.end_offset`. Also return the tracked ones that `sizes` lacks."""
        window, kept = self._backlog.window, self._backlog.delivery_states.kept
        taken = self._measure_taken(sizes)
        count, size_bytes = -taken.record_count, -taken.size_bytes
        for start_offset, end_offset in window.open_ranges(sizes.end_offset):
            length = sizes.between(start_offset, end_offset)
            count, size_bytes = count + length[0], size_bytes + length[1]
        for offset in (*self._locks.held, *self._locks.claims):
            if not self._backlog.is_passed(offset) and (size := sizes.size_of(offset)) is not None:
                count, size_bytes = count - 1, size_bytes - size
        missing: list[int] = []
        parked = self._backlog.parked.measure(sizes, missing)
        count, size_bytes = count + parked.record_count, size_bytes + parked.size_bytes
        for offset in kept:
            if offset < sizes.end_offset and not self._ended.is_in_use(offset):
                if (size := sizes.size_of(offset)) is None:
                    missing.append(offset)
                count, size_bytes = count + 1, size_bytes + (size or 0)
        return Length(count, size_bytes), missing

    def _measure_taken(self, sizes: RecordSizes) -> Length:
        index = self._backlog.index
        if index is None:
            self._taken = None
            return Length(0, 0)
        if self._taken is None or self._taken.index is not index or self._taken.sizes is not sizes:
            self._taken = TakenLengths(index, sizes)
        return self._taken.measure(self._backlog.window.read_offset)

    @property
    def is_measurable(self) -> bool:
        """False until the queue has found the records that a former leader took ahead because of their priority."""
        return self._backlog.index is None or not self._backlog.index.unresolved_offset

    def forget_finished(self, sizes: RecordSizes, found: Mapping[int, int] | None = None) -> None:
        """Let `sizes` forget finished records now and then, and add the sizes that were `found` for tracked ones."""
        start_offset, kept = self.start_offset, self._backlog.delivery_states.kept
        parked = self._backlog.parked
        if found or sizes.end_offset < start_offset or sizes.has_many_below(start_offset, len(kept) + parked.count):
            offsets = (*kept, *parked.offsets(0, parked.count))
            known = {offset: sizes.size_of(offset) for offset in offsets} | dict(found or {})
            sizes.replace_below(
                start_offset,
                {offset: size for offset, size in known.items() if size is not None and offset < start_offset},
            )

    def oldest(self, count_max: int) -> list[int]:
        """The lowest offsets of the waiting records that have been read."""
        found: list[int] = []
        count_max, from_offset = min(count_max, self.read_count), 0
        while len(found) < count_max:
            offsets = self._backlog.unfinished(from_offset, count_max - len(found) + 256)
            found += [offset for offset in offsets if not self._ended.is_in_use(offset)]
            from_offset = offsets[-1] + 1
        return found[:count_max]

    def end_oldest(self, count_max: int, reason: EndReason) -> list[int]:
        """End the oldest waiting records below the read offset, as the policy says, and return their offsets."""
        read_offset = self._backlog.window.read_offset  # a tracked record beyond it is newer than the unread ones
        offsets = [offset for offset in self.oldest(count_max) if offset < read_offset]
        for offset in offsets:
            self._ended.end(self._ended.withdraw(offset), reason)
        return offsets

    @property
    def can_purge(self) -> bool:
        """False while key order needs the keys of held records that have not been read, because a purge skips them."""
        return not (self._backlog.order.is_kept and self._locks.claims)

    def purge(self, end_offset: int, gap_count: int = 0) -> int:
        """Finish all waiting records below the end of the log without reading them, and return their number.

        Args:
            gap_count: how many offsets from `unknown_offset` on have no record.
        """
        backlog, locks = self._backlog, self._locks
        unread_count = max(0, self.counts(end_offset).ready - self.read_count - gap_count)
        count = self.read_count + unread_count
        unread_count += backlog.parked.drop_below(self.unknown_offset)
        self._ended.drop_deleted(self.oldest(self.read_count))
        self._counts.dropped += unread_count
        if unread_count:
            backlog.hold_keys()
        end_offset = max(end_offset, self.unknown_offset)
        claimed = sorted(locks.claims)
        backlog.skip_to(end_offset, claimed, [None] * len(claimed), ())
        held = set(locks.read_claims(claimed, range(end_offset)))
        for offset in claimed:
            if offset in held:
                backlog.withdraw(offset)
        return count
