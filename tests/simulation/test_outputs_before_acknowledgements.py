"""The Python client acknowledges an input only when the sends that were made for it are stored."""

import asyncio
import random
from contextlib import suppress

import pytest
from support.sim import backups

from logcluster import LogClusterError, MessageTooLarge, RecordsLost

COUNT, BAD = 8, 5
TOO_LARGE = random.Random(1).randbytes(5_000)


def play(script, **options):
    async def main(world, client):
        await client.admin.create_topic("in", partitions=1)
        await client.admin.create_topic("out", partitions=1, config={"max.message.bytes": "2000"})
        producer = await client.producer().__aenter__()
        await producer.send_many("in", [(b"%d" % number, b"x") for number in range(COUNT)])
        await script(client, producer)
        with suppress(RecordsLost):
            await producer.close()

    backups.play(main, **options)


def output_of(record):
    return TOO_LARGE if record.offset == BAD else b"fine"


async def committed(client):
    return sum(one.offset for one in (await client.admin.groups.offsets("g")).values())


async def send_many_in_background(producer):
    task = asyncio.ensure_future(producer.send_many("out", [b"fine", TOO_LARGE]))
    await asyncio.sleep(0)
    task.cancel()


async def abandon_wait(producer):
    with suppress(TimeoutError):
        await asyncio.wait_for(producer.send("out", TOO_LARGE), 1e-6)


async def send_nowait(producer, topic="out", **options):
    producer.send_nowait(topic, TOO_LARGE, **options)


FAILING_SENDS = {
    "send_nowait": send_nowait,
    "unknown topic": lambda producer: send_nowait(producer, "nowhere"),
    "message id": lambda producer: send_nowait(producer, message_id="a"),
    "cancelled send": abandon_wait,
    "cancelled send_many": send_many_in_background,
}


def test_flush_reports_each_unchecked_failure_once():
    async def script(_client, producer):
        checked = producer.send_nowait("out", TOO_LARGE)
        with pytest.raises(MessageTooLarge):
            await checked
        await producer.flush()
        producer.send_nowait("out", TOO_LARGE)
        with pytest.raises(RecordsLost):
            await producer.flush()
        await producer.close()

    play(script)


@pytest.mark.parametrize("way", FAILING_SENDS)
def test_a_loop_does_not_commit_the_input_of_a_failed_send_and_reads_it_again(way):
    async def script(client, producer):
        await producer.send("out", b"the topic is known")
        async with client.consumer("in", group="g") as consumer:
            with pytest.raises(RecordsLost):
                async for batch in consumer.batches(max_records=1):
                    if batch[0].offset == BAD:
                        await FAILING_SENDS[way](producer)
            await asyncio.sleep(5)
            assert await committed(client) == BAD
            assert [record.offset for record in await consumer.read(COUNT - BAD)] == list(range(BAD, COUNT))
            await consumer.commit()
        assert await committed(client) == COUNT

    play(script)


def test_a_slow_loop_commits_up_to_its_failed_send_although_a_flush_has_reported_it():
    async def script(client, producer):
        async with client.consumer("in", group="g") as consumer:
            with pytest.raises(RecordsLost):
                async for record in consumer:
                    producer.send_nowait("out", output_of(record))
                    with suppress(RecordsLost):
                        await producer.flush()
                    await asyncio.sleep(3)
        assert await committed(client) == BAD

    play(script)


@pytest.mark.parametrize("reader", ["consumer", "queue", "transaction"])
@pytest.mark.parametrize("method", ["send", "send_many"])
def test_a_send_that_is_cancelled_before_its_record_is_buffered_has_failed(method, reader):
    async def overfill(producer):
        value = bytes(700_000)
        producer.send_nowait("in", value)
        task = asyncio.ensure_future(getattr(producer, method)("in", value if method == "send" else [value]))
        await asyncio.sleep(0)
        task.cancel()
        await asyncio.wait([task])

    async def script(client, _producer):
        if reader == "transaction":
            async with client.producer(transactional_id="t", buffer_size_bytes=1 << 20) as small:
                with pytest.raises(LogClusterError, match="cancelled"):
                    async with small.transaction() as transaction:
                        await overfill(transaction)
            return
        source = getattr(client, reader)("in", group="g")
        async with client.producer(buffer_size_bytes=1 << 20) as small, source:
            records = await source.read(COUNT)
            await overfill(small)
            with pytest.raises(RecordsLost, match="cancelled"):
                await (source.commit() if reader == "consumer" else source.ack(records))
            with suppress(RecordsLost):
                await source.close()

    play(script)


