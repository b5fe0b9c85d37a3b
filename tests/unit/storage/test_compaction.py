"""Key compaction of one log: what stays, what files become, and what it must not do to anybody else."""

from __future__ import annotations

import errno
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

from logcluster.core.compaction.plan import CompactionPolicy
from logcluster.core.replication.producer_state import ProducerStates
from logcluster.model.errors import CorruptLog
from logcluster.record.batch import decode_records, iterate_headers, stamp
from logcluster.record.builder import build_batch
from logcluster.record.compression import Compression
from logcluster.record.control import ControlType, build_control_batch
from logcluster.runtime.failpoints import CrashNow, install
from logcluster.storage import log_files
from logcluster.storage.checkpoints import BOOT_FILE, write_checked
from logcluster.storage.compaction import CompactionPass, Turn
from logcluster.storage.inspection.log_check import Checkpoints, check_log
from logcluster.storage.log_read import read_segments
from logcluster.storage.segment import Segment

ALWAYS = CompactionPolicy(min_cleanable_dirty_ratio=0.0)


class Compacted:
    """A log of single records, compacted on demand."""

    def __init__(self, storage: Any) -> None:
        self.storage = storage
        self.now_ms = 1_700_000_000_000

    @property
    def log(self) -> Any:
        return self.storage.log

    def append(self, key: bytes | None, value: bytes | None = b"v" * 400, **producer: Any) -> int:
        offset: int = self.log.log_end_offset
        data = build_batch([(self.now_ms, key, value, [])], **producer)
        self.log.append(stamp(data, base_offset=offset, leader_epoch=0))
        return offset

    def fill(self, count: int = 30, *, keys: int = 3) -> None:
        for number in range(count):
            self.append(b"key-%d" % (number % keys))

    def begin(self, policy: CompactionPolicy = ALWAYS, **arguments: Any) -> CompactionPass | None:
        self.log.high_watermark = self.log.flush()
        self.storage.manager.checkpoint()
        below = arguments.pop("below_offset", self.log.recovery_point)
        result: CompactionPass | None = self.log.compaction.begin(
            policy,
            self.storage.config,
            start_offset=self.log.log_start_offset,
            below_offset=below,
            now_ms=lambda: self.now_ms,
            **arguments,
        )
        return result

    def compact(self, policy: CompactionPolicy = ALWAYS, **arguments: Any) -> CompactionPass:
        compaction = self.begin(policy, **arguments)
        assert compaction is not None
        assert compaction.run().is_complete
        self.log.check()
        return compaction

    def records(self) -> list[tuple[int, bytes | None]]:
        data = self.storage.read_all()
        batches = [data[position : position + header.size_bytes] for position, header in iterate_headers(data)]
        return [(record.offset, record.key) for batch in batches for record in decode_records(batch)]


@pytest.fixture
def compacted(storage: Any) -> Compacted:
    return Compacted(storage)


@pytest.fixture(autouse=True)
def nothing_stays_installed() -> Iterator[None]:
    yield
    install(None)


def test_the_newest_record_of_each_key_stays_at_its_offset(compacted: Compacted) -> None:
    compacted.fill(40)
    end = compacted.compact().progress.end_offset
    newest = [(end - 3 + number, b"key-%d" % ((end - 3 + number) % 3)) for number in range(3)]
    assert compacted.records()[:3] == newest
    assert compacted.records()[3:] == [(offset, b"key-%d" % (offset % 3)) for offset in range(end, 40)]
    assert compacted.log.log_start_offset == 0


def test_what_is_active_or_not_below_the_bound_is_not_touched(compacted: Compacted) -> None:
    compacted.fill(40)
    segments = compacted.log._segments.segments
    compaction = compacted.compact(below_offset=segments[2].next_offset)
    assert compaction.progress.end_offset == segments[1].next_offset
    assert compacted.log._segments.segments[-2:] == segments[-2:]
    assert compacted.begin(below_offset=segments[2].next_offset) is None, "nothing is dirty any more"


