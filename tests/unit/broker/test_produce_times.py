"""Timestamps on the produce path: limits of a topic, the largest one in the header, retries."""

from __future__ import annotations

import pytest
from support.broker.produce_broker import NOW_MS, Broker, batch

from logcluster.model.errors import InvalidTimestamp
from logcluster.record.batch import decode_records, read_header
from logcluster_sim.reference_batches import ReferenceBatch, ReferenceRecord, encode_batch

HOUR_MS = 3_600_000
LIMITED = {"message.timestamp.after.max.ms": str(HOUR_MS)}


async def test_late_time_harms_its_own_batch_only() -> None:
    broker = Broker(first=LIMITED, second=LIMITED)
    refused, accepted = await broker.produce(("first", batch(NOW_MS, NOW_MS * 1000, NOW_MS)), ("second", batch(NOW_MS)))
    assert refused[0] is None
    assert isinstance(refused[1], InvalidTimestamp)
    assert "microseconds" in refused[1].message
    assert accepted == ((0, -1, 0), None)
    assert [partition.log.log_end_offset for partition in broker.partitions.values()] == [0, 1]


@pytest.mark.parametrize("overrides", [{}, {**LIMITED, "message.timestamp.type": "LogAppendTime"}])
async def test_existing_topics_and_those_that_stamp_append_time_take_every_time(overrides: dict[str, str]) -> None:
    broker = Broker(orders=overrides)
    ((produced, error),) = await broker.produce(("orders", batch(NOW_MS * 10**6)))
    assert (produced is not None, error) == (True, None)
    assert broker.partitions["orders"].log.log_end_offset == 1


async def test_timestamps_hours_ahead_are_accepted_with_one_warning_per_topic(caplog: pytest.LogCaptureFixture) -> None:
    broker = Broker(ahead={}, close={}, stamped={"message.timestamp.type": "LogAppendTime"})
    ahead, close = batch(NOW_MS, NOW_MS + 5 * HOUR_MS), batch(NOW_MS + HOUR_MS)

    results = await broker.produce(("ahead", ahead), ("close", close), ("stamped", ahead))
    results += await broker.produce(("ahead", ahead))

    assert [error for _, error in results] == [None] * 4
    logged = [(one.msg.name, one.msg.fields["partition"], one.msg.fields["ahead_ms"]) for one in caplog.records]
    assert logged == [("timestamps_ahead", "ahead-0", 5 * HOUR_MS)]


async def test_retry_of_a_written_batch_is_answered_although_it_is_too_old_by_now() -> None:
    broker = Broker(orders={"message.timestamp.before.max.ms": "5000"})
    sent = batch(NOW_MS, producer_id=5, producer_epoch=0, base_sequence=0)
    await broker.produce(("orders", sent))
    broker.wall_ms += 5_001
    (retried,) = await broker.produce(("orders", sent))
    assert retried == ((0, -1, 0), None)
    late = batch(NOW_MS, producer_id=5, producer_epoch=0, base_sequence=1)
    ((_, error),) = await broker.produce(("orders", late))
    assert isinstance(error, InvalidTimestamp)
    assert broker.partitions["orders"].log.log_end_offset == 1


async def test_largest_timestamp_is_that_of_the_records_whatever_the_header_says() -> None:
    broker = Broker(orders=LIMITED)
    records = [ReferenceRecord(index, NOW_MS + index, None, b"v") for index in range(3)]
    ((_, error),) = await broker.produce(
        ("orders", encode_batch(ReferenceBatch(records=records, max_timestamp_ms=2**60)))
    )
    assert error is None
    stored = broker.stored("orders")
    assert read_header(stored).max_timestamp_ms == NOW_MS + 2
    assert [record.timestamp for record in decode_records(stored)] == [NOW_MS, NOW_MS + 1, NOW_MS + 2]
    assert broker.partitions["orders"].log.newest_timestamp() == (2, NOW_MS + 2)


async def test_each_topic_of_a_round_has_its_own_limits() -> None:
    broker = Broker(lax={}, strict={"message.timestamp.before.max.ms": "5000"})
    old = batch(NOW_MS - HOUR_MS)
    accepted, refused = await broker.produce(("lax", old), ("strict", old))
    assert (accepted[1], type(refused[1])) == (None, InvalidTimestamp)
