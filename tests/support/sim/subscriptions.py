"""A simulated cluster and raw streams, for the tests of `Subscribe`."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack
from functools import partial

import grpc
import pytest

from logcluster.model.limits import MIB
from logcluster.record.builder import BatchBuilder
from logcluster.record.compression import Compression
from logcluster.rpc.credentials import PasswordCredentials
from logcluster.wire.gen.logcluster.v1 import data_pb2, messaging_pb2 as pb
from logcluster.wire.gen.logcluster.v1.data_pb2_grpc import DataServiceStub
from logcluster.wire.status import error_from_rpc
from logcluster_sim.workload.messaging.client import MessagingClient
from logcluster_sim.workload.messaging.subscription import Subscription, records_of
from support.sim.teams import PASSWORD, with_teams


class Scene:
    """A cluster with the topic `t`. The group is `g`."""

    def __init__(self, teams, stack, encoded):
        self.encoded = encoded
        self.teams, self.world, self.nodes, self.admin = teams, teams.world, teams.nodes, teams.root.admin
        self.sleep_ms = teams.world.sleep_ms
        self._stack = stack

    async def client(self, via=0, user="ann"):
        identity = user and PasswordCredentials(user, PASSWORD)
        client = MessagingClient(self.world, self.world.driver, brokers=[via], identity=identity)
        return await self._stack.enter_async_context(client)

    async def subscribe(self, client=None, topic="t", **options):
        subscription = Subscription(client or await self.client(), topic, encoded=self.encoded, **options)
        await subscription.open()
        return subscription

    async def raw(self, *acknowledgements, via=0, user="ann", is_busy=False, **options):
        call = (await self.client(via, user)).stub.Subscribe()
        options = {"topics": ["t"], "encoded": self.encoded, **options}
        await call.write(pb.SubscribeRequest(options=options, acknowledgements=acknowledgements, is_busy=is_busy))
        return call

    async def write(self, count, partitions=(0,), size=1, topic="t", **options):
        async with self.teams.root.producer(compression="none") as producer:
            for partition in partitions:
                for _ in range(count):
                    producer.send_nowait(topic, bytes(size), partition=partition, **options)

    async def append(self, values, compression=Compression.NONE, partition=0, headers=lambda _: ()):
        """Store exactly one batch. `headers` takes a record's index."""
        builder = BatchBuilder(size_bytes_max=64 * MIB, compression=compression)
        for index, value in enumerate(values):
            assert builder.append(self.world.driver.clock.now_ms() + index, b"%d" % (index % 7), value, headers(index))
        request = data_pb2.ProduceRequest()
        request.partitions.add(topic="t", partition=partition, batch=builder.build())
        response = await DataServiceStub((await self.client())._channel).Produce(request)
        assert not response.partitions[0].error.code, response

    async def committed(self):
        await self.sleep_ms(300)
        return [item.offset for _, item in sorted((await self.admin.groups.offsets("g")).items())]

    async def events(self):
        return [event.kind for event in await self.admin.groups.events("g")]

    def leader(self, topic="t"):
        return self.teams.image().topic_by_name(topic).partitions[0].leader_id

    @property
    def pool(self):
        return self.nodes[0].node.context.pools["messaging"]


def with_scene(partitions=1, brokers=1, formats=("typed", "encoded"), **settings):
    def decorate(script):
        async def play(encoded, teams):
            await teams.root.admin.create_topic("t", partitions=partitions, config={"max.message.bytes": 8 * MIB})
            async with AsyncExitStack() as stack, asyncio.timeout(100):
                await script(Scene(teams, stack, encoded))

        @pytest.mark.parametrize("records", formats)
        def test(tmp_path, records):
            with_teams(brokers, **settings)(partial(play, records == "encoded"))(tmp_path)

        return test

    return decorate


def places(messages):
    return [(message.acknowledgement.partition, message.record.offset) for message in messages]


def span(start, end, partitions=(0,)):
    return [(partition, offset) for partition in partitions for offset in range(start, end)]


async def drain(subscription, timeout_ms=1_000):
    """Take and acknowledge everything. The result is sorted only by partition."""
    found = []
    while messages := await subscription.take(10_000, timeout_ms=timeout_ms):
        found += places(messages)
    return sorted(found, key=lambda place: place[0])


async def received(call):
    """Return the acknowledgements for what a raw stream receives until it is idle."""
    found, idle_count = [], 0
    while idle_count < 2:
        parts = (await call.read()).partitions
        idle_count += not parts
        for part in parts:
            fields = {"topic": part.topic, "partition": part.partition, "cursor": part.cursor}
            found += [pb.Acknowledgement(offset=record.offset, **fields) for record in records_of(part)]
    return found


async def error_of(call):
    try:
        while await call.read() is not grpc.aio.EOF:
            pass
    except grpc.aio.AioRpcError as error:
        return error_from_rpc(error)
    return None
