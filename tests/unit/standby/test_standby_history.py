"""Two logs that were compacted independently."""

import pytest
from support.sim.standby_topics import batch

from logcluster.apps.standby.history import find_difference, find_newer_batch
from logcluster.record.control import ControlType, build_control_batch
from logcluster.record.header import TRANSACTIONAL_FLAG, read_header
from logcluster.record.selection import select_records

FIRST, LAST, NEXT = batch(0, b"a", key=b"first"), batch(999, b"a", key=b"hot"), batch(1_000, b"a", key=b"hot")
PENDING = batch(5, b"a", producer_id=1, producer_epoch=0, attributes=TRANSACTIONAL_FLAG)


def marker(kind):
    return build_control_batch(
        kind, producer_id=1, producer_epoch=1, coordinator_epoch=0, timestamp_ms=1, base_offset=6, first_offset=5
    )


def compacted(data, *is_kept):
    return select_records(data, read_header(data), is_kept)


def reader(*batches):
    async def read(offset):
        return next(one for one in batches if read_header(one).next_offset > offset)

    return read


CASES = {
    "same": ([batch(5, b"a")], [batch(5, b"a")], None),
    "other": ([batch(5, b"a")], [batch(5, b"b")], 5),
    "only on the standby": ([batch(5, b"a")], [], None),
    "only on the source": ([], [batch(5, b"a")], 5),
    "replaced": ([], [batch(5, b"a", key=b"hot")], None),
    "expired tombstone": ([], [batch(5, b"a"), batch(6, None)], None),
    "aborted": ([], [PENDING, marker(ControlType.ABORT)], None),
    "committed": ([], [PENDING, marker(ControlType.COMMIT)], 5),
    "same part": ([batch(5, b"a", b"b")], [compacted(batch(5, b"a", b"b"), 0, 1)], None),
    "other part": ([batch(5, b"a", b"b")], [compacted(batch(5, b"a", b"c"), 0, 1)], 6),
    "same header": ([PENDING], [compacted(PENDING, 0)], None),
    "other header": ([batch(5, b"a", producer_id=2)], [compacted(PENDING, 0)], 5),
}


@pytest.mark.parametrize(("own", "theirs", "expected"), CASES.values(), ids=CASES)
async def test_only_what_compaction_cannot_explain_is_a_difference(own, theirs, expected):
    logs = reader(FIRST, *own, LAST), reader(FIRST, *theirs, NEXT)
    assert await find_difference(*logs, range(1_000), lambda: 1_001) == expected


@pytest.mark.parametrize(("cut_time_ms", "expected"), [(1_000, None), (999, 0)])
async def test_deleted_records_may_reappear_if_they_are_older_than_the_cut(cut_time_ms, expected):
    assert await find_newer_batch(reader(FIRST), 0, cut_time_ms) == expected
