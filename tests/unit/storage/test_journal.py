"""What the journal has synced survives every crash, and what a log has dropped never returns."""

import errno
import random
import threading
from contextlib import suppress
from functools import partial
from itertools import count
from types import SimpleNamespace

import pytest

from logcluster.cli.debug.verification import _check_journal
from logcluster.core.compaction.plan import CompactionPolicy
from logcluster.model.errors import CorruptLog, DiskFull, OffsetNotAvailable, StorageFailure
from logcluster.model.ids import TopicPartition
from logcluster.record.batch import stamp
from logcluster.record.builder import build_batch
from logcluster.runtime.failpoints import CrashNow
from logcluster.storage.checkpoints import PARTITION_METADATA_FILE, read_checked
from logcluster.storage.compaction import Turn
from logcluster.storage.inspection.files import read_file
from logcluster.storage.inspection.replayed_files import ReplayedFiles
from logcluster.storage.journal.layout import read_entries, salt_of
from logcluster.storage.log_flush import run_batched
from logcluster.testing.simulated_disk import SimulatedFile
from logcluster_sim.invariants.stored_log import StoredLogWalk

JOURNAL = "/data/journal"


class NothingSurvives(random.Random):
    def randrange(self, *_):
        return 0


def start(storage, journal_bytes=1 << 20):
    storage.open(journal_bytes=journal_bytes).space.measure()


def flush(storage):
    """Flush as a broker does; returns whether the journal took the bytes."""
    log = storage.log
    written = storage.manager.journal.write([SimpleNamespace(log=log)])
    if written.rejected:
        log.flush()
        return False
    written.sync()
    log.mark_flushed(*written.accepted[0][1:])
    return True


def write(storage, batches=1, **arguments):
    for _ in range(batches):
        storage.append(**arguments)
        flush(storage)


def checkpoint(storage):
    storage.log.high_watermark = storage.log.flushed_offset
    storage.log.flush()
    storage.manager.checkpoint()


def cut_power(storage):
    storage.disk.crash(power_loss=True, rng=NothingSurvives())


def assert_recovers(storage, expected, **arguments):
    cut_power(storage)
    start(storage, **arguments)
    assert not storage.manager.quarantined
    assert storage.read_all() == expected


def entries(storage):
    return [
        (f"{JOURNAL}/{name}", entry)
        for name in storage.disk.list(JOURNAL)
        if (salt := salt_of(name))
        for entry in read_entries(storage.disk.content(f"{JOURNAL}/{name}"), salt)
    ]


def fill(storage):
    storage.kill()
    start(storage)
    write(storage, 4)
    return storage


@pytest.fixture
def node(storage):
    """Four flushed batches of two records. The last three are durable only in the journal."""
    return fill(storage)


@pytest.mark.fails_without("journal-replay")
@pytest.mark.fails_without("journal-sync")
@pytest.mark.parametrize("journal_bytes", [1 << 20, 0])
def test_flushed_batches_survive_power_losses(node, journal_bytes):
    expected = node.read_all()
    assert expected not in node.disk.durable_content(node.log.files.segments.active.path)
    for _ in range(2):
        assert_recovers(node, expected, journal_bytes=journal_bytes)
    assert node.disk.exists(JOURNAL) == bool(journal_bytes)


@pytest.mark.fails_without("write-back-before-retiring")
def test_a_checkpoint_moves_the_entries_to_their_segments(node):
    checkpoint(node)
    assert (entries(node), node.manager.journal.size_bytes) == ([], 0)
    assert_recovers(node, node.read_all())


@pytest.mark.fails_without("fence-sync")
@pytest.mark.fails_without("fence-at-truncation")
def test_a_truncation_is_not_undone(node):
    node.log.truncate_to(4)
    assert_recovers(node, node.read_all())


@pytest.mark.parametrize("checkpoints", range(3))
def test_a_fence_covers_both_files_and_spares_later_entries(node, checkpoints):
    pending = node.manager.prepare_checkpoint()
    write(node, 2)
    node.log.truncate_to(4)
    write(node, 2, leader_epoch=1, size=20)
    for step in (pending.run, node.manager.checkpoint)[:checkpoints]:
        step()
    assert len(node.disk.list(JOURNAL)) == (2 if checkpoints == 2 else 3)
    assert_recovers(node, node.read_all())


