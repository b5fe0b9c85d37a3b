"""A new component needs one file and one entry in the list; the node does everything else."""

import asyncio
import inspect
import json
import random
import re
import socket
import subprocess
import sys
from functools import partial

import grpc
import pytest
from echo_component import ECHO_METHOD, Echo

from logcluster.component_list import COMPONENTS, on_brokers
from logcluster.config import load
from logcluster.model.errors import InvalidConfig
from logcluster.model.invariants import InvariantViolation
from logcluster.node.component import Component
from logcluster.node.components.groups import Groups
from logcluster.node.node import Node
from logcluster.testing.devcluster.layout import free_ports


@pytest.fixture
def ports():
    return free_ports(1, random.Random())[0]


@pytest.fixture
def echo_port():
    with socket.create_server(("127.0.0.1", 0)) as free:
        return free.getsockname()[1]


def config_of(directory, ports, *overrides):
    settings = {
        "cluster.id": "components",
        "node.id": 0,
        "data.dir": directory,
        "listeners.grpc_port": ports.grpc,
        "listeners.lane_port": ports.lane,
        "listeners.http_port": ports.http,
        "quorum.voters": f"['0@127.0.0.1:{ports.lane}']",
    }
    return load(None, [*(f"{key}={value}" for key, value in settings.items()), *overrides])


async def get(port, path):
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(f"GET {path} HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n".encode())
    head, _, body = (await reader.read()).decode().partition("\r\n\r\n")
    writer.close()
    return int(head.split()[1]), body


def recorder(name, steps):
    class Recorder(Component):
        async def start(self):
            steps.append(f"{name} start")

        async def close(self):
            steps.append(f"{name} close")

    return lambda _context: Recorder()


async def test_an_added_component_serves_and_appears_in_metrics_and_health(tmp_path, ports, echo_port):
    components = (*COMPONENTS, partial(Echo, port=echo_port, steps=[]))
    async with Node(config_of(tmp_path, ports), components=components) as node, asyncio.timeout(60):
        while (await get(ports.http, "/readyz"))[0] != 200:
            await asyncio.sleep(0.05)

        async with grpc.aio.insecure_channel(f"127.0.0.1:{ports.grpc}") as channel:
            assert await channel.unary_unary(ECHO_METHOD)(b"rpc") == b"components:rpc"
        reader, writer = await asyncio.open_connection("127.0.0.1", echo_port)
        writer.write(b"tcp\n")
        assert await reader.readline() == b"components:tcp\n"

        _, metrics = await get(ports.http, "/metrics")
        assert 'logcluster_broker_requests_running{transport="echo"} 1.0' in metrics
        writer.close()

        node.components.require(Echo).problems.append("echo is unavailable")
        status, body = await get(ports.http, "/readyz")
        assert status == 503
        assert "echo is unavailable" in json.loads(body)["reasons"]
        assert (await get(ports.http, "/livez"))[0] == 200


async def test_components_start_in_the_order_of_the_list_and_close_in_reverse(tmp_path, ports, echo_port):
    steps = []
    components = (recorder("first", steps), *COMPONENTS, partial(Echo, port=echo_port, steps=steps))
    async with Node(config_of(tmp_path, ports), components=(*components, recorder("last", steps))):
        assert steps == ["listen", "first start", "start", "last start"]
        steps.clear()
    assert steps == ["end_waits", "stop listening", "last close", "close", "first close"]


async def test_a_port_in_use_names_its_setting_and_closes_what_was_built(tmp_path, ports):
    steps = []
    with socket.create_server(("127.0.0.1", 0)) as taken:
        components = (*COMPONENTS, partial(Echo, port=taken.getsockname()[1], steps=steps))
        with pytest.raises(InvalidConfig, match=r"listeners\.echo_port"):
            await Node(config_of(tmp_path, ports), components=components).__aenter__()
    assert steps == ["close"]
    async with Node(config_of(tmp_path, ports), COMPONENTS) as node:  # the ports and the data directory were released
        assert node.is_started


async def test_a_component_must_be_listed_after_its_dependencies(tmp_path, ports):
    with pytest.raises(InvariantViolation, match="listed before"):
        await Node(config_of(tmp_path, ports), components=(Groups, *COMPONENTS)).__aenter__()


async def test_a_dedicated_controller_omits_the_components_of_brokers(tmp_path, ports):
    steps = []
    components = (*COMPONENTS, on_brokers(recorder("broker", steps)), recorder("any", steps))
    async with Node(config_of(tmp_path, ports, "node.roles=['controller']"), components=components) as node:
        assert node.components.find(Groups) is None
    assert steps == ["any start", "any close"]


def test_the_node_class_names_no_feature():
    source = inspect.getsource(Node)
    assert re.findall(r"(?i)group|transaction|queue|schedule|kafka", source) == []


def test_importing_the_components_does_not_load_the_kafka_listener():
    program = "import sys, logcluster.component_list; print([name for name in sys.modules if '.kafka' in name])"
    assert subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout == "[]\n"


async def test_the_memory_for_parsed_requests_follows_the_request_budget(tmp_path, ports):
    async with Node(config_of(tmp_path, ports, "listeners.request_bytes_max=4000000"), COMPONENTS) as node:
        assert node.listeners.lane.boundary.parsed.size_bytes_max == 1_000_000
