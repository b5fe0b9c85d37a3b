"""The AMQP listener as a bare socket sees it: ordering, prefetch, closing and bad input."""

from __future__ import annotations

import asyncio
import gc
import socket
import struct
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress

import pytest

from logcluster.broker.relay import publishing
from logcluster.core.amqp.frames import BODY, HEADER, HEARTBEAT, METHOD, PROTOCOL_HEADER, content_frames, frame
from logcluster.core.amqp.tables import encode_table
from logcluster.model.routing.messages import Delivered
from logcluster.protocols.amqp.consumers import Consumers
from logcluster.protocols.amqp.deliveries import Deliveries, Source
from logcluster.protocols.amqp.methods import Basic, Channel, Confirm, Connection, Queue, Tx, encode
from logcluster.protocols.amqp.unsettled import Unsettled
from logcluster.runtime.loop_budget import TURN_COST_MAX
from logcluster.testing import InProcessCluster
from tests.support.amqp_socket import AmqpSocket, amqp_socket, publish_frames

pytestmark = pytest.mark.small

PUBLISH = encode(1, Basic.Publish)


def header(size_bytes: int, channel: int = 1) -> bytes:
    return frame(HEADER, channel, struct.pack(">HHQH", 60, 0, size_bytes, 0))


@pytest.fixture(scope="module")
def url() -> Iterator[str]:
    with InProcessCluster(amqp=True) as cluster:
        yield cluster.amqp_url


@pytest.fixture
def client(url: str) -> Iterator[AmqpSocket]:
    with amqp_socket(url) as raw:
        yield raw.open()


def fill(client: AmqpSocket, name: str, count: int, body: bytes = b"x") -> None:
    client.call(Queue.Declare, queue=name)
    client.socket.sendall(publish_frames(name, body) * count)
    assert ready(client, name) == count


def ready(client: AmqpSocket, name: str) -> int:
    count: int = client.call(Queue.Declare, queue=name, passive=True).message_count
    return count


@pytest.mark.parametrize(
    ("data", "code"),
    [
        (b"\x09\0\0\0\0\0\0\xce", 501),
        (b"\x01\0\x01\xff\xff\xff\xff", 501),
        (b"\x08\0\0\0\0\0\0\x00", 501),
        (frame(METHOD, 1, b"\0\x63\0\x01"), 501),
        (frame(METHOD, 1, b"\0\x32\0\x0a\0\0\x09ab"), 501),
        (frame(METHOD, 1, b"\0\x3c\0\x28\0\0\0\x01\xff\0"), 501),
        (PUBLISH + header(1) + frame(BODY, 1, b"xx"), 501),
        (encode(1, Basic.QosOk), 503),
        (encode(2, Basic.Qos), 504),
        (encode(1, Channel.Open), 504),
        (frame(BODY, 1, b"x"), 505),
        (PUBLISH + PUBLISH, 505),
        (encode(2048, Channel.Open), 530),
        (encode(1, Basic.Publish, immediate=True), 540),
        (encode(1, Basic.Qos, prefetch_size=1), 540),
        (encode(1, Basic.Recover), 540),
        (encode(1, Channel.Flow), 540),
    ],
)
def test_a_severe_error_closes_the_connection(client: AmqpSocket, data: bytes, code: int) -> None:
    client.socket.sendall(data)
    close = client.method()
    assert (type(close), close.reply_code) == (Connection.Close, code)


@pytest.mark.parametrize(
    ("data", "text"),
    [
        (encode(1, Basic.Get, queue="ö" * 127), "NOT_FOUND - no queue 'öö"),
        (encode(1, Basic.Get), "NOT_FOUND - no previously declared queue"),
        (encode(1, Basic.Ack, delivery_tag=5), "PRECONDITION_FAILED - unknown delivery tag 5"),
        (encode(1, Tx.Commit), "PRECONDITION_FAILED - channel is not transactional"),
        (PUBLISH + header(2**63) + frame(BODY, 1, b"x"), "PRECONDITION_FAILED - message size"),
        (
            encode(1, Queue.Declare, arguments={"a": [None] * 8_192}),
            "PRECONDITION_FAILED - a table has more than 8,192",
        ),
        (
            PUBLISH + content_frames(1, b"\x20\0" + encode_table({"a": [None] * 65_536}), b"", 2**17),
            "PRECONDITION_FAILED - a table has more than 65,536 values",
        ),
    ],
    ids=range(7),
)
def test_a_channel_error_discards_what_follows_and_frees_the_number(client: AmqpSocket, data: bytes, text: str) -> None:
    client.socket.sendall(data + encode(1, Basic.Qos))
    assert client.method().reply_text.startswith(text)
    client.send(Channel.CloseOk)
    assert isinstance(client.call(Channel.Open), Channel.OpenOk)


