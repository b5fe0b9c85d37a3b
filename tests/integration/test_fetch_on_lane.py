"""Fetch over the lane, where answers are bytes from the first to the last layer: every client reads the same."""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest
from data_plane_world import CONTEXT, World, raise_for

from logcluster.client.connections import Stubs
from logcluster.model.errors import UnknownTopicOrPartition
from logcluster.model.ids import Endpoint
from logcluster.protocols.grpc.data.service import serve_fetch_encoded
from logcluster.record.batch import decode_records
from logcluster.record.builder import build_batch
from logcluster.rpc.lane.channel import LaneChannel
from logcluster.rpc.lane.server import LaneServer
from logcluster.runtime.clock import SystemClock
from logcluster.wire.gen.logcluster.v1 import data_pb2 as pb, data_pb2_grpc

CLOCK = SystemClock()


@pytest.fixture
async def stubs() -> AsyncIterator[Stubs]:
    """Of a broker that leads three partitions: one is empty, one has little, one has much."""
    async with World() as world:
        world.controller.create_topic(replicas=[1], partitions=3)
        for partition, value in ((1, b"little"), (2, bytes(range(256)) * 2_000)):
            request = pb.ProduceRequest()
            request.partitions.add(
                topic="orders", partition=partition, batch=build_batch([(1_700_000_000_000, b"key", value, [])])
            )
            raise_for((await world[1].data.Produce(request, CONTEXT)).partitions[0])
        server = LaneServer(clock=CLOCK)
        data_pb2_grpc.add_DataServiceServicer_to_server(world[1].data, server)
        serve_fetch_encoded(world[1].data, server)
        port = await server.start("127.0.0.1", 0)
        async with LaneChannel(Endpoint("127.0.0.1", port), clock=CLOCK) as channel:
            yield Stubs(channel)
        await server.stop(0)


async def test_this_client_and_released_ones_read_the_same(stubs: Stubs) -> None:
    request = pb.FetchRequest(min_bytes=1)
    for partition in (0, 1, 2, 3):
        request.partitions.add(topic="orders", partition=partition)
    answer = await stubs.fetch(request, timeout=10)
    released = await stubs.data.Fetch(request, timeout=10)
    assert [bytes(part.batches) for part in answer.partitions] == [part.batches for part in released.partitions]
    empty, little, much, unknown = answer.partitions
    assert (empty.answer.partition, empty.answer.next_offset, empty.answer.error.code) == (0, 0, 0)
    assert unknown.answer.error.code == UnknownTopicOrPartition.code
    assert [record.value for record in decode_records(little.batches)] == [b"little"]
    assert [len(record.value or b"") for record in decode_records(much.batches)] == [512_000]
    assert isinstance(much.batches, memoryview)  # of what was received


async def test_single_records_come_as_before(stubs: Stubs) -> None:
    request = pb.FetchRequest(format=pb.FETCH_FORMAT_RECORDS)
    request.partitions.add(topic="orders", partition=1)
    (part,) = (await stubs.data.Fetch(request, timeout=10)).partitions
    assert [record.value for record in part.records] == [b"little"]
