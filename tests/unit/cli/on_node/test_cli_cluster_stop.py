"""When `broker drain --self` concludes that the whole cluster is stopping."""

from __future__ import annotations

import asyncio
import socket
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from logcluster.cli.admin.cluster_stop import Presence, _presence, is_cluster_stopping, wait_for_names_to_vanish
from logcluster.client.metadata_cache import BrokerFacts
from logcluster.model.errors import ClusterAuthorizationFailed, Disconnected, RequestTimedOut
from logcluster.runtime.stop_notice import has_stop_notice, stop_notice
from logcluster.wire.gen.logcluster.v1.metadata_pb2 import GetNodeStatusResponse

STAYS, STOPPING, DOWN = Presence


@pytest.mark.parametrize(
    ("others", "has_controller", "expected"),
    [
        ({1: DOWN, 2: STAYS}, True, False),
        ({1: DOWN, 2: STAYS}, False, False),
        ({1: STOPPING, 2: STOPPING, 3: STAYS}, True, False),
        ({1: DOWN}, True, False),
        ({1000: STOPPING, 1: DOWN, 1001: DOWN}, True, False),
        ({}, True, False),
        ({}, False, True),
        ({1: DOWN}, False, True),
        ({1: STOPPING}, True, True),
        ({1: DOWN, 2: STOPPING}, True, True),
        ({1: DOWN, 2: DOWN}, True, True),
    ],
)
def test_a_rolling_restart_is_not_a_cluster_stop(others: dict[int, Presence], has_controller: bool, expected: bool):
    assert is_cluster_stopping(others, 0, has_controller=has_controller) is expected


@pytest.mark.parametrize(
    ("response", "state", "has_controller", "expected"),
    [
        (GetNodeStatusResponse(state="starting"), "fenced", True, STAYS),
        (GetNodeStatusResponse(state="active", stop_announced=True), "active", True, STOPPING),
        (GetNodeStatusResponse(state="shutting-down"), "active", False, STOPPING),
        (RequestTimedOut(), "active", True, STAYS),
        (ClusterAuthorizationFailed(), "fenced", False, STAYS),
        (Disconnected(), "active", False, DOWN),
        (Disconnected(), "fenced", True, DOWN),
    ],
)
async def test_a_slow_or_restarted_broker_stays(response: object, state: str, has_controller: bool, expected: Presence):
    client = SimpleNamespace(admin=SimpleNamespace(node_status=AsyncMock(side_effect=[response])))
    broker = BrokerFacts(broker_id=1, host="h", grpc_port=1, lane_port=2, state=state)
    assert await _presence(client, broker, has_controller=has_controller) is expected


async def test_the_drain_ends_only_when_dns_denies_every_name(monkeypatch: pytest.MonkeyPatch) -> None:
    unknown, failing = socket.gaierror(socket.EAI_NONAME, "unknown"), socket.gaierror(socket.EAI_AGAIN, "failing")
    polls = [([], []), (unknown, []), (failing, failing), (unknown, failing), (unknown, unknown)]
    answers = AsyncMock(side_effect=[answer for poll in polls for answer in poll])
    monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", answers)
    clock = SimpleNamespace(sleep_ms=AsyncMock())
    await wait_for_names_to_vanish(["a", "b"], clock)
    assert clock.sleep_ms.await_count == len(polls)


def test_the_notice_lasts_until_the_last_drain_ends(tmp_path: Path) -> None:
    directory = str(tmp_path)
    with stop_notice(directory):
        with stop_notice(directory):
            assert has_stop_notice(directory)
        assert has_stop_notice(directory)
    assert not has_stop_notice(directory)
    assert list(tmp_path.iterdir()) == []


def test_a_missing_directory_does_not_prevent_the_drain(tmp_path: Path) -> None:
    with stop_notice(str(tmp_path / "missing")):
        assert not has_stop_notice(str(tmp_path / "missing"))
