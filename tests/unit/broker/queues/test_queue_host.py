"""Workers of queues and the broker that leads: who gets what, what goes back, and what is kept."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import Any

import pytest
from support.broker.coordinator_bench import in_virtual_time
from support.broker.queue_broker import QueueBroker, values_of

from logcluster.broker.queues import log_reader
from logcluster.broker.queues.reading import read_tail
from logcluster.broker.queues.sessions import HeldRange
from logcluster.model.errors import (
    Disconnected,
    InconsistentQueueOrder,
    MessageTooLarge,
    NotEnoughReplicas,
    NotLeaderOrFollower,
    QueueSessionNotFound,
    RequestTimedOut,
)
from logcluster.record.compression import Compression


@in_virtual_time
async def test_a_worker_gets_every_record_once_and_nothing_again_that_it_has_accepted() -> None:
    async with QueueBroker() as bench:
        bench.produce(b"a", b"b")
        await bench.join()
        bench.produce(b"c")
        await bench.pass_time()
        assert await bench.values() == [b"a", b"b", b"c"]
        assert await bench.values() == []
        assert await bench.settle("w1", 0, 2) == []
        assert bench.keeper.writes[-1].progress.start_offset == 3
        bench.lead()
        await bench.join()
        await bench.pass_time(2_000)
        assert await bench.values() == []


@in_virtual_time
async def test_a_worker_that_waits_is_answered_when_there_is_something() -> None:
    async with QueueBroker() as bench:
        await bench.join()
        waiting = asyncio.ensure_future(bench.values(wait_ms=30_000))
        await bench.pass_time(5_000)
        assert not waiting.done()
        bench.produce(b"a", is_committed=False)
        await bench.pass_time()
        assert not waiting.done()
        bench.roles.commit()
        await bench.pass_time()
        assert waiting.done() and await waiting == [b"a"]
        began_ms = bench.clock.monotonic_ms()
        assert await bench.values(wait_ms=700) == []
        assert bench.clock.monotonic_ms() == began_ms + 700


@in_virtual_time
async def test_waiting_workers_share_what_comes() -> None:
    async with QueueBroker() as bench:
        waiting = {}
        for name in ("w1", "w2", "w3", "w4"):
            await bench.join(name)
            waiting[name] = asyncio.ensure_future(bench.values(name, wait_ms=30_000))
        await bench.pass_time()
        bench.produce(*[b"%d" % number for number in range(8)])
        await bench.pass_time()
        assert [len(await future) for future in waiting.values()] == [2, 2, 2, 2]


@in_virtual_time
@pytest.mark.parametrize(("pause_ms", "together", "share"), [(0, 4, 8), (0, 1, 3), (5_000, 4, 3)])
async def test_a_worker_that_soon_settles_many_together_gets_more_than_its_share(
    pause_ms: int, together: int, share: int
) -> None:
    async with QueueBroker() as bench:
        for name in ("w1", "w2", "w3", "w4"):
            await bench.join(name)
        bench.produce(*[b"%d" % number for number in range(4)])
        await bench.pass_time()
        assert len(await bench.values("w1")) == 4
        await bench.pass_time(pause_ms)
        for first_offset in range(0, 4, together):
            await bench.settle("w1", first_offset, first_offset + together - 1)
        waiting = [asyncio.ensure_future(bench.values(f"w{number}", wait_ms=30_000)) for number in (1, 2, 3, 4)]
        await bench.pass_time()
        bench.produce(*[b"%d" % number for number in range(12)])
        await bench.pass_time()
        assert len(await waiting[0]) == share
        assert all([len(await other) >= 1 for other in waiting[1:]])


@in_virtual_time
async def test_what_a_lost_worker_held_goes_to_others_after_a_second_and_not_before() -> None:
    async with QueueBroker() as bench:
        bench.produce(b"a", b"b")
        await bench.join("w1")
        await bench.join("w2")
        assert await bench.values("w1") == [b"a", b"b"]
        bench.connections["w1"].close()
        await bench.pass_time(900)
        assert await bench.values("w2") == []
        await bench.pass_time(200)
        (part,) = await bench.take("w2")
        assert values_of(part) == [b"a", b"b"]
        assert [(delivery.delivery_count, delivery.failure_count) for delivery in part.deliveries] == [(2, 1)]
        with pytest.raises(QueueSessionNotFound):
            await bench.take("w1")


@in_virtual_time
async def test_a_worker_that_comes_back_in_time_goes_on() -> None:
    async with QueueBroker() as bench:
        bench.produce(b"a", b"b")
        before = await bench.join("w1")
        await bench.join("w2")
        assert await bench.values("w1") == [b"a", b"b"]
        before.close()
        await bench.pass_time(500)
        await bench.join("w1")
        await bench.pass_time(5_000)
        assert await bench.values("w2") == []
        assert await bench.settle("w1", 0, 1) == []


@in_virtual_time
async def test_a_new_stream_takes_the_place_of_the_old_one_and_gives_back_what_it_does_not_name() -> None:
    async with QueueBroker() as bench:
        bench.produce(b"a", b"b", b"c")
        before = await bench.join("w1")
        await before.next_state()
        ended = asyncio.ensure_future(before.next_state())
        assert await bench.values("w1") == [b"a", b"b", b"c"]
        await bench.join("w1", held=[HeldRange(1, 1, 1)])
        assert await ended is None
        before.close()
        await bench.pass_time(5_000)
        (part,) = await bench.take("w1")
        assert values_of(part) == [b"a", b"c"]
        assert {delivery.failure_count for delivery in part.deliveries} == {0}
        assert await bench.settle("w1", 1) == []


@in_virtual_time
async def test_a_worker_that_leaves_gives_everything_back_at_once() -> None:
    async with QueueBroker() as bench:
        bench.produce(b"a")
        await bench.join("w1")
        await bench.join("w2")
        assert await bench.values("w1") == [b"a"]
        bench.queues.end_session("g", "w1")
        (part,) = await bench.take("w2", wait_ms=10)
        assert [delivery.failure_count for delivery in part.deliveries] == [0]


@in_virtual_time
async def test_a_worker_that_vanishes_before_its_answer_holds_nothing() -> None:
    async with QueueBroker() as bench:
        await bench.join("w1")
        await bench.join("w2")
        waiting = asyncio.ensure_future(bench.values("w1", wait_ms=30_000))
        await bench.pass_time()
        bench.produce(b"a")
        await bench.pass_time(0)
        while bench.queues.group("g")._polls != {}:
            await asyncio.sleep(0)
        waiting.cancel()
        await bench.pass_time()
        assert waiting.cancelled()
        (part,) = await bench.take("w2")
        assert [delivery.failure_count for delivery in part.deliveries] == [0]


@in_virtual_time
async def test_a_new_leader_gives_returning_workers_what_they_hold_and_waits_for_them() -> None:
    async with QueueBroker() as bench:
        bench.produce(b"a", b"b", b"c")
        await bench.join("w1")
        await bench.join("w2")
        assert await bench.values("w1", 1) == [b"a"]
        assert await bench.values("w2", 1) == [b"b"]
        await bench.settle("w1", 2, kind="release", is_returned=True)  # has the sessions written down
        await bench.pass_time()
        other = QueueBroker(bench.keeper)
        other.partition, other.roles, other.epoch = bench.partition, bench.roles, bench.epoch
        other.lead()
        async with other:
            await other.join("w1", held=[HeldRange(0, 0, 1)])
            assert await other.values("w1") == []
            await other.join("w2", held=[HeldRange(1, 1, 1)])
            assert await other.values("w2") == [b"c"]
            assert await other.settle("w1", 0) == []
            assert await other.settle("w2", 1) == []


@pytest.mark.parametrize("failure", [NotEnoughReplicas(), Disconnected(), RequestTimedOut()], ids=str)
@in_virtual_time
async def test_a_settlement_is_answered_when_it_is_kept_however_often_that_fails(failure: Exception) -> None:
    async with QueueBroker() as bench:
        bench.produce(b"a", b"b")
        await bench.join()
        assert await bench.values() == [b"a", b"b"]
        await bench.pass_time()
        bench.keeper.failures = [failure, failure]
        assert await bench.settle("w1", 0) == []
        assert await bench.settle("w1", 1) == []
        assert bench.keeper.writes[-1].progress.start_offset == 2


@in_virtual_time
async def test_settlements_that_come_during_a_write_go_with_the_next_one() -> None:
    async with QueueBroker() as bench:
        bench.produce(*[b"%d" % number for number in range(50)])
        await bench.join()
        assert len(await bench.values()) == 50
        await bench.pass_time()
        count = len(bench.keeper.writes)
        bench.keeper.gate.clear()
        settling = [asyncio.ensure_future(bench.settle("w1", offset)) for offset in range(50)]
        await bench.pass_time(50)
        assert not any(future.done() for future in settling)
        bench.keeper.gate.set()
        assert await asyncio.gather(*settling) == [[]] * 50
        assert len(bench.keeper.writes) <= count + 2


@in_virtual_time
async def test_workers_that_were_answered_together_share_the_next_write_too() -> None:
    async with QueueBroker() as bench:
        bench.produce(*[b"x"] * 9)
        await bench.join()
        assert len(await bench.values()) == 9

        async def settle(*offsets: int) -> int:
            """One after the other, a little apart; returns how many writes it takes."""
            before = len(bench.keeper.writes)
            asked = []
            for offset in offsets:
                asked.append(asyncio.ensure_future(bench.settle("w1", offset)))
                await asyncio.sleep(0.0003)
            bench.keeper.gate.set()
            await asyncio.gather(*asked)
            return len(bench.keeper.writes) - before

        bench.keeper.gate.clear()
        assert await settle(0, 1, 2, 3) == 2  # the first one alone, the others meanwhile
        assert await settle(4, 5, 6) == 1
        began_ms = bench.clock.monotonic_ms()
        assert await settle(7) == 1
        await bench.pass_time(50)
        assert await settle(8) == 1
        assert bench.clock.monotonic_ms() - began_ms < 100


@in_virtual_time
async def test_who_settles_while_the_leader_changes_does_not_know_the_outcome() -> None:
    async with QueueBroker() as bench:
        bench.produce(b"a")
        await bench.join()
        await bench.values()
        await bench.pass_time()
        bench.keeper.gate.clear()
        settling = asyncio.ensure_future(bench.settle("w1", 0))
        await bench.pass_time()
        bench.lead(2)
        with pytest.raises(Disconnected):
            await settling
        with pytest.raises(NotLeaderOrFollower):
            await bench.settle("w1", 0)


@in_virtual_time
async def test_a_leader_that_is_fenced_hands_out_nothing() -> None:
    async with QueueBroker() as bench:
        bench.produce(b"a", b"b")
        await bench.join()
        assert await bench.values("w1", 1) == [b"a"]
        queue, (_, version, progress, records) = next(iter(bench.keeper.kept.items()))
        bench.keeper.kept[queue] = (99, version + 1, progress, records)
        with pytest.raises(Disconnected):
            await bench.settle("w1", 0)
        await bench.pass_time(5_000)
        assert await bench.values() == []


@in_virtual_time
async def test_a_deleted_queue_begins_anew() -> None:
    async with QueueBroker() as bench:
        bench.produce(b"a")
        await bench.join()
        assert await bench.values() == [b"a"]
        assert await bench.settle("w1", 0) == []
        bench.keeper.kept.clear()
        bench.produce(b"b")
        assert await bench.values(wait_ms=10) == [b"b"]
        with pytest.raises(Disconnected):
            await bench.settle("w1", 1)
        await bench.pass_time(2_000)
        assert await bench.values(wait_ms=10) == [b"a", b"b"]


@pytest.mark.parametrize("compression", [Compression.NONE, Compression.LZ4])
@in_virtual_time
async def test_whole_batches_are_answered_as_they_are_stored(compression: Compression) -> None:
    async with QueueBroker() as bench:
        bench.produce(b"a" * 100, b"b" * 100, compression=compression)
        await bench.join()
        stored = bench.partition.log.read(0, size_bytes_max=1 << 20, end_offset=2).data
        (part,) = await bench.take()
        assert part.batches == stored
        bench.produce(b"c", b"d", compression=compression)
        await bench.pass_time()
        assert await bench.values(count_max=1) == [b"c"]
        assert await bench.values(count_max=1, as_records=True) == [b"d"]


@in_virtual_time
async def test_an_answer_has_no_more_than_its_client_takes() -> None:
    async with QueueBroker() as bench:
        for number in range(20):
            bench.produce(b"%d" % number * 5_000)
        await bench.join()
        await bench.pass_time()
        got = 0
        while parts := await bench.take(size_bytes_max=20_000):
            (part,) = parts
            assert len(part.batches) <= 20_000
            got += len(part.acquired.offsets)
        assert got == 20
        bench.produce(b"x" * 1_100_000)
        bench.produce(b"y")
        await bench.pass_time()
        with pytest.raises(MessageTooLarge):
            await bench.take()


@in_virtual_time
async def test_workers_of_one_group_want_one_order() -> None:
    async with QueueBroker() as bench:
        first = await bench.join("w1", order="key")
        with pytest.raises(InconsistentQueueOrder):
            await bench.join("w2", order="none")
        first.close()
        await bench.join("w2", order="none")
        bench.produce(b"a", b"b", keys=(b"k", b"k"))
        await bench.pass_time()
        assert await bench.values("w2") == [b"a", b"b"]


@in_virtual_time
async def test_records_whose_bodies_left_the_memory_are_read_again() -> None:
    async with QueueBroker() as bench:
        bench.produce(b"a", b"b", b"c")
        await bench.join()
        assert await bench.values() == [b"a", b"b", b"c"]
        await bench.settle("w1", 0, 2, kind="release", is_returned=True)
        assert await bench.values() == [b"a", b"b", b"c"]
        await bench.settle("w1", 0, 2, kind="release", is_returned=True, delivery_count=2)
        bench.partition.log.advance_log_start(1)
        assert await bench.values() == [b"b", b"c"]


@in_virtual_time
async def test_a_paused_queue_hands_nothing_out_and_its_workers_know() -> None:
    async with QueueBroker(is_paused=True) as bench:
        bench.produce(b"a")
        connection = await bench.join()
        told = await connection.next_state()
        assert told is not None and told.is_paused
        waiting = asyncio.ensure_future(bench.values(wait_ms=30_000))
        await bench.pass_time(1_000)
        assert not waiting.done()
        bench.policy = type(bench.policy)()
        bench.learn(1)
        told = await connection.next_state()
        assert told is not None and not told.is_paused
        assert await waiting == [b"a"]


@in_virtual_time
async def test_a_queue_without_workers_goes_to_sleep() -> None:
    async with QueueBroker() as bench:
        bench.produce(b"a")
        connection = await bench.join()
        assert bench.queue_count == 1
        connection.close()
        await bench.pass_time(130_000)
        assert bench.queue_count == 0
        bench.produce(b"b")
        await bench.join()
        assert await bench.values(wait_ms=10) == [b"a", b"b"]
        await bench.settle("w1", 0, 1)
        bench.connections["w1"].close()
        await bench.pass_time(130_000)
        await bench.join()
        assert await bench.values(wait_ms=10) == []


@in_virtual_time
async def test_the_state_says_how_many_workers_there_are() -> None:
    """A new leader waits for so many, and a queue that has some is not deleted."""
    async with QueueBroker() as bench:
        await bench.join("w1")
        await bench.join("w2")
        assert bench.keeper.writes[-1].progress.session_count == 2
        bench.lead()
        await bench.join("w1")
        bench.produce(b"a")
        await bench.settle("w1", 0)
        assert bench.keeper.writes[-1].progress.session_count == 2, "w2 may still come back"
        bench.connections["w2"].close()
        await bench.pass_time(2_000)
        assert bench.keeper.writes[-1].progress.session_count == 1
        bench.queues.end_session("g", "w1")
        await bench.pass_time()
        assert bench.keeper.writes[-1].progress.session_count == 0


@in_virtual_time
async def test_partitions_take_turns() -> None:
    async with QueueBroker(partitions=3) as bench:
        await bench.join()
        for partition in range(3):
            bench.produce(*[b"%d" % partition] * 100, partition=partition)
        await bench.pass_time()
        assert [set(await bench.values(count_max=10)) for _ in range(6)] == [{b"0"}, {b"1"}, {b"2"}] * 2
        assert set(await bench.values(count_max=200)) == {b"0", b"1", b"2"}


@in_virtual_time
async def test_what_was_said_of_lost_records_does_not_hold_for_new_ones_in_their_place() -> None:
    """An unclean election cuts the log below what the queue has done."""
    async with QueueBroker() as bench:
        bench.produce(*[b"old-%d" % number for number in range(6)])
        await bench.join()
        await bench.pass_time()
        assert len(await bench.values()) == 6
        await bench.settle("w1", 0, 3)
        await bench.settle("w1", 4, kind="release", delay_ms=60_000)
        await bench.settle("w1", 5)
        bench.lead(2)
        bench.partition.role.truncate_to(0)
        bench.lead()
        bench.produce(*[b"new-%d" % number for number in range(6)])
        await bench.join()
        await bench.pass_time(2_000)
        assert await bench.values() == [b"new-%d" % number for number in range(6)]
        await bench.settle("w1", 0, 5)
        assert [records for *_, records in bench.keeper.kept.values()] == [{}]


@in_virtual_time
async def test_scattered_records_of_one_batch_are_not_read_again_one_by_one(monkeypatch: pytest.MonkeyPatch) -> None:
    async with QueueBroker() as bench:
        bench.produce(*[b"%d" % number for number in range(100)])
        await bench.join()
        await bench.pass_time()
        assert len(await bench.values()) == 100
        await bench.settle("w1", 0, 99, kind="release", is_returned=True)
        reads = 0

        def count(*arguments: Any) -> Any:
            nonlocal reads
            reads += 1
            return read_tail(*arguments)

        monkeypatch.setattr(log_reader, "read_tail", count)
        assert sorted([value for _ in range(50) for value in await bench.values(count_max=2)], key=int) == [
            b"%d" % number for number in range(100)
        ]
        assert reads == 1
        (queue,) = bench.queues.group("g").queues.values()
        assert queue.reader.window.size_bytes == 0


@in_virtual_time
async def test_no_more_is_read_ahead_than_there_is_room_for() -> None:
    """What is pushed out of the memory would have to be read again just before it is handed out."""
    async with QueueBroker(in_flight_count_max=1_000) as bench:
        for _ in range(20):
            bench.produce(*[b"x" * 20] * 1_000, compression=Compression.LZ4)
        for _ in range(30):
            bench.produce(b"y" * 900_000)
        await bench.join()
        await bench.pass_time()
        (queue,) = bench.queues.group("g").queues.values()
        assert queue.core is not None and queue.core.read_offset == 1_000
        looked_again = 0
        look = queue.reader.look

        async def count(offsets: list[int]) -> Any:
            nonlocal looked_again
            looked_again += len(offsets)
            return await look(offsets)

        queue.reader.look = count  # type: ignore[method-assign]
        got = 0
        while got < 20_030:
            (part,) = await bench.take(count_max=500, wait_ms=1_000)
            got += len(part.acquired.offsets)
            assert queue.reader.window.size_bytes < 24 * 1_048_576
            await bench.settle("w1", part.acquired.offsets[0], part.acquired.offsets[-1])
        assert looked_again == 0


@in_virtual_time
async def test_a_delayed_record_comes_in_time_though_nothing_else_happens() -> None:
    async with QueueBroker() as bench:
        bench.produce(b"a", b"b")
        await bench.join()
        assert await bench.values() == [b"a", b"b"]
        began_ms = bench.clock.monotonic_ms()
        await bench.settle("w1", 0, kind="release", delay_ms=500)
        assert await bench.values(wait_ms=20_000) == [b"a"]
        assert 500 <= bench.clock.monotonic_ms() - began_ms <= 600


@in_virtual_time
async def test_workers_keep_their_records_when_the_order_setting_changes():
    async with QueueBroker() as bench:
        bench.produce(b"first", b"second")
        await bench.join("w1")
        await bench.join("w2")
        assert await bench.values("w1", 1) == [b"first"]
        bench.queues.awake("g").set_policy(replace(bench.policy, is_ordered=True))
        assert await bench.values("w2", wait_ms=5_000) == [b"second"]
        assert await bench.settle("w1", 0, kind="renew") == []
