"""Decides where each fetched batch of a partition goes: to the standby's log, to the journal, or nowhere yet. Pure.

A log cannot be truncated, so a marker may reach it only when the whole transaction is durable on the standby. That is
so for the markers below the marks of a sealed cut. Abort markers wait too: once compaction has removed a commit marker,
any later marker stands for it.

What became of records that the source has deleted may lie beyond any older cut. They are therefore skipped only below
the log start offset of the cut that is being copied.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from logcluster.apps.standby.history import Fingerprint, fingerprint, is_same_batch
from logcluster.apps.standby.source import Fetched, SourcePartition, Wanted
from logcluster.core.compaction.plan import PassedOffset
from logcluster.model.errors import CorruptMessage, StandbyDiverged, StandbyRefused
from logcluster.record.control import ControlType, build_control_batch
from logcluster.record.header import BatchHeader, check_crc, iterate_headers
from logcluster.record.restored import RESTORED_PRODUCER_ID_MIN, padding_batch

OWN_TOPIC: Final = "this cluster has a topic of its own with that name"
CUT_COPY_MS_MIN: Final = 600_000
"""Copying one cut may always take this long, or a topic with a short `delete.retention.ms` could never be copied."""
_NO_PRODUCER_ID: Final = RESTORED_PRODUCER_ID_MIN - 1
"""No cluster gets as far as allocating it."""


class Taken(NamedTuple):
    """Batches for the log, and those after them for the journal. A seal lets the log start at `start_offset`."""

    direct: bytes = b""
    staged: bytes = b""
    start_offset: int = 0


def diverged(topic: str, reason: str, *, others: str = "") -> StandbyDiverged:
    """The error for a topic whose copy cannot be continued."""
    recopy = f"run `logcluster standby follow` with `--once --recopy {topic}`"
    hint = f"to delete this cluster's topic, with any records that only it has, and copy it again, {recopy}"
    if reason != OWN_TOPIC:
        hint = f"if the source has lost data, take over with `logcluster standby promote --force`; {hint}"
    return StandbyDiverged(
        f"topic {topic!r} has diverged from the source: {reason}" + (f"; so have {others}" if others else ""),
        hint=f"{hint}; to keep it, add `--exclude {topic}`",
        topic=topic,
        reason=reason,
    )


def vanished(topics: Sequence[str]) -> StandbyRefused:
    """The error for topics that the source may have lost, in which case the standby has their only copy."""
    more = f" and {len(topics) - 1} more" if len(topics) > 1 else ""
    return StandbyRefused(
        f"the source no longer has topic {topics[0]!r}{more}, and may have lost its data; the copies are kept",
        hint="to take over from it, run `logcluster standby promote --force`; to delete the copies instead, run "
        "`logcluster standby follow` with `--once --recopy '*'`",
    )


@dataclass(slots=True)
class Track:
    """The progress of one partition.

    Attributes:
        end_offset: the offset after the batches that were taken.
        stable_offset: the last stable offset of the standby's log when the track began.
        tail: the last batch of the standby's log, until it has been compared with the source's.
        safe_offset: markers below it may go to the log.
        mark: the partition's end at the cut that is being copied.
        cut_start_offset: the partition's log start offset at that cut.
        direct_offset: the offset after the batches that went to the log. Those from there on are staged.
        is_blocked: nothing more can be taken before the next cut or seal.
        is_overtaken: the source has deleted records since the cut that were not copied.
        can_search: the source's earlier batches can be compared if the last one does not tell.
        has_seal: the standby has a sealed cut, which may count the log's records as unprocessed.
        needs_every_offset: compaction may have removed a tombstone that was not copied, so a gap is a divergence.
        overdue_ms: the monotonic time from which that applies, if the copy of this cut takes so long.
        stops_at_mark: the standby would compact later records by settings that the source may have changed.
    """

    partition: SourcePartition
    end_offset: int
    stable_offset: int
    tail: bytes = b""
    safe_offset: int = 0
    mark: int = 0
    cut_start_offset: int = 0
    direct_offset: int = 0
    source_end_offset: int = 0
    is_blocked: bool = False
    is_overtaken: bool = False
    can_search: bool = False
    has_seal: bool = True
    needs_every_offset: bool = False
    overdue_ms: int | None = None
    stops_at_mark: bool = False
    _source_start_offset: int = 0
    _last_epoch: int = -1
    _last: Fingerprint | None = None
    _is_rechecking: bool = False
    _has_transactions: bool = False

    def __post_init__(self) -> None:
        self.direct_offset = self.end_offset
        self._has_transactions = self.stable_offset < self.end_offset
        if self.can_search and self.end_offset and not self.tail:
            self.tail = padding_batch(self.end_offset)  # a rollback may have refilled the deleted offsets

    @property
    def has_reached_mark(self) -> bool:
        return self.end_offset >= self.mark and not self.tail

    def wanted(self) -> Wanted:
        """The next fetch."""
        offset = max(self.end_offset - (bool(self.tail) or self._is_rechecking), self._source_start_offset)
        return Wanted(self.partition, offset, self._last_epoch, self.stable_offset)

    def recheck(self) -> None:
        """Fetch the last batch again and compare it. A source that was rolled back reuses its leader epochs."""
        has_last = self._last is not None and self._last.header.next_offset == self.end_offset
        self._is_rechecking = has_last or (self.can_search and self.end_offset > 0)

    def needs_search(self, fetched: Fetched) -> bool:
        """Whether the response leaves open if the source still has the history that was copied."""
        return self.can_search and self._has_same_end(fetched) is None

    def other_records(self, offset: int) -> StandbyDiverged:
        """The error for logs that differ at this offset."""
        return self._diverged(f"has other records at offset {offset}")

    def aim(self, mark: int, *, is_safe: bool, start_offset: int = 0) -> None:
        """Copy up to a new cut. With `is_safe`, its markers need not wait for the seal."""
        self.mark, self.is_blocked = mark, self._is_staging and self.end_offset >= mark
        self.cut_start_offset, self.is_overtaken = max(self.cut_start_offset, start_offset), False
        self.source_end_offset = max(self.source_end_offset, mark)
        if is_safe:
            self.safe_offset = max(self.safe_offset, mark)

    def allow_gaps(self, now_ms: int, *, age_ms: int, retention_ms: int) -> None:
        """Accept the gaps of compaction for as long as the source keeps the tombstones that this copy lacks."""
        left_ms = retention_ms - (age_ms if self.end_offset else 0)
        self.needs_every_offset, self.overdue_ms = left_ms < 0, now_ms + max(left_ms, CUT_COPY_MS_MIN)

    def note_removed_tombstones(self, removed: PassedOffset, *, current_at_ms: int) -> None:
        """The source says which tombstones are gone. Its settings cannot, because they may have changed meanwhile.

        Those whose records were compacted before the copy was current delete nothing that it has.
        """
        # ablation standby-sees-removed-tombstones: skip
        self.needs_every_offset |= removed.offset > self.end_offset > 0 and removed.passed_ms >= current_at_ms

    def on_time(self, now_ms: int) -> None:
        """Call before `take`."""
        self.needs_every_offset |= self.overdue_ms is not None and now_ms > self.overdue_ms

    def on_applied(self) -> None:
        """The cut is sealed, and the staged batches are in the log."""
        self.direct_offset = self.end_offset
        self.aim(self.mark, is_safe=True)

    def take(self, fetched: Fetched) -> Taken:
        """Divide the response to `wanted`. What is not taken is fetched again.

        Raises:
            StandbyDiverged: the source's log does not continue the standby's.
            CorruptMessage: a batch is damaged. Nothing was taken.
        """
        if fetched.is_truncated:
            raise self._diverged(f"lost records that the standby has, up to offset {self.end_offset}")
        data, batches = fetched.batches, list(iterate_headers(fetched.batches))
        for position, header in batches:
            if not check_crc(data, position, header):
                raise CorruptMessage(
                    f"the batch at offset {header.base_offset} of {self.partition} has an invalid checksum"
                )
        self.source_end_offset = max(self.source_end_offset, fetched.end_offset)
        # ablation standby-gap-needs-cut: False
        if fetched.start_offset > max(self.end_offset, self.cut_start_offset):
            self.is_blocked = self.is_overtaken = True
            return Taken()
        if fetched.start_offset < self._source_start_offset and self._source_start_offset >= self.end_offset:
            self._source_start_offset = fetched.start_offset  # it went back, so the fetch has passed over records
            self.recheck()
            return Taken()
        if fetched.start_offset > self.wanted().offset:
            self._source_start_offset, self._last_epoch, self.tail = fetched.start_offset, -1, b""
            self._is_rechecking = False
            if fetched.start_offset != fetched.end_offset:
                return Taken()  # the first batch may start below the log start offset
        if self._has_same_end(fetched) is False:
            raise self.other_records(batches[0][1].base_offset)
        if batches:
            self.tail, self._is_rechecking = b"", False
        direct: list[bytes] = []
        staged: list[bytes] = []
        start_offset = self._source_start_offset if self._source_start_offset > self.end_offset else 0
        if start_offset and (batches or start_offset == fetched.end_offset):
            self._skip_to(min(start_offset, batches[0][1].base_offset) if batches else start_offset, direct, staged)
        self._take_batches(data, batches, direct, staged)
        self.is_blocked = self.is_blocked or (self._is_staging and self.end_offset >= self.mark)
        return Taken(b"".join(direct), b"".join(staged), start_offset)

    @property
    def _is_staging(self) -> bool:
        return self.direct_offset < self.end_offset

    def _take_batches(
        self, data: bytes, batches: Sequence[tuple[int, BatchHeader]], direct: list[bytes], staged: list[bytes]
    ) -> None:
        last = b""
        for position, header in batches:
            if not self._take_batch(batch := data[position : position + header.size_bytes], header, direct, staged):
                break
            last = batch
        if last:
            self._last = fingerprint(last)

    def _take_batch(self, batch: bytes, header: BatchHeader, direct: list[bytes], staged: list[bytes]) -> bool:
        base_offset, next_offset = header.base_offset, header.next_offset
        if next_offset > self.end_offset:
            if self.needs_every_offset and (
                base_offset > self.end_offset or header.record_count <= header.last_offset_delta
            ):
                raise self._diverged(
                    "was compacted after delete.retention.ms, so the standby may have missed deletions"
                )
            # ablation standby-markers-wait: self._is_staging
            must_wait = self._is_staging or (header.is_control and base_offset >= self.safe_offset)
            if (must_wait or self.stops_at_mark) and base_offset >= self.mark:
                if self.end_offset < self.mark:
                    self._add(padding_batch(self.mark), self.mark, direct, staged)
                self.is_blocked = True
                return False
            if base_offset < self.end_offset:
                if header.record_count:
                    raise self._diverged(f"has no batch that starts at offset {self.end_offset}")
                batch = padding_batch(next_offset)
            self._has_transactions = self._has_transactions or header.is_transactional
            self._add(batch, next_offset, staged if must_wait else direct, staged)
        self._last_epoch = header.leader_epoch
        return True

    def _add(self, batch: bytes, next_offset: int, preferred: list[bytes], staged: list[bytes]) -> None:
        if self._is_staging or preferred is staged:
            staged.append(batch)
        else:
            preferred.append(batch)
            self.direct_offset = next_offset
        self.end_offset = next_offset

    def _skip_to(self, offset: int, direct: list[bytes], staged: list[bytes]) -> None:
        """Cover records that the source has deleted. A marker ends the transactions whose markers went with them."""
        if offset <= self.end_offset:
            return
        filler = padding_batch(offset)
        if self._has_transactions:
            filler = build_control_batch(
                ControlType.ABORT,
                producer_id=_NO_PRODUCER_ID,
                producer_epoch=0,
                coordinator_epoch=0,
                timestamp_ms=-1,
                base_offset=offset - 1,
                stable_offset=offset,
            )
        # The marker would show the records before it as committed, until the log start offset hides them.
        self._add(filler, offset, staged if self._has_transactions and self.has_seal else direct, staged)

    def _has_same_end(self, fetched: Fetched) -> bool | None:
        """`is_same_batch` for the last batch that was copied; True if no comparison is due."""
        if not fetched.batches or self.wanted().offset >= self.end_offset:
            return True
        last = fingerprint(self.tail) if self.tail else self._last
        return None if last is None else is_same_batch(last, fingerprint(fetched.batches))

    def _diverged(self, what: str) -> StandbyDiverged:
        return diverged(self.partition.topic, f"the source's partition {self.partition.partition} {what}")