def test_another_protocol_gets_our_header(url: str) -> None:
    with amqp_socket(url) as raw:
        raw.socket.sendall(b"AMQP\x00\x01\x00\x00")
        assert (raw.socket.recv(99), raw.socket.recv(99)) == (PROTOCOL_HEADER, b"")


def test_frames_are_small_before_the_login(url: str) -> None:
    with amqp_socket(url) as raw:
        raw.socket.sendall(PROTOCOL_HEADER + struct.pack(">BHI", METHOD, 0, 20_000))
        raw.method()
        assert raw.method().reply_code == 501


@pytest.mark.long
def test_a_silent_client_gets_heartbeats_and_is_dropped(url: str) -> None:
    with amqp_socket(url) as raw:
        assert raw.open(heartbeat_s=1).frame()[0] == HEARTBEAT
        with pytest.raises(EOFError):
            raw.method()


def test_many_half_bodies_are_refused(client: AmqpSocket) -> None:
    for number in range(2, 12):
        client.call(Channel.Open, number)
    for number in range(2, 12):
        client.socket.sendall(encode(number, Basic.Publish) + header(8_000_000, number) + frame(BODY, number, b"x"))
    assert client.method().reply_code == 506


def test_pipelined_methods_are_answered_in_order(client: AmqpSocket) -> None:
    client.socket.sendall(
        encode(1, Queue.Declare, exclusive=True) + encode(1, Basic.Qos) * 10_000 + encode(1, Tx.Select)
    )
    answers = [type(client.method()) for _ in range(10_002)]
    assert answers == [Queue.DeclareOk, *[Basic.QosOk] * 10_000, Tx.SelectOk]


def test_a_dropped_connection_has_its_commands_applied(url: str, client: AmqpSocket) -> None:
    client.call(Queue.Declare, queue="dropped")
    with amqp_socket(url) as raw:
        raw.open().send(Queue.Declare, queue="dropped-slow", nowait=True)
        raw.socket.sendall(publish_frames("dropped", b"x") * 1_000)
    deadline_s = time.monotonic() + 30
    while ready(client, "dropped") < 1_000:
        assert time.monotonic() < deadline_s


def test_a_later_global_qos_widens_a_running_consumer(client: AmqpSocket) -> None:
    fill(client, name := "widened", 10)
    client.call(Basic.Qos, prefetch_count=2, global_=True)
    client.call(Basic.Consume, queue=name)
    assert [client.method().delivery_tag for _ in range(2)] == [1, 2]
    assert ready(client, name) == 8
    client.call(Basic.Qos, prefetch_count=3, global_=True)
    assert client.method().delivery_tag == 3
    client.send(Basic.Ack, delivery_tag=2, multiple=True)
    assert [client.method().delivery_tag for _ in range(2)] == [4, 5]
    assert isinstance(client.call(Channel.Close), Channel.CloseOk)
    client.call(Channel.Open)
    assert ready(client, name) == 8


def test_consumers_share_a_global_prefetch(client: AmqpSocket) -> None:
    client.call(Basic.Qos, prefetch_count=1, global_=True)
    for name in "ab":
        fill(client, f"shared-{name}", 3)
    for name in "ab":
        client.send(Basic.Consume, queue=f"shared-{name}", consumer_tag=name, nowait=True)
    tags = []
    for _ in range(6):
        tags.append((delivery := client.method()).consumer_tag)
        assert isinstance(client.call(Channel.Flow, active=True), Channel.FlowOk)
        client.send(Basic.Ack, delivery_tag=delivery.delivery_tag)
    assert sorted(tags) == list("aaabbb")


def test_the_response_to_a_deletion_precedes_the_cancellation(client: AmqpSocket) -> None:
    client.call(Queue.Declare, queue="deleted-here")
    client.call(Basic.Consume, consumer_tag="c")
    assert isinstance(client.call(Queue.Delete), Queue.DeleteOk)
    assert isinstance(client.method(), Basic.Cancel)


