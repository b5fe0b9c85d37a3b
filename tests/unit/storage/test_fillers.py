"""Fillers expose any damage to a base offset in a log with gaps, and nothing outside the segment files sees them."""

from __future__ import annotations

import copy
from contextlib import closing, nullcontext, suppress
from dataclasses import replace
from typing import Any

import pytest
from support.open_gaps import open_gaps

from logcluster.core.compaction.plan import CompactionPolicy
from logcluster.model.epochs import LeaderEpochHistory
from logcluster.model.errors import CorruptLog
from logcluster.record.batch import HEADER_SIZE_BYTES, iterate_headers, stamp
from logcluster.record.builder import build_batch
from logcluster.storage.fillers import FILLED_OFFSETS_MAX, is_filler
from logcluster.storage.inspection.log_check import Checkpoints, check_log
from logcluster.storage.log_read import read_segments
from logcluster.storage.scrub.log_scrub import LogScrub

NOW_MS = 1_700_000_000_000
KEPT = [2, 3, 8, 9, 10, 15, 19, 20, 26]
"""Of the offsets up to 26, those whose keys are never written again."""
MOVES = [lambda offset, bit=bit: offset ^ 1 << bit for bit in range(64)]
MOVES += [lambda offset, shift=shift: (offset + shift) % 2**64 for shift in range(-6, 7) if shift]


def record(offset: int, *, timestamp_ms: int = NOW_MS, key: bytes | None = None) -> bytes:
    data = build_batch([(timestamp_ms, key or b"%d" % offset, bytes(20), [])])
    return stamp(data, base_offset=offset, leader_epoch=offset >= 15)


def configure(storage: Any) -> None:
    storage.config = replace(storage.config, segment_bytes=700, index_interval_bytes=250)


def commit(storage: Any) -> None:
    storage.log.high_watermark = storage.log.flush()
    storage.manager.checkpoint()


def compact(storage: Any, ratio: float = 0.0) -> bool:
    """Return whether there was a pass."""
    commit(storage)
    compaction = storage.log.compaction.begin(
        CompactionPolicy(min_cleanable_dirty_ratio=ratio),
        storage.config,
        start_offset=0,
        below_offset=storage.log.recovery_point,
        now_ms=lambda: NOW_MS,
    )
    return compaction is not None and compaction.run().is_complete


def write_log(storage: Any, history: str) -> None:
    configure(storage)
    if history == "replicated":
        for offsets in (KEPT[:1], KEPT[1:4], KEPT[4:7], KEPT[7:]):
            storage.log.append(b"".join(map(record, offsets)), allow_gap=True)
    else:
        for offset in range(30):
            storage.log.append(record(offset, key=None if offset in KEPT else b"replaced"))
        with open_gaps() if history == "upgraded" else nullcontext():
            assert compact(storage)
    if history == "upgraded":
        assert compact(storage, ratio=1.0)
    commit(storage)


def stored(storage: Any) -> list[tuple[str, int, Any]]:
    """The path, position and header of all batches in the files."""
    return [
        (segment.path, position, header)
        for segment in storage.log.files.segments.segments
        for position, header in iterate_headers(storage.disk.content(segment.path)[: segment.size_bytes])
    ]


def write_offset(storage: Any, path: str, position: int, offset: int) -> None:
    with closing(storage.disk.open(path)) as file:
        file.write_at(position, offset.to_bytes(8, "big"))
        file.sync()


def read(storage: Any, offset: int, size_bytes_max: int = 2**20, end_offset: int = 2**62) -> Any:
    """Read from the files, without failing the log."""
    segments, epochs = storage.log.files.segments.segments, storage.log.leader_epochs
    return read_segments(segments, offset, size_bytes_max=size_bytes_max, end_offset=end_offset, epochs=epochs)


def findings(storage: Any) -> list[str]:
    checked = check_log(storage.disk, storage.directory, Checkpoints.read(storage.disk, storage.root))
    return [finding.kind for finding in checked.findings]


def scrub_finds_damage(storage: Any) -> bool:
    scrub = LogScrub(storage.log, storage.disk, storage.disk.open)
    while scrub.damage is None and (step := scrub.next_step()) is not None:
        step.run()
        scrub.complete(step)
    return scrub.damage is not None