def test_a_compacted_log_opens_after_every_kind_of_end(compacted: Compacted) -> None:
    compacted.fill(40)
    compacted.compact()
    expected = compacted.records()
    assert compacted.storage.manager.close(clean=True, broker_epoch=3)
    compacted.storage.open()
    assert compacted.records() == expected
    compacted.storage.kill()
    compacted.storage.open()
    assert compacted.records() == expected
    compacted.storage.lose_power()
    compacted.storage.open()
    assert compacted.records() == expected


def test_small_neighbours_become_one_segment(compacted: Compacted) -> None:
    compacted.fill(80)
    compacted.compact()
    count = compacted.log.segment_count
    compacted.fill(20)
    compacted.compact()
    assert compacted.log.segment_count < count
    assert len(compacted.storage.segments()) == compacted.log.segment_count
    assert not [name for name in compacted.storage.disk.list(compacted.storage.directory) if name == "merge.json"]


def test_a_tombstone_stays_for_its_grace_and_then_goes(compacted: Compacted) -> None:
    policy = CompactionPolicy(min_cleanable_dirty_ratio=0.0, delete_retention_ms=16_000)
    compacted.append(b"gone")
    tombstone = compacted.append(b"gone", None)
    compacted.fill()
    compacted.compact(policy)
    assert (tombstone, b"gone") in compacted.records()
    assert (tombstone - 1, b"gone") not in compacted.records()
    compacted.now_ms += 15_999
    compacted.fill()
    compacted.compact(policy)
    assert (tombstone, b"gone") in compacted.records()
    compacted.now_ms += 1_001
    compacted.fill()
    compacted.compact(policy)
    assert (tombstone, b"gone") not in compacted.records()


def test_the_grace_of_tombstones_outlives_a_restart(compacted: Compacted) -> None:
    policy = CompactionPolicy(min_cleanable_dirty_ratio=0.0, delete_retention_ms=16_000)
    tombstone = compacted.append(b"gone", None)
    compacted.fill()
    compacted.compact(policy)
    compacted.storage.kill()
    compacted.storage.open()
    compacted.now_ms += 17_000
    compacted.fill()
    compacted.compact(policy)
    assert (tombstone, b"gone") not in compacted.records()


def test_deleted_records_are_not_kept_by_joining_their_segment_with_others(compacted: Compacted) -> None:
    """Otherwise retention, which removes whole segments, would never come to them."""
    for number in range(6):
        compacted.append(b"deleted-%d" % number)
    compacted.fill(40)
    compacted.log.high_watermark = compacted.log.flush()
    compacted.log.advance_log_start(6)
    compacted.compact()
    content = compacted.storage.disk.content(compacted.log._segments.segments[0].path)
    assert b"deleted-" not in content
    assert {key for _, key in compacted.records()} == {b"key-0", b"key-1", b"key-2"}


def test_records_without_a_key_stay(compacted: Compacted) -> None:
    offsets = [compacted.append(None) for _ in range(20)]
    compacted.fill()
    compacted.compact()
    assert [offset for offset, key in compacted.records() if key is None] == offsets


def end_transaction(compacted: Compacted, outcome: ControlType, *, producer_epoch: int, first_offset: int) -> int:
    """Write the marker of producer 5; returns its offset."""
    offset: int = compacted.log.log_end_offset
    compacted.log.append(
        build_control_batch(
            outcome,
            producer_id=5,
            producer_epoch=producer_epoch,
            coordinator_epoch=0,
            timestamp_ms=compacted.now_ms,
            base_offset=offset,
            leader_epoch=0,
            first_offset=first_offset,
            stable_offset=offset + 1,
        )
    )
    return offset


@pytest.mark.parametrize("outcome", list(ControlType))
def test_records_of_a_transaction_replace_others_if_it_was_committed(
    compacted: Compacted, outcome: ControlType
) -> None:
    first = compacted.append(b"a")
    producer = {"producer_id": 5, "producer_epoch": 0, "base_sequence": 0, "is_transactional": True}
    inside = compacted.append(b"a", b"value", **producer)
    other = compacted.append(b"b", b"value", **{**producer, "base_sequence": 1})
    deleted = compacted.append(b"key-0", None, **{**producer, "base_sequence": 2})
    marker = end_transaction(compacted, outcome, producer_epoch=1, first_offset=inside)
    for _ in range(2):
        compacted.fill()
        compacted.compact(CompactionPolicy(min_cleanable_dirty_ratio=0.0, delete_retention_ms=0))
        left = {offset for offset, _ in compacted.records()} & {first, inside, other, deleted, marker}
        assert left == ({first, marker} if outcome is ControlType.ABORT else {inside, other, marker})
    assert len(compacted.log.transactions.find(0, marker)) == (outcome is ControlType.ABORT)


