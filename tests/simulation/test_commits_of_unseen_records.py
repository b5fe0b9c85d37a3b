"""A group's offset passes no record that its application has not finished with."""

import asyncio
from contextlib import AsyncExitStack, aclosing, suppress
from unittest import mock

import pytest
from support.sim import backups

from logcluster.client.group.commits import Commits
from logcluster.client.transactions.instance import Instance
from logcluster.model.errors import OffsetOutOfRange, RequestTimedOut, TransactionAborted

VALUES = [b"%d" % number for number in range(6)]


def play(script, partitions=1):
    async def main(_world, client):
        await client.admin.create_topic("t", partitions=partitions)
        async with client.producer() as producer:
            for index in range(partitions):
                await producer.send_many("t", VALUES, partition=index)
        await script(client)

    backups.play(main)


def manual(client):
    return client.consumer("t", group="g", auto_commit_interval_ms=None)


async def committed_count(client):
    return sum(one.offset for one in (await client.admin.groups.offsets("g")).values())


def test_a_rebalance_commits_nothing_without_automatic_commits():
    async def script(client):
        async with manual(client) as first:
            assert len(await first.read(12)) == 12
            await first.read(1, timeout_ms=100)
            async with manual(client) as second:
                assert len(await second.read(6, timeout_ms=20_000)) == 6
        assert await committed_count(client) == 0

    play(script, partitions=2)


@pytest.mark.fails_without("commit-stops-at-unseen-records")
@pytest.mark.parametrize(("concurrency", "expected"), [(1, 1), (2, 0)])
def test_a_commit_in_a_handler_leaves_the_records_that_wait_for_one(concurrency, expected):
    async def script(client):
        async with manual(client) as consumer:

            async def handle(_record):
                await consumer.commit()
                raise KeyError

            with pytest.raises(KeyError):
                await consumer.process(handle, concurrency=concurrency)
        assert await committed_count(client) == expected

    play(script)


@pytest.mark.parametrize("in_transaction", [False, True])
def test_a_commit_leaves_the_records_that_a_read_is_collecting(in_transaction):
    async def script(client):
        async with manual(client) as consumer, client.producer(transactional_id="x") as producer:
            await consumer.read(2)
            reading = asyncio.ensure_future(consumer.read(100))
            await asyncio.sleep(1)
            if in_transaction:
                async with producer.transaction(consumer):
                    pass
            else:
                await consumer.commit()
            reading.cancel()
            await asyncio.wait([reading])
        await asyncio.sleep(1)
        assert await committed_count(client) == 2

    play(script)


@pytest.mark.fails_without("early-abort-rewinds")
@pytest.mark.parametrize("attempts", [1, 2], ids=["reads on", "retries"])
def test_an_abort_before_the_offsets_were_added_skips_and_repeats_nothing(attempts):
    async def script(client):
        done, failures = [], [b"2"]
        async with manual(client) as consumer, client.producer(transactional_id="x") as producer:
            async for record in consumer:
                for _ in range(attempts):
                    with suppress(KeyError):
                        async with producer.transaction() as transaction:
                            if record.value in failures:
                                raise KeyError(failures.pop())
                            await transaction.commit_offsets(consumer)
                        done.append(record.value)
                        break
                if record.value == VALUES[-1]:
                    break
        assert done == VALUES

    play(script)


def test_a_commit_in_a_hook_leaves_the_records_of_a_block_that_fails():
    async def script(client):
        consumer = client.consumer("t", group="g", auto_commit_interval_ms=None, on_revoked=lambda _: consumer.commit())
        with suppress(KeyError):
            async with consumer:
                await consumer.read(2)
                await consumer.read(2)
                raise KeyError
        assert await committed_count(client) == 2

    play(script)


@pytest.mark.parametrize("is_awaited", [True, False])
def test_a_commit_in_a_hook_leaves_the_current_records_of_other_partitions(is_awaited):
    async def script(client):
        def commit(_partitions):
            commits.append(asyncio.ensure_future(first.commit()))
            return commits[-1] if is_awaited else None

        commits = []
        first = client.consumer("t", group="g", auto_commit_interval_ms=None, on_revoked=commit)
        async with first:
            await first.read(12)
            await first.seek(0, partition=0)
            await first.read(3)
            async with manual(client):
                await asyncio.sleep(10)
                offsets = await client.admin.groups.offsets("g")
                assert first.assignment == [("t", 0)]
                assert offsets["t", 0].offset == 0
                assert not is_awaited or offsets["t", 1].offset == 6
        await asyncio.gather(*commits, return_exceptions=True)

    play(script, partitions=2)


