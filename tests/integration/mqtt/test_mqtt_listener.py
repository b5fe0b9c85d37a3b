"""The MQTT listener of a running broker: its transports, settings and metrics, hostile clients, and shutdown."""

from __future__ import annotations

import asyncio
import queue
import socket
import ssl
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from urllib.parse import urlsplit

import httpx
import paho.mqtt.client as paho
import pytest
from paho.mqtt.enums import CallbackAPIVersion

import logcluster.sync
from logcluster.core.mqtt.codec import packets as p
from logcluster.core.mqtt.codec.properties import Property
from logcluster.core.mqtt.requests import Subscription
from logcluster.model.limits import KIB, MIB
from logcluster.protocols.mqtt.core.readers import WINDOW_BYTES
from logcluster.protocols.mqtt.listener.component import Mqtt
from logcluster.protocols.mqtt.listener.conversation import PAUSE_BYTES
from logcluster.protocols.mqtt.listener.listener import MqttListener
from logcluster.rpc.acceptor import ACCEPTS_PER_TURN
from logcluster.rpc.lane.network import HANDSHAKES_PER_TURN, LaneProtocol, TcpNetwork
from logcluster.testing import Cluster, InProcessCluster
from tests.support.cluster.certificate_files import Files
from tests.support.mqtt_socket import mqtt_socket

pytestmark = pytest.mark.small


@pytest.fixture(scope="module")
def cluster() -> Iterator[InProcessCluster]:
    with InProcessCluster(mqtt=True, grpc=True) as running:
        yield running


def port_of(url: str) -> int:
    return urlsplit(url).port or 0


def listener_of(cluster: InProcessCluster) -> MqttListener:
    return cluster._brokers.nodes[0].context.components.require(Mqtt).listener


def until(is_done: Callable[[], object]) -> None:
    deadline_s = time.monotonic() + 60
    while not is_done():
        assert time.monotonic() < deadline_s
        time.sleep(0.01)


def echo_over_websocket(port: int, payload: bytes, tls: ssl.SSLContext | None = None) -> bytes:
    received: queue.Queue[bytes] = queue.Queue()
    client = paho.Client(CallbackAPIVersion.VERSION2, protocol=paho.MQTTv5, transport="websockets")
    client.on_message = lambda _client, _data, message: received.put(message.payload)
    if tls is not None:
        client.tls_set_context(tls)
    client.connect("127.0.0.1", port)
    client.subscribe("echo", 1)
    client.publish("echo", payload, 1)
    try:
        until(lambda: client.loop(0.05) or not received.empty())
        return received.get_nowait()
    finally:
        client.disconnect()


def test_paho_sends_and_receives_a_large_message_over_websocket(cluster: InProcessCluster) -> None:
    payload = bytes(range(256)) * 300
    assert echo_over_websocket(port_of(cluster.mqtt_url), payload) == payload


def test_a_packet_at_the_limit_is_stored_and_a_larger_one_gets_its_reason(cluster: InProcessCluster) -> None:
    with mqtt_socket(port_of(cluster.mqtt_url)) as client, mqtt_socket(port_of(cluster.mqtt_urls[1])) as subscriber:
        size = client.connect().connack.properties[Property.MAXIMUM_PACKET_SIZE] - len(b"1234..big..0")
        subscriber.connect().subscribe(b"big", 1)
        for qos in (1, 2):
            client.publish(b"big", bytes(size), qos)
            assert len(subscriber.message().payload) == size
        client.send(p.Publish(b"big", bytes(size + 1), 1, 1), bytes(8 * MIB))
        assert [packet[:2] for packet in client.rest()] == [(p.DISCONNECT, 0x95)]


def test_huge_and_deep_topics_are_refused_one_by_one(cluster: InProcessCluster) -> None:
    bad = (b"a" * 65_535, b"/" * 65_535, b"$SYS/a")
    with mqtt_socket(port_of(cluster.mqtt_url)) as client:
        filters = (*bad, b"+/" * 30_000 + b"#", b"deep" + b"/+" * 63)
        response = client.connect().call(p.Subscribe(1, tuple(Subscription(one, 0) for one in filters)))
        assert response.reasons == (0x8F, 0x8F, 0x8F, 0x8F, 0)
        assert [client.call(p.Publish(topic, b"", 1, 1)).reason for topic in bad] == [0x90] * 3
        assert client.call(p.Unsubscribe(2, bad)).packet_id == 2
        client.publish(b"fine")


