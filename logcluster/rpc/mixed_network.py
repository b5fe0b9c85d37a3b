"""TLS and plaintext on the same ports, while a cluster switches from one to the other node by node.

A listener serves both. A connecting node tries TLS first, and falls back only if the peer definitely does not use it.
An attacker between two nodes can force that fallback, so this mode is only for the duration of the switch.
"""

from __future__ import annotations

import socket
import ssl
from collections.abc import Callable
from typing import Final

from logcluster.model.ids import Endpoint
from logcluster.rpc.accepted_sockets import AcceptedSocket
from logcluster.rpc.first_bytes import FirstBytes
from logcluster.rpc.lane.network import (
    ConnectionType,
    Handshakes,
    LaneProtocol,
    Listener,
    TcpNetwork,
)
from logcluster.rpc.tls import is_peer_plain
from logcluster.runtime.clock import Clock
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.log_rate_limit import LogRateLimit

TOLD_INTERVAL_MS: Final = 60_000

log = get_logger("tls")


class PlainCallers:
    """Logs, at a limited rate, that plaintext connections still arrive. `tls.accept_plain` is needed until
    they stop.
    """

    def __init__(self, clock: Clock) -> None:
        self.total = 0
        self._told = LogRateLimit(clock, TOLD_INTERVAL_MS)

    def came(self, address: str, port: int) -> None:
        """Somebody came in without TLS."""
        self.total += 1
        if self._told.is_due():
            log.warning("plain_text_accepted", address=address, port=port, connections_total=self.total)


class _MixedListener:
    def __init__(self, port: int, first_bytes: FirstBytes) -> None:
        self.port = port
        self._first_bytes = first_bytes

    def close(self) -> None:
        self._first_bytes.close()


class MixedNetwork(TcpNetwork):
    """Real sockets, with and without TLS."""

    def __init__(self, plain_callers: PlainCallers) -> None:
        self._plain_callers = plain_callers

    async def listen(
        self, factory: Callable[[], LaneProtocol], host: str, port: int, *, ssl_context: ssl.SSLContext | None
    ) -> Listener:
        """See `LaneNetwork`."""
        if ssl_context is None:
            return await super().listen(factory, host, port, ssl_context=None)
        handshakes = Handshakes(factory)

        async def take(accepted: AcceptedSocket, is_tls: bool) -> None:
            if not is_tls:
                self._plain_callers.came(address_of(accepted), bound)
            handshakes.begin(accepted, ssl_context if is_tls else None)

        first_bytes = FirstBytes(take)
        bound = await first_bytes.open(host, port)
        return _MixedListener(bound, first_bytes)

    async def connect(
        self, factory: Callable[[], ConnectionType], endpoint: Endpoint, *, ssl_context: ssl.SSLContext | None
    ) -> ConnectionType:
        """See `LaneNetwork`."""
        try:
            return await super().connect(factory, endpoint, ssl_context=ssl_context)
        except ssl.SSLError as error:
            if not is_peer_plain(error):
                raise
        return await super().connect(factory, endpoint, ssl_context=None)


def address_of(accepted: socket.socket) -> str:
    """The host at the other end; empty when it has left."""
    try:
        return str(accepted.getpeername()[0])
    except OSError:
        return ""