async def through_wait(request):
    (task,), _ = await asyncio.wait([asyncio.ensure_future(request)])
    return task.result()


async def through_task_group(request):
    async with asyncio.TaskGroup() as group:
        group.create_task(request)


async def awaited_later(request):
    task = asyncio.ensure_future(request)
    await asyncio.sleep(1)
    await task


WAYS = {
    "directly": lambda request: request,
    "task": asyncio.ensure_future,
    "wait_for": lambda request: asyncio.wait_for(request, 1_000),
    "gather": asyncio.gather,
    "shield": asyncio.shield,
    "wait": through_wait,
    "task group": through_task_group,
    "awaited later": awaited_later,
}


@pytest.mark.parametrize("ending", ["raises", "cancelled", "runs"])
@pytest.mark.parametrize("way", WAYS)
def test_leaving_the_block_commits_no_records_that_another_task_has_not_finished(way, ending):
    async def script(client):
        async def helper():
            return await consumer.read(2)

        async def work():
            for _ in range(2):
                await WAYS[way](helper())
            if ending == "raises":
                raise KeyError
            await asyncio.sleep(1_000)

        async with client.consumer("t", group="g") as consumer:
            task = asyncio.ensure_future(work())
            await asyncio.sleep(10)
            if ending == "cancelled":
                task.cancel()
                await asyncio.wait([task])
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        assert await committed_count(client) == 2

    play(script)


@pytest.mark.parametrize("afterwards", ["leaves", "loops again", "reads"])
@pytest.mark.parametrize("ending", ["break", "exception"])
@pytest.mark.parametrize("way", ["records", "batches"])
def test_a_loop_that_is_left_commits_its_record_only_if_it_breaks_and_reads_on(way, ending, afterwards):
    async def script(client):
        async with client.consumer("t", group="g") as consumer:
            count = 0
            with suppress(KeyError):
                async for _ in consumer if way == "records" else consumer.batches(max_records=1):
                    if (count := count + 1) == 3:
                        if ending == "exception":
                            raise KeyError
                        break
            await asyncio.sleep(5)
            assert await committed_count(client) == 2
            expected = 3 if ending == "break" and afterwards != "leaves" else 2
            if afterwards != "leaves":
                record = (await consumer.read(1))[0] if afterwards == "reads" else await anext(aiter(consumer))
                assert record.offset == expected
        assert await committed_count(client) == expected

    play(script)


@pytest.mark.parametrize("in_transaction", [False, True])
def test_a_committed_record_is_not_repeated_after_an_exception(in_transaction):
    async def script(client):
        async with client.consumer("t", group="g") as consumer, client.producer(transactional_id="x") as producer:
            with suppress(KeyError):
                async for _ in consumer:
                    if in_transaction:
                        async with producer.transaction(consumer):
                            pass
                    else:
                        await consumer.commit()
                    raise KeyError
            assert [(await anext(aiter(consumer))).offset for _ in range(2)] == [1, 2]

    play(script)


def test_leaving_the_block_commits_no_records_of_an_awaited_task_that_has_failed():
    async def script(client):
        async def work():
            await consumer.read(2)
            raise KeyError

        async with client.consumer("t", group="g") as consumer:
            await asyncio.gather(work(), return_exceptions=True)
        assert await committed_count(client) == 0

    play(script)


def test_a_task_that_only_closes_commits_no_records_of_a_reader_that_has_given_up():
    async def script(client):
        async def work():
            await consumer.read(2)

        stack = AsyncExitStack()
        consumer = await stack.enter_async_context(client.consumer("t", group="g"))
        reader = asyncio.ensure_future(work())
        await asyncio.sleep(10)
        await asyncio.gather(reader, stack.aclose())
        assert await committed_count(client) == 0

    play(script)


def test_two_tasks_that_read_one_member_are_warned_once(caplog):
    async def script(client):
        async with client.consumer("t", group="g", start="latest") as consumer:
            await consumer.read(1, timeout_ms=5_000)
            assert "several tasks" not in caplog.text
            await asyncio.gather(*(consumer.read(1, timeout_ms=100) for _ in range(3)))
        assert caplog.text.count("several tasks") == 1

    play(script)


