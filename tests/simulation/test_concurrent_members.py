"""`process` and manual acknowledgements in groups whose members come and go."""

import asyncio
from collections import Counter
from contextlib import suppress

import pytest
from support.sim import backups

from logcluster import InvalidRequest, LogClusterError
from logcluster.client.group import scheduler
from logcluster.worker import TimeLimitExceeded


def play(script, *partitions, seed=1):
    """Each partition is a list of keys."""

    async def main(_world, client):
        await client.admin.create_topic("t", partitions=len(partitions))
        async with client.producer() as producer:
            for index, keys in enumerate(partitions):
                await producer.send_many("t", [(key, b"x") for key in keys], partition=index)
        await script(client)

    backups.play(main, seed=seed)


def with_busy_key(partition, count):
    return [b"busy-%d" % partition if number % 2 else b"%d-%d" % (partition, number) for number in range(count)]


class Handler:
    def __init__(self, duration_s):
        self.starts = []
        self._running = set()
        self._duration_s = duration_s

    async def __call__(self, record):
        assert record.key not in self._running
        self._running.add(record.key)
        self.starts.append(record)
        try:
            await asyncio.sleep(self._duration_s)
        finally:
            self._running.remove(record.key)

    def check_once_and_in_order(self, count):
        assert len({record[:3] for record in self.starts}) == len(self.starts) == count
        latest = {}
        for record in self.starts:
            assert record.offset > latest.get(record.key, -1)
            latest[record.key] = record.offset


async def committed(client):
    return sum(one.offset for one in (await client.admin.groups.offsets("g")).values())


@pytest.mark.parametrize("seed", range(3))
def test_members_come_and_go_without_an_eviction_or_a_repetition(seed):
    async def script(client):
        async def member(start_s, stay_s):
            await asyncio.sleep(start_s)
            async with client.consumer("t", group="g") as consumer:
                member_id = consumer.member_id
                asyncio.get_running_loop().call_later(stay_s, consumer.stop)
                await consumer.process(handle, concurrency=50)
                assert consumer.member_id == member_id

        handle = Handler(1)
        await asyncio.gather(member(0, 30 + seed), member(4, 11), member(17 + seed, 5), member(25, 150))
        handle.check_once_and_in_order(3 * 180)
        assert await committed(client) == 3 * 180

    play(script, *(with_busy_key(partition, 180) for partition in range(3)), seed=seed)


def test_a_seek_back_repeats_what_an_earlier_member_has_finished():
    async def script(client):
        async with client.consumer("t", group="g") as consumer:
            asyncio.get_running_loop().call_later(8, consumer.stop)
            await consumer.process(Handler(1), concurrency=20)
        async with client.consumer("t", group="g", max_records=100) as consumer:
            await asyncio.sleep(5)
            await consumer.seek(0)
            await consumer.process(handle := Handler(0), concurrency=20)
        handle.check_once_and_in_order(100)

    play(script, with_busy_key(0, 100))


def test_a_failing_key_stops_only_its_full_partition(monkeypatch, caplog):
    monkeypatch.setattr(scheduler, "LANE_RECORDS_MAX", 600)

    async def script(client):
        async def handle(record):
            if record.key == b"bad" and is_down:
                raise ConnectionError
            handled.append(record[1:3])

        handled, is_down = [], True
        async with client.consumer("t", group="g") as consumer:
            processing = asyncio.ensure_future(consumer.process(handle, on_error="retry"))
            await asyncio.sleep(60)
            assert sorted(handled) == [(0, 1), *((1, offset) for offset in range(2_000))]
            assert consumer.position(0) <= 1_100 and "t-0 is not read" in caplog.text
            is_down = False
            await asyncio.sleep(60)
            consumer.stop()
            await processing
        assert [offset for partition, offset in handled if partition == 0] == [1, 0, *range(2, 3_000)]

    play(script, [b"bad", b"good", *[b"bad"] * 2_998], [b"%d" % number for number in range(2_000)])


@pytest.mark.parametrize("concurrency", [1, 8])
def test_seek_pause_and_stop_take_effect_at_the_next_start(concurrency):
    async def script(client):
        handle = Handler(1)
        async with client.consumer("t", group="g") as consumer:
            processing = asyncio.ensure_future(consumer.process(handle, concurrency=concurrency))
            await asyncio.sleep(10.5)
            consumer.pause()
            count = len(handle.starts)
            await asyncio.sleep(10)
            assert len(handle.starts) == count > 0
            consumer.resume()
            await asyncio.sleep(2.5)
            assert len(handle.starts) > count
            handle.check_once_and_in_order(count := len(handle.starts))
            await consumer.seek(1_500)
            await asyncio.sleep(5.5)
            assert min(record.offset for record in handle.starts[count:]) == 1_500
            consumer.stop()
            count = len(handle.starts)
            await processing
            assert len(handle.starts) == count
        assert await committed(client) > 1_500

    play(script, with_busy_key(0, 2_000))


def test_a_handler_that_exceeds_its_time_limit_fails_even_if_it_then_returns():
    async def script(client):
        async def handle(record):
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(20 if record.offset == 3 else 0.9)

        async with client.consumer("t", group="g") as consumer:
            with pytest.raises(TimeLimitExceeded):
                await consumer.process(handle, time_limit_ms=1_000)
        assert await committed(client) == 3

    play(script, [b"key"] * 6)


