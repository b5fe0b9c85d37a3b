"""Batches of the cluster's own: appended wherever the partition is led, and once, however often they are sent."""

import asyncio
from types import SimpleNamespace

import grpc
import pytest
from support.broker.transaction_broker import CONTEXT, TOPIC_ID, Broker

from logcluster.broker.forwarding import Forwarder
from logcluster.model.errors import InvalidRecord, RequestTimedOut, StaleEpochError, UnknownTopicId
from logcluster.model.ids import Endpoint
from logcluster.record.builder import build_batch


class World:
    """Broker 1 leads the partition; the forwarder is on `own_id`, and calls it as often as `lost` is empty."""

    def __init__(self, own_id):
        self.broker = Broker()
        self.leader_id = 1
        self.leader_epoch = self.broker.leader_epoch
        self.brokers = {1: SimpleNamespace(broker_id=1, host="one", lane_port=7071)}
        self.deleted = {}
        self.lost = []
        self.calls = 0
        self.slept_ms = 0
        self.forwarder = Forwarder(
            self, broker_id=own_id, image=lambda: self, clock=self, produce=self.broker.produce_handler
        )

    # The metadata.

    @property
    def deleted_topic_ids(self):
        return self.deleted

    def partition(self, topic_id, index):
        registration = SimpleNamespace(leader_id=self.leader_id, leader_epoch=self.leader_epoch)
        return None if topic_id in self.deleted else registration

    def leader_broker(self, topic_id, index):
        return self.brokers.get(self.leader_id)

    # The clock.

    def monotonic_ms(self):
        return self.slept_ms

    async def sleep_ms(self, delay_ms):
        self.slept_ms += delay_ms
        await asyncio.sleep(0)

    # The network.

    def channel(self, endpoint):
        assert endpoint == Endpoint("one", 7071)
        return self

    def unary_unary(self, path, **_details):
        async def call(request, *, timeout=None):
            self.calls += 1
            answer = await self.broker.data.Produce(request, CONTEXT)
            if self.lost:
                raise self.lost.pop()
            return answer

        return call

    def stream_stream(self, path, **_details):
        return None

    unary_stream = stream_unary = stream_stream

    # What is tested.

    async def send(self, sequence=0, *, timeout_ms=2_000, values=(b"a", b"b")):
        records = [(5_000, b"k", value, []) for value in values]
        batch = build_batch(records, producer_id=9, producer_epoch=0, base_sequence=sequence)
        sent = asyncio.ensure_future(self.forwarder.send("orders", TOPIC_ID, 0, batch, timeout_ms=timeout_ms))
        while not sent.done():
            await asyncio.sleep(0)
            self.broker.replicate()
        return await sent


def connection_lost():
    return grpc.aio.AioRpcError(grpc.StatusCode.UNAVAILABLE, grpc.aio.Metadata(), grpc.aio.Metadata(), "lost")


@pytest.mark.parametrize("own_id", [1, 2])
async def test_a_batch_that_is_sent_again_is_there_once(own_id):
    world = World(own_id)
    assert await world.send() == 0
    assert await world.send() == 0
    assert await world.send(2) == 2
    assert await world.broker.read() == [b"a", b"b", b"a", b"b"]
    assert world.calls == (0 if own_id == 1 else 3)


async def test_a_lost_answer_is_asked_for_again():
    world = World(2)
    world.lost = [connection_lost(), connection_lost()]
    assert await world.send() == 0
    assert world.calls == 3
    assert await world.broker.read() == [b"a", b"b"]


async def test_a_refusal_after_a_lost_answer_is_not_definite():
    world = World(2)
    world.lost = [connection_lost()]

    async def refuse(delay_ms):
        world.deleted[TOPIC_ID] = None

    world.sleep_ms = refuse
    with pytest.raises(RequestTimedOut) as caught:
        await world.send()
    assert not caught.value.definite


async def test_a_refusal_that_another_try_would_not_change_comes_at_once():
    world = World(2)
    world.deleted[TOPIC_ID] = None
    with pytest.raises(UnknownTopicId):
        await world.send()
    assert world.slept_ms == 0
    world = World(1)
    record = build_batch([(5_000, b"k", b"v", [])], producer_id=9, producer_epoch=0, base_sequence=-1)
    with pytest.raises(InvalidRecord) as caught:
        await world.forwarder.send("orders", TOPIC_ID, 0, record, timeout_ms=2_000)
    assert caught.value.definite
    assert world.slept_ms == 0


async def test_a_partition_without_a_leader_is_waited_for_until_the_time_is_over():
    world = World(2)
    world.leader_id = None
    with pytest.raises(Exception, match="no leader") as caught:
        await world.send(timeout_ms=1_000)
    assert caught.value.definite
    assert 900 <= world.slept_ms <= 1_000
    world.slept_ms = 0

    async def elect(delay_ms):
        world.leader_id = 1

    world.sleep_ms = elect
    assert await world.send() == 0


@pytest.mark.fails_without("forwarder-names-leader-epoch")
@pytest.mark.parametrize("own_id", [1, 2])
@pytest.mark.parametrize("difference", [-1, 1])
async def test_only_the_leader_epoch_in_the_senders_metadata_judges_a_batch(own_id, difference):
    world = World(own_id)
    world.broker.lead()
    epoch = world.broker.leader_epoch
    world.leader_epoch = epoch + difference
    with pytest.raises(StaleEpochError):
        await world.send(values=[b"refused"])

    async def catch_up(delay_ms):
        world.leader_epoch = epoch

    world.sleep_ms = catch_up
    await world.send()
    assert await world.broker.read() == [b"a", b"b"]
