"""A consumer's first transaction covers its input like any other, and readers see only committed records."""

import asyncio
from contextlib import AsyncExitStack, suppress

import pytest
from support.sim import backups

from logcluster.model.errors import InvalidRequest

VALUES = [b"%d" % number for number in range(4)]


def play(script):
    async def main(_world, client):
        for topic in ("in", "out"):
            await client.admin.create_topic(topic, partitions=1)
        async with client.producer() as producer:
            await producer.send_many("in", VALUES)
        await script(client)

    backups.play(main)


def member(client):
    return client.consumer("in", group="g")


async def committed(client):
    return sum(one.offset for one in (await client.admin.groups.offsets("g")).values())


async def outputs(client, **options):
    async with client.consumer("out", start="earliest", until="end", **options) as consumer:
        return [record.value async for record in consumer]


async def copy(producer, consumer, record, failures):
    async with producer.transaction() as transaction:
        await transaction.send("out", record.value)
        if record.value in failures:
            failures.remove(record.value)
            raise ConnectionError
        await transaction.commit_offsets(consumer)


@pytest.mark.parametrize("failure_count", [1, 2])
def test_the_input_of_an_aborted_first_transaction_is_delivered_again(failure_count):
    async def script(client):
        failures = [b"0"] * failure_count
        async with client.producer(transactional_id="x") as producer, member(client) as consumer:
            async for record in consumer:
                with suppress(ConnectionError):
                    await copy(producer, consumer, record, failures)
                if record.value == VALUES[-1]:
                    break
        assert await outputs(client) == VALUES

    play(script)


def test_a_consumer_that_the_abort_did_not_reach_is_refused_once_and_skips_nothing():
    async def script(client):
        failures, errors = [b"0"], []
        async with client.producer(transactional_id="x") as producer, member(client) as consumer:
            while records := await consumer.read(1, timeout_ms=5_000):
                try:
                    await asyncio.ensure_future(copy(producer, consumer, records[0], failures))
                except (ConnectionError, InvalidRequest) as error:
                    errors.append(type(error))
        assert (errors, await outputs(client)) == ([ConnectionError, InvalidRequest], VALUES)

    play(script)


@pytest.mark.parametrize("is_producer_first", [False, True])
def test_records_that_are_collected_for_a_first_transaction_stay_uncommitted(is_producer_first):
    async def script(client):
        parts = [client.producer(transactional_id="x"), consumer := member(client)]
        with suppress(ConnectionError):
            async with AsyncExitStack() as stack:
                for part in parts if is_producer_first else parts[::-1]:
                    await stack.enter_async_context(part)
                for _ in range(3):
                    await consumer.read(1)
                    await asyncio.sleep(2)
                raise ConnectionError
        assert await committed(client) == 0

    play(script)


def test_an_aborted_first_transaction_undoes_automatic_commits():
    async def script(client):
        async with member(client) as consumer:
            for _ in range(3):
                await consumer.read(1)
            await asyncio.sleep(2)
            assert await committed(client) == 2
            async with client.producer(transactional_id="x") as producer, producer.transaction(consumer) as transaction:
                await transaction.abort()
            assert await committed(client) == 0
            assert (await consumer.read(1))[0].offset == 0

    play(script)


@pytest.mark.parametrize("reason", ["timeout", "transaction", "close"])
def test_a_consumer_that_joins_no_transaction_commits_by_itself(reason):
    async def script(client):
        async with client.producer(transactional_id="x") as producer, member(client) as consumer:
            await consumer.read(2)
            if reason == "transaction":
                async with producer.transaction() as transaction:
                    await transaction.send("out", b"unrelated")
            await consumer.read(1)
            if reason == "close":
                await consumer.close()
            await asyncio.sleep(65 if reason == "timeout" else 2)
            assert await committed(client) == 2

    play(script)


def test_reading_to_the_end_waits_briefly_for_an_open_transaction(caplog):
    async def script(client):
        async with client.producer(transactional_id="x") as producer, client.producer() as plain:
            await plain.send("out", b"before")
            async with producer.transaction() as transaction:
                await transaction.send("out", b"open")
                await plain.send("out", b"behind")
                assert await outputs(client, isolation="read_uncommitted") == [b"before", b"open", b"behind"]
                assert await outputs(client) == [b"before"]
                reading = asyncio.ensure_future(outputs(client))
                await asyncio.sleep(1)
            assert await reading == [b"before", b"open", b"behind"]
        assert caplog.text.count("before an open transaction: out-0 at offset 1 of 3") == 1

    play(script)
