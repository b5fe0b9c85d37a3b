"""Three real brokers with users: who comes in, who does not and is told why, and what a changed password does."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import grpc
import pytest
import pytest_asyncio

import logcluster
from logcluster import sync
from logcluster.broker.authentication.failed_attempts import FORGIVEN_PER_SECOND
from logcluster.testing import Cluster
from logcluster.wire.gen.logcluster.v1 import queues_pb2
from logcluster.wire.status import error_from_rpc

pytestmark = [pytest.mark.cluster, pytest.mark.asyncio(loop_scope="module"), pytest.mark.timeout(300)]

PASSWORD = "correct horse"
both_carriers = pytest.mark.parametrize("transport", ["lane", "grpc"])


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    secret = tmp_path_factory.mktemp("secret") / "secret"
    secret.write_text("0123456789abcdef" * 2)
    settings = {"security": {"secret_file": str(secret)}}
    async with Cluster(brokers=3, settings=settings, ready_timeout_ms=120_000) as running:
        async with running.client() as client:
            await client.admin.create_topic("orders", partitions=3, replication_factor=3)
            assert await client.admin.create_user("alice", PASSWORD)
        yield running


async def enter(client: Any) -> None:
    async with client:
        pass


@both_carriers
async def test_the_right_password_opens_and_works(cluster: Cluster, transport: Any) -> None:
    async with cluster.client(transport=transport, user="alice", password=PASSWORD) as client:
        async with client.producer() as producer:
            for number in range(30):
                await producer.send("orders", b"%d" % number, key=b"%d" % number)
        async with client.consumer("orders", start="earliest", until="end") as consumer:
            assert len([record async for record in consumer]) >= 30
        assert (await client.admin.who_am_i()).principal == "alice"


@both_carriers
async def test_who_does_not_come_in_is_told_at_once_what_to_do(cluster: Cluster, transport: Any) -> None:
    with pytest.raises(logcluster.AuthenticationFailed) as wrong:
        await enter(cluster.client(transport=transport, user="alice", password="wrong", connect_timeout_ms=30_000))
    assert "passwd" in wrong.value.hint
    with pytest.raises(logcluster.ClusterAuthorizationFailed) as nobody:
        await enter(cluster.client(transport=transport, connect_timeout_ms=30_000))
    assert "user" in nobody.value.hint


async def test_the_blocking_client_comes_in(cluster: Cluster) -> None:
    def work() -> str:
        with sync.connect(cluster.bootstrap, user="alice", password=PASSWORD) as client:
            return client.admin.who_am_i().principal

    assert await asyncio.to_thread(work) == "alice"


@both_carriers
async def test_a_service_outlasts_a_refused_password(cluster: Cluster, transport: Any) -> None:
    name, password, logins = f"late-{transport}", "first", []

    def current() -> str:
        logins.append(asyncio.get_running_loop().time())
        return password

    async with AsyncExitStack() as stack:
        admin = (await stack.enter_async_context(cluster.client(user="alice", password=PASSWORD))).admin
        await admin.create_user(name, "first", superuser=True)
        await admin.create_topic(name, partitions=3)
        await asyncio.sleep(1)  # every broker knows
        client = cluster.client(transport=transport, user=name, password=current, request_timeout_ms=4_000)
        await stack.enter_async_context(client)
        producer = await stack.enter_async_context(client.producer())
        readers = client.consumer(name, group=name, start="earliest"), client.queue(name, group=f"{name}-jobs")
        reads = [asyncio.ensure_future((await stack.enter_async_context(one)).read(1)) for one in readers]
        await admin.set_password(name, "second")
        with pytest.raises((logcluster.BrokerNotAvailable, logcluster.RequestTimedOut), match="invalid user name or"):
            async with asyncio.timeout(60):
                while await client.admin.who_am_i():
                    await asyncio.sleep(0.1)
        logins.clear()
        sent = producer.send_nowait(name, b"value")
        await asyncio.sleep(4)
        assert not [one.result() for one in (sent, *reads) if one.done()]
        assert len(logins) <= 3 * FORGIVEN_PER_SECOND * (logins[-1] - logins[0] + 2)
        password = "second"
        await sent
        assert [[record.value for record in await one] for one in reads] == [[b"value"]] * 2
    async with cluster.client(user="alice", password=PASSWORD) as other:
        await other.admin.delete_user(name)
    await asyncio.sleep(1)
    with pytest.raises(logcluster.AuthenticationFailed):  # opening it again is a first connection
        await enter(client)


async def test_a_stream_that_begins_with_an_ended_session_can_be_retried(cluster: Cluster) -> None:
    async with cluster.client(user="alice", password=PASSWORD) as admin:
        await admin.admin.create_user("streaming", "first", superuser=True)
        await asyncio.sleep(1)  # every broker knows
        async with cluster.client(transport="grpc", user="streaming", password="first") as client:
            stub = client._open().connections.stubs(0).queues
            with pytest.raises(grpc.aio.AioRpcError):  # an invalid request, but it begins the session
                await stub.OpenQueueSession(queues_pb2.OpenQueueSessionRequest()).read()
            await admin.admin.set_password("streaming", "second")
            await asyncio.sleep(1)
            with pytest.raises(grpc.aio.AioRpcError) as refused:
                await stub.OpenQueueSession(queues_pb2.OpenQueueSessionRequest()).read()
    assert error_from_rpc(refused.value).retriable


@both_carriers
async def test_a_password_changes_under_a_group_and_its_producer(
    cluster: Cluster, transport: Any, tmp_path: Path
) -> None:
    file, user, group = tmp_path / "password", f"bob-{transport}", f"billing-{transport}"
    file.write_text("first")
    count, received = 300, []
    async with AsyncExitStack() as stack:
        admin = await stack.enter_async_context(cluster.client(user="alice", password=PASSWORD))
        await admin.admin.create_user(user, "first", superuser=True)
        await asyncio.sleep(1)  # every broker knows
        client = await stack.enter_async_context(cluster.client(transport=transport, user=user, password_file=file))
        producer = await stack.enter_async_context(client.producer())
        consumer = await stack.enter_async_context(client.consumer("orders", group=group, start="earliest"))

        async def produce() -> None:
            for number in range(count):
                await producer.send("orders", f"{transport} {number}".encode())
                await asyncio.sleep(0.02)
                if number == count // 4:
                    file.write_text("second")
                    await admin.admin.set_password(user, "second")

        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(produce())
            async for record in consumer:
                if record.value.startswith(transport.encode() + b" "):
                    received.append(record.value)
                if len(set(received)) == count:
                    break
        with pytest.raises(logcluster.AuthenticationFailed):
            await enter(cluster.client(transport=transport, user=user, password="first"))