def test_of_committed_transactions_the_last_marker_stays(compacted: Compacted) -> None:
    producer = {"producer_id": 5, "base_sequence": 0, "is_transactional": True}
    markers = []
    for number, outcome in enumerate([ControlType.COMMIT, ControlType.ABORT] + [ControlType.COMMIT] * 5):
        first = compacted.append(b"a", b"v", **producer, producer_epoch=number)
        markers.append(end_transaction(compacted, outcome, producer_epoch=number + 1, first_offset=first))
    compacted.fill()
    compacted.compact(needed_batches=[markers[3]])
    assert {offset for offset, _ in compacted.records()} & {*markers} == {markers[1], markers[3], markers[-1]}
    compacted.fill()
    compacted.compact()
    assert markers[-1] in {offset for offset, _ in compacted.records()}, "none has come since"


def test_a_pass_that_begins_behind_an_aborted_transaction_keeps_the_next_one(compacted: Compacted) -> None:
    """Both are in one segment, and the pass before had no room for more keys."""
    producer = {"producer_id": 5, "producer_epoch": 0, "base_sequence": 0, "is_transactional": True}
    aborted = compacted.append(b"a", b"aborted", **producer)
    marker = end_transaction(compacted, ControlType.ABORT, producer_epoch=1, first_offset=aborted)
    for number in range(3):
        compacted.append(b"other-%d" % number, b"")
    committed = compacted.append(b"a", b"committed", **{**producer, "producer_epoch": 1})
    end_transaction(compacted, ControlType.COMMIT, producer_epoch=2, first_offset=committed)
    compacted.fill()
    first_pass = compacted.compact(key_map_bytes_max=30)
    assert marker < first_pass.progress.end_offset <= committed
    compacted.compact()
    left = {offset for offset, _ in compacted.records()}
    assert committed in left and aborted not in left


