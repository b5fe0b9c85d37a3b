"""Processes that fork: children with clients of their own, and children that use their parent's."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from collections.abc import Callable
from typing import Any

import grpc
import pytest
from support.client.fake_cluster import FakeCluster
from support.client.forks import CHILD_MS_MAX, in_child

import logcluster
from logcluster import sync
from logcluster.client.client import Client
from logcluster.model.ids import Endpoint
from logcluster.rpc import grpc_carrier
from logcluster.rpc.channels import ChannelPool
from logcluster.runtime.clock import SystemClock
from logcluster.sync.loop_thread import thread


def blocking(cluster: FakeCluster) -> Any:
    return sync.Blocking(cluster.client())


def send_and_read() -> list[bytes | None]:
    """With a client of one's own."""
    with blocking(FakeCluster()) as client:
        client.admin.create_topic("t")
        with client.producer() as producer:
            producer.send("t", b"v")
        with client.consumer("t", start="earliest", until="end") as consumer:
            return [record.value for record in consumer]


def test_a_child_has_clients_of_its_own_whatever_its_parent_holds() -> None:
    with blocking(FakeCluster()) as client:
        client.admin.create_topic("t")
        with thread._lock:  # as a thread that is about to open or leave a client
            assert in_child(send_and_read) == "[b'v']"
        assert in_child(lambda: asyncio.run(send_and_read_async())) == "[b'v']"
        client.admin.list_brokers()


async def send_and_read_async() -> list[bytes | None]:
    async with FakeCluster().client() as client:
        await client.admin.create_topic("t")
        async with client.producer() as producer:
            await producer.send("t", b"v")
        async with client.consumer("t", start="earliest", until="end") as consumer:
            return [record.value async for record in consumer]


def test_the_parents_blocking_client_says_so_in_a_child_and_goes_on_in_the_parent() -> None:
    cluster = FakeCluster()
    with blocking(cluster) as client, client.producer() as producer:
        client.admin.create_topic("t", partitions=1)
        with client.consumer("t", start="earliest") as consumer:
            producer.send("t", b"0")
            assert [record.offset for record in consumer.read(1)] == [0]
            iterator = iter(consumer)
            producer.send("t", b"1")
            assert next(iterator).offset == 1
            future = producer.send_nowait("t", b"2")
            uses: list[Callable[[], Any]] = [
                client.admin.list_brokers,
                client.producer,
                lambda: client.consumer("t"),
                lambda: producer.send("t", b"x"),
                lambda: producer.send_nowait("t", b"x"),
                lambda: producer.send_many("t", [b"x"]),
                producer.flush,
                lambda: consumer.read(1),
                lambda: list(consumer),
                lambda: list(consumer.batches()),
                lambda: list(consumer.columns()),
                lambda: client.admin.groups.list(),
            ]
            for use in uses:
                assert in_child(use).startswith("InvalidRequest: this client was opened before the process was forked")
            # Leaving the parent's blocks, with an iteration in the middle.
            for context in (consumer, producer, client):
                assert in_child(lambda context=context: context.__exit__(None, None, None)) == "None"  # type: ignore[misc]
            assert in_child(iterator.close) == "None"  # type: ignore[attr-defined]
            assert future.result().offset == 2
            assert next(iterator).offset == 2
    assert cluster.topics["t"][0].values() == [b"0", b"1", b"2"]


async def test_the_parents_client_says_so_in_a_child() -> None:
    cluster = FakeCluster()
    cluster.add_topic("t")
    async with cluster.client() as client, client.producer() as producer:
        await producer.send("t", b"0")
        waiting = producer.send_nowait("t", b"1")

        async def use(work: Callable[[], Any]) -> Any:
            result = work()
            return await result if asyncio.iscoroutine(result) else result

        async def wait() -> Any:
            return await waiting

        uses: list[Callable[[], Any]] = [
            client.admin.list_brokers,
            client.producer,
            lambda: producer.send("t", b"x"),
            # Its batch is open in the parent: the child must not believe that the record goes with it.
            lambda: producer.send_nowait("t", b"x"),
            producer.flush,
            wait,
        ]
        for work in uses:
            said = in_child(lambda work=work: asyncio.run(use(work)))  # type: ignore[misc]
            assert said.startswith("InvalidRequest: this client was opened before the process was forked")
        for context in (producer, client):
            assert in_child(lambda context=context: asyncio.run(context.__aexit__(None, None, None))) == "None"  # type: ignore[misc]
        assert (await waiting).offset == 1


async def test_clients_made_before_a_fork_and_opened_after_it_draw_different_numbers() -> None:
    # Members of groups draw their ids, and two of one id would throw each other out.
    client = Client([Endpoint("fake", 7070)], sources=FakeCluster().client()._sources)

    async def draw() -> int:
        async with client:
            return client._open().generator.getrandbits(64)

    assert len({in_child(lambda: asyncio.run(draw())) for _ in range(3)}) == 3


@pytest.mark.skipif(grpc.__version__.startswith("1.71."), reason="grpcio 1.71 sometimes aborts or hangs in fork()")
async def test_grpc_is_refused_in_a_child_whose_parent_had_channels_open() -> None:
    async def connect() -> None:
        async with logcluster.connect("127.0.0.1:1", transport="grpc", connect_timeout_ms=1):
            pass

    async def connect_by_lane() -> None:
        async with logcluster.connect("127.0.0.1:1", connect_timeout_ms=1):
            pass

    pool = ChannelPool(clock=SystemClock(), transport="grpc")
    pool.channel(Endpoint("127.0.0.1", 1))
    assert in_child(lambda: asyncio.run(connect())).startswith("InvalidConfig: gRPC cannot be used in this process")
    # The lane asks at gRPC ports last, and leaves that out.
    assert in_child(lambda: asyncio.run(connect_by_lane())).startswith("BrokerNotAvailable")
    assert not grpc_carrier.is_grpc_lost()
    await pool.close()
    assert in_child(lambda: asyncio.run(connect())).startswith("BrokerNotAvailable")


def test_a_child_that_ends_inside_of_its_parents_block_ends_in_silence() -> None:
    source = """
import os, sys, warnings
warnings.filterwarnings("ignore", "This process .* is multi-threaded")  # from os.fork, since Python 3.12
sys.path.insert(0, "tests")
from support.client.fake_cluster import FakeCluster
from logcluster import sync
with sync.Blocking(FakeCluster().client()) as client:
    client.admin.create_topic("t")
    with client.producer() as producer:
        producer.send("t", b"v")
        process_id = os.fork()
        if process_id == 0:
            sys.exit(7)
        assert os.waitstatus_to_exitcode(os.waitpid(process_id, 0)[1]) == 7
        print(producer.send("t", b"w").offset)
"""
    done = subprocess.run(
        [sys.executable, "-c", source], capture_output=True, text=True, timeout=CHILD_MS_MAX / 1000, check=False
    )
    assert (done.returncode, done.stdout, done.stderr) == (0, "1\n", "")
