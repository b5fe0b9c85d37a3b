"""MQTT over WebSocket (section 6): the HTTP upgrade, and the frames around the byte stream."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Final
from urllib.parse import urlsplit

from wsproto import events
from wsproto.connection import Connection, ConnectionState, ConnectionType
from wsproto.frame_protocol import CloseReason
from wsproto.handshake import H11Handshake
from wsproto.utilities import RemoteProtocolError

from logcluster.core.mqtt.codec.fields import violation
from logcluster.core.mqtt.reasons import MqttError, Reason
from logcluster.model.limits import KIB

FIRST_BYTE: Final = ord("G")
SUBPROTOCOLS: Final = ("mqtt", "mqttv3.1")
REQUEST_BYTES_MAX: Final = 16 * KIB
PIECE_BYTES: Final = 2 * KIB
"""So much is decoded at once. It may contain hundreds of frames."""
PIECE_COST: Final = 20
FRAME_COST: Final = 20
UPGRADE_COST: Final = 600


class WebSocket:
    """The WebSocket layer of one connection.

    Args:
        respond: sends bytes as they are.
        origins: the setting `mqtt.websocket_origins`.

    Attributes:
        received: bytes that have not been decoded yet.
        has_ended: the client has sent a close frame.
    """

    __slots__ = ("_frames", "_origins", "_respond", "has_ended", "received")

    def __init__(self, respond: Callable[[bytes], None], origins: str) -> None:
        self.received = bytearray()
        self.has_ended = False
        self._respond = respond
        self._origins = origins
        self._frames: Connection | None = None

    @property
    def can_decode(self) -> bool:
        """Whether `decode` would make progress."""
        if self._frames is None:
            return len(self.received) > REQUEST_BYTES_MAX or b"\r\n\r\n" in self.received
        return bool(self.received) and not self.has_ended

    def decode(self) -> tuple[bytes, int]:
        """Decode a piece of what was received. Return the MQTT bytes in it, and the cost.

        Raises:
            MqttError: the client violates the protocol, or the upgrade is refused.
        """
        if (frames := self._frames) is None:
            self._upgrade()
            return b"", UPGRADE_COST
        frames.receive_data(bytes(self.received[:PIECE_BYTES]))
        del self.received[:PIECE_BYTES]
        parts: list[bytes | bytearray] = []
        cost = PIECE_COST
        for event in frames.events():
            cost += FRAME_COST
            if isinstance(event, events.BytesMessage):
                parts.append(event.data)
            elif isinstance(event, events.Ping):
                self._respond(frames.send(event.response()))
            elif isinstance(event, events.TextMessage):
                raise violation("MQTT packets must be sent in binary WebSocket frames")
            elif isinstance(event, events.CloseConnection):
                if frames.state is ConnectionState.OPEN:  # this is how wsproto reports a parse error
                    raise violation(f"a WebSocket frame is not valid: {event.reason}")
                self.has_ended = True
                break
        return b"".join(parts), cost

    def wrap(self, data: bytes) -> bytes:
        """Return the frame for MQTT bytes, or nothing if no more may be sent."""
        if self._frames is None or self._frames.state is not ConnectionState.OPEN:
            return b""
        return self._frames.send(events.BytesMessage(data))

    def close_frame(self) -> bytes:
        if self._frames is None:
            return b""
        return self._frames.send(events.CloseConnection(CloseReason.NORMAL_CLOSURE))

    def _upgrade(self) -> None:
        size = self.received.find(b"\r\n\r\n", 0, REQUEST_BYTES_MAX) + 4
        if size < 4:
            raise self._refuse("431 Request Header Fields Too Large", "the HTTP request is too large")
        handshake = H11Handshake(ConnectionType.SERVER)
        request = None
        with suppress(RemoteProtocolError, ValueError):  # the latter for headers that are not ASCII
            handshake.receive_data(bytes(self.received[:size]))
            request = next(handshake.events(), None)
        del self.received[:size]
        if not isinstance(request, events.Request):
            raise self._refuse("400 Bad Request", "this port serves MQTT, over TCP or WebSocket version 13")
        if not (offered := [name for name in SUBPROTOCOLS if name in request.subprotocols]):
            raise self._refuse("400 Bad Request", "the WebSocket subprotocol must be mqtt")
        for name, value in request.extra_headers:
            if name == b"origin" and not is_allowed(origin := value.decode("latin-1"), request.host, self._origins):
                message = f"the origin {origin[:100]!a} is not in mqtt.websocket_origins"
                raise self._refuse("403 Forbidden", message, Reason.NOT_AUTHORIZED)
        self._respond(handshake.send(events.AcceptConnection(offered[0])))
        self._frames = Connection(ConnectionType.SERVER)

    def _refuse(self, status: str, message: str, reason: Reason = Reason.PROTOCOL_ERROR) -> MqttError:
        self._respond(
            f"HTTP/1.1 {status}\r\nConnection: close\r\nContent-Type: text/plain\r\nSec-WebSocket-Version: 13\r\n"
            f"Content-Length: {len(message) + 1}\r\n\r\n{message}\n".encode()
        )
        return MqttError(reason, message)


def is_allowed(origin: str, host: str, origins: str) -> bool:
    """Whether a page may connect. `host` is the Host header; some libraries send it as their origin."""
    allowed = {one.strip().rstrip("/").lower() for one in origins.split(",") if one.strip()}
    if "*" in allowed or origin.lower() in allowed:
        return True
    try:
        name = urlsplit(origin).hostname
        return name is not None and name == urlsplit(f"//{host}").hostname
    except ValueError:
        return False
