"""Scheduled records come at their time and once, whoever dies in between."""

from __future__ import annotations

import asyncio

import pytest
from schedule_bench import playing
from support.broker.coordinator_bench import in_virtual_time

from logcluster.broker.coordinators.schedules import dispatcher as keeper_module
from logcluster.broker.coordinators.schedules.contents import encode_contents
from logcluster.core.coordinators.schedules.coordinator import END_REMEMBERED_MS
from logcluster.core.metadata.topic_config import TopicConfig
from logcluster.model.errors import (
    DiskFull,
    InvalidRecord,
    InvalidRequest,
    InvalidTimestamp,
    LeaderNotAvailable,
    MessageTooLarge,
    UnknownTopicOrPartition,
)
from logcluster.wire.gen.logcluster.v1.record_pb2 import Record

HOUR_MS = 3_600_000
DAY_MS = 24 * HOUR_MS


@in_virtual_time
async def test_records_come_at_their_time_in_order():
    async with playing() as world:
        started_ms, wall_ms = world.clock.monotonic_ms(), world.clock.now_ms()
        await world.schedule((2 * HOUR_MS, b"late"), (5_000, b"soon"), (HOUR_MS, b"later"), (-5, b"now"))
        await world.clock.sleep_ms(3 * HOUR_MS)
        times = {value: time_ms - started_ms for time_ms, value in world.target.came[0]}
        assert list(times) == [b"now", b"soon", b"later", b"late"]
        for value, due_ms in ((b"now", 0), (b"soon", 5_000), (b"later", HOUR_MS), (b"late", 2 * HOUR_MS)):
            assert due_ms <= times[value] <= due_ms + 200
        assert 0 <= world.target.timestamps[1] - wall_ms - 5_000 <= 200, "the timestamp is that of the delivery"
        assert await world.waiting() == ([], 0)


@in_virtual_time
async def test_what_is_cancelled_never_comes():
    async with playing() as world:
        one, two, three = await world.schedule((5_000, b"one"), (6_000, b"two"), (9_000, b"three"))
        assert await world.cancel(two) == [True]
        await world.again(world.schedules)  # sent again, because an answer was lost
        assert await world.cancel(two) == [True], "cancelled again, after a lost answer"
        await world.clock.sleep_ms(7_000)
        assert world.target.values() == [b"one"]
        assert await world.cancel(one, three, one[:8] + b"?" * 16) == [False, True, False]
        await world.clock.sleep_ms(7_000)
        assert world.target.values() == [b"one"]


@in_virtual_time
async def test_what_is_on_its_way_cannot_be_cancelled():
    async with playing() as world:
        world.target.errors[0] = LeaderNotAvailable()
        (key,) = await world.schedule((0, b"one"))
        await world.clock.sleep_ms(1_000)
        assert world.target.sent_count
        assert await world.cancel(key) == [False]
        world.target.errors.clear()
        await world.clock.sleep_ms(6_000)
        assert world.target.values() == [b"one"]


@in_virtual_time
@pytest.mark.parametrize("pause_ms", [0, 3_000])
async def test_a_request_that_comes_again_late_changes_nothing(pause_ms):
    async with playing() as world:
        await world.schedule((100, b"one"), (HOUR_MS, b"two"))
        schedules = world.schedules
        await world.clock.sleep_ms(300 + pause_ms)
        assert world.target.values() == [b"one"]
        await world.again(schedules)
        await world.lead()
        await world.again(schedules)
        assert await world.waiting() == ([b"two"], 1)
        await world.clock.sleep_ms(2 * HOUR_MS)
        assert world.target.values() == [b"one", b"two"]


@in_virtual_time
@pytest.mark.parametrize("with_empty_store", [True, False])
@pytest.mark.parametrize("is_sent", [True, False])
async def test_a_batch_whose_coordinator_died_is_delivered_once(is_sent, with_empty_store):
    async with playing() as world:
        world.target.is_answer_lost = is_sent
        if not is_sent:
            world.target.errors[0] = LeaderNotAvailable()
        await world.schedule((1_000, b"one"), (1_010, b"two"), (3_000, b"three"))
        await world.clock.sleep_ms(1_500)
        assert world.target.sent_count
        world.target.is_answer_lost = False
        world.target.errors.clear()
        await world.lead(with_empty_store=with_empty_store)
        await world.clock.sleep_ms(5_000)
        assert world.target.values() == [b"one", b"two", b"three"]


