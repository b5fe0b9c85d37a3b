"""Manages all partition logs of one log directory: opening, creation, quarantine, deletion, checkpoints and failure.

    identity.json        the cluster, node and directory ID; never changes
    lock                 held while a process uses the directory
    checkpoint.json      recovery point, high watermark and log start of each log
    ballast              reserved blocks that are released at startup if the disk is full
    ballast-inodes/      empty files that are released at startup if the disk has too few free inodes
    append-times         when the records of each log were stored
    boot.json            the machine's boot ID at the last startup that completed recovery
    history.json         the history ID of the metadata under which the broker has run
    time.json            a recent cluster time, against which the next start checks its clock
    tiering.json         the location of the object store, if any, for an offline rebuild of the quorum
    clean-shutdown.json  only after a clean close: its broker epoch; removed before any log is opened
    journal/             recent small appends of all logs; absent after a clean close
    <topic>-<partition>.<topic id>/                the log of a partition
    <...>.quarantined-<n>/                         a damaged log that was replaced; see `delete_replaced`
    <...>.deleted-<n>/                             a deleted log that is about to be removed

Only `delete` deletes a log, and it must be called only for a committed deletion or move. Logs that are not in the
metadata are reported as strays and kept. A damaged log is quarantined and serves nothing. A new log can replace it
after `replace_quarantined`, which must be called only after the replica has left the ISR. A failed write or sync stops
the whole directory.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from hashlib import blake2b

from logcluster.model.errors import CorruptLog, DiskFull, LogClusterError, Overloaded, StorageFailure
from logcluster.model.ids import TopicId, TopicIdPartition, TopicPartition
from logcluster.model.invariants import invariant
from logcluster.model.probes import probe
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.failpoints import failpoint
from logcluster.runtime.threads import native_lock
from logcluster.storage.append_times_file import (
    APPEND_TIMES_FILE,
    encode_append_times,
    entry_of,
    read_append_times,
    recover_times,
)
from logcluster.storage.ballast import keep_ballast, make_room
from logcluster.storage.checkpoint_write import CheckpointWrite
from logcluster.storage.checkpoints import (
    CHECKPOINT_FILE,
    CLEAN_SHUTDOWN_FILE,
    QUARANTINE_FILE,
    TEMPORARY_SUFFIX,
    LogDirectoryIdentity,
    PartitionCheckpoint,
    PartitionMetadata,
    checkpoint_content,
    mark_torn,
    read_checked,
    write_checked,
    write_checked_files,
    write_partition_checkpoints,
    write_whole,
)
from logcluster.storage.disk_space import DiskSpace, is_disk_full
from logcluster.storage.exhaustion import is_exhausted, refusal
from logcluster.storage.filesystem import DirectoryLock, Filesystem, join
from logcluster.storage.journal.replay import StoredJournal, discard_journal, replay
from logcluster.storage.journal.writer import Fence, Journal
from logcluster.storage.last_run import LastRun, TornMarks, UnverifiedLogs, note_boot
from logcluster.storage.log import PartitionLog
from logcluster.storage.log_config import LogConfig
from logcluster.storage.log_directory import identify_directory, lock_directory, make_log_directory
from logcluster.storage.log_health import storage_failure
from logcluster.storage.log_truncation import MapWork, Truncation, TruncationGroup
from logcluster.storage.long_names import read_identity
from logcluster.storage.recheck import Recheck
from logcluster.storage.recovery import RecoveryContext, read_leader_epochs
from logcluster.storage.set_aside import (
    DELETED_MARK,
    QUARANTINED_MARK,
    deleted_copy_name,
    marked_log,
    remove_deleted,
    unused_name,
)
from logcluster.storage.tail_cache import TailCache

PROGRESS_TOLD_EVERY = 1_000
"""Logs that are opened between two words on how far it is."""

_log = get_logger("node")

ConfigFor = Callable[[TopicPartition], LogConfig]
OpenedLog = PartitionLog | CorruptLog


def _default_config(topic_partition: TopicPartition) -> LogConfig:
    del topic_partition
    return LogConfig()


class LogManager:
    """The logs of one directory, created by `open`.

    Attributes:
        identity: the cluster and node that the directory belongs to.
        previous_broker_epoch: the epoch in which the previous run shut down cleanly, or None if it did not.
        quarantined: why each damaged log went offline.
        unmarked: the damaged logs that wait for `mark_quarantined`.
        replaced: the partition of each quarantined copy that `replace_quarantined` has left, by its directory's name.
        map_work: how work on many logs is spread over threads.
    """

    def __init__(
        self,
        filesystem: Filesystem,
        directory: str,
        *,
        identity: LogDirectoryIdentity,
        lock: DirectoryLock,
        config_for: ConfigFor,
        tail_cache: TailCache,
        on_directory_failure: Callable[[StorageFailure], None] | None,
        on_quarantine: Callable[[TopicIdPartition, CorruptLog], None] | None,
        reserve_bytes: int = 0,
    ) -> None:
        self.directory = directory
        self.space = DiskSpace(filesystem, directory, reserve_bytes=reserve_bytes)
        self.identity = identity
        self.journal: Journal | None = None
        self.previous_broker_epoch: int | None = None
        self.quarantined: dict[TopicIdPartition, CorruptLog] = {}
        self.unmarked: dict[TopicIdPartition, PartitionLog] = {}
        self.replaced: dict[str, TopicIdPartition] = {}
        self.map_work: MapWork = map
        self._end_offsets: dict[TopicIdPartition, int] = {}
        self.failure: StorageFailure | None = None
        self._filesystem = filesystem
        self._lock = lock
        self._config_for = config_for
        self.tail_cache = tail_cache
        self._on_directory_failure = on_directory_failure
        self._on_quarantine = on_quarantine
        self._logs: dict[TopicIdPartition, PartitionLog] = {}
        self.torn = TornMarks(filesystem, self.fail)
        self.unverified = UnverifiedLogs(self.torn, was_verified=False)
        self._stored: dict[str, PartitionCheckpoint] = {}
        self._checkpoint_version = 0
        """Grows after the stored checkpoint is ready for a truncation, which outdates those that were begun before."""
        self._checkpointing = native_lock()
        self._times_digest = b""
        """Of the append times on the disk, so that an idle directory writes nothing."""
        self._trash: list[str] = []
        self._is_closed = False

    @classmethod
    def open(  # noqa: PLR0913 - where everything about a directory comes together
        cls,
        filesystem: Filesystem,
        directory: str,
        *,
        cluster_id: str,
        node_id: int,
        new_directory_id: Callable[[], bytes],
        config_for: ConfigFor = _default_config,
        tail_cache: TailCache | None = None,
        on_directory_failure: Callable[[StorageFailure], None] | None = None,
        on_quarantine: Callable[[TopicIdPartition, CorruptLog], None] | None = None,
        progress: Callable[[int, int], None] | None = None,
        map_work: MapWork = map,
        reserve_bytes: int = 0,
        journal_bytes: int = 0,
    ) -> LogManager:
        """Take the directory, creating it on the first start, and open every log in it; blocks.

        Args:
            new_directory_id: gives 16 random bytes; called on the first start, and for a journal.
            config_for: settings of a log that is found on disk.
            on_directory_failure: told once when the directory stops; perhaps on a thread that syncs or reads.
            on_quarantine: told of each damaged log found after `open`, perhaps on a thread that reads. It must have
                `mark_quarantined` called. Without it, the log is marked at once.
            progress: told (opened, total) after every `PROGRESS_TOLD_EVERY` logs, and after the last.
            map_work: how the opening and the truncation of logs are spread.
            reserve_bytes: see `DiskSpace`.
            journal_bytes: the largest size of the journal; 0 for none. An existing one is always replayed.

        Raises:
            InconsistentClusterId: the directory belongs to another cluster or node.
            StorageFailure: it cannot be used: held by another process, read-only, full, damaged.
        """
        lock: DirectoryLock | None = None
        try:
            make_log_directory(filesystem, directory)
            lock = lock_directory(filesystem, directory)
            make_room(filesystem, directory)
            identity = identify_directory(filesystem, directory, cluster_id, node_id, new_directory_id)
            manager = cls(
                filesystem,
                directory,
                identity=identity,
                lock=lock,
                config_for=config_for,
                tail_cache=TailCache() if tail_cache is None else tail_cache,
                on_directory_failure=on_directory_failure,
                on_quarantine=on_quarantine,
                reserve_bytes=reserve_bytes,
            )
            manager.map_work = map_work
            manager._start(progress)
            if journal_bytes:
                manager._create_journal(journal_bytes, new_directory_id())
        except OSError as error:
            if lock is not None:
                lock.release()
            raise storage_failure(error, directory) from error
        except LogClusterError:
            if lock is not None:
                lock.release()
            raise
        return manager

    # -- start ------------------------------------------------------------------------------------------------------

    def _start(self, progress: Callable[[int, int], None] | None) -> None:
        last = LastRun.take(self._filesystem, self.directory)
        self.previous_broker_epoch = last.broker_epoch
        self.unverified = UnverifiedLogs(self.torn, was_verified=last.was_verified)
        self._stored = last.checkpoints or {}
        entries = self._filesystem.list(self.directory)
        names = [name for name in entries if read_identity(self._filesystem, self.directory, name) is not None]
        self.replaced = {name: _key_of(copy) for name in entries if (copy := marked_log(name, QUARANTINED_MARK))}
        if names and last.broker_epoch is not None:
            probe("storage.start.clean")
        elif names and last.may_have_lost_unsynced:
            probe("storage.start.after_power_loss")
        elif names:
            probe("storage.start.after_process_crash")

        journal = StoredJournal(self._filesystem, self.directory)

        def open_log(name: str) -> OpenedLog:
            if journal.writes:
                segments = journal.writes.get(_key_of(self._metadata_of(name)), {})
                # ablation journal-replay: replay(self._filesystem, join(self.directory, name), {})
                replay(self._filesystem, join(self.directory, name), segments)
            if journal.is_missing:
                mark_torn(self._filesystem, join(self.directory, name))
            return self._open_log(name, last.context(name), last.checkpoint(name))

        # After a clean stop nothing is synced, and threads would only be in one another's way.
        work = map if last.broker_epoch is not None else self.map_work
        for count, (name, opened) in enumerate(zip(names, work(open_log, names), strict=True), 1):
            key = _key_of(self._metadata_of(name))
            if isinstance(opened, PartitionLog):
                self._logs[key] = opened
                self.torn.load(opened)
            else:
                self.quarantined[key] = opened
            if progress is not None and (count % PROGRESS_TOLD_EVERY == 0 or count == len(names)):
                progress(count, len(names))
        if journal.is_missing or journal.skipped_bytes:
            _log.warning("journal_incomplete", is_missing=journal.is_missing, skipped_bytes=journal.skipped_bytes)
        if journal.writes:
            _log.info("journal_replayed", logs=len(journal.writes))
        discard_journal(self._filesystem, self.directory)
        self._recover_append_times()
        note_boot(self._filesystem, self.directory, last.boot_id)

    def _recover_append_times(self) -> None:
        stored = read_append_times(self._filesystem, self.directory)
        for log in self.logs():
            recover_times(log, stored)
        if stored is None:  # estimates depend on this machine's clock, so later records must never need them
            self.write_append_times([entry_of(log) for log in self.logs()])

    def _create_journal(self, size_bytes_max: int, seed: bytes) -> None:
        try:
            self.journal = Journal(
                self._filesystem,
                self.directory,
                size_bytes_max=size_bytes_max,
                seed=seed,
                space=self.space,
                check_usable=self._check_usable,
            )
        except OSError as error:
            if not is_disk_full(error):
                raise
            _log.warning("journal_not_created", path=self.directory)

    def _check_usable(self) -> None:
        if self.failure is not None:
            raise StorageFailure(self.failure.message, hint=self.failure.hint, **self.failure.facts)

    def _metadata_of(self, name: str) -> PartitionMetadata:
        metadata = read_identity(self._filesystem, self.directory, name)
        invariant(metadata is not None, "the name must be that of a partition directory", name=name)
        assert metadata is not None
        return metadata

    def _open_log(self, name: str, context: RecoveryContext, checkpoint: PartitionCheckpoint) -> OpenedLog:
        metadata = self._metadata_of(name)
        directory = join(self.directory, name)
        try:
            mark = read_checked(self._filesystem, directory, QUARANTINE_FILE)
        except CorruptLog as error:
            return error
        if mark is not None:
            flushed_offset = mark.get("flushed_offset")
            if isinstance(flushed_offset, int):
                self._end_offsets[_key_of(metadata)] = flushed_offset
            return CorruptLog(str(mark["reason"]), directory=directory)
        try:
            log = self._new_log(metadata, context, self._config_for(metadata.topic_partition))
        except CorruptLog as error:
            probe("storage.quarantine.at_start")
            failpoint("storage.log_manager.open.before_quarantine_mark")
            write_checked(self._filesystem, directory, QUARANTINE_FILE, {"reason": error.message})
            return error
        log.high_watermark = min(max(checkpoint.high_watermark, log.log_start_offset), log.log_end_offset)
        return log

    def _new_log(self, metadata: PartitionMetadata, context: RecoveryContext | None, config: LogConfig) -> PartitionLog:
        """Open a log; without a context there is none on the disk."""
        return PartitionLog.open(
            self._filesystem,
            self.directory,
            metadata,
            context=context,
            config=config,
            tail_cache=self.tail_cache,
            on_failure=self._log_failed,
            prepare_truncations=self.prepare_truncations,
            space=self.space,
        )

    # -- logs -------------------------------------------------------------------------------------------------------

    def get(self, topic_id_partition: TopicIdPartition, *, even_damaged: bool = False) -> PartitionLog | None:
        """The log of a partition, or None when there is none or, without `even_damaged`, it is quarantined."""
        if topic_id_partition in self.quarantined and not even_damaged:
            return None
        return self._logs.get(topic_id_partition)

    def get_or_create(
        self, topic_partition: TopicPartition, topic_id: TopicId, config: LogConfig | None = None
    ) -> PartitionLog:
        """The log of a partition; a new one takes nothing on disk before its first append. `config` replaces its own.

        A new log must not be created while the directory `remembers` an earlier one.

        Raises:
            CorruptLog: the partition's log is quarantined.
            StorageFailure: the directory has stopped.
        """
        self._check_usable()
        key = TopicIdPartition(topic_id, topic_partition.partition)
        quarantined = self.quarantined.get(key)
        if quarantined is not None:
            raise CorruptLog(quarantined.message, hint=quarantined.hint, **quarantined.facts)
        log = self._logs.get(key)
        if log is None:
            metadata = PartitionMetadata(topic_partition, topic_id)
            log = self._new_log(metadata, None, config or self._config_for(topic_partition))
            self._logs[key] = log
        elif config is not None:
            log.config = config
        return log

    def logs(self) -> Iterator[PartitionLog]:
        """All usable logs, in the order of their directories' names, then of creation."""
        for key, log in self._logs.copy().items():  # a list of thousands of pairs would start the collector
            if key not in self.quarantined:
                yield log

    def strays(self, is_known: Callable[[TopicIdPartition], bool]) -> list[PartitionLog]:
        """Logs on disk of partitions that the metadata does not know; they are kept."""
        return [log for log in self.logs() if log.segment_count and not is_known(log.topic_id_partition)]

    def delete(self, topic_id_partition: TopicIdPartition) -> bool:
        """Delete a partition's log, quarantined or not; returns whether there was one.

        Only for committed deletions. The files go with the next `remove_paths(collect_trash())`. Until then a power cut
        may bring the log back; the next start finds the deletion in the metadata again.

        Raises:
            StorageFailure: the disk failed; the directory has stopped.
        """
        return self._set_aside(topic_id_partition, DELETED_MARK)

    def replace_quarantined(self, topic_id_partition: TopicIdPartition) -> bool:
        """Set a quarantined log aside, so that a fresh one can be created; returns whether it was quarantined.

        Call it only when nobody counts this replica's old data as held any more. As after `delete`, a power cut may
        bring the log back.

        Raises:
            StorageFailure: the disk failed; the directory has stopped.
        """
        if topic_id_partition not in self.quarantined:
            return False
        probe("storage.quarantine.replaced")
        return self._set_aside(topic_id_partition, QUARANTINED_MARK)

    def replaced_epoch(self, name: str) -> int | None:
        """The last stored leader epoch of a copy in `replaced`; 0 if unknown, and None if it is gone. On any thread."""
        directory = join(self.directory, name)
        with suppress(OSError):
            if not self._filesystem.exists(directory):
                return None
            if (epochs := read_leader_epochs(self._filesystem, directory)) is not None:
                return epochs.latest or 0
        return 0

    def delete_replaced(self, name: str) -> None:
        """Delete a copy in `replaced`, as `delete` does a log. Call it only when no record depends on the copy.

        Raises:
            Overloaded: memory has run out.
            StorageFailure: the disk failed; the directory has stopped.
        """
        try:
            target = join(self.directory, deleted_copy_name(self._filesystem, self.directory, name))
            with suppress(FileNotFoundError):
                self._filesystem.rename(join(self.directory, name), target)
                self._trash.append(target)
        except OSError as error:
            raise self._step_failed(error) from error
        del self.replaced[name]

    def prepare_recheck(self, topic_id_partition: TopicIdPartition) -> Recheck | None:
        """What finds out, on a thread, whether a quarantined log is sound after all; `readmit` takes what it returns.

        None when the log is not quarantined, or was found damaged when it was opened: only a log that was in use
        before it went offline is known to have been whole once.
        """
        error = self.quarantined.get(topic_id_partition)
        end_offset_min = self._end_offsets.get(topic_id_partition)
        name = None if error is None else self._find_directory(topic_id_partition)
        if error is None or end_offset_min is None or name is None:
            return None
        metadata = self._metadata_of(name)
        config = self._config_for(metadata.topic_partition)
        checkpoint = self._stored.get(name, PartitionCheckpoint())
        context = RecoveryContext(
            recovery_point=checkpoint.recovery_point,
            log_start_offset=checkpoint.log_start_offset,
            may_have_lost_unsynced=False,
            has_markers=True,
        )
        open_for_trial = partial(
            PartitionLog.open,
            self._filesystem,
            self.directory,
            metadata,
            context=context,
            config=config,
            tail_cache=self.tail_cache,
        )
        open_for_use = partial(self._new_log, metadata, context, config)
        directory = join(self.directory, name)
        return Recheck(
            self._filesystem, directory, error, end_offset_min, open_for_trial, open_for_use, self.fail, self.journal
        )

    def readmit(self, look: Recheck, log: PartitionLog) -> bool:
        """Return a rechecked log to service. If the recheck is outdated, close the log and return false."""
        key = log.topic_id_partition
        if self.quarantined.get(key) is not look.error or self.failure is not None or self._is_closed:
            log.close(clean=False)
            return False
        probe("storage.quarantine.ended_by_second_look")
        stale = self._logs.get(key)
        if stale is not None:
            stale.close(clean=False)
            log.files.sync_lock = stale.files.sync_lock  # the journal waits on this one
            log.append_times.adopt(0, stale.append_times.between(0, log.log_end_offset))
        checkpoint = self._stored.get(log.directory_name, PartitionCheckpoint())
        log.high_watermark = min(max(checkpoint.high_watermark, log.log_start_offset), log.log_end_offset)
        self._logs[key] = log
        self.torn.load(log)
        del self.quarantined[key], self._end_offsets[key]
        return True

    def _set_aside(self, key: TopicIdPartition, mark: str) -> bool:
        log = self._logs.pop(key, None)
        quarantined = self.quarantined.pop(key, None)
        self._end_offsets.pop(key, None)
        self.unmarked.pop(key, None)
        self.torn.forget(key)
        if mark == DELETED_MARK:
            self.unverified.clear(key)
        if log is None and quarantined is None:
            return False
        if log is not None:
            log.close(clean=False)
        name = log.directory_name if log is not None else self._find_directory(key)
        if name is None or not self._filesystem.exists(join(self.directory, name)):
            return True
        target = join(self.directory, unused_name(self._filesystem, self.directory, name, mark))
        try:
            failpoint("storage.log_manager.set_aside.before_rename")
            self._filesystem.rename(join(self.directory, name), target)
            failpoint("storage.log_manager.set_aside.before_sync_dir")
        except OSError as error:
            raise self.fail(storage_failure(error, self.directory)) from error
        if mark == DELETED_MARK:
            self._trash.append(target)
        else:
            self.replaced[target.rpartition("/")[2]] = key
        return True

    def _find_directory(self, key: TopicIdPartition) -> str | None:
        for name in self._filesystem.list(self.directory):
            metadata = PartitionMetadata.from_directory_name(name)
            if metadata is not None and _key_of(metadata) == key:
                return name
        return None

    def take_deleted(self) -> list[str]:
        """Paths of deleted logs that nobody has removed yet; they are the caller's to remove."""
        trash, self._trash = self._trash, []
        return trash

    def collect_trash(self) -> list[str]:
        """As `take_deleted`, with the deleted segments of all logs."""
        trash = self.take_deleted()
        for log in self.logs():
            trash.extend(log.take_trash())
        return trash

    def remove_paths(self, paths: Iterable[str]) -> None:
        """Remove what `collect_trash` returned; on any thread.

        Raises:
            Overloaded: descriptors or memory have run out; call it again with the same paths.
            StorageFailure: the disk failed; the directory has stopped.
        """
        try:
            names = []
            for path in paths:
                failpoint("storage.log_manager.trash.before_remove")
                if self._filesystem.is_dir(path):
                    names.append(path.rpartition("/")[2])
                else:
                    with suppress(FileNotFoundError):  # a segment whose whole log was deleted meanwhile
                        self._filesystem.remove(path)
            remove_deleted(self._filesystem, self.directory, names)
        except OSError as error:
            raise self._step_failed(error) from error

    def keep_ballast(self) -> bool:
        """See `ballast.keep_ballast`; on any thread.

        Raises:
            StorageFailure: the disk failed; the directory has stopped.
        """
        try:
            return keep_ballast(
                self._filesystem, self.directory, self.space.reserve_bytes, seed=self.identity.directory_id
            )
        except OSError as error:
            raise self._step_failed(error) from error

    # -- checkpoints ------------------------------------------------------------------------------------------------

    def begin_checkpoint(self) -> CheckpointWrite:
        """A checkpoint that is to take every log of `logs`."""
        write = partial(self._write_checkpoint, version=self._checkpoint_version)  # read before `_stored`
        return CheckpointWrite(self._quarantined_checkpoints(), self._stored, write, self.journal)

    def prepare_checkpoint(self) -> CheckpointWrite:
        """A checkpoint that has taken them all."""
        write = self.begin_checkpoint()
        write.take(self.logs())
        write.seal()
        return write

    def checkpoint(self) -> None:
        """Take and write the checkpoint here and now; blocks.

        Raises:
            StorageFailure: the disk failed; the directory has stopped.
        """
        self.prepare_checkpoint().run()

    def _write_checkpoint(self, checkpoints: dict[str, PartitionCheckpoint] | None, *, version: int) -> None:
        # ablation retiring-before-checkpoint: checkpoints is None
        if not self._retire_journal() or checkpoints is None:
            return
        with self._checkpointing:
            self._store_checkpoint(checkpoints, version)

    def _store_checkpoint(self, checkpoints: dict[str, PartitionCheckpoint], version: int) -> None:
        if version != self._checkpoint_version:
            probe("storage.checkpoint.overtaken_by_truncation")
        if version != self._checkpoint_version or self.failure is not None or self._is_closed:
            return
        try:
            failpoint("storage.log_manager.checkpoint.before_write")
            write_partition_checkpoints(self._filesystem, self.directory, checkpoints, writer=".background")
            failpoint("storage.log_manager.checkpoint.after_write")
        except OSError as error:
            if is_disk_full(error) or is_exhausted(error):
                probe("storage.checkpoint.no_room")
                return  # the one before promises less, and stays
            raise self.fail(storage_failure(error, self.directory)) from error
        self._stored = checkpoints

    def write_append_times(self, entries: list[bytes], *, writer: str = "") -> None:
        """Replace the stored append times by these results of `entry_of`; on any thread.

        Raises:
            StorageFailure: the disk failed; the directory has stopped.
        """
        data = encode_append_times(entries)
        digest = blake2b(data).digest()
        if digest == self._times_digest or self.failure is not None or self._is_closed:
            return
        try:
            write_whole(self._filesystem, self.directory, APPEND_TIMES_FILE, data, writer=writer)
        except OSError as error:
            if is_disk_full(error) or is_exhausted(error):
                with suppress(OSError):
                    self._filesystem.remove(join(self.directory, APPEND_TIMES_FILE + writer + TEMPORARY_SUFFIX))
                return  # the records that the old file lacks are kept longer
            raise self.fail(storage_failure(error, self.directory)) from error
        self._times_digest = digest

    def _retire_journal(self) -> bool:
        try:
            return self.journal is None or (self.failure is None and self.journal.retire())
        except OSError as error:
            raise self.fail(storage_failure(error, self.directory)) from error

    def stored_recovery_point(self, log: PartitionLog) -> int:
        """The recovery point of a log that a restart would find."""
        return self._stored.get(log.directory_name, PartitionCheckpoint()).recovery_point

    def stored_log_start(self, log: PartitionLog) -> int:
        """The lowest start offset of a log that a restart could find."""
        return self._stored.get(log.directory_name, PartitionCheckpoint()).log_start_offset

    def remembers(self, topic: str, key: TopicIdPartition) -> bool:
        """Whether the checkpoint or the journal describes a log of the partition, which a new log must not inherit.

        Checkpoints forget a log that was deleted or replaced.
        """
        name = PartitionMetadata(TopicPartition(topic, key.partition), key.topic_id).directory_name
        # ablation journal-before-recreation: False
        is_journaled = self.journal is not None and self.journal.covers(join(self.directory, name))
        return is_journaled or name in self._stored

    def _quarantined_checkpoints(self) -> dict[str, PartitionCheckpoint]:
        return {
            name: self._stored[name] for name in map(self._find_directory, self.quarantined) if name in self._stored
        }

    def _final_checkpoints(self) -> dict[str, PartitionCheckpoint]:
        """Everything was synced and described when the logs were closed."""
        closed = {
            log.directory_name: PartitionCheckpoint(log.flushed_offset, log.high_watermark, log.log_start_offset)
            for log in self.logs()
            if log.segment_count
        }
        return {**self._quarantined_checkpoints(), **closed}

    # -- truncation -------------------------------------------------------------------------------------------------

    def prepare_truncations(self, truncations: Sequence[Truncation]) -> TruncationGroup:
        """Group truncations, so that they lower the checkpoint and fence the journal once."""
        journal = self.journal
        if journal is None:
            return TruncationGroup(truncations, partial(self._before_cuts, []), map_work=self.map_work)
        # ablation fence-at-truncation: []
        fences = journal.begin_fences(truncations)
        end = partial(journal.end_fences, fences)
        return TruncationGroup(truncations, partial(self._before_cuts, fences), end, self.map_work)

    def _before_cuts(self, fences: Sequence[Fence], truncations: Sequence[Truncation]) -> None:
        """Make sure that neither the checkpoint nor the journal holds more than will be left; on any thread.

        Raises:
            DiskFull: there is no room to say so, or for the files that follow a cut; the logs must stay as they are.
            OSError: descriptors or memory have run out.
            StorageFailure: the disk failed; the directory has stopped.
        """
        if not truncations:
            return
        try:
            if self.space.spare_bytes() <= sum(len(truncation.producers) for truncation in truncations):
                raise self._disk_full()
            with self._checkpointing:
                self._lower_checkpoint(truncations)
                self._checkpoint_version += 1
            if self.journal is not None:
                self.journal.write_fences(fences)
        except OSError as error:
            if is_exhausted(error):
                raise
            raise self.fail(storage_failure(error, self.directory)) from error

    def _lower_checkpoint(self, truncations: Sequence[Truncation]) -> None:
        checkpoints = dict(self._stored)
        for truncation in truncations:
            name = truncation.directory.rpartition("/")[2]
            if name in checkpoints:
                checkpoints[name] = PartitionCheckpoint(
                    *(min(one, truncation.kept_offset) for one in checkpoints[name])
                )
        if checkpoints == self._stored:
            return
        probe("storage.truncate.below_checkpoint")
        try:
            failpoint("storage.log_manager.lower_checkpoint.before_write")
            write_checked_files(self._filesystem, self.directory, {CHECKPOINT_FILE: checkpoint_content(checkpoints)})
        except OSError as error:
            if is_disk_full(error):
                raise self._disk_full() from error
            raise
        self._stored = checkpoints

    def _disk_full(self) -> DiskFull:
        return DiskFull(f"the disk of {self.directory} is full", path=self.directory)

    # -- end --------------------------------------------------------------------------------------------------------

    def fail(self, error: StorageFailure) -> StorageFailure:
        """Stop the whole directory: every log refuses everything. Returns `error`. Callable from any thread."""
        if self.failure is None:
            probe("storage.directory.stopped")
            self.failure = error
            for log in list(self._logs.values()):
                log.fail(error)
            if self._on_directory_failure is not None:
                self._on_directory_failure(error)
        return error

    def _step_failed(self, error: OSError) -> LogClusterError:
        """Return the error to raise for a step that can be repeated. Only a failure of the disk stops the directory."""
        if is_exhausted(error):
            return refusal(error, self.directory)
        return self.fail(storage_failure(error, self.directory))

    def _log_failed(self, log: PartitionLog, error: LogClusterError) -> None:
        if isinstance(error, StorageFailure):
            self.fail(error)
        elif isinstance(error, CorruptLog):
            key = log.topic_id_partition
            self.unmarked[key] = log
            self.quarantined[key] = error
            probe("storage.quarantine.while_running")
            if self._on_quarantine is not None:
                self._on_quarantine(key, error)
                return
            with suppress(StorageFailure, Overloaded):
                self.mark_quarantined(key)

    def mark_quarantined(self, key: TopicIdPartition) -> None:
        """Make it durable that a log is damaged, if it is `unmarked`; on any thread. It must not be deleted meanwhile.

        Raises:
            Overloaded: descriptors or memory have run out; the log stays `unmarked`.
            StorageFailure: the disk failed; the directory has stopped.
        """
        log = self.unmarked.get(key)
        if log is None or log.failure is None:
            return
        try:
            failpoint("storage.log_manager.quarantine.before_mark")
            mark = {"reason": log.failure.message, "flushed_offset": log.flushed_offset}
            write_checked(self._filesystem, log.directory, QUARANTINE_FILE, mark)
        except OSError as error:
            raise self._step_failed(error) from error
        self._end_offsets[key] = log.log_end_offset
        del self.unmarked[key]

    def close(self, *, clean: bool, broker_epoch: int | None = None) -> bool:
        """End all logs and give the directory back; idempotent; blocks. Returns whether the shutdown was clean.

        A clean shutdown syncs everything and leaves the marker that the next start finds; it needs `broker_epoch`.
        """
        if self._is_closed:
            return False
        invariant(not clean or broker_epoch is not None, "a clean shutdown requires a broker epoch")
        is_clean = clean and self.failure is None
        try:
            for key in list(self.unmarked) if self.failure is None else ():
                self.mark_quarantined(key)
            for log in list(self.logs()):
                log.close(clean=is_clean)
            if self.journal is not None:
                self.journal.close(clean=is_clean)
            if is_clean:
                failpoint("storage.log_manager.close.before_checkpoint")
                self.write_append_times([entry_of(log) for log in self.logs()])
                checkpoints = self._final_checkpoints()
                write_partition_checkpoints(self._filesystem, self.directory, checkpoints)
                failpoint("storage.log_manager.close.before_clean_marker")
                # ablation doubt-survives-shutdown: {"broker_epoch": broker_epoch, "unverified": False}
                marker = {"broker_epoch": broker_epoch, "unverified": bool(self.unverified)}
                write_checked(self._filesystem, self.directory, CLEAN_SHUTDOWN_FILE, marker)
                failpoint("storage.log_manager.close.after_clean_marker")
        except StorageFailure as error:
            self.fail(error)
            is_clean = False
        except OSError as error:
            if not is_disk_full(error):
                self._step_failed(error)
            is_clean = False
        except Overloaded, DiskFull:
            is_clean = False
        finally:
            for log in self._logs.values():
                log.close(clean=False)
            if self.journal is not None:
                self.journal.close(clean=False)
            self._is_closed = True
            self._lock.release()
        return is_clean


def _key_of(metadata: PartitionMetadata) -> TopicIdPartition:
    return TopicIdPartition(metadata.topic_id, metadata.topic_partition.partition)
