"""docs/reference/kafka-compatibility.md lists exactly the APIs and versions that a broker advertises."""

from __future__ import annotations

import asyncio
import random
import re
from pathlib import Path

import pytest
from kafka.protocol.metadata import ApiVersionsResponse

from logcluster.component_list import COMPONENTS
from logcluster.config import load
from logcluster.node.node import Node
from logcluster.protocols.kafka.component import Kafka
from logcluster.testing.devcluster.layout import free_ports

MANUAL = Path(__file__).parents[2] / "docs" / "reference" / "kafka-compatibility.md"
ENTRY = re.compile(r"\b([A-Z]\w+) (\d+)(?:–(\d+))?")
ASK = bytes.fromhex("0000000a 0012 0000 00000001 ffff")
"""ApiVersions of version 0, with its size and without the name of a client."""


def documented() -> dict[str, tuple[int, int]]:
    """What the table under "Supported APIs and versions" says."""
    _, _, section = MANUAL.read_text(encoding="utf-8").partition("\n## Supported APIs and versions\n")
    rows = [line for line in section.partition("\n## ")[0].splitlines() if line.startswith("|")]
    entries = [entry for row in rows for entry in ENTRY.findall(row)]
    found = {name: (int(lowest), int(highest or lowest)) for name, lowest, highest in entries}
    assert len(found) == len(entries), "an API stands there twice"
    return found


async def advertised(port: int) -> dict[int, tuple[int, int]]:
    """What a broker answers to a client that asks."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(ASK)
    size_bytes = int.from_bytes(await reader.readexactly(4), "big")
    answer = await reader.readexactly(size_bytes)
    writer.close()
    await writer.wait_closed()
    told = ApiVersionsResponse.decode(answer[4:], version=0)
    return {api.api_key: (api.min_version, api.max_version) for api in told.api_keys}


@pytest.mark.timeout(120)
async def test_the_manual_names_what_is_advertised(tmp_path: Path) -> None:
    (ports,) = free_ports(1, random.Random())
    settings = {
        "cluster.id": "manual",
        "node.id": 0,
        "data.dir": str(tmp_path / "data"),
        "listeners.grpc_port": ports.grpc,
        "listeners.lane_port": ports.lane,
        "listeners.http_port": ports.http,
        "listeners.kafka_port": ports.kafka,
        "quorum.voters": f"['0@127.0.0.1:{ports.lane}']",
    }
    async with Node(load(None, [f"{key}={value}" for key, value in settings.items()]), COMPONENTS) as node:
        names = {key: one.api.name for key, one in node.components.require(Kafka).listener.served.items()}
        told = await advertised(ports.kafka)
    assert documented() == {names[key]: versions for key, versions in told.items()}
