"""Both ends of a stream between brokers, over the lane on a simulated network."""

import asyncio
import random
from contextlib import asynccontextmanager
from itertools import pairwise

import pytest
from support.client.virtual_time import in_virtual_time

from logcluster.broker.peer_stream import OPEN_TIMEOUT_MS, STABLE_MS, PeerStream, serve_stream
from logcluster.model.errors import BrokerNotAvailable
from logcluster.model.ids import Endpoint
from logcluster.rpc.lane.channel import LaneChannel
from logcluster.rpc.lane.server import LaneServer
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.internal.v1 import mqtt_pb2_grpc
from logcluster.wire.gen.logcluster.internal.v1.mqtt_pb2 import (
    AttachMqttListenerRequest as Request,
    AttachMqttListenerResponse as Response,
)
from logcluster_sim.clock import SimulatedClock
from logcluster_sim.loopback import Link, LoopbackNetwork

ADDRESS = Endpoint("127.0.0.1", 7071)


class Echo(mqtt_pb2_grpc.MqttShardServiceServicer):
    def __init__(self, behaviour):
        self.behaviour = behaviour
        self.received = []

    async def AttachMqttListener(self, requests, stream):
        await anext(requests)
        unsent = []

        def on_frame(frame):
            self.received.append(frame.operations)
            unsent.append(frame.operations)
            stream.write_soon()

        if self.behaviour == "silent":
            await asyncio.Event().wait()
        elif self.behaviour == "drops":
            await stream.write(Response())
        else:
            await serve_stream(
                stream,
                requests,
                Request,
                on_frame=on_frame,
                take_frame=lambda: Response(events=unsent.pop() if unsent else b""),
            )


class Caller:
    def __init__(self, peer, network, clock):
        self.peer, self.network, self.clock = peer, network, clock
        self.stream = PeerStream(self, self.connect, clock)
        self.attempts_ms, self.events, self.unsent, self.channels = [], [], [], []
        self.has_users = True

    async def connect(self):
        self.attempts_ms.append(self.clock.monotonic_ms())
        if self.peer.behaviour == "unknown":
            raise BrokerNotAvailable
        self.channels.append(LaneChannel(ADDRESS, clock=self.clock, network=self.network))
        return mqtt_pb2_grpc.MqttShardServiceStub(self.channels[-1]).AttachMqttListener(), Request(broker_id=1)

    def is_needed(self):
        return self.has_users

    def on_open(self, wake):
        self.wake = wake
        self.unsent.append(b"state")

    def take_frame(self):
        return Request(operations=self.unsent.pop() if self.unsent else b"")

    def on_frame(self, frame):
        self.events.append(frame.events)

    def on_lost(self):
        self.events.append("lost")


@asynccontextmanager
async def running(behaviour):
    clock, peer = SimulatedClock(asyncio.get_running_loop()), Echo(behaviour)
    network = LoopbackNetwork(clock, random.Random(1))
    network.default_link = Link(delay_ms_min=0, delay_ms_max=0)
    server = LaneServer(clock=clock, network=network.node("peer"))
    mqtt_pb2_grpc.add_MqttShardServiceServicer_to_server(peer, server)
    await server.start(*ADDRESS)
    caller, scope = Caller(peer, network.node("caller"), clock), TaskScope("test")
    caller.task = scope.spawn(caller.stream.run(), name="stream")
    try:
        await clock.sleep_ms(800)
        yield caller
    finally:
        await scope.close()
        for channel in caller.channels:
            await channel.close()
        await server.stop(0)


@in_virtual_time
async def test_an_idle_stream_stays_open_and_sends_no_empty_frames():
    async with running("echoes") as caller:
        caller.wake()
        await caller.clock.sleep_ms(2 * OPEN_TIMEOUT_MS)
        assert (caller.events, caller.peer.received) == ([b"", b"state"], [b"state"])


@in_virtual_time
async def test_a_stream_that_is_never_accepted_is_replaced():
    async with running("silent") as caller:
        caller.peer.behaviour = "echoes"
        await caller.clock.sleep_ms(OPEN_TIMEOUT_MS)
        assert caller.events == ["lost", b"", b"state"]


@pytest.mark.parametrize("behaviour", ["unknown", "drops"])
@in_virtual_time
async def test_failed_attempts_back_off(behaviour):
    async with running(behaviour) as caller:
        pauses_ms = [later - earlier for earlier, later in pairwise(caller.attempts_ms)]
        assert pauses_ms == pytest.approx([0, 10, 20, 40, 80, 160, 200, 200], abs=4)


@pytest.mark.parametrize("behaviour", ["unknown", "silent", "echoes"])
@in_virtual_time
async def test_a_new_peer_is_called_at_once(behaviour):
    async with running(behaviour) as caller:
        caller.peer.behaviour, caller.events = "echoes", []
        caller.stream.reconnect()
        await caller.clock.sleep_ms(8)
        assert caller.events == ["lost", b"", b"state"]


@in_virtual_time
async def test_a_stable_stream_is_replaced_at_once_when_its_channel_is_closed():
    async with running("unknown") as caller:
        caller.peer.behaviour = "echoes"
        await caller.clock.sleep_ms(2 * STABLE_MS)
        caller.events.clear()
        await caller.channels[-1].close()
        await caller.clock.sleep_ms(8)
        assert caller.events == ["lost", b"", b"state"]


@in_virtual_time
async def test_no_stream_is_opened_after_the_last_user_has_left():
    async with running("unknown") as caller:
        caller.peer.behaviour, caller.has_users = "echoes", False
        await caller.clock.sleep_ms(STABLE_MS)
        assert caller.task.done()
        assert not caller.channels
