"""A node keeps nothing of closed connections, in what the simulator does not run: sockets, TLS, gRPC and HTTP."""

import asyncio
import heapq
import logging
import random
import ssl
from contextlib import asynccontextmanager

import psutil
import pytest
from support.cluster.certificate_files import Files
from support.kafka.kafka_wire import frame
from support.leaks import traffic
from support.leaks.census import growth, live_objects, take_census
from support.leaks.churn import low_limits

import logcluster
from logcluster.component_list import COMPONENTS
from logcluster.config import load
from logcluster.model.ids import Endpoint
from logcluster.node.node import Node
from logcluster.protocols.kafka.api_versions import API_VERSIONS
from logcluster.rpc.lane.network import TcpNetwork
from logcluster.runtime.clock import SystemClock
from logcluster.testing.devcluster.layout import free_ports

pytestmark = pytest.mark.small

HOST = "127.0.0.1"
PORTS = ("grpc", "lane", "http", "kafka", "amqp", "mqtt", "sqs")
ROUNDS = (4, 16, 64)
PATIENCE_S = 60


class Visited:
    """A node with TLS on every port, and its clients."""

    def __init__(self, directory):
        self.files = Files(directory / "tls")
        cert_file, key_file = self.files.issue("node", HOST)
        ports = free_ports(1, random.Random())[0]
        settings = {
            "cluster.id": "leaks",
            "node.id": 0,
            "data.dir": directory / "data",
            "quorum.voters": f"['0@{HOST}:{ports.lane}']",
            **{f"listeners.{name}_port": getattr(ports, name) for name in PORTS},
            "tls.cert_file": cert_file,
            "tls.key_file": key_file,
            "tls.ca_file": self.files.ca_file,
            "tls.http": "true",
            "mqtt.partitions": 1,
            "data.tail_cache_bytes_max": 0,
            "broker.session_timeout_ms": 600_000,
            "broker.producer_id_expiration_ms": 1,
            "broker.retention_check_interval_ms": 100,
        }
        self.node = Node(load(None, [f"{key}={value}" for key, value in settings.items()]), COMPONENTS)
        endpoints = {name: Endpoint(HOST, getattr(ports, name)) for name in PORTS}
        tls = ssl.create_default_context(cafile=self.files.ca_file)
        self.site = traffic.Site(TcpNetwork(), SystemClock(), endpoints, tls)

    def connect(self, transport="lane"):
        address = f"{HOST}:{self.site.endpoints['grpc'].port}"
        return logcluster.connect(address, transport=transport, tls=self.files.tls(), connect_timeout_ms=60_000)

    async def ask(self, port, request):
        stream = await self.site.connect(traffic.Stream, self.site.endpoints[port])
        stream.transport.write(request)
        while not stream.data:
            await stream.more()
        return stream

    async def get(self, path):
        stream = await self.ask("http", f"GET {path} HTTP/1.1\r\nHost: node\r\n\r\n".encode())
        stream.transport.close()
        return int(stream.data.split()[1])

    async def visit_all(self):
        site = self.site
        for transport in ("lane", "grpc"):
            async with self.connect(transport) as client, client.producer() as producer:
                offset = (await producer.send(traffic.TOPIC, b"record")).offset
                async with client.consumer(traffic.TOPIC, start=offset) as consumer:
                    assert await consumer.read(1)
        assert await self.get("/metrics") == 200
        for end in ("close", "abort"):
            sqs = await traffic.open_sqs(site)
            await traffic.sqs_call(sqs, "ListQueues")
            kafka = await self.ask("kafka", frame(API_VERSIONS.key, 0, 1))
            amqp, mqtt = await traffic.Amqp.open(site), await traffic.Mqtt.open(site, end, expiry_s=0)
            if end == "close":
                await amqp.close()
                await mqtt.close()
            for transport in (sqs._transport, kafka.transport, amqp.transport, mqtt.transport):
                getattr(transport, end)()
        for endpoint in site.endpoints.values():  # clients that vanish before and after the TLS handshake
            (await site.network.connect(traffic.Stream, endpoint, ssl_context=None)).transport.abort()
            (await site.connect(traffic.Stream, endpoint)).transport.abort()

    async def count(self):
        await asyncio.sleep(0.3)
        _drop_cancelled_timers(asyncio.get_running_loop())
        counts = take_census({"node": self.node}).counts + live_objects()
        counts["open files"] = psutil.Process().num_fds()
        return dict(counts)

    async def count_after(self, one_round, rounds):
        for _ in range(rounds):
            await one_round()
        return await self.count()

    async def leaks(self, one_round):
        """Return a line for each count that grows with the number of rounds.

        Timers add objects too, as the first checkpoint does, but no more of them in a longer interval. What grew is
        therefore counted again in longer intervals.
        """
        last = await self.count_after(one_round, 2)
        suspects = None
        for rounds in ROUNDS:
            counts = [last, *[await self.count_after(one_round, rounds) for _ in range(2)]]
            last = counts[-1]
            lines = {line.rpartition(": ")[0]: line for line in growth(counts, rounds=rounds)}
            suspects = {name: line for name, line in lines.items() if suspects is None or name in suspects}
            if not suspects:
                break
        return "\n".join(suspects.values())


def _drop_cancelled_timers(loop):
    """The loop does this itself only when it has a hundred timers."""
    loop._scheduled = [timer for timer in loop._scheduled if not timer.cancelled()]
    loop._timer_cancelled_count = 0
    heapq.heapify(loop._scheduled)


@pytest.fixture(autouse=True)
def _no_kept_log_records():
    logging.disable()  # pytest keeps them
    yield
    logging.disable(logging.NOTSET)


@asynccontextmanager
async def running(directory):
    visited = Visited(directory)
    with low_limits():
        async with visited.node:
            async with asyncio.timeout(PATIENCE_S):
                while await visited.get("/readyz") != 200:
                    await asyncio.sleep(0.05)
            yield visited


async def test_closed_and_dropped_connections_leave_nothing(tmp_path):
    async with running(tmp_path) as visited:
        async with visited.connect() as client:
            await client.admin.create_topic(traffic.TOPIC, partitions=1)
        report = await visited.leaks(visited.visit_all)
    assert not report, f"these grow, counted every {ROUNDS[-1]} rounds:\n{report}"


async def test_connections_that_stay_open_are_named(tmp_path):
    streams = []

    async def leave_open():
        streams.append(await visited.ask("kafka", frame(API_VERSIONS.key, 0, 1)))

    async with running(tmp_path) as visited:
        report = await visited.leaks(leave_open)
        for stream in streams:
            stream.transport.abort()
    assert "open files: " in report
    assert "live objects of ssl.SSLObject: " in report
    assert "live objects of builtins.list: " in report
    assert "\nobjects of logcluster.protocols.kafka.connection." in report
