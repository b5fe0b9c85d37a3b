"""A broker with a memory limit survives more large requests than fit into it, with and without credentials."""

import asyncio
import base64
import os
import resource

import grpc
import psutil
import pytest

from logcluster.model.errors import ClusterAuthorizationFailed
from logcluster.model.ids import Endpoint
from logcluster.model.limits import MIB
from logcluster.rpc.credentials import PasswordCredentials
from logcluster.rpc.grpc_carrier import grpc_channel
from logcluster.rpc.lane.channel import LaneChannel
from logcluster.runtime.clock import SystemClock
from logcluster.testing import Cluster
from logcluster.wire.gen.logcluster.v1 import data_pb2
from logcluster.wire.status import error_from_rpc

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.timeout(180),
    pytest.mark.skipif(not hasattr(resource, "prlimit"), reason="needs prlimit"),
]

PASSWORD = "correct-horse-battery"
PRODUCE = "/logcluster.v1.DataService/Produce"
BASIC = (("authorization", "Basic " + base64.b64encode(f"admin:{PASSWORD}".encode()).decode()),)
CONNECTIONS = 16
SIZE_BYTES = 24 * MIB
HEADROOM_BYTES = 256 * MIB
SETTINGS = {"listeners": {"request_bytes_max": 32 * MIB}, "broker": {"session_timeout_ms": 60_000}}


async def flood(node, body, *, transport, is_user):
    """Send the request on many connections at once; returns the errors of the calls."""

    async def send():
        options = {}
        if transport == "grpc":
            channel = grpc_channel(Endpoint("127.0.0.1", node.ports.grpc))
            options = {"metadata": BASIC} if is_user else {}
        else:
            identity = PasswordCredentials("admin", PASSWORD) if is_user else None
            channel = LaneChannel(Endpoint("127.0.0.1", node.ports.lane), clock=SystemClock(), identity=identity)
        try:
            await channel.unary_unary(PRODUCE)(body, timeout=120, wait_for_ready=True, **options)
        except grpc.aio.AioRpcError as error:
            return error_from_rpc(error)
        finally:
            await channel.close()
        return None

    return await asyncio.gather(*(send() for _ in range(CONNECTIONS)))


async def test_a_flood_of_large_requests_does_not_end_a_broker():
    body = data_pb2.ProduceRequest(partitions=[{"topic": "t", "batch": bytes(SIZE_BYTES)}]).SerializeToString()
    async with Cluster(1, settings=SETTINGS) as cluster:
        async with cluster.client() as client:
            await client.admin.create_user("admin", PASSWORD)
        (broker_id,) = cluster.broker_ids
        node, process = cluster.node(broker_id), psutil.Process(cluster.pid(broker_id))
        async with cluster.client(user="admin", password=PASSWORD) as client:
            await client.admin.create_topic("t", partitions=1)
            cap_bytes = process.memory_info().data + HEADROOM_BYTES
            resource.prlimit(process.pid, resource.RLIMIT_DATA, (cap_bytes, cap_bytes))

            for transport in ("lane", "grpc"):
                for error in await flood(node, body, transport=transport, is_user=False):
                    assert isinstance(error, ClusterAuthorizationFailed) or (error and error.retriable), error
            for transport in ("lane", "grpc"):
                errors = await flood(node, body, transport=transport, is_user=True)
                assert None in errors
                assert all(error is None or error.retriable for error in errors), errors

            async with client.producer() as producer:
                assert (await producer.send("t", os.urandom(900_000))).offset == 0
        assert cluster.pid(broker_id) == process.pid
        assert "MemoryError" not in cluster.logs(broker_id)
