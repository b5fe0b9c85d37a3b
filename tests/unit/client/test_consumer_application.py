"""A consumer and its application: who runs meanwhile, how it is stopped, what an error says, entering it again."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest
from support.client.fake_cluster import FakeCluster

from logcluster.cli.client_advice import command_hint
from logcluster.client.consumer import Consumer
from logcluster.client.loop_yield import LOOP_HELD_MS_MAX, RUN_RECORDS_MAX, LoopYield
from logcluster.model import errors
from logcluster.record.builder import build_batch


def one_topic(count: int = 100, *, per_batch: int = 100) -> FakeCluster:
    cluster = FakeCluster()
    (partition,) = cluster.add_topic("t")
    for begin in range(0, count, per_batch):
        partition.append(build_batch([(1, None, b"%d" % index, ()) for index in range(begin, begin + per_batch)]))
    return cluster


# -- the event loop's turn -----------------------------------------------------------------------------------------


async def one_by_one(consumer: Consumer) -> AsyncIterator[Any]:
    async for record in consumer:
        yield record


async def in_batches(consumer: Consumer) -> AsyncIterator[Any]:
    async for records in consumer.batches(max_records=1):
        yield records


async def by_columns(consumer: Consumer) -> AsyncIterator[Any]:
    async for columns in consumer.columns(max_records=1):
        yield columns


async def by_reading(consumer: Consumer) -> AsyncIterator[Any]:
    while True:
        yield await consumer.read(1)


async def for_another_thread(consumer: Consumer) -> AsyncIterator[Any]:
    while True:
        yield await consumer.take_batch(1)


@pytest.mark.parametrize("way", [one_by_one, in_batches, by_columns, by_reading, for_another_thread])
async def test_work_that_blocks_lets_the_event_loop_run_between_records_that_are_ready(
    way: Callable[[Consumer], AsyncIterator[Any]],
) -> None:
    turns = 0

    async def count_turns() -> None:
        nonlocal turns
        while True:
            await asyncio.sleep(0)
            turns += 1

    async with one_topic().client() as client, client.consumer("t", start="earliest") as consumer:
        await consumer.read(1)
        counting = asyncio.ensure_future(count_turns())
        left = RUN_RECORDS_MAX + 20  # on a quick machine so many come in a row until the work is known to be slow
        async for _ in way(consumer):
            if left == 20:
                turns = 0
            left -= 1
            if not left:
                break
            time.sleep(LOOP_HELD_MS_MAX / 1000)
        counting.cancel()
    assert turns >= 18


class SetClock:
    """Shows what it is told to."""

    def __init__(self) -> None:
        self.ms = 1_000

    def now_ms(self) -> int:
        return self.ms

    def monotonic_ms(self) -> int:
        return self.ms

    async def sleep_ms(self, delay_ms: int) -> None:
        self.ms += delay_ms


def test_a_quick_application_is_looked_at_seldom_and_a_slow_one_each_time() -> None:
    clock = SetClock()
    pace = LoopYield(clock)
    for _ in range(10):
        assert not pace.is_turn_due()
    assert pace.run == RUN_RECORDS_MAX
    clock.ms += 2
    assert not pace.is_turn_due() and pace.run == 1
    clock.ms += LOOP_HELD_MS_MAX - 2
    assert pace.is_turn_due()
    pace.loop_ran()
    assert not pace.is_turn_due()


# -- stop --------------------------------------------------------------------------------------------------------


async def test_stopping_ends_the_iteration_behind_the_record_in_hand() -> None:
    async with one_topic().client() as client, client.consumer("t", start="earliest") as consumer:
        seen = []
        async for record in consumer:
            seen.append(record.offset)
            if record.offset == 6:
                consumer.stop()
                consumer.stop()
        assert seen == list(range(7)) and consumer.position(0) == 7
        assert await consumer.read(10) == [] and [batch async for batch in consumer.batches()] == []


async def test_stopping_ends_whoever_waits_for_records() -> None:
    async with one_topic().client() as client, client.consumer("t", start="latest") as consumer:
        waiting = asyncio.ensure_future(consumer.read(10))
        await asyncio.sleep(0.05)
        assert not waiting.done()
        consumer.stop()
        assert await waiting == []


async def test_stopping_at_any_moment_ends_the_iteration() -> None:
    """Also in the turn that others get between two batches, when nobody waits who could be woken."""
    async with one_topic(60, per_batch=2).client() as client:
        for turns in range(60):
            async with client.consumer("t", start="earliest", partition_size_bytes_max=1) as consumer:
                reading = asyncio.ensure_future(consumer.read(1_000))
                for _ in range(turns):
                    await asyncio.sleep(0)
                consumer.stop()
                async with asyncio.timeout(5):
                    records = await reading
                assert [record.offset for record in records] == list(range(len(records)))
                assert consumer.position(0) == len(records)


# -- errors that say where -----------------------------------------------------------------------------------------


async def test_an_exception_that_leaves_the_block_names_the_record_in_hand() -> None:
    async with one_topic().client() as client:
        with pytest.raises(ZeroDivisionError) as caught:
            async with client.consumer("t", start="earliest") as consumer:
                async for record in consumer:
                    if record.offset == 41:
                        raise ZeroDivisionError
        assert caught.value.__notes__ == ["while processing topic 't', partition 0, offset 41"]
        with pytest.raises(ZeroDivisionError) as caught:
            async with client.consumer("t", start="earliest") as consumer:
                async for records in consumer.batches(max_records=10):
                    if records[0].offset == 20:
                        raise ZeroDivisionError
        assert caught.value.__notes__ == ["while processing topic 't', partition 0, offsets 20 to 29"]


async def test_an_exception_names_the_record_also_after_a_pause_and_none_after_the_end() -> None:
    async with one_topic().client() as client:
        with pytest.raises(ZeroDivisionError) as caught:
            async with client.consumer("t", start="earliest") as consumer:
                async for record in consumer:
                    if record.offset == 3:
                        consumer.pause()
                        raise ZeroDivisionError
        assert caught.value.__notes__ == ["while processing topic 't', partition 0, offset 3"]
        with pytest.raises(ZeroDivisionError) as caught:
            async with client.consumer("t", start="earliest", until="end") as consumer:
                async for _ in consumer:
                    pass
                raise ZeroDivisionError
        assert not hasattr(caught.value, "__notes__")


async def test_a_damaged_record_is_named_and_the_way_behind_it() -> None:
    cluster = one_topic(30, per_batch=10)
    batches = cluster.topics["t"][0].batches
    batches[1] = batches[1][:-1] + bytes([batches[1][-1] ^ 1])
    async with cluster.client() as client, client.consumer("t", start="earliest") as consumer:
        assert len(await consumer.read(10)) == 10
        with pytest.raises(errors.CorruptMessage, match="topic 't', partition 0, from offset 10: ") as caught:
            await consumer.read(10)
        assert caught.value.facts["offset"] == 10 and "seek(20" in caught.value.hint
        assert "--from OFFSET" in command_hint(caught.value)
        await consumer.seek(20, partition=0)
        assert [record.offset for record in await consumer.read(10)] == list(range(20, 30))


# -- entering again ------------------------------------------------------------------------------------------------


async def test_a_consumer_that_could_not_be_entered_can_be_entered_later() -> None:
    cluster = FakeCluster()
    async with cluster.client(topic_wait_ms=50) as client:
        consumer = client.consumer("late", start="earliest")
        with pytest.raises(errors.UnknownTopicOrPartition):
            async with consumer:
                pass
        cluster.add_topic("late")[0].append(build_batch([(1, None, b"v", ())]))
        async with consumer:
            assert len(await consumer.read(1)) == 1


async def test_a_consumer_that_was_left_is_entered_as_if_newly_made() -> None:
    async with one_topic().client() as client:
        consumer = client.consumer("t", start="earliest", max_records=7)
        for _ in range(2):
            async with consumer:
                assert [record.offset async for record in consumer] == list(range(7))
                consumer.stop()


async def test_a_consumer_that_is_open_is_not_entered_again_and_goes_on() -> None:
    async with one_topic().client() as client, client.consumer("t", start="earliest") as consumer:
        with pytest.raises(errors.InvalidRequest, match="already open"):
            await consumer.__aenter__()
        assert len(await consumer.read(5)) == 5
