"""A lane port whose places for clients are taken: who is refused, how, and who gets in all the same."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator

import pytest
from echo_carriers import Carrier, EchoRequest
from grpc.aio import AioRpcError

from logcluster.model import errors
from logcluster.model.ids import Endpoint
from logcluster.rpc.lane import channel as channel_module, server as server_module
from logcluster.rpc.lane.network import LaneOptions
from logcluster.runtime.clock import SystemClock
from logcluster.wire.status import error_from_rpc

FULL = LaneOptions(connections_max=1)


class MovedClock(SystemClock):
    """The system's, moved ahead by as much as a test says."""

    ahead_ms = 0

    def monotonic_ms(self) -> int:
        return super().monotonic_ms() + self.ahead_ms


@pytest.fixture
async def lane() -> AsyncIterator[Carrier]:
    made = Carrier("lane")
    made.clock = MovedClock()
    made.options = FULL
    yield made
    await made.close()


async def full_server(lane: Carrier) -> Endpoint:
    """One whose only place for a client is taken."""
    endpoint = await lane.serve()
    await lane.stub(endpoint).Unary(EchoRequest(), timeout=10)
    return endpoint


def refusal(error: BaseException | None) -> errors.LogClusterError:
    """What a refused client is told."""
    assert isinstance(error, AioRpcError)
    told = error_from_rpc(error)
    assert type(told) is errors.BrokerNotAvailable
    assert told.retriable and told.definite
    assert told.facts == {"connections_max": "1"}
    return told


async def test_a_client_without_a_place_is_told_so_and_may_come_again(
    lane: Carrier, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(channel_module, "CONNECTION_LIMIT_PAUSE_MS", 0)
    endpoint = await full_server(lane)
    late = lane.stub(endpoint)
    with caplog.at_level(logging.WARNING, "logcluster.rpc"):
        for _ in range(3):
            with pytest.raises(AioRpcError) as caught:
                await late.Unary(EchoRequest(), timeout=10)
            assert refusal(caught.value).message == "the server refused the connection: connection limit of 1 reached"
        lane.clock.ahead_ms = server_module.REFUSALS_TOLD_INTERVAL_MS
        with pytest.raises(AioRpcError):
            await late.Unary(EchoRequest(), timeout=10)
    assert [str(record.msg) for record in caplog.records] == [
        "connections_refused refused_total=1 connections_max=1",
        "connections_refused refused_total=4 connections_max=1",
    ]
    assert lane.servers[0].statistics()["connections_refused"] == 4

    await lane.channels[0].close()
    async with asyncio.timeout(10):
        while lane.servers[0].statistics()["connections"]:
            await asyncio.sleep(0.005)
    await late.Unary(EchoRequest(), timeout=10)


async def test_a_refused_client_leaves_the_server_alone_for_a_while(lane: Carrier) -> None:
    late = lane.stub(await full_server(lane))
    for _ in range(20):
        with pytest.raises(AioRpcError) as caught:
            await late.Unary(EchoRequest(), timeout=10)
        refusal(caught.value)
    assert lane.servers[0].statistics()["connections_refused"] < 20


async def test_calls_that_waited_for_the_same_connection_are_all_refused(lane: Carrier) -> None:
    late = lane.stub(await full_server(lane))
    outcomes = await asyncio.gather(*(late.Unary(EchoRequest(), timeout=10) for _ in range(5)), return_exceptions=True)
    assert {refusal(outcome).message for outcome in outcomes} == {
        "the server refused the connection: connection limit of 1 reached"
    }


async def test_a_node_gets_in_where_clients_do_not(lane: Carrier) -> None:
    endpoint = await full_server(lane)
    lane.options = LaneOptions(is_node=True)
    await lane.stub(endpoint).Unary(EchoRequest(), timeout=10)