def test_deleting_a_queue_cancels_its_consumer(url: str, client: AmqpSocket) -> None:
    client.call(Queue.Declare, queue="deleted")
    client.call(Basic.Consume, consumer_tag="c")
    with amqp_socket(url) as other:
        other.open().call(Queue.Delete, queue="deleted")
    assert isinstance(client.method(), Basic.Cancel)


def test_a_refused_message_is_nacked_or_dropped_or_fails_its_commit(client: AmqpSocket) -> None:
    client.call(
        Queue.Declare, queue="full", exclusive=True, arguments={"x-max-length": 1, "x-overflow": "reject-publish"}
    )
    client.call(Confirm.Select)
    client.socket.sendall(publish_frames("full", b"x") * 2)
    assert {type(client.method()), type(client.method())} == {Basic.Ack, Basic.Nack}
    client.call(Channel.Open, 2)
    client.socket.sendall(publish_frames("full", b"x", 2))
    assert client.call(Queue.Declare, 2, queue="full", passive=True).message_count == 1
    client.call(Tx.Select, 2)
    client.socket.sendall(publish_frames("full", b"x", 2))
    assert "was not stored" in client.call(Tx.Commit, 2).reply_text


@pytest.mark.parametrize("bad", [PUBLISH + header(2**40), encode(1, Basic.Publish, immediate=True)], ids=range(2))
def test_a_refused_frame_spares_the_messages_before_it(url: str, client: AmqpSocket, bad: bytes) -> None:
    client.call(Queue.Declare, queue=(name := f"spared-{len(bad)}"))
    with amqp_socket(url) as raw:
        slow = encode(1, Queue.Declare, queue=f"{name}-slow", nowait=True)
        raw.open().socket.sendall(slow + publish_frames(name, b"x") + bad)
        assert raw.method().reply_code in (406, 540)
    deadline_s = time.monotonic() + 30
    while not ready(client, name):
        assert time.monotonic() < deadline_s


def test_a_close_that_crosses_a_refused_frame_is_answered(client: AmqpSocket) -> None:
    client.socket.sendall(PUBLISH + header(2**40) + encode(1, Channel.Close))
    assert [type(client.method()) for _ in range(2)] == [Channel.Close, Channel.CloseOk]


