"""Verifies the files of one partition by the rules of recovery, without changing them.

A running broker may append, truncate, compact and delete during the check, which then sees an inconsistent state. A
log with problems is therefore checked twice, and only problems that both checks find are reported.
"""

from __future__ import annotations

import os
from contextlib import closing
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, Final

from logcluster.model.epochs import LeaderEpochHistory
from logcluster.model.errors import CorruptLog
from logcluster.storage.batch_scan import OFFSET_MAX, is_whole_batch
from logcluster.storage.checkpoints import (
    BOOT_FILE,
    CHECKPOINT_FILE,
    CLEAN_SHUTDOWN_FILE,
    IDENTITY_FILE,
    LEADER_EPOCHS_FILE,
    PARTITION_METADATA_FILE,
    QUARANTINE_FILE,
    PartitionCheckpoint,
)
from logcluster.storage.filesystem import File, join
from logcluster.storage.indexes import SparseIndex
from logcluster.storage.inspection.files import Files, read_file, read_if_valid, read_small_file
from logcluster.storage.inspection.segment_walk import InvalidRange, ValidBatch, base_offset_of, walk_segment
from logcluster.storage.merging import MERGE_FILE
from logcluster.storage.offset_markers import GAPS, START, gaps_limit, keeps_markers, marked_offset
from logcluster.storage.segment import INDEX_SUFFIX, LOG_SUFFIX, segment_stem

FINDINGS_PER_LOG_MAX: Final = 100


class FindingKind(StrEnum):
    """What a finding means."""

    RECORDS = "damaged_records"
    DERIVED_FILE = "damaged_derived_file"
    """A file that the broker can rebuild from the records."""
    NODE_FILE = "damaged_node_file"
    METADATA = "damaged_metadata"
    JOURNAL = "damaged_journal"
    TORN_TAIL = "torn_tail"
    """An incomplete write that was never acknowledged as synced."""
    QUARANTINED_COPY = "quarantined_copy"

    @property
    def is_damage(self) -> bool:
        return self not in {FindingKind.TORN_TAIL, FindingKind.QUARANTINED_COPY}


@dataclass(frozen=True, slots=True)
class Finding:
    """A problem in a file. `last_offset` is None if everything from `first_offset` on may be affected."""

    kind: FindingKind
    path: str
    problem: str
    position: int | None = None
    first_offset: int | None = None
    last_offset: int | None = None


@dataclass(frozen=True, slots=True)
class Checkpoints:
    """What a data directory records about its logs.

    Attributes:
        partitions: by directory name; None if the logs are outside a data directory, or the file is damaged.
        clean_broker_epoch: the epoch in which the broker shut down cleanly; None if it crashed or is running.
        has_rebooted: the machine may have lost unsynced writes since the broker started.
        has_markers: see `RecoveryContext.has_markers`.
    """

    partitions: dict[str, PartitionCheckpoint] | None = None
    clean_broker_epoch: int | None = None
    has_rebooted: bool = False
    has_markers: bool = False

    @classmethod
    def read(cls, files: Files, directory: str) -> Checkpoints:
        """Read them from a data directory."""
        if not files.exists(join(directory, IDENTITY_FILE)):
            return cls()
        marker = read_if_valid(files, directory, CLEAN_SHUTDOWN_FILE) or {}
        boot = read_if_valid(files, directory, BOOT_FILE) or {}
        content = read_if_valid(files, directory, CHECKPOINT_FILE)
        return cls(
            content and {name: PartitionCheckpoint(*values) for name, values in content["partitions"].items()},
            marker.get("broker_epoch"),
            not files.boot_id() or boot.get("boot_id") != files.boot_id(),
            keeps_markers(boot),
        )

    def of(self, directory: str) -> PartitionCheckpoint | None:
        """Return the checkpoint of the log in a directory, or None if it is unknown."""
        if self.partitions is None:
            return None
        return self.partitions.get(os.path.basename(directory), PartitionCheckpoint())

    def gaps_limit(self, files: Files, directory: str) -> int:
        """Return the offset above which no batch of the log in a directory may end if it follows a gap."""
        has_markers = self.partitions is not None and self.has_markers
        return gaps_limit(_marked_gaps_end(files, directory), has_markers=has_markers)


@dataclass(slots=True)
class CheckedLog:
    """The result of a check. `end_offset` and `epochs` describe the log up to its first invalid batch."""

    findings: list[Finding] = field(default_factory=list)
    segment_count: int = 0
    batch_count: int = 0
    size_bytes: int = 0
    end_offset: int = 0
    epochs: LeaderEpochHistory = field(default_factory=LeaderEpochHistory)
    producer_id_max: int = -1


