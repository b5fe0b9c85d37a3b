"""Charges the messages that exist only in a broker's memory to their users."""

from __future__ import annotations

from typing import Final

from logcluster.core.rights.pools import Pool
from logcluster.model.limits import KIB
from logcluster.model.routing.messages import Message

SHARED_BODY_BYTES_MIN: Final = 2 * KIB
"""Smaller bodies are charged for every copy, which is faster than tracking them."""
_MESSAGE_OVERHEAD_BYTES: Final = 320
_HEADER_OVERHEAD_BYTES: Final = 96


def memory_of(message: Message) -> int:
    """Estimate the bytes that a message occupies in memory."""
    size_bytes = _MESSAGE_OVERHEAD_BYTES + len(message.value) + len(message.key or b"")
    for name, value in message.headers:
        size_bytes += _HEADER_OVERHEAD_BYTES + len(name) + len(value or b"")
    return size_bytes


class MessageMemory:
    """Charges a user once for a body that is in several of its queues. `size_bytes` is always `memory_of(message)`.

    Attributes:
        size_bytes: the charges of all users.
    """

    __slots__ = ("_copies", "pool", "size_bytes")

    def __init__(self, pool: Pool) -> None:
        self.pool = pool
        self.size_bytes = 0
        self._copies: dict[tuple[str, int], int] = {}

    def cost(self, user: str, message: Message, size_bytes: int) -> int:
        """Return what `add` would charge."""
        body = message.value
        return size_bytes - len(body) if (user, id(body)) in self._copies else size_bytes

    def add(self, user: str, message: Message, size_bytes: int) -> None:
        """Charge for a message, which the caller must keep until `remove`."""
        if len(body := message.value) >= SHARED_BODY_BYTES_MIN:
            count = self._copies.get(key := (user, id(body)), 0)
            self._copies[key] = count + 1
            if count:
                size_bytes -= len(body)
        self.size_bytes += size_bytes
        self.pool.add(user, size_bytes)

    def remove(self, user: str, message: Message, size_bytes: int) -> None:
        """Undo `add`."""
        if len(body := message.value) >= SHARED_BODY_BYTES_MIN and (count := self._copies.pop((user, id(body))) - 1):
            self._copies[user, id(body)] = count
            size_bytes -= len(body)
        self.size_bytes -= size_bytes
        self.pool.add(user, -size_bytes)