def test_a_retry_is_recognised_when_the_producer_state_comes_from_a_compacted_log(compacted: Compacted) -> None:
    remembered = ProducerStates()
    for number in range(40):
        producer = {"producer_id": 5 + number % 2, "producer_epoch": 0, "base_sequence": number // 2}
        offset = compacted.append(b"key", **producer)
        remembered.record(*producer.values(), base_offset=offset, last_offset=offset, timestamp_ms=0, now_ms=0)
    needed = [batch.base_offset for producer in (5, 6) for batch in remembered.get(producer).batches]  # type: ignore[union-attr]
    compacted.fill()
    compacted.compact(needed_batches=needed)
    rebuilt = ProducerStates()
    for header in compacted.log.headers_from(0):
        if header.has_producer:
            rebuilt.record(
                header.producer_id,
                header.producer_epoch,
                header.base_sequence,
                base_offset=header.base_offset,
                last_offset=header.last_offset,
                timestamp_ms=0,
                now_ms=0,
            )
    for producer_id in (5, 6):
        assert rebuilt.get(producer_id).batches == remembered.get(producer_id).batches  # type: ignore[union-attr]


@pytest.mark.parametrize("codec", list(Compression))
def test_compressed_batches_lose_single_records(compacted: Compacted, codec: Compression) -> None:
    log = compacted.log
    records = [(compacted.now_ms + number, b"key-%d" % number, b"value " * 30, []) for number in range(6)]
    log.append(stamp(build_batch(records, compression=codec), base_offset=0, leader_epoch=0))
    for number in (1, 3, 4):
        compacted.append(b"key-%d" % number)
    compacted.fill(20, keys=1)
    compacted.compact()
    data = log.read(0, size_bytes_max=1, end_offset=log.log_end_offset).data
    assert [(record.offset, record.timestamp, record.key, record.value) for record in decode_records(data)] == [
        (number, *records[number][:3]) for number in (2, 5)
    ]


def test_a_log_larger_than_the_key_map_is_compacted_part_by_part(compacted: Compacted) -> None:
    for number in range(400):
        compacted.append(b"%d" % (number % 200), b"v" * 20)
    passes = 0
    while (compaction := compacted.begin(key_map_bytes_max=26 * 50)) is not None:
        assert compaction.run().is_complete
        passes += 1
    assert passes > 2
    closed = compacted.log._segments.segments[-1].base_offset
    keys = [key for offset, key in compacted.records() if offset < closed]
    assert len(keys) == len(set(keys)) == min(closed, 200)


def test_a_reader_that_holds_the_old_segments_reads_on(compacted: Compacted) -> None:
    """Headers are read one by one, over several turns of a pass, as after a start."""
    compacted.fill(40)
    headers = compacted.log.headers_from(0)
    seen = [next(headers).base_offset]
    compacted.compact()
    compacted.fill(20)
    compacted.compact()
    seen += [header.base_offset for header in headers]
    assert seen == sorted(seen)
    assert {offset for offset, _ in compacted.records()} - set(range(40, 60)) <= set(seen)
    assert compacted.log.failure is None


def test_a_log_that_is_cut_meanwhile_gives_the_pass_up(compacted: Compacted) -> None:
    compacted.fill(40)
    compaction = compacted.begin()
    assert compaction is not None
    while compaction.next_turn is not Turn.OWNER:
        compaction.take_turn()
    compacted.log.truncate_to(5)
    compaction.take_turn()
    assert compaction.next_turn is Turn.ENDED
    assert not compaction.progress.is_complete
    assert [offset for offset, _ in compacted.records()] == list(range(5))
    assert not [name for name in compacted.storage.disk.list(compacted.storage.directory) if name.endswith(".tmp")]


def test_a_cut_below_what_is_compacted_makes_that_dirty_again(compacted: Compacted) -> None:
    compacted.fill(40)
    compacted.compact()
    compacted.log.truncate_to(20)
    compacted.storage.kill()
    compacted.storage.open()
    compacted.fill(40, keys=2)
    end = compacted.compact().progress.end_offset
    keys = [key for offset, key in compacted.records() if offset < end]
    assert len(keys) == len(set(keys))


def test_a_full_disk_ends_the_pass_and_nothing_else(compacted: Compacted) -> None:
    compacted.fill(40)
    compaction = compacted.begin()
    assert compaction is not None
    compacted.storage.disk.fail_next("write", errno.ENOSPC, path_contains=".log.tmp")
    assert not compaction.run().is_complete
    assert len(compacted.records()) == 40
    assert compacted.log.failure is None
    assert not [name for name in compacted.storage.disk.list(compacted.storage.directory) if name.endswith(".tmp")]
    compacted.compact()


def test_a_segment_that_retention_removes_first_gives_the_pass_up(compacted: Compacted) -> None:
    compacted.fill(40)
    compaction = compacted.begin()
    assert compaction is not None
    segment = compacted.log._segments.segments[1]
    compacted.storage.disk.rename(segment.path, segment.path + ".deleted")  # between a look and an open
    assert not compaction.run().is_complete
    assert compacted.log.failure is None
    assert compacted.storage.failures == []


def test_a_segment_that_retention_removes_before_the_swap_gives_the_pass_up(compacted: Compacted) -> None:
    compacted.fill(40)
    compaction = compacted.begin()
    assert compaction is not None

    def remove(hit: str) -> None:
        if hit == "storage.compaction.before_prepare_swap" and compacted.log.log_start_offset == 0:
            compacted.log.apply_retention(0, high_watermark=40, retention_ms=None, retention_bytes=6_000)

    install(remove)
    assert not compaction.run().is_complete
    assert compacted.log.log_start_offset > 0
    assert compacted.log.failure is None
    assert compacted.storage.failures == []
    compacted.log.check()


def test_too_many_open_files_are_no_failure_of_the_disk(compacted: Compacted) -> None:
    compacted.fill(40)
    for path in (".log", ".log.tmp"):
        compaction = compacted.begin()
        assert compaction is not None
        compacted.storage.disk.fail_next("open", errno.EMFILE, path_contains=path)
        assert not compaction.run().is_complete
        assert compacted.log.failure is None
    compacted.storage.disk.forget_failures()
    compacted.compact()


def test_a_segment_that_cannot_be_read_sets_its_replica_aside_and_no_other(compacted: Compacted) -> None:
    compacted.fill(40)
    compaction = compacted.begin()
    assert compaction is not None
    compacted.storage.disk.fail_next("read", errno.EIO, path_contains=".log")
    with pytest.raises(CorruptLog, match="cannot read"):
        compaction.run()
    assert compacted.storage.quarantines
    assert compacted.storage.failures == []


def test_damage_that_a_pass_meets_sets_the_replica_aside(compacted: Compacted) -> None:
    compacted.fill(40)
    compaction = compacted.begin()
    assert compaction is not None
    compacted.storage.flip(200)
    with pytest.raises(CorruptLog):
        compaction.run()
    assert compacted.storage.quarantines
    assert compacted.storage.failures == []


def shift_last_batch(compacted: Compacted, shift: int) -> int:
    """Change the base offset, which no checksum covers, of the last batch of a compacted segment, and return it."""
    compacted.fill(40, keys=1)
    compacted.compact()
    compacted.fill(40, keys=1)
    segment = compacted.log._segments.segments[0]
    with closing(segment.open_for_read()) as file:
        *_, (position, header) = segment.scan(file)
    assert header.base_offset > segment.base_offset + 1, "there is a gap to move into"
    with closing(compacted.storage.disk.open(segment.path)) as file:
        file.write_at(position, (header.base_offset + shift).to_bytes(8, "big"))
    return header.base_offset


@pytest.mark.parametrize("shift", [-1, 1, 2**35])
def test_a_pass_notices_a_last_batch_with_a_wrong_offset(compacted: Compacted, shift: int) -> None:
    shift_last_batch(compacted, shift)
    with pytest.raises(CorruptLog):
        compacted.compact()


@pytest.mark.parametrize("shift", [1, 2**35])
@pytest.mark.parametrize("reader", ["first", "later", "scan"])
def test_readers_notice_a_batch_beyond_its_compacted_segment(compacted: Compacted, shift: int, reader: str) -> None:
    offset = shift_last_batch(compacted, shift)
    log, segments = compacted.log, compacted.log._segments.segments
    with pytest.raises(CorruptLog, match="follows a gap, but gaps end before"):
        if reader == "scan":
            segments[0].find_batch(offset, log.leader_epochs)
        else:
            start = offset if reader == "first" else 0
            read_segments(segments, start, size_bytes_max=2**20, end_offset=2**40, epochs=log.leader_epochs)


def test_segments_age_by_their_last_write_after_a_pass(compacted: Compacted) -> None:
    compacted.fill(40)
    before = compacted.log._segments.segments[0].last_write_ms
    compacted.storage.disk.now_ms = lambda: before + 1_000_000
    compacted.compact()
    assert compacted.log._segments.segments[0].last_write_ms == before


def test_a_cut_while_merged_segments_are_still_there_leaves_their_names_free(compacted: Compacted) -> None:
    """The next segment begins where one of them did."""
    for number in range(12):  # three that stay in the first segment, four in the second
        compacted.append(b"key-0" if 3 <= number < 8 else b"abcdefghijkl"[number : number + 1] * 5)
    compacted.fill(60, keys=1)
    compacted.compact()
    second = compacted.log._segments.segments[1].base_offset
    compacted.fill(10, keys=1)
    compaction = compacted.begin()
    assert compaction is not None
    while f"{second:020d}.log" in compacted.storage.segments() and second in bases(compacted):
        compaction.take_turn()
    assert f"{second:020d}.log" in compacted.storage.segments()
    compacted.log.truncate_to(3)
    for _ in range(8):
        compacted.append(b"key-1")  # as large as those before, which would fit behind it
    assert second in bases(compacted)
    compacted.log.flush()
    compacted.storage.lose_power()
    compacted.storage.open()
    assert [offset for offset, _ in compacted.records()] == list(range(11))


def bases(compacted: Compacted) -> list[int]:
    return [segment.base_offset for segment in compacted.log._segments.segments]


def settled_without_index(compacted: Compacted) -> list[Segment]:
    """The segments whose index the scrub would report as damaged."""
    storage = compacted.storage
    return [
        segment
        for segment in compacted.log.files.settled_segments()
        if Segment.load(storage.disk, storage.directory, segment.base_offset) is None
    ]


@pytest.mark.parametrize("keys", [3, 1_000])
def test_every_settled_segment_has_an_index_after_each_turn(compacted: Compacted, keys: int) -> None:
    compacted.fill(40, keys=keys)
    compaction = compacted.begin()
    assert compaction is not None
    while compaction.next_turn is not Turn.ENDED:
        compaction.take_turn()
        assert settled_without_index(compacted) == []
    assert len(compacted.log.files.settled_segments()) == compacted.log.segment_count - 1


def test_a_segment_keeps_its_index_when_a_replacement_of_the_same_size_is_given_up(compacted: Compacted) -> None:
    compacted.fill(40, keys=1_000)
    compaction = compacted.begin()
    assert compaction is not None
    while compaction.next_turn is not Turn.OWNER:
        compaction.take_turn()
    compacted.append(b"uncommitted")
    compacted.log.truncate_to(40)
    assert not compaction.run().is_complete
    assert settled_without_index(compacted) == []
    assert compacted.log.files.settled_segments()


@pytest.mark.parametrize("seed", range(8))
def test_no_index_is_taken_for_that_of_a_compacted_segment_of_the_same_size(compacted: Compacted, seed: int) -> None:
    """Compressed batches may lose records and have the same size afterwards."""
    compacted.fill(40)
    compacted.log.flush()
    files, disk = compacted.log.files, compacted.storage.disk
    old = compacted.log._segments.segments[0]
    disk.open(old.index_path).sync()  # as the operating system does sooner or later
    new, temporary, file = files.create_beside(old.base_offset)
    file.write_at(0, b"." * old.size_bytes)
    new.size_bytes = old.size_bytes
    files.prepare_swap([old], new, temporary)
    compacted.storage.lose_power(seed)
    assert not disk.exists(old.index_path)


@pytest.mark.parametrize("power_loss", [False, True])
@pytest.mark.parametrize(
    "name",
    [
        "storage.compaction.after_rename",
        "storage.compaction.after_sync_dir",
        "storage.segment.mark_deleted.after_rename",
    ],
)
def test_a_merge_that_a_crash_interrupts_is_finished_or_undone(
    compacted: Compacted, name: str, power_loss: bool
) -> None:
    compacted.fill(80)
    compacted.compact()
    compacted.fill(20)
    expected = {key for _, key in compacted.records()}
    is_merging = False

    def crash(hit: str) -> None:
        nonlocal is_merging
        is_merging = is_merging or hit == "storage.compaction.before_merge_note"
        if is_merging and hit == name:
            raise CrashNow(hit)

    compaction = compacted.begin()
    assert compaction is not None
    install(crash)
    with pytest.raises(CrashNow):
        compaction.run()
    install(None)
    compacted.storage.lose_power() if power_loss else compacted.storage.kill()
    compacted.storage.open()
    assert not compacted.storage.manager.quarantined
    assert {key for _, key in compacted.records()} == expected
    compacted.log.check()
    compacted.compact()


def test_memory_serves_nothing_that_compaction_removed_at_any_turn(compacted: Compacted) -> None:
    compacted.fill(40)
    log, compaction = compacted.log, compacted.begin()
    assert compaction is not None
    while compaction.next_turn is not Turn.ENDED:
        compaction.take_turn()
        for offset in range(40):
            cached = log.read_tail(offset, size_bytes_max=1, end_offset=40)
            assert cached is None or cached.data == log.read(offset, size_bytes_max=1, end_offset=40).data
    assert compaction.progress.removed_records
    assert log.read_tail(compaction.progress.end_offset, size_bytes_max=1, end_offset=40) is not None


def raise_offset(storage: Any, segment: Any, shift: int, *, number: int = -1) -> None:
    with closing(segment.open_for_read()) as file:
        position, header = list(segment.scan(file))[number]
    with closing(storage.disk.open(segment.path)) as file:
        file.write_at(position, (header.base_offset + shift).to_bytes(8, "big"))
        file.sync()


@pytest.mark.fails_without("gaps-marker-truncated")
@pytest.mark.fails_without("gaps-recovery-limit")
@pytest.mark.parametrize("shift", [1, 2**35])
@pytest.mark.parametrize("history", ["compacted", "replicated", "truncated", "emptied", "upgraded"])
def test_recovery_notices_a_raised_offset_in_the_last_batch(compacted, batch, history, shift):
    storage = compacted.storage
    compacted.fill(40)
    compacted.compact()
    if history == "replicated":
        compacted.log.append(batch(50) + batch(60), allow_gap=True)
    elif history == "truncated":
        compacted.log.append(batch(50), allow_gap=True)
        compacted.log.truncate_to(39)
    elif history == "emptied":
        compacted.log.truncate_fully_and_start_at(0)
        compacted.fill(2)
    elif history == "upgraded":
        storage.kill()
        storage.disk.remove(gap_marker(storage))
        storage.open()
    compacted.log.flush()
    raise_offset(storage, compacted.log._segments.active, shift)
    storage.kill()
    assert [finding.kind for finding in findings(storage)] == ["damaged_records"]
    assert storage.open().quarantined


@pytest.mark.parametrize("is_checkpointed", [False, True])
def test_recovery_does_not_cut_the_batch_that_a_raised_one_overlaps(storage, batch, is_checkpointed):
    storage.log.append(batch(10) + batch(12) + batch(14), allow_gap=True)
    storage.log.high_watermark = storage.log.flush()
    if is_checkpointed:
        storage.manager.checkpoint()
    raise_offset(storage, storage.log._segments.active, 1, number=1)
    storage.kill()
    assert storage.open().quarantined


@pytest.mark.fails_without("gap-needs-filler")
@pytest.mark.fails_without("overlap-is-damage")
@pytest.mark.parametrize("size_bytes_max", [1, 2**20])
@pytest.mark.parametrize("value_size_bytes", [10, 2**21])
@pytest.mark.parametrize("end_offset", [13, 14])
@pytest.mark.usefixtures("_both_gap_formats")
def test_no_reader_gets_a_batch_that_overlaps_the_next(storage, size_bytes_max, value_size_bytes, end_offset):
    values = {10: b"", 11: bytes(value_size_bytes), 12: b"", 13: b""}
    batches = [stamp(build_batch([(1, b"k", values[at], [])]), base_offset=at, leader_epoch=0) for at in values]
    storage.log.append(b"".join(batches), allow_gap=True)
    segment, epochs = storage.log._segments.active, storage.log.leader_epochs
    raise_offset(storage, segment, 1, number=1)
    with pytest.raises(CorruptLog, match="overlaps the next batch"):
        segment.find_batch(11, epochs)
    for offset in (10, 11):
        with pytest.raises(CorruptLog):
            while offset < end_offset:
                read = read_segments(
                    [segment], offset, size_bytes_max=size_bytes_max, end_offset=end_offset, epochs=epochs
                )
                assert read.data == batches[0]
                offset = read.next_offset


STARTS = [3, 5, 7, 12, 14, 19, 21, 23, 25, 27, 29, 31, 34, 36]
"""Of batches with two records each, in several segments."""
MOVES_ONTO_OTHER_RECORDS = [
    (number, shift)
    for number, start in enumerate(STARTS)
    for shift in (-2, -1, 1, 2, 4, 2**35)
    if not [-2, *STARTS][number] + 2 <= start + shift <= [*STARTS, STARTS[-1] + 2][number + 1] - 2
]


@pytest.mark.parametrize("stop", ["none", "clean", "kill", "lose_power"])
@pytest.mark.parametrize(("number", "shift"), MOVES_ONTO_OTHER_RECORDS)
def test_a_batch_that_moved_onto_other_records_is_never_served(storage, batch, number, shift, stop):
    batches = [batch(start) for start in STARTS]
    for data in batches:
        storage.log.append(data, allow_gap=True)
    storage.log.high_watermark = storage.log.flush()
    storage.manager.checkpoint()
    segment = next(one for one in storage.log._segments.segments if one.next_offset > STARTS[number])
    raise_offset(storage, segment, shift, number=number - sum(start < segment.base_offset for start in STARTS))
    if stop == "clean":
        storage.manager.close(clean=True, broker_epoch=1)
    elif stop != "none":
        getattr(storage, stop)()
    if stop != "none" and storage.open().quarantined:
        return
    log, offset = storage.log, 0
    log.append(batch(STARTS[-1] + 2))
    with pytest.raises(CorruptLog):
        for data in batches:
            read = read_segments(
                log._segments.segments, offset, size_bytes_max=1, end_offset=99, epochs=log.leader_epochs
            )
            assert read.data == data
            offset = read.next_offset


@pytest.mark.fails_without("closed-segment-limit")
@pytest.mark.usefixtures("_both_gap_formats")
def test_recovery_notices_a_closed_segment_that_overlaps_the_next(storage, batch):
    for offset in range(10, 300, 10):
        storage.log.append(batch(offset), allow_gap=True)
    storage.log.flush()
    first = storage.log._segments.segments[0]
    raise_offset(storage, first, 1)
    storage.disk.remove(first.index_path)
    storage.lose_power()
    storage.open()
    assert storage.log.log_end_offset == first.next_offset - 10, "the damaged batch is cut, and fetched again"


@pytest.mark.fails_without("gaps-marker-sync")
@pytest.mark.parametrize("crash", ["kill", "lose_power"])
@pytest.mark.usefixtures("_both_gap_formats")
def test_a_log_that_ends_after_a_gap_is_recovered_whole(compacted, batch, crash):
    storage = compacted.storage
    compacted.fill(40)
    compacted.compact()
    for offset in range(50, 130, 10):
        compacted.log.append(batch(offset), allow_gap=True)
        expected = storage.read_all()
        if crash == "kill":
            storage.kill()
        else:
            compacted.log.flush()
            storage.lose_power(seed=offset)
        assert not storage.open().quarantined
        assert storage.read_all() == expected


@pytest.mark.usefixtures("_both_gap_formats")
def test_a_kill_before_the_first_gap_is_flushed_is_not_damage(storage, batch):
    storage.log.append(batch(0))
    storage.log.flush()
    storage.log.append(batch(10) + batch(20), allow_gap=True)
    expected = storage.read_all() + batch(22)
    storage.kill()
    assert not findings(storage)
    assert not storage.open().quarantined
    storage.log.append(batch(22))
    storage.log.flush()
    storage.lose_power()
    storage.disk.remove(gap_marker(storage))
    storage.open()
    assert storage.read_all() == expected, "the partition's metadata has caught up"


@pytest.mark.usefixtures("_both_gap_formats")
def test_a_gap_marker_that_an_older_release_did_not_move_is_ignored(compacted, batch):
    storage = compacted.storage
    compacted.fill(40)
    compacted.compact()
    outdated = gap_marker(storage)
    compacted.log.append(batch(50), allow_gap=True)
    expected = storage.read_all()
    storage.kill()
    storage.disk.rename(gap_marker(storage), outdated)
    write_checked(storage.disk, storage.root, BOOT_FILE, {"boot_id": storage.disk.boot_id()})
    for _ in range(2):
        storage.open()
        assert storage.read_all() == expected
        storage.kill()


def test_a_pass_waits_while_the_disk_has_no_room_for_the_gap_marker(compacted, monkeypatch):
    def refuse(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    compacted.fill(40)
    with monkeypatch.context() as patch:
        patch.setattr(log_files, "move_marker", refuse)
        assert compacted.begin() is None
    compacted.compact()


def findings(storage: Any) -> list[Any]:
    return check_log(storage.disk, storage.directory, Checkpoints.read(storage.disk, storage.root)).findings


def gap_marker(storage: Any) -> str:
    (name,) = [name for name in storage.disk.list(storage.directory) if name.startswith("gaps-")]
    return f"{storage.directory}/{name}"
