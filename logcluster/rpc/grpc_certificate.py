"""Decides when a gRPC port replaces its TLS configuration, which is unsafe to do at every handshake.

gRPC calls the fetcher for each new connection, under a lock, and uses the configuration just after releasing that lock.
If the next call replaces it at that moment, freed memory is used, and the process crashes (gRPC issue 36693).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import grpc

from logcluster.runtime.clock import Clock

QUIET_MS: Final = 250
"""How long earlier connections get to take their reference. They need microseconds, unless they are preempted."""
TICKET_LIFETIME_MS: Final = 60_000
"""A resumed session skips the check of the client's certificate. Only a replacement voids gRPC's session tickets."""


class CertificateFetcher:
    """The callback of one port's `dynamic_ssl_server_credentials`. It runs in gRPC's threads, one call at a time.

    Args:
        current: returns the configuration to serve. The port starts with what it returns now.
        block_ms: blocks the calling thread, and so the port's new handshakes.
    """

    def __init__(
        self,
        current: Callable[[], grpc.ServerCertificateConfiguration],
        *,
        verifies_clients: bool,
        clock: Clock,
        block_ms: Callable[[int], None],
    ) -> None:
        self._current = current
        self._verifies_clients = verifies_clients
        self._clock = clock
        self._block_ms = block_ms
        self.served = current()
        self._replaced_ms = self._returned_ms = clock.monotonic_ms()

    def __call__(self) -> grpc.ServerCertificateConfiguration | None:
        """Return None to keep the configuration."""
        wanted, now_ms = self._current(), self._clock.monotonic_ms()
        has_old_tickets = self._verifies_clients and now_ms - self._replaced_ms >= TICKET_LIFETIME_MS
        if wanted is self.served and not has_old_tickets:
            self._returned_ms = now_ms
            return None
        self._block_ms(max(0, self._returned_ms + QUIET_MS - now_ms))
        self.served = wanted
        self._replaced_ms = self._returned_ms = self._clock.monotonic_ms()
        return wanted