def test_the_consumers_of_a_connection_are_limited(client: AmqpSocket, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("logcluster.protocols.amqp.consumers.CONNECTION_CONSUMERS_MAX", 1)
    name = client.call(Queue.Declare, exclusive=True).queue
    client.call(Basic.Cancel, consumer_tag=client.call(Basic.Consume).consumer_tag)
    assert isinstance(client.call(Basic.Consume), Basic.ConsumeOk)
    client.call(Channel.Open, 2)
    assert "per connection" in client.call(Basic.Consume, 2, queue=name).reply_text


def test_the_channels_of_a_connection_close_over_many_turns(
    client: AmqpSocket, monkeypatch: pytest.MonkeyPatch
) -> None:
    name = client.call(Queue.Declare, exclusive=True).queue
    for number in (2, 3):
        client.call(Channel.Open, number)
        client.call(Basic.Consume, number, queue=name)
    events, close = [], Consumers.close

    def noted(self: Consumers) -> None:
        if name in self.queue_names:
            events.append("close")
            asyncio.get_running_loop().call_soon(events.append, "turn")
        close(self)

    monkeypatch.setattr(Consumers, "close", noted)
    monkeypatch.setattr("logcluster.protocols.amqp.commands.SOURCE_CLOSE_COST", TURN_COST_MAX)
    assert isinstance(client.call(Connection.Close, 0), Connection.CloseOk)
    assert events[:3] == ["close", "turn", "close"]


def test_a_consumer_with_a_higher_priority_is_served_first(client: AmqpSocket) -> None:
    client.call(Queue.Declare, queue="ranked")
    client.call(Basic.Qos, prefetch_count=2)
    for tag, priority in (("low", -1), ("high", 5)):
        client.call(Basic.Consume, consumer_tag=tag, arguments={"x-priority": priority})
    assert ready(client, "ranked") == 0  # the leader has the credit of both
    tags = []
    for _ in range(3):
        client.socket.sendall(publish_frames("ranked", b"x"))
        tags.append(client.method().consumer_tag)
    assert tags == ["high", "high", "low"]
    assert client.call(Basic.Consume, arguments={"x-priority": "1"}).reply_code == 406


def test_recover_redelivers_under_new_tags(client: AmqpSocket) -> None:
    fill(client, "recovered", 2)
    client.call(Basic.Consume)
    assert [client.method().redelivered for _ in range(2)] == [False, False]
    assert isinstance(client.call(Basic.Recover, requeue=True), Basic.RecoverOk)
    assert [((one := client.method()).delivery_tag, one.redelivered) for _ in range(2)] == [(3, True), (4, True)]
    assert client.call(Basic.Ack, delivery_tag=1).reply_code == 406


def test_unacknowledged_messages_are_not_kept(client: AmqpSocket) -> None:
    fill(client, "unacknowledged", 3, b"never acknowledged")
    client.call(Basic.Get)
    client.call(Basic.Consume)
    assert [client.method().delivery_tag for _ in range(2)] == [2, 3]
    client.call(Basic.Qos)
    tables = [one for one in gc.get_objects() if type(one) is Unsettled and len(one) == 3]
    assert {delivered.message.value for one in tables for _, delivered, _ in one} == {b""}


def test_large_properties_are_delivered_over_many_turns(client: AmqpSocket, monkeypatch: pytest.MonkeyPatch) -> None:
    batch_sizes, sent = [], Deliveries.sent

    def counted(self: Deliveries, source: Source, batch: Sequence[Delivered], *, is_no_ack: bool) -> None:
        batch_sizes.append(len(batch))
        sent(self, source, batch, is_no_ack=is_no_ack)

    monkeypatch.setattr(Deliveries, "sent", counted)
    name = client.call(Queue.Declare, exclusive=True).queue
    content = content_frames(1, b"\x20\0" + encode_table({"large": "x" * 50_000}), b"", 4_096)
    client.socket.sendall((encode(1, Basic.Publish, routing_key=name) + content) * 20)
    client.call(Basic.Consume)
    assert [client.method().delivery_tag for _ in range(20)] == list(range(1, 21))
    assert max(batch_sizes) == 1


def test_a_transaction_is_bounded(client: AmqpSocket, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("logcluster.protocols.amqp.publisher.TRANSACTION_BYTES_MAX", 10_000)
    client.call(Tx.Select)
    client.socket.sendall(publish_frames("none", b"") * 100)
    assert "commit more often" in client.method().reply_text


@pytest.mark.long
def test_a_consumer_that_does_not_read_leaves_messages_in_the_queue(url: str, client: AmqpSocket) -> None:
    fill(client, "unread", 600, bytes(100_000))
    with amqp_socket(url) as raw:
        raw.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)
        raw.open().call(Basic.Consume, queue="unread", no_ack=True)
        time.sleep(2)
        assert ready(client, "unread") > 300
        assert [raw.method().delivery_tag for _ in range(600)] == list(range(1, 601))


@pytest.mark.long
def test_a_publisher_that_does_not_read_its_returns_is_not_read(client: AmqpSocket) -> None:
    returned = encode(1, Basic.Publish, mandatory=True) + header(100_000) + frame(BODY, 1, bytes(100_000))
    client.socket.settimeout(2)
    count = 0
    with suppress(TimeoutError):
        while count < 2_000:
            client.socket.sendall(returned)
            count += 1
    assert count < 2_000


@pytest.mark.parametrize(("is_mandatory", "confirm"), [(True, Basic.Nack), (False, Basic.Ack)])
def test_a_mandatory_message_is_not_confirmed_if_its_queue_is_deleted_first(
    url: str, client: AmqpSocket, monkeypatch: pytest.MonkeyPatch, is_mandatory: bool, confirm: type
) -> None:
    is_routed = threading.Event()
    monkeypatch.setattr(publishing.Publisher, "_send", lambda *_: is_routed.set())
    client.call(Queue.Declare, queue="going")
    client.call(Confirm.Select)
    client.socket.sendall(encode(1, Basic.Publish, routing_key="going", mandatory=is_mandatory) + header(0))
    assert is_routed.wait(60)
    with amqp_socket(url) as other:
        other.open().call(Queue.Delete, queue="going", if_empty=True)
    assert type(client.method()) is confirm
