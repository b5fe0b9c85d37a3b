"""What a consumer makes of fetched batches: as columns the same as record by record, whatever lies between them."""

from __future__ import annotations

from typing import NamedTuple

from hypothesis import given, strategies as st

from logcluster.client.fetching.chunk import Chunk
from logcluster.client.fetching.ready_batch import ReadyBatch
from logcluster.client.fetching.subscription import PartitionState
from logcluster.client.records import ConsumerRecord
from logcluster.record.batch import decode_records, read_header, stamp
from logcluster.record.builder import Record, build_batch
from logcluster.record.compression import Compression
from logcluster.record.control import ControlType, build_control_batch
from logcluster.record.expiry import expiry_header, is_expired
from logcluster.record.selection import select_records

WALL_MS = 1_700_000_000_000
HEADERS = ([], [("name", b"value")], [expiry_header(WALL_MS - 1)], [expiry_header(WALL_MS + 1)])


class Log(NamedTuple):
    """Some batches, and what a reader is to find in them."""

    data: bytes
    records: list[ConsumerRecord]
    aborted: list[tuple[int, int]]


@st.composite
def runs(draw: st.DrawFn) -> list[Record]:
    """Records alike, many or few; some have headers."""
    count = draw(st.integers(1, 5) | st.integers(16, 70))
    key = draw(st.sampled_from([None, b"", b"key"]))
    value = draw(st.sampled_from([None, b"", b"x" * 70]))
    headers = draw(st.sampled_from([HEADERS[0], *HEADERS]))
    return [(WALL_MS + index // 7, key, value, headers) for index in range(count)]


@st.composite
def logs(draw: st.DrawFn) -> Log:
    """Plain and compressed batches, compacted ones, committed and aborted transactions with their markers."""
    batches: list[bytes] = []
    records: list[ConsumerRecord] = []
    aborted: list[tuple[int, int]] = []
    offset = 0
    for producer_id in range(draw(st.integers(1, 4))):
        rows = [row for run in draw(st.lists(runs(), min_size=1, max_size=3)) for row in run]
        outcome = draw(st.sampled_from([None, ControlType.COMMIT, ControlType.ABORT]))
        transaction = {"producer_id": producer_id, "producer_epoch": 0} if outcome is not None else {}
        batch = build_batch(
            rows,
            compression=draw(st.sampled_from(list(Compression))),
            is_transactional=outcome is not None,
            base_sequence=0 if outcome is not None else -1,
            **transaction,
        )
        every = draw(st.sampled_from([0, 0, 2, 30]))
        if every:
            batch = select_records(batch, read_header(batch), [index % every != 1 for index in range(len(rows))])
        batch = stamp(batch, base_offset=offset, leader_epoch=0)
        if outcome is ControlType.ABORT:
            aborted.append((producer_id, offset))
        else:
            records += [
                ConsumerRecord("t", 0, one.offset, one.timestamp, one.key, one.value, one.headers)
                for one in decode_records(batch)
                if not is_expired(one.headers, WALL_MS)
            ]
        batches.append(batch)
        offset += len(rows)
        if outcome is not None:
            marker = build_control_batch(outcome, coordinator_epoch=0, timestamp_ms=1, **transaction)
            batches.append(stamp(marker, base_offset=offset, leader_epoch=0))
            offset += 1
    return Log(b"".join(batches), records, aborted)


@given(log=logs(), data=st.data())
def test_columns_and_records_agree(log: Log, data: st.DataObject) -> None:
    """Also where reading begins and ends within batches, and where it changes from the one to the other."""
    last = read_header(log.data).next_offset if not log.records else log.records[-1].offset + 1
    begin = data.draw(st.sampled_from([0, 0, last // 3]))
    end = data.draw(st.sampled_from([None, max(begin, last - last // 4)]))
    state = PartitionState("t", 0, start=begin)
    state.move(begin)
    state.end_offset = end
    chunk = Chunk(state, log.data, next_offset=0, aborted=log.aborted, wall_ms=lambda: WALL_MS)
    found: list[ConsumerRecord] = []
    while (opened := chunk.next_batch()) is not None:
        columns, next_offset = opened
        batch = ReadyBatch(columns)
        while batch.has_rest:
            if data.draw(st.integers(0, 3)) == 0:
                found.append(next(batch.records()))
            part = batch.columns(data.draw(st.none() | st.integers(1, 50)))
            rows = zip(part.offsets, part.timestamps_ms, part.keys, part.values, part.headers, strict=True)
            records = [ConsumerRecord("t", 0, *row) for row in rows]
            assert part.records() == records and len(part) == len(records)
            assert part.has_headers == any(record.headers for record in records)
            found += records
        state.delivered(next_offset)
    assert found == [
        record for record in log.records if record.offset >= begin and (end is None or record.offset < end)
    ]
