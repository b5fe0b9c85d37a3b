"""A program that ends with an open producer writes its records, or says what was not written."""

from __future__ import annotations

import subprocess
import sys
import uuid

import pytest

import logcluster.sync
from logcluster.testing import SyncCluster

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(120)]

PREAMBLE = """
import asyncio, multiprocessing, sys
import logcluster, logcluster.sync
bootstrap, topic = sys.argv[1:]

def send_blocking(to=topic):
    client = logcluster.sync.connect(bootstrap, connect_timeout_ms=20_000, topic_wait_ms=500).__enter__()
    producer = client.producer().__enter__()
    for _ in range(3):
        producer.send_nowait(to, b"value")

async def send():
    client = await logcluster.connect(bootstrap, connect_timeout_ms=20_000).__aenter__()
    producer = await client.producer().__aenter__()
    for _ in range(3):
        producer.send_nowait(topic, b"value")

def jobs():
    with logcluster.sync.connect(bootstrap, connect_timeout_ms=20_000) as client:
        with client.queue(topic, group=topic) as queue:
            for job in queue:
                with job:
                    yield job

def in_child(*arguments):
    child = multiprocessing.get_context("fork").Process(target=send_blocking, args=arguments)
    child.start()
    child.join()
"""


@pytest.mark.parametrize(
    ("program", "written_count", "complaint"),
    [
        ("send_blocking(); in_child()", 6, ""),
        ("send_blocking('missing'); in_child('missing-too')", 0, "3 records were not written"),
        ("asyncio.new_event_loop().run_until_complete(send())", 3, ""),
        ("asyncio.run(send())", 0, "3 records not acknowledged"),
        ("send_blocking(); suspended = jobs(); next(suspended)", 3, ""),
    ],
    ids=["blocking", "blocking-refused", "loop-left-open", "loop-closed", "suspended-generator"],
)
def test_records_are_written_or_reported(
    cluster: SyncCluster, program: str, written_count: int, complaint: str
) -> None:
    topic = f"exit-{uuid.uuid4()}"
    with logcluster.sync.connect(cluster.bootstrap) as client:
        client.admin.create_topic(topic, partitions=1)
        command = [sys.executable, "-W", "ignore", "-c", PREAMBLE + program, cluster.bootstrap, topic]
        finished = subprocess.run(command, capture_output=True, text=True, timeout=100, check=True)
        assert client.admin.list_offsets(topic) == [written_count]
    if complaint:
        assert finished.stderr.count(complaint) == program.count("send") + program.count("in_child"), "once a process"
    else:
        assert "open producer" not in finished.stderr


def test_a_job_in_a_closed_generator_is_delivered_again(cluster):
    def one_job(queue):
        with next(iter(queue)) as job:
            yield job

    topic = f"exit-{uuid.uuid4()}"
    with logcluster.sync.connect(cluster.bootstrap) as client, client.producer() as producer:
        client.admin.create_topic(topic, partitions=1)
        producer.send(topic, b"job")
        with client.queue(topic, group=topic) as queue:
            generator = one_job(queue)
            next(generator)
            generator.close()
            assert [job.value for job in queue.read(1, timeout_ms=20_000)] == [b"job"]