@in_virtual_time
async def test_a_batch_is_not_sent_before_the_next_leader_would_know_of_it():
    async with playing() as world:
        await world.schedule((1_000, b"one"))
        world.is_committing = False
        await world.clock.sleep_ms(30_000)
        assert not world.target.sent_count
        world.is_committing = True
        world.commit()
        await world.clock.sleep_ms(30_000)
        assert world.target.values() == [b"one"]


@pytest.mark.medium
@in_virtual_time
async def test_of_many_records_only_the_next_ones_are_in_memory(monkeypatch):
    monkeypatch.setattr(keeper_module, "TIMELINE_SIZE_BYTES_MAX", 64 * 1024)
    async with playing() as world:
        expected = []
        for page in range(20):
            values = [(100 * (200 * (page * 7 % 20) + n), b"%d" % (200 * (page * 7 % 20) + n)) for n in range(200)]
            await world.schedule(*((30_000 + delay_ms, value) for delay_ms, value in values))
            expected += [int(value) for _, value in values]
        await world.clock.sleep_ms(2_000)
        timeline = world.broker.timeline()
        assert timeline.size_bytes <= 64 * 1024
        assert timeline.counts.pending == 4_000
        assert not timeline.recent
        await world.clock.sleep_ms(200_000)
        await world.lead()
        await world.clock.sleep_ms(300_000)
        assert [int(value) for value in world.target.values()] == sorted(expected)


@in_virtual_time
async def test_a_partition_that_takes_nothing_holds_up_no_other():
    async with playing() as world:
        world.target.errors[1] = DiskFull()
        await world.schedule((100, b"a"), partition=1)
        for number in range(20):
            await world.schedule((100, b"%d" % number))
            await world.clock.sleep_ms(1_000)
        assert len(world.target.values()) == 20
        statistics = world.broker.keeper.statistics()
        assert statistics.pending_count == 1
        assert 19_000 <= statistics.late_ms <= 20_000
        world.target.errors.clear()
        await world.clock.sleep_ms(6_000)
        assert world.target.values(1) == [b"a"]


