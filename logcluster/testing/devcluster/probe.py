"""Probes a node's readiness over HTTP, without importing the client or the broker.

The probe is one GET of /readyz. Status 200 means ready; any other response contains the reasons.
"""

from __future__ import annotations

import asyncio
import json
import socket
import ssl as ssl_module
from contextlib import closing, suppress
from dataclasses import dataclass, field
from typing import Final

from logcluster.rpc.http import InvalidResponseError, get
from logcluster.testing.devcluster.layout import NodePlan

PROBE_TIMEOUT_MS: Final = 1_000


@dataclass(frozen=True, slots=True)
class Readiness:
    """The result of a readiness probe. `facts` is the JSON response, or empty if the node did not respond."""

    is_ready: bool
    facts: dict[str, object] = field(default_factory=dict)

    @property
    def reasons(self) -> list[str]:
        reasons = self.facts.get("reasons", [])
        return [str(reason) for reason in reasons] if isinstance(reasons, list) else [str(reasons)]

    @property
    def awaited_voter_change(self) -> str | None:
        """The change of the voters ("add") that is the node's only obstacle."""
        change = self.facts.get("awaited_voter_change")
        return change if isinstance(change, str) else None


async def readiness(
    plan: NodePlan, *, timeout_ms: int = PROBE_TIMEOUT_MS, connection: socket.socket | None = None
) -> Readiness:
    """Probe one node. It counts as not ready if it does not respond in time. Cancellation: atomic.

    Args:
        connection: An open connection to its HTTP port, if that is not reachable from here. It is closed afterwards.
    """
    return await readiness_at(plan.host, plan.ports.http, timeout_ms=timeout_ms, connection=connection)


async def readiness_at(
    host: str,
    port: int,
    *,
    timeout_ms: int = PROBE_TIMEOUT_MS,
    connection: socket.socket | None = None,
    is_tls: bool = False,
    path: str = "/readyz",
) -> Readiness:
    """Like `readiness`, for the node at this HTTP address. Unless `is_tls`, plaintext is tried first."""
    try:
        async with asyncio.timeout(timeout_ms / 1000):
            status, body = await _get(host, port, path, connection, is_tls=is_tls)
    except OSError, ValueError:
        return Readiness(False)
    try:
        facts = json.loads(body)
    except ValueError:
        facts = {}
    return Readiness(status == 200, facts if isinstance(facts, dict) else {})


async def _get(host: str, port: int, path: str, connection: socket.socket | None, *, is_tls: bool) -> tuple[int, bytes]:
    async def ask(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> tuple[int, bytes]:
        with closing(writer):
            return await get(reader, writer, host=f"{host}:{port}", path=path)

    if connection is not None:
        return await ask(*await asyncio.open_connection(sock=connection))
    if not is_tls:
        with suppress(ConnectionResetError, InvalidResponseError):  # `tls.http` may be on
            return await ask(*await asyncio.open_connection(host, port))
    return await ask(*await asyncio.open_connection(host, port, ssl=_unverified()))


def _unverified() -> ssl_module.SSLContext:
    """Good for asking whether a node is ready: nothing that is secret goes either way."""
    context = ssl_module.SSLContext(ssl_module.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl_module.CERT_NONE
    return context