def test_a_partition_that_moves_before_its_first_commit_keeps_its_start():
    async def script(client):
        def latest():
            return client.consumer("t", group="g", start="latest", auto_commit_interval_ms=None)

        async with latest() as first, client.producer() as producer:
            await first.read(1, timeout_ms=5_000)
            for index in range(2):
                await producer.send_many("t", VALUES, partition=index)
            assert len(await first.read(12)) == 12
            await first.read(1, timeout_ms=100)
            async with latest() as second:
                assert [record.value for record in await second.read(6, timeout_ms=20_000)] == VALUES

    play(script, partitions=2)


@pytest.mark.parametrize("offsets", [None, {}, {("t", 0): 7}])
@pytest.mark.parametrize("is_transactional", [False, True])
def test_a_commit_keeps_the_start_of_a_partition_without_new_records(is_transactional, offsets):
    expected = {b"read", b"unread"} if offsets == {} else {b"unread"}

    async def script(client):
        def latest():
            return client.consumer("t", group="g", start="latest", auto_commit_interval_ms=None)

        async with client.producer() as plain, client.producer(transactional_id="x") as producer:
            async with latest() as consumer:
                await consumer.read(1, timeout_ms=5_000)
                await plain.send("t", b"read", partition=0)
                await consumer.read(1)
                if is_transactional:
                    async with producer.transaction() as transaction:
                        await transaction.commit_offsets(consumer, offsets)
                else:
                    await consumer.commit(offsets)
            await plain.send("t", b"unread", partition=1)
        async with latest() as consumer:
            assert {record.value for record in await consumer.read(2, timeout_ms=10_000)} == expected

    play(script, partitions=2)


@pytest.mark.parametrize("is_transactional", [False, True])
def test_separate_commits_do_not_return_each_other_to_the_start(is_transactional):
    async def script(client):
        async with client.consumer("t", group="g", start="latest", auto_commit_interval_ms=None) as consumer:
            await consumer.read(1, timeout_ms=5_000)
            if is_transactional:
                async with client.producer(transactional_id="x") as producer, producer.transaction() as transaction:
                    for index in range(2):
                        await transaction.commit_offsets(consumer, {("t", index): 2})
            else:
                await asyncio.gather(*(consumer.commit({("t", index): 2}) for index in range(2)))
        await asyncio.sleep(1)
        assert await committed_count(client) == 4

    play(script, partitions=2)


def test_a_record_that_a_handler_seeks_back_to_is_handled_again():
    async def script(client):
        handled = []

        async def handle(record):
            handled.append(record.value)
            if handled == VALUES[:4]:
                await consumer.seek(record.offset, partition=0)
                await asyncio.sleep(1)

        async with client.consumer("t", group="g") as consumer:
            asyncio.get_running_loop().call_later(20, consumer.stop)
            await consumer.process(handle)
        assert handled == VALUES[:4] + VALUES[3:]
        assert await committed_count(client) == 6

    play(script)


def test_the_end_of_a_transaction_does_not_overrule_explicit_offsets():
    async def script(client):
        async with manual(client) as consumer, client.producer(transactional_id="x") as producer:
            record = (await consumer.read(12))[0]
            async with producer.transaction(consumer) as transaction:
                await transaction.commit_offsets(consumer, {record.partition: record.offset + 1})
            await asyncio.sleep(1)
            assert await committed_count(client) == 1
            async with producer.transaction(consumer):
                pass
        await asyncio.sleep(1)
        assert await committed_count(client) == 12

    play(script, partitions=2)


@pytest.mark.parametrize(("target", "more", "expected"), [(4, 1, b"2"), (4, 0, b"2"), (0, 0, b"0")])
def test_an_abort_returns_the_records_that_were_read_before_a_seek(target, more, expected):
    async def script(client):
        async with manual(client) as consumer, client.producer(transactional_id="x") as producer:
            await consumer.read(2)
            async with producer.transaction(consumer):
                pass
            await consumer.read(1)
            await consumer.seek(target)
            await consumer.read(more)
            async with producer.transaction(consumer) as transaction:
                await transaction.abort()
            assert (await consumer.read(1))[0].value == expected

    play(script)


def test_a_cancelled_handler_that_raises_another_error_is_not_skipped():
    async def script(client):
        async def handle(_record):
            try:
                await asyncio.sleep(1_000)
            except asyncio.CancelledError:
                raise ConnectionError from None

        async with client.consumer("t", group="g") as consumer:
            with suppress(TimeoutError):
                await asyncio.wait_for(consumer.process(handle, on_error="skip"), 10)
        assert await committed_count(client) == 0

    play(script)


