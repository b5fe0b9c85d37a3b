"""The blocking client in a process that gevent has monkey-patched, as under gunicorn or Celery with gevent workers."""

from __future__ import annotations

import subprocess
import sys

import pytest

import logcluster.sync
from logcluster.testing import SyncCluster

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(120)]
pytest.importorskip("gevent", reason="gevent is not installed: it is part of the `dev` extra")

PROGRAM = """
from gevent import monkey
monkey.patch_all()
import asyncio, os, sys, gevent
import logcluster.sync

def is_blocking_code():
    return asyncio._get_running_loop() is None

topic = f"gevent-{os.getpid()}"
bootstrap = sys.argv[1].replace("127.0.0.1", "localhost")  # a name is resolved by the loop's executor
with logcluster.sync.connect(bootstrap, connect_timeout_ms=20_000) as client, client.producer() as producer:
    client.admin.create_topic(topic, partitions=1)
    assert is_blocking_code()
    asyncio.run(asyncio.sleep(0))

    with client.consumer(topic, group=topic) as consumer:
        reading = gevent.spawn(consumer.read, 20)  # it must not block the greenlets that write
        gevent.sleep(0)
        gevent.joinall([gevent.spawn(producer.send, topic, b"%d" % n) for n in range(20)], raise_error=True)
        assert len(reading.get()) == 20
        with gevent.Timeout(0.05, False):
            consumer.read(1)
            raise AssertionError("there is no record to read")

    handled = []
    with client.queue(topic, group=topic + "-workers") as queue:
        def handle(delivery):
            handled.append(is_blocking_code())
            delivery.ack()
            if len(handled) == 20:
                queue.stop()
        queue.process(handle, concurrency=4)
    assert handled == [True] * 20

try:
    logcluster.sync.connect(bootstrap, transport="grpc").__enter__()
    raise AssertionError("gRPC would hang")
except logcluster.InvalidConfig:
    pass

unclosed = logcluster.sync.connect(bootstrap, connect_timeout_ms=20_000).__enter__()
unclosed.producer().__enter__().send_nowait(topic, b"at the exit")
print(topic)
"""


def test_the_application_stays_blocking_and_its_greenlets_keep_running(cluster: SyncCluster) -> None:
    command = [sys.executable, "-c", PROGRAM, cluster.bootstrap]
    finished = subprocess.run(command, capture_output=True, text=True, timeout=100, check=False)
    assert (finished.returncode, finished.stderr) == (0, "")
    with logcluster.sync.connect(cluster.bootstrap) as client:
        assert client.admin.list_offsets(finished.stdout.strip()) == [21]