@pytest.mark.fails_without("round-cut-count")
def test_a_round_that_a_truncation_overtakes_counts_for_nothing(node):
    node.append()
    written = node.manager.journal.write([node])
    node.log.truncate_to(8)
    node.append(leader_epoch=1)
    written.sync()
    node.log.mark_flushed(*written.accepted[0][1:])
    assert node.log.flushed_offset == 8


@pytest.mark.fails_without("journal-before-recreation")
@pytest.mark.parametrize("how", ["deleted", "quarantined", "restarted"])
def test_a_new_log_gets_nothing_of_its_predecessor(node, how):
    if how == "deleted":
        node.manager.delete(node.key)
    elif how == "restarted":
        node.log.truncate_fully_and_start_at(0)
    else:
        node.log.fail(CorruptLog("damaged"))
        node.manager.replace_quarantined(node.key)
    while how != "restarted" and node.manager.remembers("orders", node.key):
        node.manager.checkpoint()
    write(node)
    assert_recovers(node, node.read_all())


@pytest.mark.fails_without("journal-new-salt")
def test_entries_of_an_earlier_use_of_a_file_stay_void(node):
    node.log.truncate_to(2)
    checkpoint(node)
    node.disk.sync_dir(JOURNAL)
    assert_recovers(node, node.read_all())


def test_a_torn_write_does_not_revive_the_entry_that_it_overwrites(node):
    path, old = entries(node)[0]
    before = node.disk.content(path)
    node.log.truncate_to(2)
    for _ in range(2):
        checkpoint(node)
        write(node, 2, leader_epoch=1)
    path, _ = entries(node)[0]
    after, salt = node.disk.content(path), salt_of(path.rpartition("/")[2])
    for cut in old.extent:
        for torn in (after[:cut] + before[cut:], before[:cut] + after[cut:]):
            assert old not in read_entries(torn, salt)


def compact(storage):
    below_offset = storage.manager.stored_recovery_point(storage.log)
    policy = CompactionPolicy(min_cleanable_dirty_ratio=0.01)
    compaction = storage.log.compaction.begin(
        policy, storage.config, start_offset=0, below_offset=below_offset, now_ms=lambda: 10**12
    )
    while compaction is not None and compaction.next_turn is not Turn.ENDED:
        compaction.take_turn()


@pytest.mark.fails_without("retiring-before-checkpoint")
@pytest.mark.parametrize("error_number", [None, errno.EMFILE, errno.ENOSPC])
def test_no_entry_is_replayed_into_a_compacted_segment(node, error_number):
    checkpoint(node)  # the recovery point is now inside the first segment
    write(node, 8)
    if error_number:
        node.disk.fail_next("rename", error_number, path_contains=JOURNAL)
    checkpoint(node)
    before = node.read_all()
    compact(node)
    assert (node.read_all() == before) == bool(error_number)
    assert_recovers(node, node.read_all())


@pytest.mark.fails_without("rotation-before-checkpoint")
@pytest.mark.parametrize(
    "fault", [("open", errno.EMFILE), ("sync_dir", errno.ENFILE), ("rename", errno.ENOSPC), ("rename", errno.EDQUOT)]
)
def test_a_checkpoint_waits_for_descriptors_and_space(node, fault):
    node.disk.fail_next(*fault)
    points = []
    for _ in range(3):
        checkpoint(node)
        points.append(node.manager.stored_recovery_point(node.log))
        write(node)
    assert (points, node.failures) == ([0, 0, 12], [])
    assert_recovers(node, node.read_all())


def test_a_checkpoint_that_meets_a_closed_journal_is_not_written(node):
    node.log.high_watermark = 8
    pending = node.manager.prepare_checkpoint()
    node.manager.journal.close(clean=False)
    pending.run()
    assert node.manager.stored_recovery_point(node.log) == 0


@pytest.mark.fails_without("sync-of-deleted-logs")
@pytest.mark.fails_without("sync-of-deleted-segments")
@pytest.mark.parametrize("what", ["segment", "log"])
def test_a_deleted_file_does_not_return_without_its_entries(node, what):
    node.log.high_watermark = 8
    pending = node.manager.prepare_checkpoint()
    if what == "log":
        node.manager.delete(node.key)
        node.disk.fail_next("open", errno.ENOSPC, path_contains=".background")  # it would sync the directory too
    else:
        node.log.apply_retention(10**13, high_watermark=8, retention_ms=None, retention_bytes=0)
    pending.run()
    assert_recovers(node, b"")


