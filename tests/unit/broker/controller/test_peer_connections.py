"""Which brokers a node connects to before it needs them."""

from __future__ import annotations

import asyncio

import grpc

from logcluster.broker.metadata.peer_connections import PeerConnections
from logcluster.core.metadata.image import EMPTY
from logcluster.core.metadata.records import BrokerChangeRecord, RegisterBrokerRecord


class Peers:
    """Notes who was met; the broker at port 1 is away."""

    def __init__(self) -> None:
        self.met: list[int] = []
        self.open = 0

    def channel(self, endpoint):
        self.port = endpoint.port
        return self

    async def connect(self):
        port = self.port
        self.open += 1
        assert self.open == 1, "one after the other"
        await asyncio.sleep(0)
        self.open -= 1
        self.met.append(port)
        if port == 1:
            raise grpc.aio.AioRpcError(grpc.StatusCode.UNAVAILABLE, grpc.aio.Metadata(), grpc.aio.Metadata())


def registered(broker_id, lane_port):
    return RegisterBrokerRecord(
        broker_id=broker_id,
        broker_epoch=broker_id,
        incarnation_id=b"i" * 16,
        directory_id=b"d" * 16,
        host="host",
        grpc_port=7070,
        lane_port=lane_port,
        http_port=7072,
        rack="",
    )


async def settled():
    for _ in range(20):
        await asyncio.sleep(0)


async def test_every_broker_that_joins_is_met_and_those_that_are_away_hold_nobody_up():
    peers = Peers()
    acquaintances = PeerConnections(peers)
    image, delta = EMPTY.apply([registered(number, number) for number in (1, 2, 3)], offset=1, term=1)
    acquaintances.on_metadata(image, delta)
    await settled()
    assert peers.met == [], "all of them are fenced still"

    joined = [BrokerChangeRecord(broker_id=number, broker_epoch=number, fenced=False) for number in (1, 2, 3)]
    image, delta = image.apply(joined, offset=2, term=1)
    acquaintances.on_metadata(image, delta)
    await settled()
    assert peers.met == [1, 2, 3]

    left = [BrokerChangeRecord(broker_id=2, broker_epoch=2, fenced=True)]
    acquaintances.on_metadata(*image.apply(left, offset=3, term=1))
    await settled()
    assert peers.met == [1, 2, 3]
    await acquaintances.close()
