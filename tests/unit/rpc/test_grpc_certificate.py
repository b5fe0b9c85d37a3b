"""When a gRPC port replaces its TLS configuration."""

from __future__ import annotations

import pytest

from logcluster.rpc.grpc_certificate import QUIET_MS, TICKET_LIFETIME_MS, CertificateFetcher


class Port:
    def __init__(self, *, verifies_clients):
        self.time_ms, self.current = 0, "first"
        self.fetch = CertificateFetcher(
            lambda: self.current, verifies_clients=verifies_clients, clock=self, block_ms=self.advance
        )

    def monotonic_ms(self):
        return self.time_ms

    def advance(self, delay_ms):
        self.time_ms += delay_ms


@pytest.mark.parametrize(("verifies_clients", "replacement"), [(False, None), (True, "first")])
def test_an_unchanged_certificate_is_replaced_only_to_void_tickets(verifies_clients, replacement):
    port = Port(verifies_clients=verifies_clients)
    port.advance(TICKET_LIFETIME_MS - 1)
    assert [port.fetch(), port.fetch()] == [None, None]
    assert port.time_ms == TICKET_LIFETIME_MS - 1
    port.advance(1)
    assert [port.fetch(), port.fetch()] == [replacement, None]


@pytest.mark.parametrize(("idle_ms", "blocked_ms"), [(0, QUIET_MS), (10, QUIET_MS - 10), (2 * QUIET_MS, 0)])
def test_a_replacement_waits_until_the_previous_handshake_has_begun(idle_ms, blocked_ms):
    port = Port(verifies_clients=False)
    port.advance(1_000)
    port.fetch()
    port.advance(idle_ms)
    port.current = "second"
    assert [port.fetch(), port.fetch()] == ["second", None]
    assert port.time_ms == 1_000 + idle_ms + blocked_ms
