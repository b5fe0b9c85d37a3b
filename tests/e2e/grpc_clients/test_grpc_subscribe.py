"""Subscribe on the gRPC port of a real broker. The simulator covers what does not depend on the transport."""

import asyncio
import base64
from contextlib import asynccontextmanager

import grpc
import pytest

import logcluster
from logcluster.model import errors
from logcluster.testing import Cluster
from logcluster.wire.gen.logcluster.v1 import messaging_pb2 as pb
from logcluster.wire.gen.logcluster.v1.messaging_pb2_grpc import MessagingServiceStub
from logcluster.wire.status import error_from_rpc

pytestmark = [pytest.mark.small, pytest.mark.cluster]
FIXED_WINDOW = [("grpc.http2.bdp_probe", 0)]


@pytest.fixture(scope="module")
def broker():
    with Cluster.sync(brokers=1) as running:
        yield running


@asynccontextmanager
async def subscribed(broker, topic, *acknowledgements, metadata=(), **options):
    async with grpc.aio.insecure_channel(broker.bootstrap, options=FIXED_WINDOW) as channel:
        call = MessagingServiceStub(channel).Subscribe(metadata=metadata, timeout=30)
        await call.write(pb.SubscribeRequest(options={"topics": [topic], **options}, acknowledgements=acknowledgements))
        yield call


async def next_record(call):
    while not (response := await call.read()).partitions:
        pass
    part = response.partitions[0]
    return pb.Acknowledgement(topic=part.topic, cursor=part.cursor, offset=part.records[0].offset)


async def error_of(call):
    try:
        while await call.read() is not grpc.aio.EOF:
            pass
    except grpc.aio.AioRpcError as error:
        return error_from_rpc(error)
    return None


async def test_a_broken_stream_is_taken_over_and_a_half_close_commits_and_leaves(broker):
    async with logcluster.connect(broker.bootstrap) as client:
        await client.admin.create_topic("t", partitions=1)
        async with client.producer() as producer:
            for _ in range(8):
                await producer.send("t", bytes(500_000))
        options = {"group": "g", "subscriber_id": "s", "max_unacknowledged": 1}
        async with subscribed(broker, "t", **options) as call:
            first = await next_record(call)
        await asyncio.sleep(0.2)  # in which a broker that took this for a half-close would leave
        async with subscribed(broker, "t", first, **options) as call:
            await call.write(pb.SubscribeRequest(acknowledgements=[await next_record(call)]))
            await call.done_writing()
            assert await error_of(call) is None
        assert (await client.admin.groups.offsets("g"))["t", 0].offset == 2
        assert "replaced" in [event.kind for event in await client.admin.groups.events("g")]
        for _ in range(3):
            async with subscribed(broker, "t") as call:
                await next_record(call)
                await asyncio.sleep(0.2)  # until the broker's write is blocked
        await asyncio.sleep(0.2)
        assert "Traceback" not in str(broker.logs(0))


async def test_a_stream_needs_credentials_that_stay_valid():
    password = "a password for tests"
    metadata = [("authorization", "Basic " + base64.b64encode(f"root:{password}".encode()).decode())]
    async with Cluster(brokers=1) as cluster:
        async with logcluster.connect(cluster.bootstrap) as client:
            await client.admin.create_topic("t", partitions=1)
            await client.admin.create_user("root", password)
        async with (
            logcluster.connect(cluster.bootstrap, user="root", password=password) as root,
            grpc.aio.insecure_channel(cluster.bootstrap) as anonymous,
            subscribed(cluster, "t", metadata=metadata) as call,
        ):
            assert not (await error_of(MessagingServiceStub(anonymous).Subscribe())).retriable
            assert (await call.read()).positions
            await root.admin.set_password("root", password.upper())
            assert isinstance(await error_of(call), errors.AuthenticationFailed)


async def test_only_the_streams_of_an_old_password_end_with_it():
    def basic(password):
        return [("authorization", "Basic " + base64.b64encode(f"root:{password}".encode()).decode())]

    async with Cluster(brokers=1) as cluster:
        async with logcluster.connect(cluster.bootstrap) as client:
            await client.admin.create_topic("t", partitions=1)
            await client.admin.create_user("root", "old")
        async with (
            logcluster.connect(cluster.bootstrap, user="root", password="old") as root,
            subscribed(cluster, "t", metadata=basic("old")) as old,
        ):
            assert (await old.read()).positions
            await root.admin.set_password("root", "new", keep_old_ms=3_600_000)
            async with subscribed(cluster, "t", metadata=basic("new")) as new:
                for _ in range(4):  # a message a second
                    await asyncio.gather(old.read(), new.read())
                await root.admin.set_password("root", "new", keep_old_ms=1)
                assert isinstance(await error_of(old), errors.AuthenticationFailed)
                for _ in range(5):
                    assert await new.read() is not grpc.aio.EOF