@pytest.mark.fails_without("unjournaled-names")
def test_the_first_batch_of_a_segment_makes_its_name_durable(node):
    while node.log.segment_count == 1:
        write(node)
    assert_recovers(node, node.read_all())


@pytest.mark.fails_without("unjournaled-gap")
@pytest.mark.parametrize("gap_count", [1, 2])
@pytest.mark.usefixtures("_both_gap_formats")
def test_a_gap_is_recorded_before_it_counts(node, batch, gap_count):
    for number in range(gap_count):
        node.log.append(batch(node.log.log_end_offset) + batch(20 + 10 * number), allow_gap=True)
        flush(node)
    assert_recovers(node, node.read_all())


@pytest.mark.fails_without("unjournaled-transaction")
def test_the_first_transaction_is_recorded_before_it_counts(node):
    data = build_batch(
        [(1_000, None, b"v", [])], producer_id=7, producer_epoch=0, base_sequence=0, is_transactional=True
    )
    node.log.append(stamp(data, base_offset=8, leader_epoch=0))
    flush(node)
    cut_power(node)
    assert read_checked(node.disk, node.directory, PARTITION_METADATA_FILE).get("transactions_from") == 8


@pytest.mark.fails_without("entry-checksum")
@pytest.mark.parametrize("how", ["flip", "cut"])
def test_a_damaged_entry_is_not_written_over_an_intact_segment(node, how):
    expected = node.read_all()
    path, entry = entries(node)[1]
    if how == "flip":
        node.disk.flip_bit(path, 8 * entry.extent[-20])
    else:
        node.disk.cut_file(path, entry.extent[-20])
    node.kill()
    start(node)
    assert_recovers(node, expected)


def test_a_damaged_entry_ends_its_log_and_marks_it_torn(node):
    path, entry = entries(node)[1]
    node.disk.flip_bit(path, 8 * entry.extent[10])
    assert_recovers(node, node.read_all()[: entry.position])
    assert node.key in node.manager.torn.keys


@pytest.mark.fails_without("replay-sync")
@pytest.mark.parametrize("end", ["checkpoint", "shutdown", "crash"])
def test_a_quarantined_log_keeps_its_entries_for_the_recheck(node, end):
    expected = node.read_all()
    node.log.fail(CorruptLog("cannot read"))
    if end == "checkpoint":
        node.manager.checkpoint()
    elif end == "shutdown":
        assert node.manager.close(clean=True, broker_epoch=1)
        assert not node.disk.exists(JOURNAL)
    for _ in range(2):
        cut_power(node)
        start(node)
    look = node.manager.prepare_recheck(node.key)
    log = look.run()
    assert log is not None
    assert node.manager.readmit(look, log)
    assert node.read_all() == expected


@pytest.mark.fails_without("write-back-before-recheck")
def test_a_sync_that_fails_during_a_recheck_loses_no_entries(node):
    expected = node.read_all()
    node.log.fail(CorruptLog("cannot read"))
    node.disk.fail_next("sync", errno.EIO, path_contains=".log")
    with suppress(StorageFailure):
        node.manager.prepare_recheck(node.key).run()
    node.manager.checkpoint()
    cut_power(node)
    start(node)
    look = node.manager.prepare_recheck(node.key)
    log = look.run()
    assert log is not None
    assert node.manager.readmit(look, log)
    assert node.read_all() == expected


@pytest.mark.parametrize("removed_count", [0, 1, 2])
def test_a_missing_journal_file_marks_the_logs_as_torn(node, removed_count):
    cut_power(node)
    for name in node.disk.list(JOURNAL)[:removed_count]:
        node.disk.remove(f"{JOURNAL}/{name}")
    assert len(list(_check_journal(node.disk, "/data"))) == bool(removed_count)
    start(node)
    assert (node.key in node.manager.torn.keys) == bool(removed_count)


def test_verification_reports_a_damaged_entry(node):
    cut_power(node)
    path, entry = entries(node)[0]
    node.disk.flip_bit(path, 8 * entry.extent[-1])
    (finding,) = _check_journal(node.disk, "/data")
    assert finding.kind.is_damage and str(len(entry.extent)) in finding.problem


@pytest.mark.parametrize("is_lost", [False, True])
def test_a_segment_becomes_younger_only_if_the_replay_restores_records(node, is_lost):
    path, written_ms = node.log.files.segments.active.path, node.disk.now_ms()
    node.disk.crash(power_loss=is_lost, rng=NothingSurvives())
    node.disk.now_ms = lambda: written_ms + 1_000
    start(node)
    assert node.disk.modified_ms(path) == written_ms + 1_000 * is_lost


