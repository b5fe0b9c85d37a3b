"""The items that wait to be sent in one direction of a link between a listener and a shard."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from logcluster.model.limits import KIB
from logcluster.protocols.mqtt.sessions.link_messages import Event, Operation, encode_frame, encode_item

FRAME_BYTES: Final = 256 * KIB
FRAME_ITEMS: Final = 500
"""The receiver handles a frame in one turn of its event loop."""


class FrameQueue:
    """`wake` asks the transport to call `take` soon.

    Items are encoded only then, so that a message for thousands of clients is not copied before the link has room.
    """

    __slots__ = ("_items", "wake")

    def __init__(self, wake: Callable[[], None]) -> None:
        self.wake = wake
        self._items: deque[Operation | Event] = deque()

    def put(self, item: Operation | Event) -> None:
        if not self._items:
            self.wake()
        self._items.append(item)

    def take(self) -> bytes:
        """Return the next frame, which is empty if nothing waits."""
        items: list[bytes] = []
        size_bytes = 0
        while self._items and size_bytes < FRAME_BYTES and len(items) < FRAME_ITEMS:
            items.append(encode_item(self._items.popleft()))
            size_bytes += len(items[-1])
        if self._items:
            self.wake()
        return encode_frame(items) if items else b""