def test_a_close_after_break_commits_the_earlier_records_once_their_outputs_are_stored():
    async def script(client, _producer):
        async with client.producer(linger_ms=500) as producer, client.consumer("in", group="g") as consumer:
            async for record in consumer:
                if record.offset == BAD:
                    producer.send_nowait("out", b"fine")
                    break
        assert await committed(client) == BAD

    play(script)


def test_a_failure_that_the_application_has_taken_or_that_came_between_inputs_stops_nothing():
    async def script(client, producer):
        async with client.consumer("in", group="g", max_records=COUNT) as consumer:
            producer.send_nowait("out", TOO_LARGE)
            async for record in consumer:
                future = producer.send_nowait("out", output_of(record))
                await asyncio.sleep(3)
                assert (future.exception() is None) == (record.offset != BAD)
        assert await committed(client) == COUNT

    play(script)


def test_a_close_waits_for_the_sends_and_raises_their_failure():
    async def script(client, producer):
        with pytest.raises(RecordsLost):
            async with client.consumer("in", group="g") as consumer:
                await consumer.read(BAD)
                await consumer.read(1)
                producer.send_nowait("nowhere", b"fails after some seconds")
                await consumer.read(1)
        assert await committed(client) == BAD

    play(script)


@pytest.mark.parametrize("interval_ms", [None, 1_000])
@pytest.mark.parametrize("way", ["commit", "offsets", "transaction"])
def test_an_explicit_commit_fails_until_the_records_were_read_again(way, interval_ms):
    async def script(client, producer):
        async def commit(offset):
            if way == "transaction":
                async with transactional.transaction(consumer):
                    pass
            else:
                await consumer.commit({0: offset} if way == "offsets" else None)

        async with (
            client.consumer("in", group="g", auto_commit_interval_ms=interval_ms) as consumer,
            client.producer(transactional_id="x") as transactional,
        ):
            await consumer.read(BAD)
            await commit(BAD)
            await consumer.read(1)
            producer.send_nowait("out", TOO_LARGE)
            with pytest.raises(RecordsLost):
                await commit(BAD + 1)
            if way != "transaction":
                with pytest.raises(RecordsLost):
                    await commit(BAD + 1)
                with pytest.raises(RecordsLost):
                    await consumer.read(1)
            assert await committed(client) == BAD
            assert (await consumer.read(1))[0].offset == BAD
            await commit(BAD + 1)
        await asyncio.sleep(1)
        assert await committed(client) == BAD + 1

    play(script)


def test_a_handover_does_not_commit_the_input_of_an_unfinished_send():
    async def script(client, producer):
        await client.admin.create_topic("other", partitions=1)
        async with client.consumer("in", group="g") as first:
            await first.read(BAD)
            await first.read(1)
            producer.send_nowait("nowhere", b"fails after some seconds")
            await first.read(COUNT - BAD - 1)
            await first.read(1, timeout_ms=0)
            await first._assignment.revoked(list(first._assignment.partitions))
            assert await committed(client) == BAD
            with pytest.raises(RecordsLost):
                await first.read(1, timeout_ms=1_000)

    play(script)


@pytest.mark.parametrize("concurrency", [1, 4])
def test_process_stops_at_the_record_whose_send_failed(concurrency):
    async def script(client, producer):
        async def handle(record):
            producer.send_nowait("out", output_of(record))

        async with client.consumer("in", group="g") as consumer:
            with pytest.raises(RecordsLost):
                await consumer.process(handle, concurrency=concurrency)
            assert consumer.position(0) == BAD
        assert await committed(client) == BAD

    play(script)


