"""Reports the state of a node to systemd, for units with `Type=notify`. See sd_notify(3).

`systemctl start` returns at READY=1. To make a rolling restart safe, that is normally when the node is ready. But the
first machine of a new cluster cannot be ready before the others are started, so READY=1 is also sent when waiting
longer would not help. STATUS= always gives the reasons.
"""

from __future__ import annotations

import socket
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from logcluster.model.printable import printable
from logcluster.runtime.clock import Clock

SOCKET_VARIABLE: Final = "NOTIFY_SOCKET"
POLL_MS: Final = 1_000
STARTING_POLL_MS: Final = 200
CONTROLLER_WAIT_MS: Final = 10_000
"""A node that finds no controller for this long is waiting for other machines."""
CATCH_UP_WAIT_MS: Final = 300_000
"""Copying a lost disk can take hours, and a damaged replica may never be in sync."""
STATUS_LENGTH_MAX: Final = 900
"""In characters. systemd drops a message of more than 4,096 bytes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessHealth:
    """The state of one of the node's processes."""

    node_id: int
    reasons: Sequence[str]
    """Why it is not ready. Empty if it is."""
    is_recovering: bool = False
    has_controller: bool = False
    needs_operator: bool = False
    """Whether it has crashed, or waits to be made a voter."""


class Startup:
    """Decides when the start is complete. Time that is spent in log recovery does not count."""

    def __init__(self, now_ms: int) -> None:
        self._recovering_ms = self._controller_ms = now_ms

    def is_complete(self, processes: Sequence[ProcessHealth], now_ms: int) -> bool:
        """Take the next observation."""
        awaited = [one for one in processes if one.reasons and not one.needs_operator]
        if any(one.is_recovering for one in awaited):
            self._recovering_ms = self._controller_ms = now_ms
        elif any(one.has_controller for one in awaited):
            self._controller_ms = now_ms
        return (
            not awaited
            or now_ms - self._controller_ms >= CONTROLLER_WAIT_MS
            or now_ms - self._recovering_ms >= CATCH_UP_WAIT_MS
        )


def status_text(processes: Sequence[ProcessHealth]) -> str:
    """Return the line that `systemctl status` shows."""
    problems = [
        f"{f'node {one.node_id}: ' if len(processes) > 1 else ''}{'; '.join(one.reasons)}"
        for one in processes
        if one.reasons
    ]
    return printable(f"not ready: {'; '.join(problems)}")[:STATUS_LENGTH_MAX] if problems else "ready"


class Notifier:
    """Sends notifications to the socket that systemd names in the environment. Without one, it does nothing."""

    def __init__(self, environment: Mapping[str, str], clock: Clock) -> None:
        address = environment.get(SOCKET_VARIABLE, "")
        self._address = f"\0{address[1:]}" if address.startswith("@") else address
        self._clock = clock
        self._is_stopping = False

    async def report(self, observe: Callable[[], Awaitable[Sequence[ProcessHealth]]]) -> None:
        """Report readiness and every change of the status, until `stopping` is called."""
        startup, is_complete, sent = Startup(self._clock.monotonic_ms()), False, ""
        while self._address:
            processes = await observe()
            if self._is_stopping:
                return
            is_complete = is_complete or startup.is_complete(processes, self._clock.monotonic_ms())
            # Repeating READY=1 is harmless, and makes up for a message that could not be sent.
            message = ("READY=1\n" if is_complete else "") + f"STATUS={status_text(processes)}"
            if message != sent and self._send(message):
                sent = message
            await self._clock.sleep_ms(POLL_MS if is_complete else STARTING_POLL_MS)

    def stopping(self) -> None:
        """Report that the shutdown has begun."""
        if self._address and not self._is_stopping:
            self._send("STOPPING=1\nSTATUS=shutting down")
        self._is_stopping = True

    def _send(self, message: str) -> bool:
        # A problem of the service manager must neither stop nor block the node.
        with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
            sender.setblocking(False)
            sender.sendto(message.encode(errors="replace"), self._address)
            return True
        return False
