"""Automatic accepts that a crash or a close could leave unconfirmed."""

import asyncio

from support.client.job_cluster import working
from support.client.queue_outcomes import sent
from support.client.virtual_time import in_virtual_time

from logcluster.client.queue.settling import GATHER_MS

GATHER_S = GATHER_MS / 1000


@in_virtual_time
async def test_the_accept_of_a_record_that_has_failed_before_is_not_gathered():
    async with working(10) as (cluster, _, queue):
        finished = asyncio.Event()

        async def work(delivery):
            delivery._lease.failure_count = 1
            await asyncio.sleep(GATHER_S / 10 if delivery.offset <= 2 else 60)
            if delivery.offset == 2:
                finished.set()

        processing = asyncio.ensure_future(queue.process(work))
        await finished.wait()
        await asyncio.sleep(GATHER_S / 2)
        is_sent = bool(sent(cluster, 2))
        queue.stop()
        await processing
    assert is_sent


@in_virtual_time
async def test_closing_warns_once_about_all_unconfirmed_records(caplog):
    async with working(8) as (cluster, _, queue):

        async def work(delivery):
            await asyncio.sleep(0.1)
            if delivery.offset == 5:
                queue.stop()

        cluster.gate.clear()
        await queue.process(work)
    [warning] = [record.getMessage() for record in caplog.records if record.levelname == "WARNING"]
    assert "6 records" in warning and "offsets 0 to 5" in warning


@in_virtual_time
async def test_a_cancelled_task_still_closes_its_queue_completely(caplog):
    async def handle(_): ...

    async def work():
        async with working(1) as (cluster, _, queue):
            cluster.gate.clear()
            await queue.process(handle)

    task = asyncio.ensure_future(work())
    await asyncio.sleep(1)
    task.cancel()
    await asyncio.wait([task])
    assert task.cancelled()
    assert "closed before the brokers confirmed" in caplog.text