def test_a_client_with_a_deadline_closes_its_members():
    async def handle(record):
        await asyncio.sleep(20 if record.offset == 3 else 0)

    async def main(world, observer):
        await observer.admin.create_topic("t", partitions=1)
        async with world.connect(world.driver) as client, client.producer() as producer:
            await producer.send_many("t", [b"x"] * 6)
            consumer = await client.consumer("t", group="g", auto_commit_interval_ms=60_000).__aenter__()
            processing = asyncio.ensure_future(consumer.process(handle))
            await asyncio.sleep(5)
            with pytest.raises(LogClusterError, match="group g: 1 handler was cancelled"):
                await client.close(timeout_ms=1_000)
            with pytest.raises(LogClusterError, match="did not finish in time"):
                await processing
        assert await committed(observer) == 3
        assert not (await observer.admin.groups.describe("g"))[0].members

    backups.play(main, seed=1)


def test_a_close_with_a_deadline_cancels_handlers_and_commits_the_rest():
    async def script(client):
        async def handle(record):
            await asyncio.sleep(20 if record.offset == 3 else 0)

        async with client.consumer("t", group="g") as consumer:
            processing = asyncio.ensure_future(consumer.process(handle))
            await asyncio.sleep(5)
            await consumer.close(timeout_ms=1_000)
            with pytest.raises(LogClusterError, match="did not finish in time"):
                await processing
        assert await committed(client) == 3

    play(script, [b"key"] * 6)


@pytest.mark.parametrize("way", ["records", "batches", "read"])
def test_manual_acknowledgements_commit_up_to_the_first_gap(way):
    async def script(client):
        async with client.consumer("t", group="g", manual_ack=True, max_records=6) as consumer:
            if way == "batches":
                records = [record async for batch in consumer.batches(max_records=4) for record in batch]
            else:
                records = await consumer.read(6) if way == "read" else [record async for record in consumer]
            for offset, expected in [(1, 0), (0, 2), (0, 2), (5, 2), (3, 2), (2, 4)]:
                consumer.ack(records[offset])
                await asyncio.sleep(3)
                assert await committed(client) == expected
            assert await consumer.commit() == {("t", 0): 4}
            with pytest.raises(InvalidRequest, match="acknowledges records itself"):
                await consumer.process(Handler(0))
            consumer.ack(records[4])
        assert await committed(client) == 6

    play(script, [b"key"] * 6)


def test_a_cancelled_read_leaves_no_record_to_acknowledge():
    async def script(client):
        async with client.consumer("t", group="g", manual_ack=True) as consumer:
            with suppress(TimeoutError):
                await asyncio.wait_for(consumer.read(100), 10)
            for record in await consumer.read(6):
                consumer.ack(record)
        assert await committed(client) == 6

    play(script, [b"key"] * 6)


def test_a_handover_waits_for_manual_acknowledgements():
    async def script(client):
        async with client.consumer("t", group="g", manual_ack=True) as first:
            records = await first.read(6)
            async with client.consumer("t", group="g") as second:
                assert not await second.read(1, timeout_ms=20_000) and not second.assignment
                for record in reversed(records):
                    first.ack(record)
                assert not await second.read(1, timeout_ms=20_000) and second.assignment

    play(script, [b"a"] * 3, [b"b"] * 3)


def test_slow_exactly_once_members_stop_evicting_each_other():
    async def script(client):
        await client.admin.create_topic("out", partitions=1)
        outcomes = Counter()

        async def member(name, start_s):
            await asyncio.sleep(start_s)
            async with client.consumer("t", group="g") as consumer, client.producer(transactional_id=name) as producer:
                async for batch in consumer.batches(max_records=10):
                    await asyncio.sleep(100)
                    try:
                        async with producer.transaction(consumer) as transaction:
                            await transaction.send_many("out", [record.value for record in batch])
                        outcomes["committed"] += 1
                    except LogClusterError:
                        outcomes["discarded"] += 1

        members = [asyncio.ensure_future(member(name, start_s)) for name, start_s in [("a", 0), ("b", 20), ("c", 130)]]
        await asyncio.sleep(560)
        for task in members:
            task.cancel()
        await asyncio.wait(members)
        assert outcomes["discarded"] <= 3 and outcomes["committed"] >= 8, outcomes

    play(script, *[[b"key"] * 100] * 6)


def test_an_evicted_member_rejoins_only_when_its_application_is_back():
    async def script(client):
        async with client.consumer("t", group="g", rebalance_timeout_ms=5_000) as stuck:
            await stuck.read(6)
            async with client.consumer("t", group="g") as other:
                assert len(await other.read(6, timeout_ms=30_000)) == 6
                await other.read(1, timeout_ms=30_000)
                assert stuck.member_epoch == 0 and len(other.assignment) == 2
                await stuck.read(1, timeout_ms=30_000)
                assert len(stuck.assignment) == 1
                assert stuck._assignment.membership.rebalance_timeout_ms == 5_000

    play(script, [b"a"] * 3, [b"b"] * 3)