def check_log(
    files: Files, directory: str, checkpoints: Checkpoints, *, only: str | None = None, tail_only: bool = False
) -> CheckedLog:
    """Verify the log in a partition directory.

    Args:
        only: verify just the segment file with this name.
        tail_only: skip the segments below the recovery point, as a starting broker does.
    """
    first = _LogCheck(files, directory, checkpoints).run(only, tail_only=tail_only)
    if not any(finding.kind.is_damage for finding in first.findings):
        return first
    checkpoints = Checkpoints.read(files, os.path.dirname(directory))
    second = _LogCheck(files, directory, checkpoints).run(only, tail_only=tail_only)
    seen = {(finding.kind, finding.path, finding.position) for finding in first.findings}
    second.findings = [one for one in second.findings if (one.kind, one.path, one.position) in seen]
    return second


def _marked_gaps_end(files: Files, directory: str) -> int:
    try:
        return marked_offset(files.list(directory), GAPS, default=-1)
    except FileNotFoundError:
        return -1  # the topic was deleted meanwhile


class _LogCheck:
    """One pass over a log."""

    def __init__(self, files: Files, directory: str, checkpoints: Checkpoints) -> None:
        self._files = files
        self._directory = directory
        self._result = CheckedLog()
        self._has_rebooted = checkpoints.has_rebooted
        checkpoint = checkpoints.of(directory)
        self._recovery_point = 0 if checkpoint is None else checkpoint.recovery_point
        self._start_offset = checkpoint.log_start_offset if checkpoint and checkpoints.has_markers else OFFSET_MAX
        is_all_synced = checkpoint is None or checkpoints.clean_broker_epoch is not None
        self._synced_below = OFFSET_MAX if is_all_synced else self._recovery_point
        self._is_contiguous = True
        self._next_offset: int | None = None
        """Where the previous segment ended; None if that is unknown."""
        metadata = self._read_derived(PARTITION_METADATA_FILE)
        self._has_gaps = bool(metadata["has_gaps"]) if metadata else bool(self._result.findings) or checkpoint is None
        self._has_gaps |= _marked_gaps_end(files, directory) >= 0
        self._gaps_limit = checkpoints.gaps_limit(files, directory)
        epochs = self._read_derived(LEADER_EPOCHS_FILE)
        self._stored_epochs = None if epochs is None else LeaderEpochHistory(epochs["entries"])
        self._epochs_below = self._recovery_point
        if checkpoint is None and epochs and epochs["entries"]:
            self._epochs_below = epochs["entries"][-1][1]  # the file may lack later epochs

    def run(self, only: str | None, *, tail_only: bool) -> CheckedLog:
        if only is not None:
            self._check_file(join(self._directory, only), base_offset_of(only), is_last=self._is_last(only))
            return self._result
        try:
            bases = self._list_segments()
            start_offset = max(self._start_offset, marked_offset(self._files.list(self._directory), START))
        except FileNotFoundError:
            return self._result  # the topic was deleted meanwhile
        if bases and bases[0] > start_offset:
            problem = "the oldest segments are missing"
            self._add(Finding(FindingKind.RECORDS, self._path(bases[0]), problem, 0, start_offset, bases[0] - 1))
        if tail_only and self._stored_epochs is not None:
            bases = self._skip_settled(bases, self._stored_epochs)
        merged = (read_if_valid(self._files, self._directory, MERGE_FILE) or {}).get("base_offsets", ())
        for base_offset in bases:
            if base_offset in merged and base_offset < (self._next_offset or 0):
                continue  # compaction has merged it into the previous segment
            self._check_file(self._path(base_offset), base_offset, is_last=base_offset == bases[-1])
        self._finish(self._path(bases[-1]) if bases else self._directory)
        return self._result

    def _path(self, base_offset: int) -> str:
        return join(self._directory, segment_stem(base_offset) + LOG_SUFFIX)

    def _list_segments(self) -> list[int]:
        return sorted(base for base in map(base_offset_of, self._files.list(self._directory)) if base is not None)

    def _is_last(self, name: str) -> bool:
        return base_offset_of(name) == max(self._list_segments(), default=None)

    def _skip_settled(self, bases: list[int], stored: LeaderEpochHistory) -> list[int]:
        settled = sum(base_offset <= self._recovery_point for base_offset in bases[1:])
        if settled:
            self._result.epochs = stored.copy()
            self._result.epochs.truncate_from_end(bases[settled])
        return bases[settled:]

    def _read_derived(self, name: str) -> dict[str, Any] | None:
        try:
            return read_small_file(self._files, self._directory, name)
        except CorruptLog:
            self._add(Finding(FindingKind.DERIVED_FILE, join(self._directory, name), "the checksum is invalid"))
            return None

    def _add(self, finding: Finding) -> None:
        if len(self._result.findings) < FINDINGS_PER_LOG_MAX:
            self._result.findings.append(finding)

    def _add_invalid(self, path: str, invalid: InvalidRange, *, is_followed: bool) -> None:
        """Tell a torn write from damage, as `recovery` does."""
        self._is_contiguous = False
        is_torn = invalid.offset >= self._synced_below and (self._has_rebooted or not is_followed)
        kind = FindingKind.TORN_TAIL if is_torn else FindingKind.RECORDS
        last_offset = None if invalid.next_offset is None else max(invalid.offset, invalid.next_offset - 1)
        self._add(Finding(kind, path, invalid.problem, invalid.position, invalid.offset, last_offset))

    def _check_file(self, path: str, base_offset: int | None, *, is_last: bool) -> None:
        expected = self._next_offset
        if base_offset is not None and expected is not None and base_offset != expected:
            problem = f"the segment starts at offset {base_offset}, but the previous one ends before offset {expected}"
            self._add_invalid(path, InvalidRange(0, 0, expected, base_offset, problem), is_followed=True)
        self._next_offset = base_offset or 0
        if self._is_contiguous:
            self._result.end_offset = self._next_offset
        try:
            with closing(self._files.open(path)) as file:
                self._check_segment(path, file, base_offset, is_last=is_last)
        except PermissionError:
            raise
        except OSError as error:
            problem = f"the file cannot be read: {error.strerror}"
            self._add(Finding(FindingKind.RECORDS, path, problem, first_offset=self._next_offset))
            self._is_contiguous, self._next_offset = False, None

    def _check_segment(self, path: str, file: File, base_offset: int | None, *, is_last: bool) -> None:
        result = self._result
        result.segment_count += 1
        index_path = path.removesuffix(LOG_SUFFIX) + INDEX_SUFFIX
        index = None if base_offset is None else self._read_index(index_path, file.size())
        for item in walk_segment(
            file,
            base_offset=base_offset or 0,
            allow_gaps=self._has_gaps or base_offset is None,
            segment_end=self._gaps_limit,
            epochs=self._stored_epochs,
            epochs_below=self._epochs_below,
        ):
            if isinstance(item, InvalidRange):
                is_followed = not is_last or item.next_offset is not None
                is_followed = is_followed or is_whole_batch(file, item.position, item.end_position)
                self._add_invalid(path, item, is_followed=is_followed)
                self._next_offset = item.next_offset
                continue
            self._note_batch(path, item)
            indexed = None if index is None else index.offset_at(item.position)
            if indexed not in (None, item.header.base_offset):
                problem = f"the batch has offset {item.header.base_offset}, but the index has {indexed}"
                self._add(Finding(FindingKind.RECORDS, path, problem, item.position, indexed, indexed))

    def _read_index(self, path: str, segment_size_bytes: int) -> SparseIndex | None:
        """Return the index if it describes the segment. A missing or outdated index is normal."""
        data = read_file(self._files, path)
        if data is None:
            return None
        decoded = SparseIndex.decode(data)
        if decoded is None:
            self._add(Finding(FindingKind.DERIVED_FILE, path, "the index is truncated or has an invalid checksum"))
            return None
        return decoded[0] if decoded[1].size_bytes == segment_size_bytes else None

    def _note_batch(self, path: str, batch: ValidBatch) -> None:
        result, header = self._result, batch.header
        result.batch_count += 1
        result.size_bytes += header.size_bytes
        result.producer_id_max = max(result.producer_id_max, header.producer_id)
        self._next_offset = header.next_offset
        latest = result.epochs.latest
        if not self._is_contiguous:
            return
        if latest is not None and header.leader_epoch < latest:
            self._is_contiguous = False
            problem = f"leader epoch {header.leader_epoch} follows leader epoch {latest}"
            self._add(
                Finding(FindingKind.RECORDS, path, problem, batch.position, header.base_offset, header.last_offset)
            )
            return
        if header.leader_epoch != latest:
            result.epochs.assign(header.leader_epoch, header.base_offset)
        result.end_offset = header.next_offset

    def _finish(self, last_path: str) -> None:
        result, end_offset = self._result, self._next_offset or 0
        if end_offset < self._recovery_point and (self._next_offset is not None or not result.segment_count):
            problem = f"the log ends before offset {end_offset}, but was synced up to offset {self._recovery_point}"
            self._add(Finding(FindingKind.RECORDS, last_path, problem, None, end_offset, self._recovery_point - 1))
        mark = read_if_valid(self._files, self._directory, QUARANTINE_FILE)
        if mark is not None:
            problem = f"the broker has taken this log out of service: {mark.get('reason')}"
            self._add(Finding(FindingKind.RECORDS, join(self._directory, QUARANTINE_FILE), problem))
        # A leader that wrote nothing appears only in the file.
        unused = None if self._stored_epochs is None else self._stored_epochs.latest_entry
        if unused and unused.start_offset == result.end_offset and unused.leader_epoch > (result.epochs.latest or 0):
            result.epochs.assign(*unused)
