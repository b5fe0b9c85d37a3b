"""Where the fetched batches of a partition go."""

import pytest
from support.sim.standby_topics import batch

from logcluster.apps.backup.state.outcomes import Outcomes, PartitionRestore, Position
from logcluster.apps.standby.source import Fetched, SourcePartition
from logcluster.apps.standby.tracks import Taken, Track
from logcluster.model.errors import CorruptMessage, StandbyDiverged
from logcluster.record.control import ControlType, build_control_batch, decode_control
from logcluster.record.header import TRANSACTIONAL_FLAG, iterate_headers
from logcluster.record.restored import RESTORED_PRODUCER_ID_MIN, padding_batch

PARTITION = SourcePartition("t", b"1" * 16, 0)


def marker(offset, kind=ControlType.COMMIT, timestamp_ms=1):
    return build_control_batch(
        kind, producer_id=1, producer_epoch=1, coordinator_epoch=0, timestamp_ms=timestamp_ms, base_offset=offset
    )


def aimed(mark, *, end_offset=0, is_safe=False, start_offset=0, **fields):
    track = Track(PARTITION, end_offset, end_offset, **fields)
    track.aim(mark, is_safe=is_safe, start_offset=start_offset)
    return track


def take(track, *batches, **fields):
    return track.take(Fetched(PARTITION, b"".join(batches), **{"end_offset": 100, **fields}))


def offsets(taken):
    return [[header.base_offset for _, header in iterate_headers(data)] for data in taken[:2]]


@pytest.mark.parametrize("kind", ControlType)
def test_batches_are_staged_from_the_first_marker_up_to_the_mark(kind):
    track = aimed(3)
    assert offsets(take(track, batch(0, b"a"), marker(1, kind), batch(2, b"b"), batch(3, b"c"))) == [[0], [1, 2]]
    assert track.is_blocked and track.has_reached_mark
    track.aim(3, is_safe=False)
    assert track.is_blocked
    track.on_applied()
    assert offsets(take(track, batch(3, b"c"), marker(4), batch(5, b"d"))) == [[3], []]
    assert track.is_blocked and track.wanted().offset == 4


def test_the_first_copy_passes_markers_only_below_its_mark():
    assert offsets(take(aimed(2, is_safe=True), marker(0), batch(1, b"a"), batch(2, b"b"), marker(3))) == [
        [0, 1, 2],
        [],
    ]


def test_a_gap_before_the_mark_is_padded():
    track = aimed(5)
    assert offsets(take(track, marker(0), batch(7, b"a"))) == [[], [0, 4]]
    assert track.has_reached_mark


@pytest.mark.parametrize("end_offset", [0, 100], ids=["unknown end", "known end"])
def test_a_log_start_inside_a_batch_keeps_that_batch(end_offset):
    track = aimed(9, start_offset=6)
    assert take(track, start_offset=6, end_offset=end_offset) == Taken()
    assert track.wanted().offset == 6
    taken = take(track, batch(5, b"a", b"b"), start_offset=6)
    assert (offsets(taken), taken.start_offset) == ([[4, 5], []], 6)


def test_records_that_were_deleted_after_the_cut_are_not_skipped_until_the_next():
    track = aimed(9, end_offset=2)
    assert take(track, start_offset=6) == Taken()
    assert track.is_overtaken and track.is_blocked and track.wanted().offset == 2
    track.aim(9, is_safe=False, start_offset=6)
    take(track, start_offset=6)
    assert offsets(take(track, batch(6, b"a"), start_offset=6)) == [[5, 6], []]


def test_the_marker_that_covers_deleted_transactions_waits_for_the_seal():
    track = aimed(9, start_offset=6)
    take(track, batch(0, b"a", producer_id=1, producer_epoch=0, attributes=TRANSACTIONAL_FLAG))
    take(track, start_offset=6)
    assert offsets(take(track, batch(6, b"a"), start_offset=6)) == [[], [5, 6]]


def test_an_empty_batch_across_the_log_end_becomes_padding():
    empty = batch(0, b"a", b"b", b"c", record_count=0)
    assert take(aimed(3, end_offset=2), empty).direct == padding_batch(3)


@pytest.mark.parametrize(
    "theirs", [batch(0, b"other"), batch(0, b"a", b"b"), batch(0, b"a", producer_id=5), marker(0)], ids=range(4)
)
def test_another_last_batch_is_a_divergence(theirs):
    track = aimed(1, end_offset=1, tail=batch(0, b"a"))
    assert track.wanted().offset == 0 and not track.has_reached_mark
    with pytest.raises(StandbyDiverged, match="other records at offset 0"):
        take(track, theirs)


def test_the_last_batch_may_differ_in_what_a_copy_changes():
    track = aimed(1, end_offset=1, tail=batch(0, b"a", producer_id=5 + RESTORED_PRODUCER_ID_MIN))
    assert offsets(take(track, batch(0, b"a", producer_id=5), batch(1, b"b"))) == [[1], []]
    assert track.wanted().last_epoch == 77


def test_a_truncated_source_and_a_batch_across_the_log_end_are_divergences():
    with pytest.raises(StandbyDiverged, match="lost records"):
        take(aimed(1), is_truncated=True)
    with pytest.raises(StandbyDiverged, match="no batch that starts at offset 1"):
        take(aimed(2, end_offset=1), batch(0, b"a", b"b"))


def test_nothing_is_taken_from_a_response_with_a_damaged_batch():
    track = aimed(2)
    with pytest.raises(CorruptMessage):
        take(track, batch(0, b"a"), batch(1, b"b")[:-1] + b"\xff")
    assert track.end_offset == 0


@pytest.mark.parametrize(("first_offset", "expected"), [(4, ControlType.COMMIT), (5, ControlType.ABORT)])
def test_a_transaction_that_began_beyond_the_mark_is_not_the_one_that_was_committing(first_offset, expected):
    partition = PartitionRestore(Outcomes({1: Position(0)}, cut_time_ms=1), start_offset=0, end_offset=5)
    partition.filter(batch(first_offset, b"a", producer_id=1, producer_epoch=0, attributes=TRANSACTIONAL_FLAG))
    closing = decode_control(partition.close(log_end_offset=6))
    assert (closing.control_type, closing.offset) == (expected, 6)


@pytest.mark.parametrize("last", [b"b", b"x"], ids=["same", "rolled back"])
def test_a_recheck_compares_the_last_batch_again(last):
    track = aimed(9)
    take(track, batch(0, b"a"), batch(1, b"b"))
    track.recheck()
    assert track.wanted().offset == 1
    if last == b"b":
        assert offsets(take(track, batch(1, last), batch(2, b"c"))) == [[2], []]
        assert track.wanted().offset == 3
    else:
        with pytest.raises(StandbyDiverged, match="other records at offset 1"):
            take(track, batch(1, last), batch(2, b"c"))


@pytest.mark.parametrize("is_running", [False, True])
def test_a_later_marker_at_the_same_offset_is_a_divergence(is_running):
    track = aimed(9, is_safe=True) if is_running else aimed(9, end_offset=1, tail=marker(0))
    if is_running:
        take(track, marker(0))
        track.recheck()
    with pytest.raises(StandbyDiverged, match="other records at offset 0"):
        take(track, marker(0, timestamp_ms=2))
