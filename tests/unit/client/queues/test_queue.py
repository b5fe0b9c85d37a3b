"""The client of queues against brokers in memory: taking, settling, failures of brokers, the end."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Any

import pytest
from support.client.forks import in_child
from support.client.queues import make, take, until
from support.client.virtual_time import in_virtual_time

import logcluster
from logcluster.model import errors
from logcluster.wire.gen.logcluster.v1 import queues_pb2 as pb


@in_virtual_time
async def test_every_record_comes_once_and_is_accepted() -> None:
    cluster = make()
    seen = []
    async with cluster.client() as client, client.queue("jobs", group="workers") as queue:
        async for delivery in queue:
            assert (delivery.delivery_count, delivery.failure_count, delivery.last_reason) == (1, 0, "")
            assert delivery.value == b"%d-%d" % (delivery.partition, delivery.offset)
            assert (delivery.topic, delivery.timestamp_ms, list(delivery.headers)) == ("jobs", 1, [])
            await delivery.ack()
            assert cluster.record("jobs", delivery.partition, delivery.offset).state == "accepted"
            seen.append(delivery.value)
            if len(seen) == 30:
                break
    assert len(set(seen)) == 30


@in_virtual_time
async def test_a_block_accepts_or_releases_and_passes_the_exception_on() -> None:
    cluster = make(partitions=1, records=1)
    async with cluster.client() as client, client.queue("jobs", group="workers") as queue:
        deliveries = aiter(queue)
        delivery = await anext(deliveries)
        with pytest.raises(ZeroDivisionError):
            async with delivery:
                raise ZeroDivisionError("by zero")
        async with await anext(deliveries) as again:
            assert (again.offset, again.delivery_count, again.failure_count) == (0, 2, 1)
            assert again.last_reason == "by zero"
    record = cluster.record("jobs", 0, 0)
    assert record.state == "accepted"
    (released,) = [
        settlement
        for request in cluster.settled
        for item in request.partitions
        for settlement in item.settlements
        if settlement.error
    ]
    assert (released.error, released.reason, released.returned) == ("ZeroDivisionError", "by zero", False)
    assert not released.HasField("delay_ms")


@in_virtual_time
async def test_each_way_to_settle_says_what_it_is_told() -> None:
    cluster = make(partitions=1, records=3)
    async with cluster.client() as client, client.queue("jobs", group="workers", prefetch=3) as queue:
        first, second, third = await take(queue, 3)
        await first.nack(delay_ms=700, error="Busy", reason="later")
        await second.reject(reason="nonsense")
        locked_until_s = cluster.record("jobs", 0, 2).locked_until_s
        await asyncio.sleep(1)
        await third.renew()
        assert cluster.record("jobs", 0, 2).locked_until_s > locked_until_s
        said = cluster.record("jobs", 0, 0).last_settlement
        assert (said.delay_ms, said.error, said.reason) == (700, "Busy", "later")
        assert cluster.states("jobs")[1] == "rejected"
        with pytest.raises(errors.InvalidRecordState, match="partition 0, offset 1") as caught:
            await second.ack()
        assert caught.value.facts["offset"] == 1
        await second.reject()


@in_virtual_time
async def test_records_do_not_wait_behind_one_that_takes_long() -> None:
    cluster = make(partitions=1, records=40)
    async with (
        cluster.client() as client,
        client.queue("jobs", group="workers") as sleeper,
        client.queue("jobs", group="workers") as other,
    ):
        done = set()
        for _ in range(10):  # quick until now, so that something is fetched ahead
            (delivery,) = await take(sleeper, 1)
            await delivery.ack()
            done.add(delivery.offset)
            await asyncio.sleep(0.02)
        (asleep,) = await take(sleeper, 1)
        await asyncio.sleep(5)
        offsets = {delivery.offset for delivery in await take(other, 29)}
        assert offsets == {*range(40)} - done - {asleep.offset}
        assert all(
            settlement.returned
            for request in cluster.settled
            for item in request.partitions
            for settlement in item.settlements
            if settlement.kind == pb.SETTLEMENT_KIND_RELEASE
        )
        await asleep.ack()


@in_virtual_time
async def test_outcomes_of_one_turn_travel_together() -> None:
    cluster = make(partitions=1, records=40)
    async with cluster.client() as client, client.queue("jobs", group="workers", prefetch=40) as queue:
        deliveries = await take(queue, 40)
        before = len(cluster.settled)
        await asyncio.gather(*(delivery.ack() for delivery in deliveries))
        (request,) = cluster.settled[before:]
        ((settlement,),) = [item.settlements for item in request.partitions]
        assert (settlement.first_offset, settlement.last_offset) == (0, 39)


@in_virtual_time
async def test_many_are_settled_at_once_and_refusals_named() -> None:
    cluster = make()
    async with cluster.client() as client, client.queue("jobs", group="workers", prefetch=30) as queue:
        deliveries = await take(queue, 30)
        lost = cluster.record("jobs", 1, 4)
        lost.state = "rejected"
        with pytest.raises(errors.InvalidRecordState, match="partition 1, offset 4") as caught:
            await queue.ack(deliveries)
        assert "the other 29 of 30 records are settled" in caught.value.__notes__
    assert sorted(cluster.states("jobs")) == ["accepted"] * 29 + ["rejected"]


@in_virtual_time
async def test_a_refused_renewal_says_nothing_of_an_ack_in_the_same_turn() -> None:
    """As when a process stood still, and wakes with a lock that ran out and work that is done."""
    cluster = make(partitions=1, records=1)
    async with cluster.client() as client, client.queue("jobs", group="workers") as queue:
        (delivery,) = await queue.read(1)
        cluster.waits_until_s["jobs", 0] = float("inf")  # nobody else gets it
        cluster.record("jobs", 0, 0).state = "available"
        _, acked = await asyncio.gather(delivery.renew(), delivery.ack(), return_exceptions=True)
        assert acked is None
    assert cluster.states("jobs") == ["accepted"]


@in_virtual_time
async def test_batches_come_as_lists() -> None:
    cluster = make(records=50)
    count = 0
    async with cluster.client() as client, client.queue("jobs", group="workers") as queue:
        async for deliveries in queue.batches(max_records=20, max_wait_ms=300):
            assert len(deliveries) <= 20
            if not deliveries:
                break
            count += len(deliveries)
            await queue.ack(deliveries)
    assert (count, set(cluster.states("jobs"))) == (150, {"accepted"})


@in_virtual_time
async def test_a_lost_answer_is_asked_for_again() -> None:
    cluster = make(partitions=1, records=1)
    lost = 0

    async def lose(broker_id: int, method: str, request: Any) -> None:
        nonlocal lost
        if method == "SettleRecords" and request.partitions and lost < 3:
            lost += 1
            raise errors.Disconnected()

    cluster.after = lose
    async with cluster.client() as client, client.queue("jobs", group="workers") as queue:
        (delivery,) = await take(queue, 1)
        await delivery.ack()
        assert cluster.states("jobs") == ["accepted"]
    assert lost == 3


@in_virtual_time
async def test_records_of_a_lost_answer_come_again_without_a_failure() -> None:
    cluster = make(partitions=1, records=5)
    is_lost = False

    async def lose(broker_id: int, method: str, request: Any) -> None:
        nonlocal is_lost
        if method == "AcquireRecords" and not is_lost:
            is_lost = True
            raise errors.Disconnected()

    cluster.after = lose
    async with cluster.client() as client, client.queue("jobs", group="workers", prefetch=5) as queue:
        deliveries = await take(queue, 5)
        assert {delivery.failure_count for delivery in deliveries} == {0}
        await queue.ack(deliveries)
    assert is_lost


@in_virtual_time
async def test_a_new_leader_gives_back_what_is_held() -> None:
    cluster = make(partitions=2, records=4, brokers=2)
    async with cluster.client() as client, client.queue("jobs", group="workers", prefetch=8) as queue:
        deliveries = await take(queue, 8)
        cluster.kill(0)
        await until(lambda: cluster.states("jobs") == ["in flight"] * 8)
        held = {
            (item.partition, part.first_offset, part.last_offset, part.delivery_count)
            for broker_id, request in cluster.opened
            if broker_id == 1
            for item in request.held
            for part in item.ranges
        }
        assert (0, 0, 3, 1) in held
        await queue.ack(deliveries)
        assert set(cluster.states("jobs")) == {"accepted"}
    assert {record.failure_count for records in cluster.records.values() for record in records.values()} == {0}


@in_virtual_time
async def test_a_leader_that_was_replaced_gives_this_worker_nothing() -> None:
    cluster = make(partitions=1, records=1)
    model = cluster.topics["jobs"][0]
    async with cluster.client() as client, client.queue("jobs", group="workers", prefetch=1) as queue:
        model.leader_epoch = 5
        (first,) = await queue.read(1)
        await first.ack()
        model.leader_epoch = 4
        cluster.fill("jobs", 0, [b"late"])
        assert await queue.read(1, timeout_ms=2_000) == []
        assert cluster.states("jobs") == ["accepted", "in flight"]  # it believes so
        cluster.elect("jobs", 0, 0)
        model.leader_epoch = 6
        assert (await queue.read(1))[0].value == b"late"


@in_virtual_time
async def test_records_of_partitions_that_move_while_they_are_settled_are_settled() -> None:
    cluster = make(partitions=3, records=40)
    async with cluster.client() as client, client.queue("jobs", group="workers", prefetch=20) as queue:
        done: set[tuple[int, int]] = set()
        async with asyncio.timeout(30):
            while len(done) < 120:
                deliveries = await queue.read(10)
                cluster.elect("jobs", len(done) % 3, (len(done) // 3) % 3)
                await queue.ack(deliveries)
                done |= {(delivery.partition, delivery.offset) for delivery in deliveries}
    assert set(cluster.states("jobs")) == {"accepted"}


@in_virtual_time
async def test_locks_are_renewed_while_the_application_works_and_waits() -> None:
    cluster = make(partitions=1, records=4)
    cluster.lock_duration_ms = 200
    async with cluster.client() as client, client.queue("jobs", group="workers", prefetch=4) as queue:
        deliveries = await take(queue, 2)
        await until(lambda: cluster.states("jobs") == ["in flight"] * 4)
        await asyncio.sleep(1)
        deliveries += await take(queue, 2)
        assert {delivery.delivery_count for delivery in deliveries} == {1}
        await queue.ack(deliveries)
    assert {record.failure_count for record in cluster.records["jobs", 0].values()} == {0}


@in_virtual_time
async def test_what_the_application_has_for_too_long_is_given_up_and_told(caplog: pytest.LogCaptureFixture) -> None:
    cluster = make(partitions=1, records=2)
    caplog.set_level(logging.WARNING, "logcluster.client")
    async with (
        cluster.client() as client,
        client.queue("jobs", group="workers", prefetch=2, processing_timeout_ms=150) as queue,
    ):
        (late,) = await take(queue, 1)
        await until(lambda: cluster.record("jobs", 0, 0).failure_count)
        assert cluster.record("jobs", 0, 1).failure_count == 0, "nobody has it yet"
        assert cluster.record("jobs", 0, 0).last_reason == "the job ran longer than 0.15 s"
        assert "released records that were not processed within 150 ms: jobs-0, offset 0" in caplog.text
        again = next(delivery for delivery in await take(queue, 2) if delivery.offset == 0)
        assert again.delivery_count == 2
        with pytest.raises(errors.InvalidRecordState):
            await late.nack()


@in_virtual_time
async def test_leaving_returns_what_is_not_settled_and_waits_for_what_is() -> None:
    cluster = make(partitions=3, records=10)
    async with cluster.client() as client:
        async with client.queue("jobs", group="workers", prefetch=30) as queue:
            deliveries = await take(queue, 6)
            settling = asyncio.gather(*(delivery.ack() for delivery in deliveries[:4]))
            await asyncio.sleep(0)
        await settling
        assert sorted(cluster.states("jobs")) == ["accepted"] * 4 + ["available"] * 26
        assert {record.failure_count for records in cluster.records.values() for record in records.values()} == {0}
        with pytest.raises(errors.InvalidRequest, match="not open"):
            await deliveries[5].ack()
        with pytest.raises(errors.InvalidRequest, match="not open"):
            await queue.read(1)
        async with queue:
            assert len(await take(queue, 26)) == 26


@in_virtual_time
async def test_leaving_while_partitions_move_tells_their_new_leader_what_was_settled() -> None:
    cluster = make(partitions=1, records=4, brokers=2)
    async with cluster.client() as client:
        async with client.queue("jobs", group="workers", prefetch=4) as queue:
            deliveries = await take(queue, 4)
            cluster.kill(0)
            settling = asyncio.gather(*(delivery.ack() for delivery in deliveries))
            await asyncio.sleep(0)
        await settling
    assert cluster.states("jobs") == ["accepted"] * 4


@in_virtual_time
async def test_a_cancelled_wait_takes_nothing_and_a_cancelled_ack_is_accepted() -> None:
    cluster = make(partitions=1, records=0)
    async with cluster.client() as client, client.queue("jobs", group="workers") as queue:
        for _ in range(3):
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.01):
                    await anext(aiter(queue))
        cluster.fill("jobs", 0, [b"a"])
        (delivery,) = await take(queue, 1)
        acking = asyncio.ensure_future(delivery.ack())
        await asyncio.sleep(0)
        acking.cancel()
        await until(lambda: cluster.states("jobs") == ["accepted"])


@in_virtual_time
async def test_work_that_is_cancelled_is_a_failure_only_if_the_program_goes_on() -> None:
    cluster = make(partitions=1, records=2)
    async with cluster.client() as client:
        for _ in range(2):
            with pytest.raises(TimeoutError):
                async with (
                    client.queue("jobs", group="workers") as queue,
                    asyncio.timeout(0.05),
                    await anext(aiter(queue)),
                ):
                    await asyncio.sleep(10)
        assert cluster.record("jobs", 0, 0).failure_count == 0
        async with client.queue("jobs", group="workers") as queue:
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.05), await anext(aiter(queue)):
                    await asyncio.sleep(10)
            await until(lambda: cluster.record("jobs", 0, 0).failure_count)


@in_virtual_time
async def test_several_tasks_share_one_queue() -> None:
    cluster = make(records=20)
    seen: list[bytes | None] = []
    async with cluster.client() as client, client.queue("jobs", group="workers") as queue:

        async def work() -> None:
            async for delivery in queue:
                async with delivery:
                    await asyncio.sleep(0)
                seen.append(delivery.value)
                if len(seen) == 60:
                    queue.stop()

        async with asyncio.timeout(20):
            await asyncio.gather(*(work() for _ in range(10)))
    assert len(set(seen)) == len(seen) == 60


@in_virtual_time
async def test_several_topics() -> None:
    cluster = make(partitions=1, records=2)
    cluster.add_topic("more", 1)
    cluster.fill("more", 0, [b"x"])
    async with cluster.client() as client, client.queue("jobs", "more", group="workers") as queue:
        assert {delivery.topic for delivery in await take(queue, 3)} == {"jobs", "more"}


@in_virtual_time
async def test_leaving_while_no_broker_answers_ends_and_tells_whoever_waits() -> None:
    cluster = make(partitions=1, records=2, brokers=1)
    async with cluster.client() as client:
        async with client.queue("jobs", group="workers") as queue:
            (delivery,) = await take(queue, 1)
            cluster.silent.add(0)
            acking = asyncio.ensure_future(delivery.ack())
            await asyncio.sleep(1)
        with pytest.raises(errors.RequestTimedOut, match="closed before") as caught:
            await acking
        assert not caught.value.definite


@in_virtual_time
async def test_a_bug_is_told_instead_of_waited_for(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = make(partitions=1, records=2)
    async with cluster.client() as client, client.queue("jobs", group="workers", prefetch=1) as queue:
        (delivery,) = await take(queue, 1)

        def fail(*_: object) -> None:
            raise ZeroDivisionError

        monkeypatch.setattr("logcluster.client.queue.settling._fill", fail)
        with pytest.raises(errors.UnknownServerError, match="ZeroDivisionError"):
            await delivery.ack()
        for _ in range(2):
            with pytest.raises(errors.UnknownServerError, match="ZeroDivisionError"):
                await queue.read(1)


# -- handlers ----------------------------------------------------------------------------------------------------


@in_virtual_time
async def test_process_goes_on_after_failures_of_single_records() -> None:
    cluster = make(records=20)
    handled: list[bytes | None] = []
    most = running = 0

    async with cluster.client() as client, client.queue("jobs", group="workers") as queue:

        async def handle(delivery: logcluster.Delivery) -> None:
            nonlocal most, running
            running += 1
            most = max(most, running)
            await asyncio.sleep(0.001)
            running -= 1
            if delivery.offset % 5 == 0 and delivery.failure_count < 2:
                raise ValueError(f"attempt {delivery.delivery_count}")
            handled.append(delivery.value)
            if len(handled) == 60:
                queue.stop()

        async with asyncio.timeout(20):
            await queue.process(handle, concurrency=8)
        assert queue.failed_count == 24
    assert len(set(handled)) == 60
    assert 1 < most <= 8
    assert set(cluster.states("jobs")) == {"accepted"}


@in_virtual_time
async def test_a_handler_that_takes_too_long_has_failed() -> None:
    cluster = make(partitions=1, records=1)
    async with (
        cluster.client() as client,
        client.queue("jobs", group="workers", processing_timeout_ms=50) as queue,
    ):

        async def handle(delivery: logcluster.Delivery) -> None:
            if delivery.failure_count == 0:
                await asyncio.sleep(10)
            queue.stop()

        async with asyncio.timeout(20):
            await queue.process(handle)
    assert cluster.states("jobs") == ["accepted"]


@in_virtual_time
async def test_closing_waits_for_handlers_and_gives_back_the_rest() -> None:
    cluster = make(partitions=1, records=20)
    async with cluster.client() as client, client.queue("jobs", group="workers", prefetch=20) as queue:
        begun = asyncio.Event()

        async def handle(delivery: logcluster.Delivery) -> None:
            begun.set()
            await asyncio.sleep(0.05)

        processing = asyncio.ensure_future(queue.process(handle, concurrency=3))
        await begun.wait()
        await queue.close()
        await processing
    assert sorted(cluster.states("jobs")) == ["accepted"] * 3 + ["available"] * 17
    assert {record.failure_count for record in cluster.records["jobs", 0].values()} == {0}


@in_virtual_time
async def test_cancelled_handlers_return_their_records() -> None:
    cluster = make(partitions=1, records=5)
    async with cluster.client() as client, client.queue("jobs", group="workers") as queue:

        async def handle(_: logcluster.Delivery) -> None:
            await asyncio.sleep(10)

        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.05):
                await queue.process(handle, concurrency=5)
    assert {record.failure_count for record in cluster.records["jobs", 0].values()} == {0}
    assert cluster.states("jobs") == ["available"] * 5


# -- mistakes ----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("topics", "options", "text"),
    [
        ((), {"group": "g"}, "at least one topic"),
        (("jobs", 5), {"group": "g"}, "at least one topic"),
        (("jobs",), {}, "`group` is required"),
        (("jobs",), {"group": ""}, "`group` is required"),
        (("jobs",), {"group": "g", "ordered": "keys"}, "ordered='keys' is unknown"),
        (("jobs",), {"group": "g", "ordered": True}, "ordered=True is unknown"),
        (("jobs",), {"group": "g", "prefetch": 0}, "prefetch .* not 0"),
        (("jobs",), {"group": "g", "prefetch": True}, "prefetch .* not True"),
        (("jobs",), {"group": "g", "processing_timeout_ms": 0}, "processing_timeout_ms .* not 0"),
        (("jobs",), {"group_id": "g"}, "is called `group` here"),
        (("jobs",), {"group": "g", "prefetched": 5}, "did you mean `prefetch`"),
    ],
)
@in_virtual_time
async def test_mistakes_in_arguments_are_named(topics: tuple[Any, ...], options: dict[str, Any], text: str) -> None:
    async with make().client() as client:
        with pytest.raises(errors.InvalidRequest, match=text):
            client.queue(*topics, **options)


@in_virtual_time
async def test_other_mistakes_are_named() -> None:
    cluster = make()
    async with cluster.client(topic_wait_ms=20) as client:
        with pytest.raises(errors.UnknownTopicOrPartition):
            async with client.queue("nowhere", group="g"):
                pass
        cluster.order = 1
        with pytest.raises(errors.InconsistentQueueOrder):
            async with client.queue("jobs", group="g", ordered="key"):
                pass
        async with client.queue("jobs", group="g") as queue, client.queue("jobs", group="g") as other:
            with pytest.raises(errors.InvalidRequest, match="already open"):
                async with queue:
                    pass
            (delivery,) = await take(queue, 1)
            with pytest.raises(errors.InvalidRequest, match="another queue"):
                await other.ack([delivery])
            for delay_ms in (-1, 0.5, True, 1 << 60):
                with pytest.raises(errors.InvalidRequest, match="delay_ms"):
                    await delivery.nack(delay_ms=delay_ms)  # type: ignore[arg-type]
            with pytest.raises(errors.InvalidRequest, match="concurrency"):
                await queue.process(print, concurrency=0)
            await delivery.ack()


def test_a_queue_belongs_to_its_event_loop_and_process() -> None:
    cluster = make()

    async def use_elsewhere() -> None:
        async with cluster.client() as client, client.queue("jobs", group="g") as queue:
            (delivery,) = await take(queue, 1)
            uses: list[Callable[[], Any]] = [
                lambda: queue.read(1),
                lambda: queue.ack([delivery]),
                lambda: delivery.nack(),
                lambda: anext(aiter(queue)),
                queue.close,
            ]

            def elsewhere() -> list[str]:
                async def use(act: Callable[[], Any]) -> str:
                    try:
                        await act()
                    except errors.InvalidRequest as error:
                        return error.message
                    return "done"

                return [asyncio.run(use(act)) for act in uses]

            said = await asyncio.get_running_loop().run_in_executor(None, elsewhere)
            assert all("another event loop" in text for text in said), said
            told = await asyncio.get_running_loop().run_in_executor(None, lambda: in_child(elsewhere))
            assert told.count("before the process was forked") == len(uses), told
            await delivery.ack()

    asyncio.run(use_elsewhere())
