"""What only nodes may call is not there for clients of gRPC, whoever they are."""

from __future__ import annotations

import random
from pathlib import Path

import grpc

from logcluster.broker.requests.access import Operation
from logcluster.component_list import COMPONENTS
from logcluster.config import load
from logcluster.node.node import Node
from logcluster.node.services.operations import OPERATIONS
from logcluster.testing.devcluster.layout import free_ports


async def test_grpc_has_no_service_of_nodes(tmp_path: Path) -> None:
    (ports,) = free_ports(1, random.Random())
    settings = {
        "cluster.id": "calls",
        "node.id": 0,
        "data.dir": str(tmp_path),
        "listeners.grpc_port": ports.grpc,
        "listeners.lane_port": ports.lane,
        "listeners.http_port": ports.http,
        "quorum.voters": f"['0@127.0.0.1:{ports.lane}']",
    }
    config = load(None, [f"{key}={value}" for key, value in settings.items()])
    async with Node(config, COMPONENTS), grpc.aio.insecure_channel(f"127.0.0.1:{ports.grpc}") as channel:
        answers = {path: await answer_of(channel, path) for path in OPERATIONS}
    of_nodes = {path for path, operation in OPERATIONS.items() if operation is Operation.ACT_AS_NODE}
    assert {path for path, code in answers.items() if code is grpc.StatusCode.UNIMPLEMENTED} == of_nodes


async def answer_of(channel: grpc.aio.Channel, path: str) -> grpc.StatusCode:
    """How a call without a message ends; streams end when nothing is said, and that is an answer, too."""
    try:
        async for _ in channel.unary_stream(path)(b"", timeout=5):
            break
    except grpc.aio.AioRpcError as error:
        return error.code()
    return grpc.StatusCode.OK