def test_on_error_decides_about_the_record_whose_send_failed_and_no_other():
    async def script(client, producer):
        failures = []

        async def handle(record):
            producer.send_nowait("out", output_of(record))
            await asyncio.sleep(1)

        def decide(failed):
            failures.append((failed.record.offset, type(failed.error), failed.attempts))
            return "retry" if failed.attempts < 2 else "skip"

        async with client.consumer("in", group="g", max_records=COUNT) as consumer:
            await consumer.process(handle, concurrency=COUNT, on_error=decide)
        assert failures == [(BAD, RecordsLost, 1), (BAD, RecordsLost, 2)]
        assert await committed(client) == COUNT

    play(script)


def test_a_manual_acknowledgement_waits_for_the_sends():
    async def script(client, producer):
        async with client.consumer("in", group="g", manual_ack=True) as consumer:
            for record in await consumer.read(BAD):
                consumer.ack(record)
            (record,) = await consumer.read(1)
            producer.send_nowait("out", TOO_LARGE)
            consumer.ack(record)
            await asyncio.sleep(5)
            assert await committed(client) == BAD
            with pytest.raises(RecordsLost):
                await consumer.read(1)
            assert await consumer.read(1) == [record]

    play(script)


async def redelivered(client):
    async with client.queue("in", group="g") as queue:
        found = []
        while deliveries := await queue.read(COUNT, timeout_ms=30_000):
            found += [(one.offset, "not written to out-0" in one.last_reason) for one in deliveries]
        return found


@pytest.mark.parametrize("way", ["return", "ack", "flush", "task"])
def test_only_the_job_whose_send_failed_counts_a_failure(way):
    async def script(client, producer):
        async def send(job):
            producer.send_nowait("out", output_of(job))

        async def handle(job):
            if job.offset == COUNT - 1:
                queue.stop()
            await asyncio.sleep(1)
            await (asyncio.ensure_future(send(job)) if way == "task" else send(job))
            if way in {"ack", "flush"}:
                await (job.ack() if way == "ack" else producer.flush())

        async with client.queue("in", group="g") as queue:
            await queue.process(handle, concurrency=COUNT)
        assert queue.failed_count == 1
        assert [offset for offset, has_failed in await redelivered(client) if has_failed] == [BAD]
        await producer.close()

    play(script)


@pytest.mark.parametrize("way", ["block", "ack", "list", "transaction"])
def test_a_loop_cannot_acknowledge_a_job_whose_send_failed(way):
    async def script(client, producer):
        refused = []
        async with client.queue("in", group="g") as queue, client.producer(transactional_id="x") as transactional:
            for _ in range(COUNT):
                (job,) = await queue.read(1)
                try:
                    async with job:
                        producer.send_nowait("out", output_of(job))
                        if way == "transaction":
                            async with transactional.transaction() as transaction:
                                await transaction.ack(job)
                        elif way != "block":
                            await (job.ack() if way == "ack" else queue.ack([job]))
                except RecordsLost:
                    refused.append(job.offset)
        assert refused == [BAD]
        assert await redelivered(client) == [(BAD, True)]

    play(script)


def test_a_send_outside_handlers_counts_for_the_jobs_that_are_running():
    async def script(client, producer):
        async def handle(job):
            if job.offset == BAD:
                is_running.set()
                await asyncio.sleep(5)
            elif job.offset == COUNT - 1:
                queue.stop()

        is_running = asyncio.Event()
        async with client.queue("in", group="g") as queue:
            processing = asyncio.ensure_future(queue.process(handle))
            await is_running.wait()
            producer.send_nowait("out", TOO_LARGE)
            await processing
        assert await redelivered(client) == [(BAD, True)]

    play(script)


@pytest.mark.parametrize("way", ["return", "ack", "transaction"])
def test_a_job_is_released_when_another_handler_s_send_fails(way):
    async def script(client, producer):
        async def handle(job):
            await asyncio.sleep(1)
            queue.stop()
            if job.offset == BAD:
                producer.send_nowait("out", TOO_LARGE)
            await asyncio.sleep(1)
            if way == "ack":
                await job.ack()
            elif way == "transaction":
                async with client.producer(transactional_id=f"x{job.offset}") as own, own.transaction() as transaction:
                    await transaction.ack(job)

        async with client.queue("in", group="g") as queue:
            await queue.process(handle, concurrency=COUNT)
        assert queue.failed_count == 1
        assert sorted(await redelivered(client)) == [(offset, offset == BAD) for offset in range(COUNT)]

    play(script)


