"""Records that cannot be processed, and the dead letters: each is there once, whatever fails on the way."""

from __future__ import annotations

import asyncio

from support.broker.coordinator_bench import in_virtual_time
from support.broker.queue_broker import MIB, QueueBroker

from logcluster.model.errors import NotEnoughReplicas, RequestTimedOut
from logcluster.record.dead_letters import read_history


def letters(bench: QueueBroker) -> list[tuple[int, bytes | None]]:
    """Where each letter comes from, and its value."""
    found = [(read_history(record.headers), record.value) for record in bench.letters.read()]
    return [(history.offset, value) for history, value in found if history is not None]


@in_virtual_time
async def test_a_rejected_record_becomes_a_letter_with_its_history() -> None:
    async with QueueBroker() as bench:
        bench.produce(b"a", b"b", b"c", keys=[b"k0", b"k1", b"k2"])
        await bench.join()
        await bench.take()
        began_ms = bench.clock.now_ms()
        await bench.settle("w1", 1, kind="reject", error="ValueError", reason="no such airport")
        await bench.settle("w1", 0)
        await bench.settle("w1", 2)
        await bench.pass_time(100)
        [letter] = bench.letters.read()
        history = read_history(letter.headers)
        assert (letter.key, letter.value) == (b"k1", b"b")
        assert history is not None
        assert history[:9] == ("jobs", 0, 1, 5_001, "g", "rejected", "ValueError: no such airport", 1, 1)
        assert history.first_delivered_ms <= began_ms <= history.time_ms
        assert bench.letters.names == ["dlq.g"]
        progress = bench.keeper.writes[-1].progress
        assert progress.start_offset == 3
        assert progress.dead_letters.offsets == () and progress.dead_letters.base_sequence == 1
        assert bench.keeper.writes[-1].removed_offsets == (1,)


@in_virtual_time
async def test_what_a_batch_has_is_stored_before_it_is_sent() -> None:
    async with QueueBroker() as bench:
        bench.produce(b"a")
        await bench.join()
        await bench.take()
        bench.keeper.gate.clear()
        rejecting = asyncio.ensure_future(bench.settle("w1", 0, kind="reject"))
        await bench.pass_time(5_000)
        assert bench.letters.sent == []
        bench.keeper.gate.set()
        await rejecting
        await bench.pass_time(100)
        assert letters(bench) == [(0, b"a")]


@in_virtual_time
async def test_an_answer_that_is_lost_makes_no_second_letter() -> None:
    async with QueueBroker() as bench:
        bench.produce(b"a", b"b")
        await bench.join()
        await bench.take()
        bench.letters.failures = [RequestTimedOut(), RequestTimedOut()]
        await bench.settle("w1", 0, 1, kind="reject")
        await bench.pass_time(5_000)
        assert len(bench.letters.sent) == 3
        assert letters(bench) == [(0, b"a"), (1, b"b")]


@in_virtual_time
async def test_the_next_leader_sends_the_same_batch_whether_it_arrived_or_not() -> None:
    for has_arrived in (True, False):
        async with QueueBroker() as bench:
            bench.produce(b"a", b"b")
            await bench.join()
            await bench.take()
            failure = RequestTimedOut() if has_arrived else NotEnoughReplicas()
            bench.letters.failures = [failure] * 100
            await bench.settle("w1", 0, 1, kind="reject")
            await bench.pass_time(500)
            assert len(letters(bench)) == (2 if has_arrived else 0)
            bench.letters.failures = []
            bench.lead()
            await bench.join()
            await bench.pass_time(5_000)
            assert letters(bench) == [(0, b"a"), (1, b"b")]
            assert bench.keeper.writes[-1].progress.start_offset == 2


@in_virtual_time
async def test_a_leader_that_finds_a_batch_sends_it_once_however_much_happens_meanwhile() -> None:
    async with QueueBroker() as bench:
        bench.produce(b"a", b"b")
        await bench.join()
        await bench.take()
        bench.letters.failures = [NotEnoughReplicas()] * 100
        await bench.settle("w1", 0, 1, kind="reject")
        await bench.pass_time(500)
        bench.letters.failures = []
        bench.lead()
        queue = bench.queues.group("g").open(bench.partition.require_leader())
        while queue.core is None:
            await bench.pass_time(1)
        queue._after_change()
        queue._after_change()
        await bench.pass_time(5_000)
        assert len(bench.letters.sent) == 1
        assert letters(bench) == [(0, b"a"), (1, b"b")]


