"""A worker whose broker fails to hand out records logs why, keeps trying, and notices when that is over."""

from __future__ import annotations

import asyncio

import pytest
from support.client.queues import make, take
from support.client.virtual_time import in_virtual_time

from logcluster.model import errors


@pytest.mark.parametrize("error_type", [errors.StorageFailure, errors.Overloaded, errors.UnknownServerError])
@in_virtual_time
async def test_a_lasting_error_is_reported_until_the_broker_recovers(error_type, caplog):
    cluster = make(partitions=1, records=0, brokers=1)

    async def fail(broker_id, method, request):
        if method == "AcquireRecords":
            raise error_type("the cause")

    working, cluster.before = cluster.before, fail
    async with cluster.client() as client, client.queue("jobs", group="g") as queue:
        assert await queue.read(1, timeout_ms=20_000) == []
        assert isinstance(queue.last_error, error_type)
        assert caplog.text.count(f"{error_type.__name__}: the cause") == 1
        assert "again" not in caplog.text.replace(error_type.default_hint, "")
        cluster.before = working
        await asyncio.sleep(0.3)
        assert queue.last_error is None
        assert "can receive records for group g from broker 0 again" in caplog.text
        cluster.fill("jobs", 0, [b"job"])
        await take(queue, 1)


@in_virtual_time
async def test_a_session_that_is_simply_opened_again_is_no_stall(caplog):
    cluster = make(partitions=1, records=0, brokers=1)
    async with cluster.client() as client, client.queue("jobs", group="g") as queue:
        await asyncio.sleep(0.1)
        cluster.sessions.clear()
        cluster.fill("jobs", 0, [b"job"])
        await take(queue, 1)
    assert "receive records" not in caplog.text
