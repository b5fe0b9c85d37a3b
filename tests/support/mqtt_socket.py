"""An MQTT client on a bare socket, which can send anything and acknowledges nothing by itself."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

from logcluster.core.mqtt.codec import packets as p
from logcluster.core.mqtt.codec.fields import locate
from logcluster.core.mqtt.requests import Subscription
from logcluster.protocols.mqtt.core.decoding import decode
from logcluster.protocols.mqtt.core.encoding import encode


class MqttSocket:
    def __init__(self, connection: socket.socket, version: int) -> None:
        self.socket = connection
        self.version = version
        self.connack = p.ConnAck()
        self._data = b""
        self._packet_id = 0

    def send(self, *packets: p.Packet | bytes) -> None:
        """Send packets, or bytes as they are, in one write."""
        self.socket.sendall(b"".join(one if isinstance(one, bytes) else encode(one, self.version) for one in packets))

    def receive(self) -> Any:
        """Return the next packet, or raise `EOFError`."""
        while (bounds := locate(self._data, 0))[1] > len(self._data):
            try:
                data = self.socket.recv(1 << 16)
            except TimeoutError as error:
                # It may be a lost message, which must not get the second try of a timeout.
                raise AssertionError("no packet arrived") from error
            if not data:
                raise EOFError
            self._data += data
        data, self._data = self._data, self._data[bounds[1] :]
        return decode(data[0], data, *bounds, self.version)

    def call(self, *packets: p.Packet | bytes) -> Any:
        self.send(*packets)
        return self.receive()

    def rest(self) -> list[Any]:
        """Return the packets that arrive until the broker closes the connection."""
        packets = []
        with suppress(EOFError, ConnectionResetError):
            while True:
                packets.append(self.receive())
        return packets

    def connect(self, client_id: str = "", **fields: Any) -> MqttSocket:
        """Send CONNECT, which must be accepted."""
        self.connack = self.call(p.Connect(client_id, **fields))
        assert isinstance(self.connack, p.ConnAck), self.connack
        assert self.connack.reason == 0, self.connack
        return self

    def disconnect(self, reason: int = 0, properties: p.PropertyMap = p.NO_PROPERTIES) -> list[Any]:
        self.send(p.Notice(p.DISCONNECT, reason, properties))
        return self.rest()

    def next_id(self) -> int:
        self._packet_id = self._packet_id % 65_535 + 1
        return self._packet_id

    def subscribe(
        self, topic_filter: bytes, qos: int = 0, properties: p.PropertyMap = p.NO_PROPERTIES, **options: Any
    ) -> int:
        """Return the granted QoS or the reason code. No message may arrive before SUBACK."""
        packet_id = self.next_id()
        response = self.call(p.Subscribe(packet_id, (Subscription(topic_filter, qos, **options),), properties))
        assert response[:2] == (p.SUBACK, packet_id), response
        return int(response.reasons[0])

    def publish(self, topic: bytes, payload: bytes = b"", qos: int = 1, **fields: Any) -> None:
        """Publish with the whole exchange of the QoS, which must succeed. No message may arrive meanwhile."""
        packet_id = self.next_id() if qos else 0
        self.send(p.Publish(topic, payload, qos, packet_id, **fields))
        if qos:
            ack = self.receive()
            assert ack[:2] == (p.PUBACK if qos == 1 else p.PUBREC, packet_id), ack
            assert ack.reason < p.FAILURE, ack
        if qos == 2:
            assert self.call(p.Ack(p.PUBREL, packet_id))[:3] == (p.PUBCOMP, packet_id, 0)

    def message(self) -> p.Publish:
        """Return the next packet, which must be PUBLISH, after acknowledging it with PUBACK if its QoS is 1."""
        packet = self.receive()
        assert isinstance(packet, p.Publish), packet
        if packet.qos == 1:
            self.send(p.Ack(p.PUBACK, packet.packet_id))
        return packet


@contextmanager
def mqtt_socket(port: int, version: int = p.V5, tls: ssl.SSLContext | None = None) -> Iterator[MqttSocket]:
    with socket.create_connection(("127.0.0.1", port), timeout=30) as connection:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls is None:
            yield MqttSocket(connection, version)
        else:
            with tls.wrap_socket(connection, server_hostname="127.0.0.1") as encrypted:
                yield MqttSocket(encrypted, version)
