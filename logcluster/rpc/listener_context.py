"""The TLS context of an asyncio listener, which serves renewed files and limits how long a session can be resumed.

A resumed session skips the check of the client's certificate. TLS 1.2 resumes without tickets, from a cache in the
context that accepted the connection, and Python can neither disable nor empty that cache. Connections therefore start
in a short-lived context, whose server name callback passes the handshake to the context that has the files. OpenSSL
calls it even if the client sends no name.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable
from typing import Any, Final, Self, cast

from logcluster.rpc.grpc_certificate import TICKET_LIFETIME_MS
from logcluster.rpc.tls import handshake_failure
from logcluster.runtime.clock import Clock
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.log_rate_limit import KeyedLogRateLimit

FAILURE_LOG_INTERVAL_MS: Final = 60_000
FAILURES_PER_INTERVAL_MAX: Final = 10

log = get_logger("tls")


def empty_server_context() -> ssl.SSLContext:
    """Return a context without a certificate, which issues no session tickets."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.num_tickets = 0
    context.options |= ssl.OP_NO_TICKET
    return context


class _Connection(ssl.SSLObject):
    """Logs a failed handshake, which an event loop's server discards before any protocol sees the connection."""

    failures: KeyedLogRateLimit

    def do_handshake(self) -> None:
        try:
            super().do_handshake()
        except ssl.SSLWantReadError, ssl.SSLWantWriteError, ssl.SSLEOFError:
            raise  # it continues, or the peer has left, as port checks do
        except ssl.SSLError as error:
            cause = handshake_failure(error)
            if self.failures.is_due(cause):
                log.warning("tls_handshake_failed", cause=cause, suppressed=self.failures.take_untold())
            raise


class ListenerContext(ssl.SSLContext):
    """For event loops, which call only `wrap_bio`.

    Args:
        current: returns the context with the current certificate and CAs.
        verify_mode: whether clients need a certificate.
    """

    def __new__(cls, *_args: Any, **_options: Any) -> Self:
        return super().__new__(cls, ssl.PROTOCOL_TLS_SERVER)

    def __init__(self, current: Callable[[], ssl.SSLContext], *, verify_mode: ssl.VerifyMode, clock: Clock) -> None:
        self.verify_mode = verify_mode
        self._current = current
        self._clock = clock
        self._failures = KeyedLogRateLimit(clock, FAILURE_LOG_INTERVAL_MS, per_interval_max=FAILURES_PER_INTERVAL_MAX)
        self._forget_sessions()

    def wrap_bio(self, *args: Any, **options: Any) -> ssl.SSLObject:
        if self._served is not self._current() or self._clock.monotonic_ms() >= self._forget_at_ms:
            self._forget_sessions()
        connection = cast("_Connection", self._accepting.wrap_bio(*args, **options))
        connection.failures = self._failures
        return connection

    def _forget_sessions(self) -> None:
        self._served = self._current()
        self._forget_at_ms = self._clock.monotonic_ms() + TICKET_LIFETIME_MS
        self._accepting = empty_server_context()
        self._accepting.sslobject_class = _Connection
        self._accepting.verify_mode = self.verify_mode
        self._accepting.sni_callback = self._serve_current

    def _serve_current(self, connection: ssl.SSLObject | ssl.SSLSocket, _name: str | None, _context: object) -> None:
        connection.context = self._current()
