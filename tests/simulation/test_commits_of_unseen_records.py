"""A group's offset passes no record that its application has not finished with."""

import asyncio
from contextlib import suppress

import pytest
from support.sim import backups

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