@pytest.mark.fails_without("fillers-of-appends")
@pytest.mark.parametrize("history", ["compacted", "replicated", "upgraded"])
def test_no_moved_batch_is_served_or_overlooked(storage, history):
    write_log(storage, history)
    assert not scrub_finds_damage(storage)
    assert not findings(storage)
    starts = range(storage.log.log_end_offset)
    intact = {(start, size): read(storage, start, size) for start in starts for size in (1, 2**20)}
    for path, position, header in stored(storage):
        for offset in {move(header.base_offset) for move in MOVES}:
            write_offset(storage, path, position, offset)
            assert scrub_finds_damage(storage), (header, offset)
            assert "damaged_records" in findings(storage), (header, offset)
            for (start, size), expected in intact.items() if offset < 64 else ():
                with suppress(CorruptLog):
                    data = read(storage, start, size).data
                    assert data, (header, offset, start)
                    assert expected.data.startswith(data), (header, offset, start)
        write_offset(storage, path, position, header.base_offset)


@pytest.mark.parametrize("stop", ["clean", "kill", "lose_power"])
def test_no_restart_accepts_a_moved_batch(storage, stop):
    """Not even one that has to rebuild the indexes."""
    write_log(storage, "replicated")
    batches = stored(storage)
    if stop == "clean":
        storage.manager.close(clean=True, broker_epoch=1)
    else:
        getattr(storage, stop)()
    for name in storage.disk.list(storage.directory):
        if name.endswith(".index"):
            storage.disk.remove(f"{storage.directory}/{name}")
    intact = storage.disk
    for path, position, header in batches:
        for shift in (-2, -1, 1, 2):
            storage.disk = copy.deepcopy(intact)
            write_offset(storage, path, position, (header.base_offset + shift) % 2**64)
            assert storage.open().quarantined, (header, shift)


@pytest.mark.parametrize(("offset", "moved"), [(3, 4), (8, 7)])
def test_compaction_does_not_keep_a_moved_batch(storage, offset, moved):
    write_log(storage, "replicated")
    path, position, _ = next(one for one in stored(storage) if one[2].base_offset == offset)
    write_offset(storage, path, position, moved)
    with pytest.raises(CorruptLog):
        compact(storage)


@pytest.mark.fails_without("whole-batch-is-not-torn")
@pytest.mark.parametrize("offset", [0, 3, 2**56 + 4, 2**63 + 4])
def test_a_whole_last_batch_with_a_wrong_offset_is_no_torn_write(storage, offset):
    storage.append(3)
    storage.log.flush()
    write_offset(storage, *stored(storage)[-1][:2], offset)
    storage.kill()
    assert findings(storage) == ["damaged_records"]
    assert storage.open().quarantined


@pytest.mark.fails_without("fillers-not-served")
@pytest.mark.parametrize("history", ["compacted", "replicated"])
def test_readers_get_what_they_would_get_without_fillers(storage, history):
    write_log(storage, history)
    assert any(is_filler(header) for _, _, header in stored(storage))
    batches = {
        header.base_offset: storage.disk.content(path)[position : position + header.size_bytes]
        for path, position, header in stored(storage)
        if not is_filler(header)
    }
    assert [header.base_offset for header in storage.log.headers_from(0)] == list(batches)
    for start in range(27):
        for end in range(start + 1, 28):
            for size in (1, 160, 250, 2**20):
                data, next_offset, _ = read(storage, start, size, end)
                assert data == b"".join(batches.get(offset, b"") for offset in range(start, next_offset))
                assert next_offset - 1 in batches if data else not batches.keys() & range(start, end)
                assert next_offset <= end


def test_a_filler_that_spans_the_start_of_an_epoch_is_not_served(storage):
    configure(storage)
    expected = record(0) + record(20) + record(21)
    storage.log.append(expected, allow_gap=True)
    segments, epochs = storage.log.files.segments.segments, LeaderEpochHistory([(0, 0), (1, 10)])
    assert read_segments(segments, 0, size_bytes_max=2**20, end_offset=22, epochs=epochs).data == expected


def test_fillers_are_not_served_after_the_notes_about_gaps_are_lost(storage):
    write_log(storage, "replicated")
    storage.kill()
    for name in storage.disk.list(storage.directory):
        if not name.endswith(".log"):
            storage.disk.remove(f"{storage.directory}/{name}")
    storage.open()
    assert storage.read_all() == b"".join(map(record, KEPT))


def test_fillers_have_no_time(storage):
    configure(storage)
    storage.log.append(record(5, timestamp_ms=NOW_MS * 1000) + record(9), allow_gap=True)
    assert storage.log.files.segments.active.first_timestamp_ms == NOW_MS * 1000
    assert storage.log.offset_for_timestamp(NOW_MS, now_ms=NOW_MS).offset == 5