def test_an_inspection_ignores_entries_that_a_running_broker_has_voided(node):
    files, path = ReplayedFiles(node.disk), node.log.files.segments.active.path
    assert read_file(files, path) == node.disk.content(path)
    node.log.truncate_to(4)
    assert read_file(files, path) == node.read_all()


def test_the_simulator_counts_only_synced_and_unfenced_entries(node):
    def durable_batches():
        return len(list(iter(StoredLogWalk(node.disk, node.directory, durable=True).next, None)))

    node.append()
    written = node.manager.journal.write([node])
    assert durable_batches() == 4
    written.sync()
    assert durable_batches() == 5
    node.log.truncate_to(4)
    assert durable_batches() == 2


# -- full and failing disks --------------------------------------------------------------------------------------------


def test_a_full_journal_leaves_the_flush_to_the_log_until_the_next_checkpoint(node):
    node.kill()
    start(node, journal_bytes=2_000)
    taken = []
    for _ in range(3):
        node.append()
        taken.append(flush(node))
    assert (taken, node.manager.journal.needs_checkpoint) == ([True, True, False], True)
    checkpoint(node)
    node.append()
    assert flush(node)
    assert_recovers(node, node.read_all())


def test_a_write_without_space_leaves_the_flush_to_the_log(node):
    node.append()
    node.disk.fail_next("write", errno.ENOSPC, path_contains=JOURNAL)
    assert not flush(node)
    assert_recovers(node, node.read_all())


def test_a_truncation_is_refused_while_its_fence_has_no_space(node):
    node.disk.fail_next("open", errno.ENOSPC, path_contains=".fence")
    with pytest.raises(DiskFull):
        node.log.truncate_to(4)
    assert (node.log.log_end_offset, node.failures) == (8, [])
    node.log.truncate_to(4)
    assert_recovers(node, node.read_all())


@pytest.mark.parametrize("is_restart", [False, True])
def test_a_truncation_is_refused_on_a_disk_without_free_bytes(node, is_restart):
    expected = node.read_all()
    truncate = (
        partial(node.log.truncate_fully_and_start_at, 6, b"state") if is_restart else partial(node.log.truncate_to, 6)
    )
    node.disk.capacity_bytes = 1
    with pytest.raises(DiskFull):
        truncate()
    assert (node.read_all(), node.failures) == (expected, [])
    node.disk.capacity_bytes = None
    truncate()
    assert node.log.log_end_offset == 6
    assert_recovers(node, node.read_all())


def test_a_truncation_that_has_begun_is_not_refused(node, monkeypatch):
    truncation = node.log.begin_truncation(4)
    node.disk.fail_next("open", errno.EMFILE, path_contains="leader-epochs")
    for is_interrupted in (True, False):
        group = node.manager.prepare_truncations([truncation])
        group.run()
        group.end()
        assert (truncation.interruption is not None) == is_interrupted
        monkeypatch.setattr(node.disk, "free_bytes", lambda _: 1_000)
        node.manager.space.set_reserve(1 << 20)
    assert node.log.complete_truncation(truncation) == 4
    assert_recovers(node, node.read_all())


def test_a_broker_starts_without_space_for_a_journal(node):
    expected = node.read_all()
    cut_power(node)
    node.disk.fail_next("make_dir", errno.ENOSPC, path_contains=JOURNAL)
    start(node)
    assert (node.manager.journal, node.read_all()) == (None, expected)


@pytest.mark.parametrize(
    ("operation", "error_number", "path"),
    [("write", errno.ENOSPC, ".log"), ("sync", errno.EIO, ".log"), ("read", errno.EIO, JOURNAL)],
)
def test_a_failed_replay_keeps_the_journal(node, operation, error_number, path):
    expected = node.read_all()
    cut_power(node)
    node.disk.fail_next(operation, error_number, path_contains=path)
    with pytest.raises(StorageFailure):
        start(node)
    start(node)
    assert_recovers(node, expected)


@pytest.mark.parametrize("error_number", [errno.EIO, errno.ENOSPC])
@pytest.mark.parametrize("step", [checkpoint, lambda node: node.log.truncate_to(4)], ids=["retire", "fence"])
def test_a_failed_write_back_stops_the_directory_and_keeps_the_entries(node, step, error_number):
    expected = node.read_all()
    node.disk.fail_next("sync", error_number, path_contains=".log")
    with pytest.raises(StorageFailure):
        step(node)
    assert node.failures
    assert not node.manager.close(clean=True, broker_epoch=1)
    assert_recovers(node, expected)


