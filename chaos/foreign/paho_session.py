"""A paho client with a persistent session, driven by the running event loop instead of a thread."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable
from typing import Any, Final

from paho.mqtt.client import Client, ConnectFlags, MQTTv5, MQTTv311
from paho.mqtt.enums import CallbackAPIVersion, MessageState
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from paho.mqtt.reasoncodes import ReasonCode

from chaos.identity import NOBODY, Identity

KEEP_ALIVE_S: Final = 10
SESSION_EXPIRY_S: Final = 3_600
RECEIVE_MAX: Final = 20


class PahoSession:
    """Keeps paho's session state from one connection to the next, so that paho itself resends what is in flight.

    Args:
        version: 4 for MQTT 3.1.1, or 5.
        on_connack: called with the reason code and whether the session was present.
    """

    def __init__(
        self, client_id: str, version: int, on_connack: Callable[[ReasonCode, bool], None], identity: Identity = NOBODY
    ) -> None:
        self._options: dict[str, Any] = {}
        if version == 5:
            self.paho = Client(CallbackAPIVersion.VERSION2, client_id, protocol=MQTTv5)
            properties = Properties(PacketTypes.CONNECT)
            properties.SessionExpiryInterval, properties.ReceiveMaximum = SESSION_EXPIRY_S, RECEIVE_MAX
            self._options = {"clean_start": False, "properties": properties}
        else:
            self.paho = Client(CallbackAPIVersion.VERSION2, client_id, clean_session=False, protocol=MQTTv311)
        self.paho.max_inflight_messages = 0  # the caller has its own limit
        self.paho.connect_timeout = 1.0
        if context := identity.tls_context():
            self.paho.tls_set_context(context)
        if identity.user:
            self.paho.username_pw_set(identity.user, identity.password())

        def on_connect(_paho: Client, _data: object, flags: ConnectFlags, reason: ReasonCode, _rest: object) -> None:
            on_connack(reason, flags.session_present)

        loop = asyncio.get_running_loop()
        self.paho.on_connect = on_connect
        self.paho.on_socket_open = lambda _paho, _, sock: loop.add_reader(sock, self._read)
        self.paho.on_socket_close = lambda _paho, _, sock: _ignore(loop.remove_reader(sock))
        self.paho.on_socket_register_write = lambda paho, _, sock: loop.add_writer(sock, paho.loop_write)
        self.paho.on_socket_unregister_write = lambda _paho, _, sock: _ignore(loop.remove_writer(sock))

    def _read(self) -> None:
        self.paho.loop_read()
        # Packets that are already decrypted do not make the socket readable again.
        while isinstance(sock := self.paho.socket(), ssl.SSLSocket) and sock.pending():
            self.paho.loop_read()

    def connect(self, host: str, port: int) -> None:
        """Drop the current connection without DISCONNECT, and send CONNECT on a new one. Raises `OSError`."""
        # After two attempts without a CONNACK between them, paho 2.2 forgets PUBREC and resends PUBLISH instead of
        # PUBREL. That violates the specification, and makes any broker repeat the message.
        for message in self.paho._out_messages.values():
            if message.state == MessageState.MQTT_MS_RESEND_PUBREL:
                message.state = MessageState.MQTT_MS_WAIT_FOR_PUBCOMP
        self.paho.connect(host, port, KEEP_ALIVE_S, **self._options)

    def check(self) -> None:
        """Send a ping if one is due. Raises `ConnectionError` if the connection has ended."""
        self.paho.loop_misc()
        if self.paho.socket() is None:
            raise ConnectionError("the connection has ended")

    def close(self) -> None:
        """Disconnect, and keep the session."""
        self.paho.disconnect()
        self.paho.loop_write()


def _ignore(_result: object) -> None:
    """paho's callbacks must return None."""
