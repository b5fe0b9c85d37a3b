"""Counts the descriptors of accepted connections from `accept` to `close`, so that they leave enough for the files.

The limits of the ports count admitted connections only. This count also covers those that are still in a handshake, and
those that are closing. It belongs to the process, like the open file limit.
"""

from __future__ import annotations

import socket
import sys
from collections import OrderedDict, defaultdict
from contextlib import suppress
from typing import Final

SCARCE_BELOW: Final = 32
"""Enough for the connections that are accepted while displaced ones close."""
UNKNOWN_KEPT: Final = 16
"""So many connections of a port may finish their handshakes, however scarce descriptors are."""


class AcceptedSockets:
    """The descriptors that the connections of all ports hold.

    Attributes:
        unknown: by port, the connections that no limit of the port counts yet, oldest first.
    """

    def __init__(self) -> None:
        self.count_max = sys.maxsize
        self.count = 0
        self.unknown: defaultdict[int, OrderedDict[AcceptedSocket, None]] = defaultdict(OrderedDict)

    @property
    def free_count(self) -> int:
        return self.count_max - self.count

    def displace_unknown(self) -> None:
        """Disconnect the oldest unknown connection of the port that has the most. Its owner then closes it."""
        unknown = max(self.unknown.values(), key=len, default=None)
        if unknown is not None and len(unknown) > UNKNOWN_KEPT:
            with suppress(OSError):
                unknown.popitem(last=False)[0].shutdown(socket.SHUT_RDWR)


ACCEPTED: Final = AcceptedSockets()


class AcceptedSocket(socket.socket):
    """Takes over a socket, and counts it until it is closed. asyncio calls `close` for that, and uvloop `detach`.

    Args:
        descriptors: how many the connection needs in all.
    """

    __slots__ = ("_descriptors", "_port")

    def __init__(self, accepted: socket.socket, *, port: int, descriptors: int) -> None:
        self._port, self._descriptors = port, descriptors
        ACCEPTED.count += descriptors
        super().__init__(accepted.family, accepted.type, accepted.proto, accepted.detach())
        self.setblocking(False)

    def mark_unknown(self) -> None:
        """Allow the connection to be displaced."""
        ACCEPTED.unknown[self._port][self] = None

    def mark_known(self) -> None:
        """Undo `mark_unknown`. Idempotent."""
        if self._port in ACCEPTED.unknown:
            ACCEPTED.unknown[self._port].pop(self, None)

    def close(self) -> None:
        self._release()
        super().close()

    def detach(self) -> int:
        self._release()
        return super().detach()

    def __del__(self) -> None:
        self.close()

    def _release(self) -> None:
        self.mark_known()
        ACCEPTED.count -= self._descriptors
        self._descriptors = 0