class ObservedLock:
    """Sets `event` when a thread has to wait."""

    def __init__(self, event):
        self._lock, self._event = threading.Lock(), event

    def acquire(self):
        if not self._lock.acquire(blocking=False):
            self._event.set()
            self._lock.acquire()

    def release(self, *_):
        self._lock.release()

    __enter__, __exit__ = acquire, release


@pytest.mark.fails_without("write-error-of-a-fence")
@pytest.mark.fails_without("write-error-of-a-flush")
@pytest.mark.parametrize("rival", ["flush", "flush after a recheck", "fence", "close"])
def test_entries_stay_if_another_thread_has_received_the_write_error(storage, monkeypatch, rival):
    """Linux reports a write error to a new descriptor only if no sync has received it yet."""
    waits_or_ended = threading.Event()
    locks = SimpleNamespace(Lock=lambda: ObservedLock(waits_or_ended), RLock=threading.RLock)
    for module in ("log_files", "journal.writer"):
        monkeypatch.setattr(f"logcluster.storage.{module}.threading", locks)
    node = fill(storage)
    if rival == "flush after a recheck":
        node.log.fail(CorruptLog("cannot read"))
        look = node.manager.prepare_recheck(node.key)
        node.manager.readmit(look, look.run())
        write(node)
    expected, pending, sync = node.read_all(), node.manager.prepare_checkpoint(), SimulatedFile.sync

    def retire():
        with suppress(StorageFailure):
            pending.run()
        waits_or_ended.set()

    def fail_slowly(file):
        try:
            sync(file)
        except OSError:
            thread.start()
            waits_or_ended.wait()
            raise

    def report_slowly(error, fail=node.manager.fail):
        if rival == "fence" and threading.current_thread() is not thread:
            thread.join()
        return fail(error)

    monkeypatch.setattr(node.manager, "fail", report_slowly)
    thread, log = threading.Thread(target=retire), node.log
    monkeypatch.setattr(SimulatedFile, "sync", fail_slowly)
    node.append()
    node.disk.fail_next("sync", errno.EIO, path_contains=".log")
    steps = {"fence": lambda: log.truncate_to(8), "close": lambda: log.close(clean=True)}
    with pytest.raises(StorageFailure):
        steps.get(rival, lambda: run_batched([log.prepare_flush()]))()
    thread.join()
    assert_recovers(node, expected)


# -- a crash at every disk operation -----------------------------------------------------------------------------------


def crash_at(disk, number):
    operations = count()

    def before_change(*_):
        if next(operations) >= number:
            raise CrashNow("disk")

    disk.before_change = before_change


def recover(storage):
    cut_power(storage)
    start(storage)


STEPS = {
    "roll": lambda node: write(node, 8),
    "checkpoint": checkpoint,
    "truncation": lambda node: node.log.truncate_to(6),
    "recovery": recover,
    "shutdown": lambda node: node.manager.close(clean=True, broker_epoch=1),
}


@pytest.mark.fails_without("write-back-before-fence")
@pytest.mark.parametrize("step", STEPS)
def test_a_crash_at_any_disk_operation_leaves_the_log_as_before_or_after(storage, step):
    def prepared():
        node = fill(type(storage)())
        node.log.truncate_to(2)  # leaves void entries and their fence
        write(node, 3, size=200)
        return node

    finished = prepared()
    before = finished.read_all()
    STEPS[step](finished)
    recover(finished)
    shorter, longer = sorted([before, finished.read_all()], key=len)
    for number in count():
        for crash in ("kill", NothingSurvives(), random.Random(number), random.Random(-number - 100)):
            node = prepared()
            crash_at(node.disk, number)
            with suppress(CrashNow):
                STEPS[step](node)
                assert number > 5
                return
            node.disk.before_change = lambda *_: None
            node.disk.crash(power_loss=crash != "kill", rng=crash)
            start(node)
            assert not node.manager.quarantined
            found = node.read_all()
            assert found.startswith(shorter)
            assert longer.startswith(found)
            assert_recovers(node, found)


# -- truncations on a thread -------------------------------------------------------------------------------------------


