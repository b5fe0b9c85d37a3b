"""Opens a log: determines which data on disk is valid, and which may be truncated.

After a clean shutdown every byte was synced, and the files are trusted. Otherwise every segment that extends beyond the
recovery point is scanned and its checksums are verified. If a scan does not find the expected batch, one of these cases
applies:

    finding                                                 meaning                                action
    only zeros follow, in the last segment                  preallocated, never written            the log ends there
    it is below the recovery point                          synced data is damaged                 CorruptLog
    no valid batch follows                                  a torn tail                            truncate
    a valid batch follows, unsynced data may be lost        writes reached the disk out of order   truncate
    a valid batch follows, nothing unsynced can be lost     stored data is damaged                 CorruptLog

A batch that is whole but has the wrong offset counts as a valid batch that follows. A filler without its batch is torn.

Unsynced data can be lost only if the machine's boot ID has changed since the log was last open. `CorruptLog` never
modifies a byte: the replica goes offline and is fetched again (promise P8). Indexes and epochs are derived data, and
are rebuilt from the batch headers if they are missing or inconsistent. Below the recovery point the stored epochs are
known to be correct, so a mismatch there means that the batch is damaged.

Corruption can look like either of the cases that truncate, so the log is first marked as torn (see `mark_torn`).

Recovered data is made durable before it is used. Without a reboot, a sync is not enough, because an earlier sync may
have failed (see `rewriting`). Every batch above the recovery point is therefore rewritten as it was read, and a
truncation that may have been lost in the same way is repeated. After a reboot, everything that is read came from disk.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from itertools import zip_longest

from logcluster.model.epochs import EpochEntry, LeaderEpochHistory
from logcluster.model.errors import CorruptLog
from logcluster.model.invariants import InvariantViolation
from logcluster.model.probes import probe
from logcluster.record.batch import BatchHeader
from logcluster.record.header import TRANSACTIONAL_FLAG
from logcluster.runtime.failpoints import failpoint
from logcluster.storage.batch_scan import OFFSET_MAX, BatchScan, find_batch_after, is_whole_batch
from logcluster.storage.checkpoints import (
    LEADER_EPOCHS_FILE,
    PARTITION_METADATA_FILE,
    QUARANTINE_FILE,
    TEMPORARY_SUFFIX,
    PartitionMetadata,
    mark_torn,
    read_checked,
)
from logcluster.storage.filesystem import File, Filesystem, join
from logcluster.storage.fillers import is_filler
from logcluster.storage.log_config import LogConfig
from logcluster.storage.long_names import is_abbreviated
from logcluster.storage.merging import finish_merge
from logcluster.storage.offset_markers import GAPS, START, gaps_limit, marked_offset, move_marker
from logcluster.storage.producer_snapshots import ProducerSnapshots
from logcluster.storage.rewriting import Rewriting
from logcluster.storage.segment import DELETED_SUFFIX, LOG_SUFFIX, Segment


@dataclass(frozen=True, slots=True, kw_only=True)
class RecoveryContext:
    """What the log directory's files record about the previous run.

    Args:
        recovery_point: everything below it was synced; None if unknown because the checkpoint is damaged.
        log_start_offset: the last known value.
        is_clean: the previous run closed the log properly.
        may_have_lost_unsynced: the machine may have lost power since then.
        may_be_in_cache_only: data may be in the page cache but not on disk, because a sync of the previous run failed.
            False only if the machine is known to have rebooted.
        has_markers: the previous run maintained the `offset_markers`, as releases before 0.14.0 do not.
    """

    recovery_point: int | None = 0
    log_start_offset: int = 0
    is_clean: bool = False
    may_have_lost_unsynced: bool = True
    may_be_in_cache_only: bool = True
    has_markers: bool = False


@dataclass(slots=True)
class RecoveredLog:
    """The state a log continues from; everything in it is synced."""

    metadata: PartitionMetadata
    snapshots: ProducerSnapshots
    described_offset: int = OFFSET_MAX
    """Below it the file of leader epochs says what `leader_epochs` does."""
    segments: list[Segment] = field(default_factory=list)
    leader_epochs: LeaderEpochHistory = field(default_factory=LeaderEpochHistory)
    log_start_offset: int = 0
    log_end_offset: int = 0
    marked_offset: int = 0
    gaps_end_offset: int = -1
    """Of the marker; -1 if there is none."""
    scanned_bytes: int = 0
    cut_bytes: int = 0
    """Size of the torn tail that was cut off; zeros not counted."""
    is_finished: bool = False
    """Nothing had to be read again or written: the files are as a clean stop left them."""
    stale_files: dict[str, None] = field(default_factory=dict)
    """Small files that do not say yet what is said here."""
    rewritten_bytes: int = 0
    """Size of the batches that were written again as they were."""


class LogRecovery:
    """Opens one partition directory. Used once.

    Raises:
        CorruptLog: from `run`; no batch is changed or removed.
        OSError: from `run`; the disk failed.
    """

    def __init__(
        self,
        filesystem: Filesystem,
        directory: str,
        metadata: PartitionMetadata,
        *,
        context: RecoveryContext,
        config: LogConfig,
    ) -> None:
        self._filesystem = filesystem
        self._directory = directory
        self._context = context
        self._config = config
        self._log = RecoveredLog(metadata, ProducerSnapshots(filesystem, directory))
        self._epochs_from_file: LeaderEpochHistory | None = None
        self._is_rewritten = False

    def run(self) -> RecoveredLog:
        """Scan, cut, rebuild."""
        log = self._log
        if not self._filesystem.exists(self._directory):
            if self._context.recovery_point:
                raise self._corrupt("the directory is missing", log.log_end_offset, 0)
            return log
        log.is_finished = self._context.is_clean
        self._read_metadata()
        # ablation merges-are-finished: skip
        finish_merge(self._filesystem, self._directory)
        bases = self._list_segments()
        self._check_first_segment(bases[0] if bases else 0)
        self._epochs_from_file = read_leader_epochs(self._filesystem, self._directory)
        self._open_segments(bases)
        log.log_end_offset = log.segments[-1].next_offset if log.segments else 0
        first = log.segments[0].base_offset if log.segments else 0
        log.log_start_offset = min(max(self._context.log_start_offset, first), log.log_end_offset)
        # ablation middle-corruption-quarantine: False
        if log.log_end_offset < (self._context.recovery_point or 0):
            raise self._corrupt(
                f"the log ends below its recovery point {self._context.recovery_point}", log.log_end_offset, 0
            )
        self._correct_gaps_marker()
        failpoint("storage.recovery.before_epochs")
        self._finish_epochs()
        failpoint("storage.recovery.before_remove_snapshots")
        if log.snapshots.remove_above(log.log_end_offset):
            self._is_rewritten = True
        if self._is_rewritten:
            failpoint("storage.recovery.before_sync_dir")
            self._filesystem.sync_dir(self._directory)
        return log

    # -- files ------------------------------------------------------------------------------------------------------

    def _read_metadata(self) -> None:
        if is_abbreviated(self._log.metadata):
            raise self._corrupt("the file that is named after the topic is missing", 0, 0)
        try:
            content = read_checked(self._filesystem, self._directory, PARTITION_METADATA_FILE)
        except CorruptLog:
            return  # the directory's name identifies the partition, and the segments show its transactions
        if content is None:
            return
        stored = PartitionMetadata.from_content(content)
        expected = self._log.metadata
        if (stored.topic_partition, stored.topic_id) != (expected.topic_partition, expected.topic_id):
            raise self._corrupt(f"the directory contains {stored.directory_name}, not {expected.directory_name}", 0, 0)
        self._log.metadata = stored

    def _list_segments(self) -> list[int]:
        bases = []
        names = self._filesystem.list(self._directory)
        self._log.snapshots = ProducerSnapshots(self._filesystem, self._directory, names)
        self._log.marked_offset = marked_offset(names, START)
        self._log.gaps_end_offset = marked_offset(names, GAPS, default=-1)
        if self._log.gaps_end_offset >= 0 and not self._log.metadata.has_gaps:
            self._log.metadata = replace(self._log.metadata, has_gaps=True)
            self._log.stale_files[PARTITION_METADATA_FILE] = None
        for name in names:
            if name.endswith((DELETED_SUFFIX, TEMPORARY_SUFFIX)):
                self._filesystem.remove(join(self._directory, name))
            elif name.endswith(LOG_SUFFIX) and name[: -len(LOG_SUFFIX)].isdigit():
                bases.append(int(name[: -len(LOG_SUFFIX)]))
        return bases

    def _check_first_segment(self, base_offset: int) -> None:
        """A log that took lost segments for deleted ones would make the other replicas delete them too."""
        log = self._log
        if base_offset <= log.marked_offset:
            return
        start_offset = max(log.marked_offset, self._context.log_start_offset)
        # ablation start-marker: False
        if self._context.has_markers and base_offset > start_offset:
            problem = (
                f"the segments below offset {base_offset} are missing (if no replica has them, stop the broker "
                f"and rename {QUARANTINE_FILE} in the log's directory to {START}{base_offset})"
            )
            raise self._corrupt(problem, start_offset, 0)
        move_marker(self._filesystem, self._directory, START, log.marked_offset, base_offset)
        log.marked_offset, self._is_rewritten = base_offset, True

    @property
    def _gaps_limit(self) -> int:
        return gaps_limit(self._log.gaps_end_offset, has_markers=self._context.has_markers)

    def _correct_gaps_marker(self) -> None:
        """A marker that is missing, or beyond the log end, would not expose a raised offset in the last batch."""
        log = self._log
        if log.metadata.has_gaps and self._gaps_limit > log.log_end_offset:
            move_marker(self._filesystem, self._directory, GAPS, log.gaps_end_offset, log.log_end_offset)
            log.gaps_end_offset, self._is_rewritten = log.log_end_offset, True

    # -- segments ---------------------------------------------------------------------------------------------------

    def _open_segments(self, bases: list[int]) -> None:
        recovery_point = self._context.recovery_point or 0
        for number, base_offset in enumerate(bases):
            following = bases[number + 1] if number + 1 < len(bases) else None
            is_settled = self._context.is_clean or (following is not None and following <= recovery_point)
            segment = self._load(base_offset) if is_settled else None
            if segment is not None and following is not None and segment.next_offset != following:
                segment = None
            if segment is None:
                if is_settled:
                    probe("storage.index.rebuilt_at_start")
                segment = self._scan(base_offset, bases[number + 1 :], is_settled=is_settled)
                if segment.next_offset != following and following is not None:
                    failpoint("storage.recovery.before_remove_segments")
                    probe("storage.recovery.later_segments_removed")
                    self._remove_segments(bases[number + 1 :])
                    self._log.segments.append(segment)
                    return
                if following is not None:
                    failpoint("storage.recovery.before_index")
                    segment.write_index()
            elif self._epochs_from_file is None:
                self._note_epochs_of(segment)
            self._log.segments.append(segment)

    def _load(self, base_offset: int) -> Segment | None:
        segment = Segment.load(
            self._filesystem,
            self._directory,
            base_offset,
            has_gaps=self._log.metadata.has_gaps,
            transactions_from=self._transactions_from,
        )
        # Without the partition's metadata file, only the index shows that a segment may hold aborted records.
        if segment is not None and segment.has_transactions and segment.next_offset <= self._transactions_from:
            # ablation indexes-show-transactions: skip
            self._note_transaction(base_offset)
        return segment

    @property
    def _transactions_from(self) -> int:
        offset = self._log.metadata.transactions_from
        return OFFSET_MAX if offset is None else offset

    def _scan(self, base_offset: int, following: list[int], *, is_settled: bool) -> Segment:
        """Verify one segment and cut it where it ends; decides what an unexpected end means."""
        self._log.is_finished = False
        segment = Segment(self._filesystem, self._directory, base_offset, has_gaps=self._log.metadata.has_gaps)
        file = segment.open_for_append()
        try:
            with segment.keeping_last_write():
                self._scan_file(segment, file, following, self._epochs_for_scan(base_offset, is_settled=is_settled))
        finally:
            segment.close_file()
        segment.has_transactions = segment.next_offset > self._transactions_from
        return segment

    def _scan_file(self, segment: Segment, file: File, following: list[int], epochs: LeaderEpochHistory) -> None:
        file_size_bytes = file.size()
        scan = BatchScan(
            file,
            position=0,
            end_position=file_size_bytes,
            expected_offset=segment.base_offset,
            # ablation recovery-checksum: False
            verify=True,
            allow_gaps=self._log.metadata.has_gaps,
            # ablation gaps-recovery-limit: following[0] if following else OFFSET_MAX
            # ablation closed-segment-limit: self._gaps_limit
            segment_end=following[0] if following else self._gaps_limit,
            epochs=self._epochs_from_file,
            epochs_below=OFFSET_MAX if self._context.is_clean else self._context.recovery_point or 0,
        )
        if self._context.may_be_in_cache_only and not self._context.is_clean:
            rewriting = Rewriting(scan, file, above_offset=self._context.recovery_point or 0)
            self._note_batches(rewriting, scan, segment, epochs)
            self._log.rewritten_bytes += rewriting.size_bytes
        else:
            self._note_batches(scan, scan, segment, epochs)
        self._log.scanned_bytes += scan.position
        # ablation fillers-torn-with-batch: not _is_zero(file, scan.position, file_size_bytes)
        has_junk = not _is_zero(file, segment.size_bytes, file_size_bytes)
        if has_junk or (following and segment.next_offset != following[0]):
            self._judge(file, scan, file_size_bytes, following, segment.next_offset)
            mark_torn(self._filesystem, self._directory)
            self._log.cut_bytes += file_size_bytes - segment.size_bytes if has_junk else 0
            if has_junk:
                probe("storage.recovery.torn_tail_cut")
        if has_junk or following or (file_size_bytes == scan.position and not self._context.is_clean):
            # Also where nothing seems to follow: a cut whose sync failed is undone by the next power loss.
            failpoint("storage.recovery.before_trim")
            segment.trim()
        if not self._context.is_clean:
            failpoint("storage.recovery.before_sync")
            file.sync()
            self._is_rewritten = True

    def _note_batches(
        self,
        batches: Iterable[tuple[int, BatchHeader]],
        scan: BatchScan,
        segment: Segment,
        epochs: LeaderEpochHistory,
    ) -> None:
        """Take in what `scan` finds, perhaps by way of something that does more with it."""
        interval = self._config.index_interval_bytes
        latest = epochs.latest
        for position, header in batches:
            if is_filler(header):
                continue
            segment.note(position, header, index_interval_bytes=interval)
            segment.size_bytes = position + header.size_bytes
            if header.attributes & TRANSACTIONAL_FLAG:
                self._note_transaction(header.base_offset)
                segment.note_marker(scan.marker(position, header))
            if header.leader_epoch != latest:
                latest = header.leader_epoch
                try:
                    epochs.assign(latest, header.base_offset)
                except InvariantViolation as error:
                    raise self._corrupt(str(error), header.base_offset, position) from error

    def _note_transaction(self, offset: int) -> None:
        """The note of the first transaction in the log is written with the next flush, if a crash took it."""
        if offset < self._transactions_from:
            probe("storage.recovery.first_transaction_found")
            self._log.metadata = replace(self._log.metadata, transactions_from=offset)
            self._log.stale_files[PARTITION_METADATA_FILE] = None

    def _judge(self, file: File, scan: BatchScan, file_size_bytes: int, following: list[int], next_offset: int) -> None:
        """Return if what the scan stopped at may be cut.

        Raises:
            CorruptLog: it is damage.
        """
        # ablation middle-corruption-quarantine: return
        problem = scan.problem or f"offset {next_offset} is missing"
        if self._context.is_clean:
            probe("storage.damage.after_clean_shutdown")
            raise self._corrupt(f"{problem}, although the shutdown was clean", next_offset, scan.position)
        recovery_point = self._context.recovery_point
        if next_offset < (recovery_point or 0):
            probe("storage.damage.below_recovery_point")
            raise self._corrupt(f"{problem}, below the recovery point", next_offset, scan.position)
        # ablation torn-tail-is-cut: False
        if recovery_point is not None and self._context.may_have_lost_unsynced:
            return
        if any(self._has_batches(base_offset) for base_offset in following):
            raise self._corrupt(f"{problem}, and later segments contain data", next_offset, scan.position)
        # ablation whole-batch-is-not-torn: False
        if is_whole_batch(file, scan.position, file_size_bytes):
            raise self._corrupt(f"{problem}, in a batch that was written completely", next_offset, scan.position)
        found = find_batch_after(file, position=scan.position, end_position=file_size_bytes, offset_min=next_offset)
        if found is not None:
            probe("storage.damage.before_sound_batch")
            raise self._corrupt(f"{problem}, and a valid batch follows at byte {found}", next_offset, scan.position)

    def _has_batches(self, base_offset: int) -> bool:
        file = Segment(self._filesystem, self._directory, base_offset).open_for_append()
        try:
            found = find_batch_after(file, position=0, end_position=file.size(), offset_min=base_offset)
        finally:
            file.close()
        return found is not None

    def _remove_segments(self, bases: list[int]) -> None:
        for base_offset in reversed(bases):
            segment = Segment(self._filesystem, self._directory, base_offset)
            self._log.cut_bytes += self._size_of(segment)
            for path in segment.mark_deleted():
                self._filesystem.remove(path)
        self._is_rewritten = True

    def _size_of(self, segment: Segment) -> int:
        file = segment.open_for_read()
        try:
            return file.size()
        finally:
            file.close()

    # -- epochs -----------------------------------------------------------------------------------------------------

    def _epochs_for_scan(self, base_offset: int, *, is_settled: bool) -> LeaderEpochHistory:
        """The history that a scan from `base_offset` on continues; only scratch where the file's own is trusted."""
        log = self._log
        if is_settled and self._epochs_from_file is not None:
            return LeaderEpochHistory()
        if not log.leader_epochs and self._epochs_from_file is not None:
            log.leader_epochs = self._epochs_from_file.copy()
            log.leader_epochs.truncate_from_end(base_offset)
        return log.leader_epochs

    def _note_epochs_of(self, segment: Segment) -> None:
        file = segment.open_for_read()
        try:
            scan = segment.scan(file)
            scratch = Segment(self._filesystem, self._directory, segment.base_offset)
            self._note_batches(scan, scan, scratch, self._log.leader_epochs)
        finally:
            file.close()
        if scan.problem is not None:
            raise self._corrupt(scan.problem, segment.base_offset, scan.position)

    def _finish_epochs(self) -> None:
        log = self._log
        stored = self._epochs_from_file
        if stored is not None and not log.leader_epochs:
            log.leader_epochs = stored.copy()
        if not self._context.is_clean:
            log.leader_epochs.truncate_from_end(log.log_end_offset)
        log.leader_epochs.truncate_from_start(log.log_start_offset)
        if stored is None and log.leader_epochs:
            # ablation epochs-are-rebuilt: first log.leader_epochs.clear()
            probe("storage.recovery.epochs_rebuilt")
        log.described_offset = _agree_below(() if stored is None else stored.entries, log.leader_epochs.entries)

    def _corrupt(self, problem: str, offset: int, position: int) -> CorruptLog:
        return CorruptLog(
            f"{self._log.metadata.directory_name}: at offset {offset}, byte {position}: {problem}",
            partition=str(self._log.metadata.topic_partition),
            directory=self._directory,
            offset=offset,
            position=position,
        )


def _agree_below(some: Sequence[EpochEntry], others: Sequence[EpochEntry]) -> int:
    """Below which offset two histories say the same."""
    for one, other in zip_longest(some, others):
        if one != other:
            return min(entry.start_offset for entry in (one, other) if entry is not None)
    return OFFSET_MAX


def _is_zero(file: File, position: int, end_position: int) -> bool:
    """Whether there are only zeros between the two positions."""
    while position < end_position:
        chunk = file.read_at(position, min(1 << 20, end_position - position))
        if not chunk:
            return True
        if chunk.count(0) != len(chunk):
            return False
        position += len(chunk)
    return True


def read_leader_epochs(filesystem: Filesystem, directory: str) -> LeaderEpochHistory | None:
    """The stored leader epochs of a log, or None if their file is missing or damaged. Raises `OSError`."""
    try:
        content = read_checked(filesystem, directory, LEADER_EPOCHS_FILE)
        return None if content is None else LeaderEpochHistory(content["entries"])
    except CorruptLog, InvariantViolation:
        return None
