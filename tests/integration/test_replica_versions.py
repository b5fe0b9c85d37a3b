"""What a broker of 0.14.0 expects and sends on a replica stream."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import grpc
from data_plane_world import CLUSTER_ID, TOPIC_ID, World, eventually, raise_for

from logcluster.broker.replication.stream import METHOD
from logcluster.model.ids import Endpoint
from logcluster.node.services.replication_service import SERVICE
from logcluster.record.builder import build_batch
from logcluster.record.header import stamp
from logcluster.wire.gen.logcluster.internal.v1 import replication_pb2 as pb
from logcluster.wire.replica_messages import Reports, read_request, read_response


def replicate(channel: Any) -> Any:
    return channel.stream_stream(METHOD, pb.ReplicateRequest.SerializeToString, read_response)()


async def test_a_leader_announces_fixed_fields_and_accepts_protobuf_reports() -> None:
    async with World() as world:
        world.controller.create_topic()
        await world[3].kill()
        channel = world.client_channels.channel(Endpoint("broker-1", 9000))
        call = replicate(channel)
        hello = pb.ReplicaHello(cluster_id=CLUSTER_ID, broker_id=3, broker_epoch=2**40, leader_id=1)
        await call.write(pb.ReplicateRequest(hello=hello, credit_bytes=1 << 20))
        assert (await call.read()).reads_fixed_fields
        subscribe = pb.PartitionSubscribe(handle=1, topic_id=TOPIC_ID, partition=0, leader_epoch=0)
        await call.write(pb.ReplicateRequest(subscribe=[subscribe]))
        produced = asyncio.ensure_future(world.produce(1, b"a"))
        while not any(batches for _, batches, *_ in await call.read()):
            pass
        assert not produced.done()
        report = pb.ProgressReport(handle=1, reported_offset=1, log_end_offset=1)
        await call.write(pb.ReplicateRequest(reports=[report]))
        raise_for(await produced)
        call.cancel()


class ProtobufLeader:
    """A leader that sends its one batch as protobuf, and records the follower's messages."""

    def __init__(self) -> None:
        self.requests: list[Any] = []

    async def Replicate(self, requests: AsyncIterator[Any], _context: Any) -> AsyncIterator[Any]:
        yield pb.ReplicateResponse(broker_epoch=1)
        async for request in requests:
            self.requests.append(request)
            for subscribe in getattr(request, "subscribe", ()):
                batch = stamp(build_batch([(5, None, b"a", [])]), base_offset=0, leader_epoch=0)
                data = pb.PartitionData(handle=subscribe.handle, batches=batch, high_watermark=1, log_end_offset=1)
                yield pb.ReplicateResponse(partitions=[data])


async def test_a_follower_announces_fixed_fields_and_accepts_protobuf_data() -> None:
    async with World() as world:
        leader = ProtobufLeader()
        method = grpc.stream_stream_rpc_method_handler(
            leader.Replicate, read_request, pb.ReplicateResponse.SerializeToString
        )
        world[1].server.add_registered_method_handlers(SERVICE, {"Replicate": method})
        world.controller.create_topic(flush_mode="async")
        await eventually(lambda: any(isinstance(request, Reports) for request in leader.requests))
        assert leader.requests[0].hello.reads_fixed_fields
        ((_, *offsets),) = next(request.partitions for request in leader.requests if isinstance(request, Reports))
        assert offsets == [1, 1, 0]
        await eventually(lambda: world[2].partition().high_watermark == 1)
