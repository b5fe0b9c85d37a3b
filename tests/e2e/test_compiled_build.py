"""The wheel with compiled modules: it is made, says what it is, and does the main work."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
BUILD_TIMEOUT_S = 1_200
NO_COMPILER = 3
"""The exit code of `scripts/compiled`."""

WEAK_REFERENCE = """
import asyncio, gc, weakref
from logcluster.rpc.lane.server import LaneServer
from logcluster.rpc.lane.server_connection import ServerConnection
from logcluster.runtime.clock import SystemClock

async def main():
    gc.disable()  # a collection would clear it in any case
    connection = ServerConnection(LaneServer(clock=SystemClock()))
    reference = weakref.ref(connection)
    del connection
    assert reference() is None

asyncio.run(main())
"""
LARGE_MESSAGES = """
from logcluster.wire.gen.logcluster.internal.v1 import replication_pb2 as pb
from logcluster.wire.replica_messages import read_request, read_response

request, response = pb.ReplicateRequest(credit_bytes=5), pb.ReplicateResponse(broker_epoch=7)
assert read_request(bytearray(request.SerializeToString())) == request
assert read_response(bytearray(response.SerializeToString())) == response
"""
"""The lane gives them as `bytearray`."""
KILLED_TASK = """
import asyncio, sys
from logcluster.rpc.lane.streams import MessageStream
from logcluster_sim.event_loop import close_task

class Stream(MessageStream):
    pass

async def read():
    Stream.__abstractmethods__ = frozenset()
    stream = Stream()
    stream.open_inbox(1)
    await stream.next_message()

loop = asyncio.new_event_loop()
task = loop.create_task(read())
loop.run_until_complete(asyncio.sleep(0))
assert not task.done(), task
close_task(task)
assert sys.exception() is None
"""
WORK = """
import asyncio
import logcluster
from logcluster.rpc.lane import server
from logcluster.testing import Cluster

async def main():
    async with Cluster(brokers=3) as cluster, logcluster.connect(cluster.bootstrap) as client:
        await client.admin.create_topic("orders", partitions=3, replication_factor=3)
        values = [b"%d" % number for number in range(5_000)]
        async with client.producer() as producer:
            await producer.send_many("orders", values)
        await cluster.kill(1)
        large = [bytes(500_000)] * 12
        async with client.producer() as producer:
            await producer.send_many("orders", large)
        # What it missed comes in large messages; only then may another one go.
        await cluster.start(1)
        await cluster.kill(2)
        async with client.producer() as producer:
            await producer.send("orders", b"after")
        async with client.consumer("orders", start="earliest", until="latest") as consumer:
            found = [record.value async for record in consumer]
        assert sorted(found) == sorted([*values, *large, b"after"])
    print(server.__file__)

asyncio.run(main())
"""


@pytest.fixture(scope="module")
def compiled() -> Path:
    """The script that runs commands on the compiled build, when there is one."""
    script = ROOT / "scripts" / "compiled"
    made = subprocess.run([script], capture_output=True, text=True, timeout=BUILD_TIMEOUT_S)
    if made.returncode == NO_COMPILER:
        pytest.skip(made.stderr.strip())
    assert made.returncode == 0, made.stderr
    return script


def run(compiled: Path, *arguments: str, **environment: str) -> str:
    """What Python says when the compiled build comes before the checkout."""
    ended = subprocess.run(
        [compiled, "python", *arguments], env={**os.environ, **environment}, capture_output=True, text=True, timeout=300
    )
    assert ended.returncode == 0, ended.stdout + ended.stderr
    return ended.stdout


@pytest.mark.long
@pytest.mark.timeout(BUILD_TIMEOUT_S + 600)
def test_the_compiled_build_says_so_and_works(compiled: Path) -> None:
    assert "compiled build" in run(compiled, "-m", "logcluster", "--version")
    assert "pure build" in run(compiled, "-m", "logcluster", "--version", LOGCLUSTER_PURE="1")

    assert run(compiled, "-c", WORK).strip().endswith(".so")
    run(compiled, "-c", WEAK_REFERENCE)
    run(compiled, "-c", LARGE_MESSAGES)
    run(compiled, "-c", KILLED_TASK)
    assert "no failures" in run(compiled, "-m", "logcluster", "sim", "run", "--seeds", "1..8")
