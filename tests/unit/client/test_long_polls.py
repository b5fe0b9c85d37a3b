"""Over gRPC, readers wait for a slow response, but not for a leader that has been replaced."""

from __future__ import annotations

import asyncio

import pytest
from support.client.queues import make
from support.client.virtual_time import in_virtual_time

pytestmark = pytest.mark.parametrize(
    "reader",
    [lambda client: client.queue("jobs", group="g"), lambda client: client.consumer("jobs", start="earliest")],
    ids=["worker", "consumer"],
)


@in_virtual_time
async def test_a_slow_response_is_received_at_the_first_attempt(reader):
    cluster = make(partitions=1, records=1, brokers=1)

    async def transfer(broker_id, method, request):
        await asyncio.sleep(20 if method in ("Fetch", "AcquireRecords") else 0)

    cluster.after = transfer
    async with cluster.client(transport="grpc") as client, reader(client) as records:
        assert (await asyncio.wait_for(anext(aiter(records)), 21)).offset == 0


@in_virtual_time
async def test_a_silent_leader_is_left_when_another_is_elected(reader):
    cluster = make(partitions=1, records=0, brokers=2)
    async with cluster.client(transport="grpc", metadata_age_ms_max=600_000) as client, reader(client) as records:
        first = asyncio.ensure_future(anext(aiter(records)))
        await asyncio.sleep(1)
        cluster.silent.add(0)
        await asyncio.sleep(15)
        cluster.elect("jobs", 0, 1)
        cluster.fill("jobs", 0, [b"job"])
        assert (await asyncio.wait_for(first, 3)).offset == 0
