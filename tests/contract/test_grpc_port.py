"""The clauses of `test_client_ports.py` for gRPC, whose C core needs real sockets and time.

| Clause | Where it is tested, or why it does not apply |
|---|---|
| Memory before the login, unread responses and their release | `test_request_memory.py` |
| A stalled request | `test_request_memory.py`. gRPC does not reveal how much of it has arrived. |
| A client that never reads | Flow control is a normal state of a stream, so it is closed only at its user's share. |
| Deliveries, isolation, a slow login | As for the lane |
"""

import asyncio
import base64
import random
from contextlib import AsyncExitStack
from functools import partial
from unittest.mock import Mock

import pytest
from support.cluster.certificate_files import Files
from support.sim.port_clients import DENIED, PASSWORD, RETRY, SERVED, conclusion_of

from logcluster import Tls, connect
from logcluster.broker.authentication.authenticator import Authenticator
from logcluster.component_list import COMPONENTS
from logcluster.config import load
from logcluster.model.errors import BrokerNotAvailable, Overloaded, TlsHandshakeFailed, UnavailableError
from logcluster.model.ids import Endpoint
from logcluster.node.node import Node
from logcluster.rpc import first_bytes
from logcluster.rpc.admission import Admission
from logcluster.rpc.cluster_secret import make_secret_file
from logcluster.rpc.grpc_carrier import grpc_channel
from logcluster.testing.devcluster.layout import free_ports

SLOTS = 4


async def until(condition):
    async with asyncio.timeout(30):
        while not condition():
            await asyncio.sleep(0.005)


class Broker(AsyncExitStack):
    """A node in this process, with the users ann and bob."""

    async def start(self, directory, *more_settings, has_quorum=True):
        make_secret_file(directory / "secret")
        ports, absent = free_ports(2, random.Random())
        voters = [f"0@127.0.0.1:{ports.lane}", f"1@127.0.0.1:{absent.lane}", f"2@127.0.0.1:{absent.http}"]
        settings = [f"listeners.{name}_port={getattr(ports, name)}" for name in ("grpc", "lane", "http")]
        settings += [
            "cluster.id=ports",
            "node.id=0",
            f"data.dir={directory}/data",
            f"listeners.connections_max={SLOTS}",
        ]
        settings += [
            f"security.secret_file={directory}/secret",
            f"quorum.voters={voters[:1] if has_quorum else voters}",
        ]
        self.running = await self.enter_async_context(AsyncExitStack())
        self.context = (
            await self.running.enter_async_context(Node(load(None, [*settings, *more_settings]), COMPONENTS))
        ).context
        self.endpoint = Endpoint("127.0.0.1", ports.grpc)
        self.as_node = partial(connect, f"127.0.0.1:{ports.lane}", user="__node", password_file=directory / "secret")
        if has_quorum:
            async with self.as_node() as client:
                for name in ("ann", "bob"):
                    await client.admin.create_user(name, password=PASSWORD, superuser=True)

    def connect(self):
        self.push_async_callback(
            (channel := grpc_channel(self.endpoint, options=[("grpc.min_reconnect_backoff_ms", 30_000)])).close
        )
        return channel

    async def socket(self, data=b""):
        reader, writer = await asyncio.open_connection(*self.endpoint)
        self.callback(writer.close)
        writer.write(data)
        return reader


async def ping(channel, user, password=PASSWORD):
    login = ("authorization", "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode())
    call = channel.unary_unary("/logcluster.v1.MetadataService/GetMetadata")(b"", metadata=[login], timeout=30)
    return conclusion_of(await call.code())


@pytest.fixture
async def broker(tmp_path):
    async with Broker() as made:
        await made.start(tmp_path)
        yield made


async def test_users_share_the_slots_and_unauthenticated_sockets_give_way(broker, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(first_bytes, "FIRST_BYTE_TIMEOUT_S", 0.01)
        assert await asyncio.wait_for((await broker.socket()).read(), 30) == b""
    for _ in range(SLOTS):
        await broker.socket(b"P")
    unauthenticated = broker.context.request_budget.unauthenticated
    await until(lambda: unauthenticated.size_bytes == SLOTS)
    fleet = [broker.connect() for _ in range(SLOTS)]
    assert [await ping(one, "ann") for one in fleet] == [SERVED] * (SLOTS - 1) + [RETRY]
    assert broker.context.pools.refusals["listeners.connections_max"] == 1
    assert [await ping(broker.connect(), "bob") for _ in range(2)] == [SERVED, RETRY]
    assert await ping(fleet[0], "ann") == SERVED
    for channel in fleet:
        await channel.close()
    async with asyncio.timeout(30):
        while await ping(broker.connect(), "ann") != SERVED:
            await asyncio.sleep(0.01)


async def test_only_wrong_or_revoked_credentials_are_denied(broker, monkeypatch):
    passing = [(Authenticator, "verify_password", error) for error in (BrokerNotAvailable, Overloaded)]
    ann, bob = broker.connect(), broker.connect()
    for owner, name, error in (*passing, (Admission, "check", Overloaded)):
        with monkeypatch.context() as patch:
            patch.setattr(owner, name, Mock(side_effect=error("try again later")))
            assert await ping(ann, "ann") == RETRY
    assert (await ping(ann, "ann"), await ping(ann, "ann", "wrong")) == (SERVED, DENIED)
    async with broker.as_node() as client:
        await client.admin.delete_user("ann")
    assert (await ping(ann, "ann"), await ping(bob, "bob")) == (DENIED, SERVED)
    await broker.running.aclose()
    assert await ping(bob, "bob") == RETRY


async def test_a_starting_broker_asks_for_a_retry(tmp_path):
    async with Broker() as broker:
        await broker.start(tmp_path, has_quorum=False)
        assert await ping(broker.connect(), "ann") == RETRY


async def test_a_starting_broker_is_not_taken_for_a_tls_failure(tmp_path):
    files = Files(tmp_path / "tls")
    cert_file, key_file = files.issue("node", "127.0.0.1")
    tls = f"tls.cert_file={cert_file}", f"tls.key_file={key_file}", f"tls.ca_file={files.ca_file}"
    async with Broker() as broker:
        await broker.start(tmp_path, *tls, has_quorum=False)
        login = {"user": "ann", "password": PASSWORD, "tls": Tls(ca_file=files.ca_file)}
        with pytest.raises(UnavailableError) as caught:
            await broker.enter_async_context(connect(str(broker.endpoint), connect_timeout_ms=1_000, **login))
        assert not isinstance(caught.value, TlsHandshakeFailed)
