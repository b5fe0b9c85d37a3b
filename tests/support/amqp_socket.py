"""An AMQP client on a bare socket, which can send anything."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from urllib.parse import urlsplit

from logcluster.core.amqp.frames import METHOD, PROTOCOL_HEADER, FrameReader, content_frames
from logcluster.protocols.amqp import methods
from logcluster.protocols.amqp.methods import Basic, Channel, Connection, Method

FRAME_BYTES = 131_072


def publish_frames(key: str, body: bytes, channel: int = 1) -> bytes:
    return methods.encode(channel, Basic.Publish, routing_key=key) + content_frames(channel, b"\0\0", body, FRAME_BYTES)


class AmqpSocket:
    def __init__(self, connection: socket.socket) -> None:
        self.socket = connection
        self._reader = FrameReader(FRAME_BYTES)

    def frame(self) -> tuple[int, int, bytes]:
        while (frame := self._reader.next_frame()) is None:
            try:
                data = self.socket.recv(1 << 16)
            except TimeoutError as error:
                # It may be a lost message, which must not get the second try of a timeout.
                raise AssertionError("no frame arrived") from error
            if not data:
                raise EOFError
            self._reader.feed(data)
        return frame

    def method(self) -> Any:
        """Return the next method, skipping content and heartbeats."""
        while (frame := self.frame())[0] != METHOD:
            pass
        return methods.decode(frame[2])

    def send(self, kind: type[Method], channel: int = 1, **fields: Any) -> None:
        self.socket.sendall(methods.encode(channel, kind, **fields))

    def call(self, kind: type[Method], channel: int = 1, **fields: Any) -> Any:
        self.send(kind, channel, **fields)
        return self.method()

    def log_in(self, user: str = "guest", password: str = "guest") -> Any:
        return self.authenticate("PLAIN", f"\0{user}\0{password}".encode())

    def authenticate(self, mechanism: str, response: bytes = b"") -> Any:
        self.socket.sendall(PROTOCOL_HEADER)
        self.method()
        return self.call(
            Connection.StartOk,
            0,
            client_properties={"capabilities": {"consumer_cancel_notify": True, "connection.blocked": True}},
            mechanism=mechanism,
            response=response,
        )

    def open(self, *login: str, heartbeat_s: int = 0, virtual_host: str = "/") -> AmqpSocket:
        """Complete the handshake and open channel 1."""
        assert isinstance(self.log_in(*login), Connection.Tune)
        return self.tune(heartbeat_s, virtual_host)

    def tune(self, heartbeat_s: int = 0, virtual_host: str = "/") -> AmqpSocket:
        """As `open`, after a login."""
        self.send(Connection.TuneOk, 0, heartbeat=heartbeat_s)
        assert isinstance(self.call(Connection.Open, 0, virtual_host=virtual_host), Connection.OpenOk)
        assert isinstance(self.call(Channel.Open), Channel.OpenOk)
        return self


@contextmanager
def amqp_socket(url: str, tls: ssl.SSLContext | None = None) -> Iterator[AmqpSocket]:
    with socket.create_connection(("127.0.0.1", urlsplit(url).port), timeout=30) as connection:
        if tls is None:
            yield AmqpSocket(connection)
        else:
            with tls.wrap_socket(connection, server_hostname="127.0.0.1") as encrypted:
                yield AmqpSocket(encrypted)