def test_changed_limits_apply_to_new_connections_and_show_in_the_metrics(cluster: InProcessCluster) -> None:
    port, listener = port_of(cluster.mqtt_url), listener_of(cluster)
    changed = {"mqtt.receive_max": 5, "mqtt.connections_max": 1}
    until(lambda: not listener.statistics()["connections"])
    with logcluster.sync.connect() as admin, mqtt_socket(port) as first:
        admin.admin.alter_settings(changed)
        try:
            assert first.connect().connack.properties[Property.RECEIVE_MAXIMUM] == 5
            first.publish(b"counted")
            with mqtt_socket(port) as second:
                assert second.rest() == []
            http_port = cluster._brokers.nodes[0].context.config.listeners.http_port
            lines = httpx.get(f"http://127.0.0.1:{http_port}/metrics", trust_env=False).text.splitlines()
        finally:
            admin.admin.alter_settings(unset=changed)
    values = {name: float(value) for name, value in (line.split() for line in lines if "logcluster_mqtt" in line[:15])}
    assert values["logcluster_mqtt_connections"] == values["logcluster_mqtt_connections_refused_total"] == 1
    assert values['logcluster_mqtt_messages_total{event="acknowledged"}'] >= 1


@pytest.mark.long
def test_a_subscriber_that_never_reads_costs_little_and_holds_up_nobody(cluster: InProcessCluster) -> None:
    port, count = port_of(cluster.mqtt_url), 400
    with mqtt_socket(port) as stuck, mqtt_socket(port) as reader, mqtt_socket(port) as publisher:
        stuck.connect().subscribe(b"flood")
        reader.connect().subscribe(b"flood")
        publisher.connect()
        for _ in range(count):
            publisher.publish(b"flood", bytes(50 * KIB))
            reader.message()
        buffered = [connection.socket.transport.get_write_buffer_size() for connection in listener_of(cluster)]
        # What the shard has sent before it learns of the pause is written too. Each limit admits one more message.
        assert 0 < max(buffered) < PAUSE_BYTES + WINDOW_BYTES + 2 * 51 * KIB


@pytest.mark.parametrize(
    ("tls", "per_turn"),
    [(None, ACCEPTS_PER_TURN), (ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), HANDSHAKES_PER_TURN)],
)
async def test_a_paced_port_queues_a_storm_and_accepts_a_part_in_each_turn(
    tls: ssl.SSLContext | None, per_turn: int
) -> None:
    accepted: list[LaneProtocol] = []

    class Silent(LaneProtocol):
        def get_buffer(self, sizehint: int) -> bytearray:
            return bytearray(1)

    def accept() -> LaneProtocol:
        accepted.append(Silent())
        return accepted[-1]

    count, seen = per_turn + 50, set()  # below the smallest default of somaxconn, 128
    listener = await TcpNetwork().listen(accept, "127.0.0.1", 0, ssl_context=tls)
    tasks_before = asyncio.all_tasks()
    try:
        for _ in range(count):  # beyond the backlog, this would time out, because the loop is not running
            socket.create_connection(("127.0.0.1", listener.port), timeout=10).close()
        while len(accepted) < count or asyncio.all_tasks() - tasks_before:
            await asyncio.sleep(0)
            seen.add(len(accepted))
    finally:
        listener.close()
    for _ in range(10):  # the transports notice that their clients have left
        await asyncio.sleep(0)
    assert min(seen - {0}) == per_turn


@pytest.mark.long
@pytest.mark.cluster
async def test_one_tls_port_serves_tcp_and_websocket_and_says_when_it_stops(tmp_path: Path) -> None:
    files = Files(tmp_path / "tls")
    cert_file, key_file = files.issue("node", "127.0.0.1", "localhost")
    settings = {"tls": {"cert_file": str(cert_file), "key_file": str(key_file), "ca_file": str(files.ca_file)}}
    tls = ssl.create_default_context(cafile=files.ca_file)
    async with Cluster(1, settings=settings, tls=files.tls()) as secured:
        port, payload = port_of(secured.mqtt_urls[0]), bytes(200 * KIB)
        assert await asyncio.to_thread(echo_over_websocket, port, payload, tls) == payload
        with mqtt_socket(port, tls=tls) as subscriber:
            subscriber.connect().subscribe(b"once")
            with mqtt_socket(port, tls=tls) as brief:
                brief.send(p.Connect(), p.Publish(b"once", b"x"), p.Notice(p.DISCONNECT))
                assert [type(packet) for packet in brief.rest()] == [p.ConnAck]
            assert subscriber.message().payload == b"x"
            await secured.processes.stop()
            assert [packet[:2] for packet in subscriber.rest()] == [(p.DISCONNECT, 0x8B)]
