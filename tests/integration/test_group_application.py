"""What the application of a group consumer may do: block the event loop, fail, be told to stop; in virtual time."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from support.client.queue_outcomes import HOSTILE
from support.cluster.group_scene import Scene, play

from logcluster.cli.client_advice import command_hint
from logcluster.model.errors import RequestTimedOut, ShuttingDown

SESSION_MS = 2_000


async def evicted(scene: Scene) -> list[str]:
    return [event.reason for event in await scene.client.admin.groups.events("billing") if event.kind == "evicted"]


def test_one_call_that_blocks_for_many_sessions_evicts_nobody_and_repeats_nothing() -> None:
    async def work(scene: Scene) -> None:
        await scene.write(40)
        seen: list[tuple[int, int]] = []
        async with scene.consumer(max_records=40) as consumer:
            async for record in consumer:
                seen.append((record.partition, record.offset))
                if len(seen) == 3:
                    member_id = consumer.member_id
                    await scene.process.block(30 * SESSION_MS)
            assert consumer.member_id == member_id
        assert len(seen) == len(set(seen)) == 40
        assert await scene.committed_sum() == 40
        assert await evicted(scene) == []

    play(work)


def test_the_coordinator_may_move_while_the_loop_is_blocked() -> None:
    async def work(scene: Scene) -> None:
        await scene.write(40)
        coordinator, _ = await scene.stub()
        async with scene.consumer(max_records=40) as consumer:
            seen = 0
            async for _ in consumer:
                seen += 1
                if seen == 3:
                    member_id = consumer.member_id
                    scene.world.driver.spawn(crash(scene, coordinator), name="crash")
                    await scene.process.block(10 * SESSION_MS)
            assert consumer.member_id == member_id
        assert await scene.committed_sum() == seen == 40
        assert await evicted(scene) == []

    async def crash(scene: Scene, node_id: int) -> None:
        await scene.world.sleep_ms(SESSION_MS)
        scene.world.nodes[node_id].crash()

    play(work)


def test_a_thousand_short_calls_that_block_starve_neither_commits_nor_heartbeats() -> None:
    async def work(scene: Scene) -> None:
        await scene.write(1_000)
        committed: list[int] = []

        async def watch() -> None:
            other = scene.world.process("watcher")
            async with scene.world.connect(other) as client:
                while True:
                    await other.clock.sleep_ms(1_000)
                    offsets = await client.admin.groups.offsets("billing")
                    committed.append(sum(found.offset for found in offsets.values()))

        watching = scene.world.process("watcher").spawn(watch(), name="watch")
        async with scene.consumer(max_records=1_000, auto_commit_interval_ms=200) as consumer:
            async for _ in consumer:
                await scene.process.block(20)
        watching.cancel()
        assert await evicted(scene) == []
        assert len(set(committed)) > 10, "commits went on all the time"
        assert await scene.committed_sum() == 1_000

    play(work)


def test_a_partition_that_is_called_back_while_the_loop_is_blocked_is_handed_over_afterwards() -> None:
    async def work(scene: Scene) -> None:
        await scene.write(80)
        other = scene.world.process("other")
        theirs: list[tuple[int, int]] = []

        async def join() -> None:
            async with (
                scene.world.connect(other) as client,
                client.consumer("orders", group="billing") as consumer,
            ):
                async for record in consumer:
                    theirs.append((record.partition, record.offset))

        ours: list[tuple[int, int]] = []
        async with scene.consumer(rebalance_timeout_ms=20_000) as consumer:
            async for record in consumer:
                ours.append((record.partition, record.offset))
                if len(ours) == 3:
                    other.spawn(join(), name="member")
                    await scene.process.block(10_000)
                await scene.process.block(100)
                if len(ours) + len(theirs) >= 80:
                    break
            assert len(consumer.assignment) == 2
        assert theirs, "it was given a share"
        assert len(set(ours + theirs)) == len(ours + theirs) == 80, "no record was handled twice"
        assert await evicted(scene) == []
        other.kill()

    play(work)


@pytest.mark.parametrize("is_blocked", [True, False])
def test_who_is_longer_with_a_record_than_the_limit_leaves_the_group_and_is_told(is_blocked: bool) -> None:
    async def work(scene: Scene) -> None:
        await scene.write(40)
        left_ms = 0

        async def watch() -> None:
            nonlocal left_ms
            other = scene.world.process("watcher")
            async with scene.world.connect(other) as client:
                while not (described := await client.admin.groups.describe("billing")) or described[0].members:
                    await other.clock.sleep_ms(100)
            left_ms = scene.world.now_ms

        with pytest.raises(RequestTimedOut, match="within 5000 ms") as caught:
            async with scene.consumer(processing_timeout_ms=5_000) as consumer:
                async for _ in consumer:
                    begun_ms = scene.world.now_ms
                    scene.world.process("watcher").spawn(watch(), name="watch")
                    await (scene.process.block(20_000) if is_blocked else scene.sleep(20_000))
        assert "read faster" in command_hint(caught.value)
        assert 5_000 <= left_ms - begun_ms < 10_000, "others had its partitions long before it came back"
        assert await scene.committed_sum() == 0

    play(work)


def test_many_records_that_take_less_than_the_limit_each_may_take_longer_together() -> None:
    async def work(scene: Scene) -> None:
        await scene.write(40)
        async with scene.consumer(processing_timeout_ms=1_000, max_records=40) as consumer:
            async for _ in consumer:
                await scene.sleep(400)
        assert await scene.committed_sum() == 40

    play(work)


def test_a_handler_that_is_longer_with_a_record_than_the_limit_ends_the_processing() -> None:
    async def work(scene: Scene) -> None:
        await scene.write(40)
        with pytest.raises(RequestTimedOut, match="within 1000 ms"):
            async with scene.consumer(processing_timeout_ms=1_000) as consumer:
                await consumer.process(
                    lambda record: scene.sleep(100 if record.value != b"7" else 9_999), concurrency=2
                )

    play(work)


# -- stop --------------------------------------------------------------------------------------------------------


def test_stopping_finishes_the_handlers_that_run_and_repeats_nothing() -> None:
    async def work(scene: Scene) -> None:
        await scene.write(400)
        started: list[tuple[int, int]] = []
        finished: list[tuple[int, int]] = []

        async def handle(record: Any) -> None:
            started.append((record.partition, record.offset))
            await scene.sleep(100 + 10 * (record.offset % 7))
            finished.append((record.partition, record.offset))

        async with scene.consumer(auto_commit_interval_ms=60_000) as consumer:
            asyncio.get_running_loop().call_later(1, consumer.stop)
            await consumer.process(handle, concurrency=10)
            assert 10 <= len(started) < 200
            assert sorted(started) == sorted(finished)
            assert await scene.committed_sum() == len(finished), "committed before the block is left"
            consumer.stop()
            assert await consumer.read(10) == []
        async with scene.consumer(max_records=400 - len(finished)) as consumer:
            rest = [(record.partition, record.offset) async for record in consumer]
        assert sorted(finished + rest) == [(partition, offset) for partition in range(4) for offset in range(100)]

    play(work)


def test_stopping_ends_an_iteration_behind_the_record_in_hand_and_a_wait_at_once() -> None:
    async def work(scene: Scene) -> None:
        await scene.write(40)
        async with scene.consumer() as consumer:
            seen = 0
            async for _ in consumer:
                seen += 1
                if seen == 5:
                    consumer.stop()
                    await scene.sleep(2_500)
                    assert await scene.committed_sum() == 4, "the fifth is in hand"
            assert seen == 5 and await scene.committed_sum() == 5
        async with scene.consumer(max_records=100) as consumer:
            asyncio.get_running_loop().call_later(3, consumer.stop)
            begun_ms = scene.world.now_ms
            assert len([record async for record in consumer]) == 35
            assert scene.world.now_ms - begun_ms < 4_000

    play(work)


def test_closing_from_elsewhere_finishes_the_handlers_that_run() -> None:
    async def work(scene: Scene) -> None:
        await scene.write(400)
        started: list[bytes] = []
        finished: list[bytes] = []
        revoked: list[Any] = []

        async def handle(record: Any) -> None:
            started.append(record.value)
            await scene.sleep(200)
            finished.append(record.value)

        async with scene.consumer(on_revoked=revoked.extend) as consumer:
            closing: list[asyncio.Future[None]] = []
            loop = asyncio.get_running_loop()
            loop.call_later(1, lambda: closing.append(asyncio.ensure_future(consumer.close())))
            await consumer.process(handle, concurrency=10)
        assert closing[0].done()
        assert 10 <= len(started) < 400
        assert sorted(started) == sorted(finished)
        assert await scene.committed_sum() == len(finished)
        assert len(revoked) == 4, "told once of each partition"

    play(work)


def test_closing_does_not_wait_for_ever_for_a_handler() -> None:
    async def work(scene: Scene) -> None:
        await scene.write(4)
        async with scene.consumer() as consumer:
            processing = asyncio.ensure_future(consumer.process(lambda _: asyncio.Event().wait(), concurrency=4))
            await scene.sleep(1_000)
            await consumer.close()
            with pytest.raises(ShuttingDown):
                await processing
        assert await scene.committed_sum() == 0

    play(work)


def test_a_handler_may_close_its_consumer() -> None:
    async def work(scene: Scene) -> None:
        await scene.write(40)
        async with scene.consumer() as consumer:
            begun_ms = scene.world.now_ms
            with pytest.raises(ShuttingDown):
                await consumer.process(lambda _: consumer.close(), concurrency=4)
            assert scene.world.now_ms - begun_ms < 10_000

    play(work)


# -- records that cannot be processed ------------------------------------------------------------------------------


def test_processing_again_after_a_failure_begins_with_the_record_that_failed() -> None:
    async def work(scene: Scene) -> None:
        await scene.write(40)
        handled: list[bytes] = []
        is_well = False

        async def handle(record: Any) -> None:
            if record.value == b"5" and not is_well:
                raise ZeroDivisionError
            handled.append(record.value)

        async with scene.consumer() as consumer:
            for _ in range(2):
                with pytest.raises(ZeroDivisionError) as caught:
                    await consumer.process(handle, concurrency=2)
                assert caught.value.__notes__ == ["not processed: topic 'orders', partition 1, offset 1"]
                assert b"5" not in handled
            is_well = True
            asyncio.get_running_loop().call_later(5, consumer.stop)
            await consumer.process(handle, concurrency=2)
        assert set(handled) == {b"%d" % number for number in range(40)}
        assert await scene.committed_sum() == 40

    play(work)


def test_a_record_that_is_tried_again_and_again_goes_to_the_next_member() -> None:
    async def work(scene: Scene) -> None:
        await scene.write(40)
        mine: list[bytes] = []

        async def handle(record: Any) -> None:
            if record.value == b"5":
                raise ZeroDivisionError
            mine.append(record.value)

        async with scene.consumer(rebalance_timeout_ms=3_000) as consumer:
            processing = asyncio.ensure_future(consumer.process(handle, concurrency=2, on_error="retry"))
            await scene.sleep(5_000)
            others = [scene.world.process(f"other-{number}") for number in range(3)]
            theirs: list[bytes] = []

            async def read(process: Any) -> None:
                async with (
                    scene.world.connect(process) as client,
                    client.consumer("orders", group="billing") as consumer,
                ):
                    async for record in consumer:
                        theirs.append(record.value or b"")

            for process in others:
                process.spawn(read(process), name="member")
            await scene.sleep(10_000)
            consumer.stop()
            await processing
        await scene.sleep(5_000)
        assert await evicted(scene) == []
        assert b"5" in theirs and b"5" not in mine
        for process in others:
            process.kill()

    play(work)


def test_a_group_consumer_can_be_entered_again() -> None:
    async def work(scene: Scene) -> None:
        await scene.write(40)
        consumer = scene.consumer(max_records=20)
        seen: list[tuple[int, int]] = []
        for _ in range(2):
            async with consumer:
                seen += [(record.partition, record.offset) async for record in consumer]
        assert len(set(seen)) == len(seen) == 40

    play(work)


def test_no_exception_text_stops_a_consumer_and_its_dead_letters_name_the_class() -> None:
    failures = list(HOSTILE.values())

    async def work(scene: Scene) -> None:
        await scene.write(len(failures))
        async with scene.consumer(max_records=len(failures)) as consumer:

            async def handle(record: Any) -> None:
                raise failures[int(record.value)][0]

            await consumer.process(handle, on_error="dead-letter")
        letters = {one.record.value: one.history.error async for one in scene.client.dead_letters.read("billing")}
        assert [letters[b"%d" % number] for number in range(len(failures))] == [
            f"{type(error).__name__}: {text}"[:1_000] for error, text in failures
        ]

    play(work)