def test_records_beyond_max_records_are_not_skipped_when_others_are_given_back():
    async def script(client):
        async with client.consumer("t", group="g", max_records=8) as consumer:
            records = await consumer.read(8)
            consumer.give_back(records[:6])
            assert len(await consumer.read(6)) == 6
            assert sum(consumer.positions().values()) == 8

    play(script, partitions=2)


@pytest.mark.parametrize(("is_shared", "expected"), [(True, b"1"), (False, b"2")])
def test_an_early_abort_rewinds_a_second_consumer_that_has_shared_a_transaction(is_shared, expected):
    async def script(client):
        second = client.consumer("t", group="other")
        async with manual(client) as first, second, client.producer(transactional_id="x") as producer:
            await second.read(1)
            async with producer.transaction(first if is_shared else None) as transaction:
                await transaction.commit_offsets(second)
            await second.read(1)
            async with producer.transaction(first) as transaction:
                await transaction.abort()
            assert (await second.read(1))[0].value == expected

    play(script)


def test_a_member_that_started_at_the_end_is_told_of_the_records_that_a_deletion_has_taken():
    async def script(client):
        async with client.consumer("t", group="g", start="latest") as consumer:
            await consumer.read(1, timeout_ms=5_000)
            consumer.pause()
            await backups.send(client, "t", VALUES)
            await client.admin.delete_records({("t", 0): 7})
            consumer.resume()
            with pytest.raises(OffsetOutOfRange):
                await consumer.read(5, timeout_ms=5_000)

    play(script)


@pytest.mark.parametrize("was_committed", [False, True])
@pytest.mark.parametrize("is_bound", [False, True])
def test_a_new_producer_after_an_unknown_outcome_skips_and_repeats_nothing(monkeypatch, was_committed, is_bound):
    commit = Instance.commit

    async def lose_the_response(*args, **kwargs):
        if was_committed:
            await commit(*args, **kwargs)
        raise RequestTimedOut

    async def copy(producer, consumer, records):
        async with producer.transaction(consumer if is_bound else None) as transaction:
            await transaction.send_many("out", [record.value for record in records])
            await transaction.commit_offsets(consumer)

    async def script(client):
        await client.admin.create_topic("out", partitions=1)
        async with manual(client) as consumer:
            async with client.producer(transactional_id="x") as producer:
                with monkeypatch.context() as patch, pytest.raises(RequestTimedOut):
                    patch.setattr(Instance, "commit", lose_the_response)
                    await copy(producer, consumer, await consumer.read(2))
            async with client.producer(transactional_id="x") as producer:
                while records := await consumer.read(2, timeout_ms=5_000):
                    with suppress(TransactionAborted):
                        await copy(producer, consumer, records)
        async with client.consumer("out", start="earliest", until="end", isolation="read_committed") as copies:
            assert [record.value async for record in copies] == VALUES

    play(script)


@pytest.mark.parametrize("kind", ["consumer", "queue"])
def test_closing_a_generator_hands_its_records_to_a_successor(kind):
    async def script(client):
        async def records():
            async with getattr(client, kind)("t", group="g") as reader:
                async for record in reader:
                    yield record

        async with aclosing(records()) as generator:
            await anext(generator)
        await asyncio.sleep(5)
        async with getattr(client, kind)("t", group="g") as successor:
            assert [one.value for one in await successor.read(1, timeout_ms=10_000)] == VALUES[:1]

    play(script)


@pytest.mark.parametrize("interval_ms", [None, 600_000])
def test_a_repeated_commit_still_adds_the_starts(interval_ms):
    async def script(client):
        async with client.consumer("t", group="g", start="latest", auto_commit_interval_ms=interval_ms) as consumer:
            await consumer.read(1, timeout_ms=5_000)
            with mock.patch.object(Commits, "commit", side_effect=RequestTimedOut), pytest.raises(RequestTimedOut):
                await consumer.commit({("t", 0): 2})
            await consumer.commit({("t", 0): 2})
            assert await committed_count(client) == 2 + len(VALUES)

    play(script, partitions=2)


def test_an_added_start_does_not_undo_an_automatic_commit():
    async def script(client):
        async with client.consumer("t", group="g", start="latest", auto_commit_interval_ms=600_000) as consumer:
            await consumer.read(1, timeout_ms=5_000)
            await backups.send(client, "t", [b"new"])
            await consumer.read(1)
            await consumer.read(1, timeout_ms=100)
            await asyncio.gather(consumer._assignment.commit_by_itself(), consumer.commit({}))
            assert await committed_count(client) == len(VALUES) + 1

    play(script)