@pytest.mark.parametrize("has_returned", [False, True])
@pytest.mark.parametrize("action", ["skip", "dead-letter"])
def test_another_handler_s_failure_repeats_a_record_without_consulting_on_error(action, has_returned):
    async def script(client, producer):
        calls, failures = [], []

        async def handle(record):
            calls.append(record.offset)
            if record.offset == BAD:
                asyncio.get_running_loop().call_later(1, producer.send_nowait, "out", TOO_LARGE)
            await asyncio.sleep(0 if record.offset == BAD and has_returned else 2)

        def decide(failed):
            failures.append(failed.record.offset)
            return action

        async with client.consumer("in", group="g") as consumer:
            asyncio.get_running_loop().call_later(60, consumer.stop)
            await consumer.process(handle, concurrency=COUNT, on_error=decide)
        assert failures == ([] if has_returned else [BAD])
        assert [calls.count(offset) for offset in range(COUNT)] == [1 if n == BAD else 2 for n in range(COUNT)]
        assert await committed(client) == COUNT

    play(script)


async def time_out_behind_shield(producer):
    with suppress(TimeoutError):
        await asyncio.wait_for(asyncio.shield(producer.send_nowait("nowhere", b"x")), 0.001)


def in_task(send):
    async def start(producer):
        return asyncio.ensure_future(send(producer))

    return start


def caught(wait):
    async def send(producer):
        with suppress(MessageTooLarge):
            await wait(producer.send("out", TOO_LARGE))

    return send


def behind_shield(start):
    async def time_out(producer):
        task = asyncio.ensure_future(start(producer))
        with suppress(TimeoutError):
            await asyncio.wait_for(asyncio.shield(task), 1e-6)
        return task

    return time_out


async def clean_up_slowly(producer):
    try:
        await producer.send_nowait("out", TOO_LARGE)
    finally:
        await asyncio.sleep(1)


async def catch_only_the_first(producer):
    with suppress(LogClusterError):
        await asyncio.gather(producer.send("out", b"x", partition=-2), producer.send("out", TOO_LARGE))


UNSEEN = {
    "shield": time_out_behind_shield,
    "gather behind a shield": behind_shield(lambda producer: asyncio.gather(producer.send("out", TOO_LARGE))),
    "helper behind a shield": behind_shield(clean_up_slowly),
    "second failure of a gather": catch_only_the_first,
    "task": in_task(lambda producer: producer.send("out", TOO_LARGE)),
    "task of many": in_task(lambda producer: producer.send_many("out", [TOO_LARGE])),
    "task that is refused": in_task(lambda producer: producer.send("out", b"x", partition=-2)),
}
SEEN = {
    "awaited shield": caught(asyncio.shield),
    "awaited task": caught(asyncio.ensure_future),
    "wait_for": caught(lambda send: asyncio.wait_for(send, 60)),
    "gather": caught(lambda send: asyncio.gather(send, return_exceptions=True)),
}


@pytest.mark.parametrize("reader", ["consumer", "queue"])
@pytest.mark.parametrize("way", [*UNSEEN, *SEEN])
def test_a_failure_in_a_task_is_taken_only_if_somebody_sees_it(way, reader):
    async def script(client, producer):
        tasks, failures = [], []

        async def handle(record):
            if record.offset == COUNT - 1:
                source.stop()
                tasks.append(await (UNSEEN | SEEN)[way](producer))

        async with getattr(client, reader)("in", group="g") as source:
            try:
                await source.process(handle)
            except LogClusterError as error:
                failures.append(error)
        if reader == "queue":
            assert source.failed_count == len(await redelivered(client)) == (way in UNSEEN)
        else:
            assert len(failures) == COUNT - await committed(client) == (way in UNSEEN)
        await asyncio.gather(*filter(None, tasks), return_exceptions=True)

    play(script)