@pytest.mark.fails_without("fillers-truncated")
@pytest.mark.parametrize("offset", [4, 6, 8])
def test_a_truncation_removes_the_filler_with_its_batch(storage, offset):
    write_log(storage, "replicated")
    assert storage.log.truncate_to(offset) == 4
    storage.log.append(record(4))
    storage.kill()
    assert not storage.open().quarantined
    assert storage.read_all() == record(2) + record(3) + record(4)


@pytest.mark.fails_without("overlap-before-truncation")
def test_a_truncation_does_not_make_a_raised_batch_the_last_one(storage):
    storage.config = replace(storage.config, index_interval_bytes=1)
    storage.log.append(record(2) + record(3) + record(4), allow_gap=True)
    write_offset(storage, *stored(storage)[-2][:2], 4)
    with pytest.raises(CorruptLog):
        storage.log.truncate_to(4)


@pytest.mark.fails_without("fillers-torn-with-batch")
@pytest.mark.parametrize("written_bytes", [30, 61, 122, 130, 190])
@pytest.mark.parametrize("is_preallocated", [False, True])
def test_a_torn_append_leaves_no_filler(storage, written_bytes, is_preallocated):
    storage.log.append(record(0))
    storage.log.append(record(2**31 + 9), allow_gap=True)  # two fillers, in a new segment
    segment = storage.log.files.segments.active
    with closing(storage.disk.open(segment.path)) as file:
        file.truncate(written_bytes)
        if is_preallocated:
            file.preallocate(1024)
    storage.kill()
    assert "damaged_records" not in findings(storage)
    assert not storage.open().quarantined
    assert storage.log.log_end_offset == 1
    assert not any(storage.disk.content(segment.path))


@pytest.mark.parametrize(("gap", "count"), [(2**31 - 1, 1), (2**31, 2), (FILLED_OFFSETS_MAX + 1, 0), (2**62, 0)])
def test_a_huge_gap_takes_little_space(storage, gap, count):
    configure(storage)
    storage.log.append(record(gap), allow_gap=True)
    storage.kill()
    storage.open()
    assert storage.read_all() == record(gap)
    assert storage.log.size_bytes == len(record(gap)) + count * HEADER_SIZE_BYTES


def test_open_gaps_are_worth_one_pass(storage):
    configure(storage)
    for offset in range(30):
        storage.log.append(record(offset, key=None if offset in KEPT else b"replaced"))
    with open_gaps():
        assert compact(storage)
    assert not any(is_filler(header) for _, _, header in stored(storage))
    expected = [header for _, _, header in stored(storage) if header.record_count]
    assert compact(storage)
    assert [header for _, _, header in stored(storage) if header.record_count] == expected
    storage.kill()
    storage.open()
    assert not compact(storage)


def test_the_journal_takes_no_append_with_a_filler(storage):
    configure(storage)
    for offset in (0, 3):
        storage.log.append(record(offset) + record(offset + 2), allow_gap=True)
        assert not storage.log.unflushed(2**16)
        storage.log.flush()
    storage.log.append(record(6))
    assert storage.log.unflushed(2**16) == record(6)


def compact_to_one_partial_batch(storage: Any) -> None:
    """Leave offsets 1 and 2 of the first batch, whose newest record is removed, and then a gap."""
    configure(storage)
    keys_and_times = [(b"k", 0), (b"a", 1), (b"precious", 2), (b"k", 5_000)]
    data = build_batch([(NOW_MS + after_ms, key, b"v", []) for key, after_ms in keys_and_times])
    storage.log.append(stamp(data, base_offset=0, leader_epoch=0))
    for offset in range(4, 30):
        storage.log.append(record(offset, timestamp_ms=NOW_MS + offset, key=b"x" if offset == 6 else b"k"))
    assert compact(storage)


@pytest.mark.fails_without("passed-batch-checksum")
def test_a_batch_that_damage_has_shortened_is_not_passed_over(storage):
    compact_to_one_partial_batch(storage)
    path, position, header = stored(storage)[0]
    assert (header.last_offset_delta, header.record_count) == (3, 2)
    with closing(storage.disk.open(path)) as file:
        file.write_at(position + 26, b"\x01")
        file.sync()
    with pytest.raises(CorruptLog):
        read(storage, 2)


def test_the_newest_record_is_found_after_a_newer_one_was_compacted_away(storage):
    compact_to_one_partial_batch(storage)
    assert storage.log.newest_timestamp() == (29, NOW_MS + 29)