@in_virtual_time
async def test_schedules_go_with_their_topic():
    async with playing() as world:
        world.target.errors[0] = LeaderNotAvailable()
        await world.schedule((0, b"on its way"), *((HOUR_MS, b"%d" % n) for n in range(1_500 // 2)))
        await world.schedule(*((HOUR_MS, b"more %d" % n) for n in range(900)))
        await world.clock.sleep_ms(1_000)
        world.delete_topic()
        await world.clock.sleep_ms(10_000)
        assert world.broker.timeline() is None or world.broker.timeline().is_at_rest()
        stored = [key for key, _ in world.broker.kv_store.scan(b"d", b"e")]
        assert stored == []


@in_virtual_time
async def test_what_became_of_records_is_forgotten_in_time():
    async with playing() as world:
        keys = await world.schedule(*((100, b"%d" % n) for n in range(500)), (HOUR_MS, b"x"))
        await world.cancel(keys[-1])
        await world.clock.sleep_ms(END_REMEMBERED_MS - 1_000)
        assert world.broker.timeline().counts.over == 501
        await world.clock.sleep_ms(120_000)
        assert world.broker.timeline().counts.over == 0
        assert [key for key, _ in world.broker.kv_store.scan(b"d", b"e")] == []


@in_virtual_time
async def test_when_the_wall_clock_jumps_records_follow_it():
    async with playing() as world:
        await world.schedule((HOUR_MS, b"one"), (2 * HOUR_MS, b"two"))
        world.clock.skew_ms = HOUR_MS
        await world.clock.sleep_ms(2_500)
        assert world.target.values() == [b"one"]
        world.clock.skew_ms = 0
        await world.clock.sleep_ms(HOUR_MS + 5_000)
        assert world.target.values() == [b"one"]
        await world.clock.sleep_ms(HOUR_MS)
        assert world.target.values() == [b"one", b"two"]


@in_virtual_time
async def test_the_list_is_complete_whatever_the_store_has():
    async with playing() as world:
        started_ms = world.clock.now_ms()
        first = await world.schedule(*((HOUR_MS + n, b"%03d" % n) for n in range(0, 100, 2)))
        await world.clock.sleep_ms(2_000)
        elapsed_ms = world.clock.now_ms() - started_ms
        await world.schedule(*((HOUR_MS - elapsed_ms + n, b"%03d" % n) for n in range(1, 100, 2)))
        await world.cancel(*first[:10])
        expected = [b"%03d" % n for n in range(100) if n % 2 or n >= 20]
        for count_max in (1, 7, 30, 1_000):
            assert await world.waiting(count_max) == (expected, 90)


@in_virtual_time
async def test_what_its_topic_would_not_take_is_refused():
    async with playing() as world:
        with pytest.raises(InvalidTimestamp):
            await world.schedule((5, b"x"), timestamp_ms=7)
        with pytest.raises(InvalidRequest, match="one year"):
            await world.schedule((367 * DAY_MS, b"x"))
        with pytest.raises(MessageTooLarge):
            await world.schedule((5, b"x" * 950_000))
        with pytest.raises(UnknownTopicOrPartition):
            await world.schedule((5, b"x"), partition=3)
        with pytest.raises(InvalidRecord, match="1001 headers"):
            await world.schedule((5, b"x"), headers=[{}] * 1_001)
        world.configure(max_message_bytes="2000", cleanup_policy="compact")
        with pytest.raises(InvalidRecord):
            await world.schedule((5, b"x"))
        with pytest.raises(MessageTooLarge):
            await world.schedule((5, b"x" * 2_000), key=b"k")
        await world.schedule((5, b"x" * 1_900), key=b"k")
        await world.clock.sleep_ms(500)
        assert world.target.values() == [b"x" * 1_900]


@in_virtual_time
async def test_a_record_that_its_topic_takes_no_more_stays_until_it_does():
    async with playing() as world:
        await world.schedule((1_000, b"x" * 5_000), (1_001, b"y"))
        world.configure(max_message_bytes="2000")
        await world.clock.sleep_ms(60_000)
        assert world.target.values() == [b"y"]
        world.configure(max_message_bytes="20000")
        await world.clock.sleep_ms(6_000)
        assert world.target.values() == [b"y", b"x" * 5_000]


@in_virtual_time
async def test_many_requests_at_once():
    async with playing() as world:
        await asyncio.gather(*(world.schedule((1_000 + n % 7, b"%d" % n)) for n in range(300)))
        await world.clock.sleep_ms(2_000)
        assert sorted(int(value) for value in world.target.values()) == list(range(300))


def test_only_the_key_the_value_and_the_headers_are_stored():
    content = Record(key=b"", headers=[{"key": "h"}]).SerializeToString()
    unknown_field = b"\x78\x01"
    record = Record.FromString(content + Record(offset=7).SerializeToString() + unknown_field)
    assert encode_contents([record], TopicConfig.from_overrides({})) == [content]


@in_virtual_time
async def test_one_large_record_for_each_partition_does_not_stay_in_memory(monkeypatch) -> None:
    monkeypatch.setattr(keeper_module, "MEMORY_SIZE_BYTES_MAX", 300_000)
    async with playing() as world:
        values = [b"a" * 500_000, b"b" * 500_000, b"small"]
        for partition, value in enumerate(values):
            await world.schedule((5_000, value), partition=partition)
        await world.clock.sleep_ms(3_000)
        assert [len(world.broker.timeline(partition).contents) for partition in range(3)] == [0, 0, 1]
        await world.clock.sleep_ms(2_300)
        assert [world.target.values(partition) for partition in range(3)] == [[value] for value in values]