@in_virtual_time
async def test_letters_wait_while_they_cannot_be_written_and_others_go_on() -> None:
    async with QueueBroker() as bench:
        bench.produce(b"a", b"b")
        await bench.join()
        await bench.take()
        bench.letters.failures = [NotEnoughReplicas() for _ in range(20)]
        await bench.settle("w1", 0, kind="reject")
        await bench.settle("w1", 1)
        await bench.pass_time(5_000)
        core = next(iter(bench.queues.group("g").queues.values())).core
        assert core is not None
        assert core.describe().archiving_count == 1
        described = core.describe_record(0)
        assert described is not None and described.state == "archiving"
        bench.produce(b"c")
        await bench.pass_time()
        assert await bench.values() == [b"c"]
        assert letters(bench) == []
        await bench.pass_time(20_000)
        assert letters(bench) == [(0, b"a")]
        assert core.describe().archiving_count == 0


@in_virtual_time
async def test_letters_of_a_deleted_topic_are_sent_to_the_next_one() -> None:
    async with QueueBroker() as bench:
        bench.produce(b"a", b"b")
        await bench.join()
        await bench.take()
        bench.letters.failures = [RequestTimedOut()]
        await bench.settle("w1", 0, kind="reject")
        await bench.pass_time(50)
        bench.letters.delete()
        await bench.pass_time(5_000)
        await bench.settle("w1", 1, kind="reject")
        await bench.pass_time(100)
        assert letters(bench) == [(0, b"a"), (1, b"b")]


@in_virtual_time
async def test_letters_go_on_when_their_topic_has_lost_the_ones_before() -> None:
    async with QueueBroker() as bench:
        bench.produce(b"a", b"b", b"c")
        await bench.join()
        await bench.take()
        await bench.settle("w1", 0, kind="reject")
        await bench.pass_time(100)
        await bench.settle("w1", 1, kind="reject")
        await bench.pass_time(100)
        producers = bench.letters.partition.producers
        batch = next(iter(producers._entries.values())).batches
        del batch[1]
        await bench.settle("w1", 2, kind="reject")
        await bench.pass_time(3_000)
        assert letters(bench) == [(0, b"a"), (1, b"b"), (2, b"c")]


@in_virtual_time
async def test_many_letters_go_in_batches_that_fit() -> None:
    async with QueueBroker() as bench:
        values = [b"%04d" % number + bytes(200_000) for number in range(12)]
        for value in values:
            bench.produce(value)
        await bench.join()
        taken = 0
        while taken < 12:
            taken += sum(len(part.acquired.offsets) for part in await bench.take(wait_ms=1_000))
        await bench.settle("w1", 0, 11, kind="reject")
        await bench.pass_time(3_000)
        assert letters(bench) == list(enumerate(values))
        assert 3 <= len(bench.letters.sent) < 12


@in_virtual_time
async def test_a_record_that_is_too_large_stays_and_the_others_go_past() -> None:
    async with QueueBroker() as bench:
        bench.letters.size_bytes_max = 2_000
        noise = b"".join(b"%d" % (number * number) for number in range(3_000))
        bench.produce(noise, b"b")
        await bench.join()
        await bench.take()
        await bench.settle("w1", 0, 1, kind="reject")
        await bench.pass_time(3_000)
        assert letters(bench) == [(1, b"b")]
        bench.letters.size_bytes_max = MIB
        bench.produce(b"c")
        await bench.take(wait_ms=1_000)
        await bench.settle("w1", 2, kind="reject")
        await bench.pass_time(3_000)
        assert sorted(letters(bench)) == [(0, noise), (1, b"b"), (2, b"c")]


@in_virtual_time
async def test_a_deleted_record_makes_no_letter() -> None:
    async with QueueBroker() as bench:
        bench.produce(b"a")
        bench.produce(b"b")
        await bench.join()
        await bench.take()
        bench.letters.failures = []
        bench.partition.log.advance_log_start(1)
        await bench.settle("w1", 0, 1, kind="reject")
        await bench.pass_time(1_000)
        assert letters(bench) == [(1, b"b")]
        assert bench.keeper.writes[-1].progress.start_offset == 2


@in_virtual_time
async def test_a_queue_does_not_sleep_before_its_letters_are_written() -> None:
    async with QueueBroker() as bench:
        bench.produce(b"a")
        await bench.join()
        await bench.take()
        bench.letters.failures = [NotEnoughReplicas() for _ in range(150)]
        await bench.settle("w1", 0, kind="reject")
        bench.queues.end_session("g", "w1")
        await bench.pass_time(140_000)
        assert letters(bench) == []
        await bench.pass_time(30_000)
        assert letters(bench) == [(0, b"a")]
        await bench.pass_time(130_000)
        assert bench.queues.awake("g") is None
