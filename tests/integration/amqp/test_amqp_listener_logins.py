"""What admits and ends AMQP connections: users, passwords, virtual hosts and shutdown."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from pathlib import Path

import pytest

import logcluster.sync
from logcluster.node.node import Node
from logcluster.protocols.amqp.methods import Connection, Queue
from logcluster.rpc.cluster_secret import make_secret_file
from logcluster.testing import Cluster, InProcessCluster
from tests.support.amqp_socket import amqp_socket

PASSWORD = "a long enough password"


def _unknown_user(nodes: Sequence[Node]) -> str | None:
    return None if all("ann" in node.context.image().rights.users for node in nodes) else "a broker lacks the user"


def test_the_first_user_ends_guests_and_only_its_password_is_accepted(tmp_path: Path) -> None:
    make_secret_file(tmp_path / "secret")
    with InProcessCluster(amqp=True, settings={"security": {"secret_file": tmp_path / "secret"}}) as cluster:
        with amqp_socket(cluster.amqp_url) as guest, logcluster.sync.connect() as client:
            guest.open()
            client.admin.create_user("root", PASSWORD, superuser=True)
            assert guest.method().reply_code == 320
        with amqp_socket(cluster.amqp_url) as wrong:
            assert wrong.log_in("root", "guest").reply_code == 403
        with amqp_socket(cluster.amqp_url) as root:
            root.open("root", PASSWORD)
            renewed = root.call(Connection.UpdateSecret, 0, new_secret=PASSWORD.encode())
            assert isinstance(renewed, Connection.UpdateSecretOk)
            assert root.call(Connection.UpdateSecret, 0, new_secret=b"other").reply_code == 530
        with amqp_socket(cluster.amqp_url) as ann, logcluster.sync.connect(user="root", password=PASSWORD) as client:
            client.admin.create_user("ann", PASSWORD)
            cluster._brokers.run(cluster._brokers.wait(_unknown_user))
            ann.open("ann", PASSWORD)
            assert ann.call(Queue.Declare, queue="q").reply_code == 403
            client.admin.delete_user("ann")
            assert ann.method().reply_code == 320


@pytest.mark.long
def test_deleting_a_virtual_host_closes_its_connections() -> None:
    with InProcessCluster(amqp=True) as cluster, amqp_socket(cluster.amqp_url) as raw:
        raw.open(virtual_host="gone").call(Queue.Declare, queue="q")
        with logcluster.sync.connect() as client:
            client.admin.routing.delete_virtual_host("gone")
        assert raw.method().reply_text == "CONNECTION_FORCED - vhost 'gone' is deleted"


@pytest.mark.long
async def test_a_broker_that_stops_closes_its_connections_with_320() -> None:
    async with Cluster(1) as cluster:
        with amqp_socket(cluster.amqp_urls[0]) as raw:
            await asyncio.to_thread(raw.open)
            await cluster.processes.stop()
            assert raw.method().reply_text.endswith("'shutdown'")
