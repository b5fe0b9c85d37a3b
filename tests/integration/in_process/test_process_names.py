"""Operators see which process is behind a Python member or worker."""

import os
import socket

import logcluster.sync
from logcluster.testing import InProcessCluster


def test_members_and_workers_are_described_with_their_host_and_process_id():
    process = f"{socket.gethostname()}:{os.getpid()}"
    with InProcessCluster() as cluster, logcluster.sync.connect(cluster.bootstrap) as client:
        cluster.create_topic("t")
        with client.producer() as producer:
            producer.send("t", b"value")
        with client.consumer("t", group="readers") as consumer, client.queue("t", group="workers") as queue:
            assert consumer.read(1) and queue.read(1)
            assert [member.process for member in client.admin.groups.describe("readers")[0].members] == [process]
            described = client.admin.queues.describe("workers")
            assert {one.client_id.partition("@")[2] for one in described.sessions} == {process}
