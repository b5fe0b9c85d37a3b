"""The errors and warnings for common mistakes say what is wrong and what to do."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Iterable

import pytest
from support.client.fake_cluster import FakeCluster

import logcluster
import logcluster.sync
from logcluster.client.unreachable import unreachable
from logcluster.model import errors
from logcluster.model.ids import Endpoint


@pytest.mark.parametrize("connect", [logcluster.connect, logcluster.sync.connect])
def test_invalid_arguments_of_connect(connect):
    with pytest.raises(errors.InvalidConfig, match="omit 'http://'"):
        connect("127.0.0.1:1,http://127.0.0.1:2")
    with pytest.raises(errors.InvalidConfig, match="tls must be True, False or") as caught:
        connect(tls="ca.crt")
    assert "Tls(ca_file=" in caught.value.hint


@pytest.mark.parametrize("options", [{"user": "a"}, {"password": "p"}, {"token": ""}, {"transport": "tcp"}])
def test_an_option_of_the_client_is_not_confused_with_a_setting(options):
    with pytest.raises(errors.InvalidConfig) as caught:
        logcluster.connect(**options)
    assert "settings" not in caught.value.hint


@pytest.mark.parametrize("transport", ["lane", "grpc"])
@pytest.mark.parametrize(
    ("server", "reason"),
    [
        ("absent", "connection refused"),
        ("closing", "the server closed the connection or uses another protocol"),
        ("silent", "no response"),
    ],
)
async def test_the_reason_why_an_address_cannot_be_reached(server, reason, transport):
    with contextlib.ExitStack() as stack:
        while True:  # the client also tries the next port
            given, following = stack.enter_context(socket.socket()), stack.enter_context(socket.socket())
            given.bind(("127.0.0.1", 0))
            port = given.getsockname()[1]
            with contextlib.suppress(OSError, OverflowError):
                following.bind(("127.0.0.1", port + 1))
                break
        if server == "silent":
            given.listen()
        elif server == "closing":
            stack.callback((await asyncio.start_server(lambda _, writer: writer.close(), sock=given)).close)
        with pytest.raises(errors.BrokerNotAvailable) as caught:
            async with logcluster.connect(f"127.0.0.1:{port}", transport=transport, connect_timeout_ms=1_000):
                pass
    assert str(caught.value) == f"no broker can be reached; bootstrap addresses: 127.0.0.1:{port} ({reason})"
    assert ("not its Kafka or HTTP port" in caught.value.hint) == (server != "absent")


def test_words_in_a_host_name_do_not_change_the_reason():
    failure = errors.BrokerNotAvailable("cannot connect to password-reset:1: No route to host")
    assert "No route to host" in unreachable({Endpoint("password-reset", 1): [failure]}).message


async def test_with_instead_of_async_with():
    async with FakeCluster().client() as client:
        for target in (client, client.producer(), client.consumer("t"), client.queue("t", group="g")):
            with pytest.raises(TypeError, match=r"async with|asynchronous context manager"), target:
                pass
            assert not hasattr(target, "__enter__")
            assert not isinstance(target, contextlib.AbstractContextManager | Iterable)


async def test_one_lost_record_is_reported_in_one_sentence():
    async with FakeCluster().client(topic_wait_ms=0) as client:
        with pytest.raises(logcluster.RecordsLost) as caught:
            async with client.producer() as producer:
                producer.send_nowait("nope", b"1")
    assert str(caught.value) == "1 record was not written to nope: topic 'nope' does not exist"


class RefusingCluster(FakeCluster):
    """Refuses producer ids, and never finds the coordinator of a group."""

    def _InitProducerId(self, broker_id, request):
        raise errors.ClusterAuthorizationFailed("denied")

    async def _FindCoordinators(self, broker_id, request):
        await asyncio.Event().wait()


async def test_a_group_consumer_warns_of_a_topic_that_does_not_exist(caplog):
    assert logcluster.connect()._options.checks_group_topics
    cluster = RefusingCluster()
    cluster.add_topic("orders")
    client = cluster.client(checks_group_topics=True, topic_wait_ms=0)
    async with asyncio.timeout(20), client, client.consumer("orders", "ordres", group="g"):
        while not caplog.messages:
            await asyncio.sleep(0.01)
    assert caplog.messages == ["group g: topic 'ordres' does not exist; waiting for it to be created"]


async def test_a_refused_producer_id_is_raised_and_not_also_logged(caplog):
    cluster = RefusingCluster()
    cluster.add_topic("t")
    async with cluster.client() as client, client.producer() as producer:
        with pytest.raises(errors.ClusterAuthorizationFailed):
            await producer.send("t", b"1")
    assert caplog.messages == []


async def test_no_retry_is_announced_before_an_error_that_ends_the_program(caplog):
    cluster = FakeCluster()
    cluster.add_topic("t")
    async with asyncio.timeout(20), cluster.client(topic_wait_ms=1_500) as client:
        with pytest.raises(errors.OffsetOutOfRange):
            async with client.consumer("t", start=9999) as consumer:
                await consumer.read(1)

        async def deny(broker_id, method, request):
            if method == "Fetch":
                raise errors.TopicAuthorizationFailed("denied")

        cluster.before = deny
        async with client.consumer("t") as consumer:
            with pytest.raises(errors.TopicAuthorizationFailed):
                await consumer.read(1)
            assert "retrying" not in caplog.text
            while "retrying: TopicAuthorizationFailed" not in caplog.text:
                await consumer.read(1, timeout_ms=100)
            assert "for 0 s" not in caplog.text