def complete(storage, group):
    group.end()
    return [storage.manager.get(one.key).complete_truncation(one) for one in group.truncations]


@pytest.mark.fails_without("checkpoint-during-truncation")
@pytest.mark.parametrize("taken", range(3), ids=["before", "while it waits", "after the thread"])
@pytest.mark.parametrize("is_written_late", [False, True])
def test_no_checkpoint_promises_what_a_truncation_drops(node, taken, is_written_late):
    checkpoint(node)
    writes = []

    def take_at(step):
        if step == taken:
            writes.append(node.manager.prepare_checkpoint())
            if not is_written_late:
                writes.pop().run()

    take_at(0)
    group = node.manager.prepare_truncations([node.log.begin_truncation(4)])
    take_at(1)
    group.run()
    take_at(2)
    assert complete(node, group) == [4]
    for pending in writes:
        pending.run()
    assert node.manager.stored_recovery_point(node.log) == 4
    assert_recovers(node, node.read_all())


@pytest.mark.parametrize("before_count", range(3))
@pytest.mark.parametrize("after_count", range(3))
def test_a_fence_outlives_its_entries_whenever_the_journal_rotates(node, before_count, after_count):
    group = node.manager.prepare_truncations([node.log.begin_truncation(4)])
    for _ in range(before_count):
        node.manager.checkpoint()
    group.run()
    for _ in range(after_count):
        node.manager.checkpoint()
    complete(node, group)
    write(node, 3, leader_epoch=1, size=20)
    assert_recovers(node, node.read_all())


def test_truncations_share_the_syncs_of_the_directory(node, batch):
    logs = [node.manager.get_or_create(TopicPartition("other", index), b"o" * 16) for index in range(20)]
    for log in logs:
        log.append(batch(0) + batch(2))
        log.high_watermark = log.flush()
    node.manager.checkpoint()
    for log in logs:
        log.append(batch(4))
    node.manager.journal.write([SimpleNamespace(log=log) for log in logs]).sync()
    group = node.manager.prepare_truncations([log.begin_truncation(2) for log in logs])
    synced = []
    node.disk.before_sync = synced.append
    group.run()
    assert complete(node, group) == [2] * 20
    assert [path for path in synced if "/other-" not in path] == ["/data/checkpoint.json.tmp", "/data", JOURNAL]
    recover(node)
    assert [node.manager.get(log.topic_id_partition).log_end_offset for log in logs] == [2] * 20


def test_files_that_a_thread_has_cut_are_neither_damaged_nor_changed(node):
    write(node, 20)
    checkpoint(node)
    log = node.log
    log.advance_log_start(20)
    group = node.manager.prepare_truncations([log.begin_truncation(22)])
    group.run()
    node.disk.before_change = lambda *change: pytest.fail(f"{change} during a truncation")
    for read in (lambda: log.read(30, size_bytes_max=1, end_offset=48), lambda: list(log.headers_from(30))):
        with pytest.raises(OffsetNotAvailable):
            read()
    compact(node)
    assert log.close_hidden_segments(48) is None
    assert log.apply_retention(10**13, high_watermark=48, retention_ms=None, retention_bytes=0) == []
    assert (complete(node, group), log.failure) == ([22], None)


@pytest.mark.parametrize("operation", ["open", "sync_dir"])
@pytest.mark.parametrize("is_restart", [False, True])
def test_a_truncation_continues_wherever_it_found_no_descriptor(storage, operation, is_restart):
    for number in count():
        node = fill(type(storage)())
        write(node, 12)
        checkpoint(node)
        write(node)
        expected = b"" if is_restart else node.log.read(0, size_bytes_max=1 << 20, end_offset=6).data
        truncation = node.log.begin_restart(6, b"producers") if is_restart else node.log.begin_truncation(6)
        calls = count()

        def check_fault(name, path, calls=calls, number=number):
            if name == operation and next(calls) == number:
                raise OSError(errno.EMFILE, "too many open files", path)

        node.disk.check_fault = check_fault
        for attempt in count():  # noqa: B007 - it is used below
            group = node.manager.prepare_truncations([truncation])
            group.run()
            group.end()
            if truncation.interruption is None:
                break
        del node.disk.check_fault
        assert node.log.complete_truncation(truncation) == 6
        node.log.check()
        assert_recovers(node, expected)
        assert (node.log.log_end_offset, node.failures) == (6, [])
        if not attempt:
            assert number >= 3, "the checkpoint, the journal and the log each have a step"
            return
