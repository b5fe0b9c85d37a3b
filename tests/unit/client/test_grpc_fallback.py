"""When a client of the lane may fall back to gRPC at its bootstrap addresses."""

from __future__ import annotations

import pytest
from support.client.fake_cluster import FakeCluster


@pytest.mark.parametrize("is_patched", [False, True])
async def test_there_is_no_fallback_under_gevent_where_grpc_would_block_the_event_loop(is_patched, monkeypatch):
    monkeypatch.setattr("logcluster.client.connections.is_gevent_patched", lambda: is_patched)
    async with FakeCluster().client() as client:
        carriers = {carrier for carrier, _ in client._open().connections._candidates()}
    assert carriers == ({"lane"} if is_patched else {"lane", "grpc"})
