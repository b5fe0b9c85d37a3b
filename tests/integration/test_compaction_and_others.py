"""A real node asks the machine whether others need the processor while it compacts."""

from __future__ import annotations

import random
from pathlib import Path

import pytest
from data_plane_world import eventually

import logcluster
from logcluster.component_list import COMPONENTS
from logcluster.config import load
from logcluster.node.node import Node
from logcluster.runtime.processor import SystemProcessor
from logcluster.testing.devcluster.layout import free_ports


@pytest.mark.timeout(120)
async def test_compaction_looks_at_the_machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    asked = []
    waited_ns = SystemProcessor.waited_ns
    monkeypatch.setattr(SystemProcessor, "waited_ns", lambda self: asked.append(1) or waited_ns(self))
    (ports,) = free_ports(1, random.Random())
    settings = {
        "cluster.id": "pace",
        "node.id": 0,
        "data.dir": str(tmp_path / "data"),
        "data.segment_bytes_max": 20_000,
        "data.checkpoint_interval_ms": 50,
        "broker.compaction_check_interval_ms": 50,
        "listeners.grpc_port": ports.grpc,
        "listeners.lane_port": ports.lane,
        "listeners.http_port": ports.http,
        "quorum.voters": f"['0@127.0.0.1:{ports.lane}']",
    }
    async with Node(load(None, [f"{key}={value}" for key, value in settings.items()]), COMPONENTS) as node:
        assert await node.lifecycle.wait_active(timeout_ms=30_000)
        async with logcluster.connect(f"127.0.0.1:{ports.grpc}") as client:
            await client.admin.create_topic("keys", partitions=1, config={"cleanup.policy": "compact"})
            async with client.producer(compression="none", batch_size_bytes=4_000) as producer:
                await producer.send_many("keys", [(b"key", b"." * 1_000)] * 200)
        await eventually(lambda: node.replicas.compactor.pass_count > 0, timeout_ms=30_000)
    assert asked
