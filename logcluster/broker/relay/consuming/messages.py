"""The messages of a link between a listener's broker and a leader, and their encoding."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import Final, TypeAlias

from logcluster.broker.queues.window import Portion
from logcluster.model.limits import MIB
from logcluster.model.routing.messages import Message
from logcluster.record.compression import Compression
from logcluster.record.header import read_header
from logcluster.record.queue_records import decode_joined, join_records
from logcluster.wire.gen.logcluster.internal.v1 import consuming_pb2 as pb

Operation: TypeAlias = pb.LinkOperation
Event: TypeAlias = pb.LinkEvent

FRAME_SIZE_BYTES: Final = 2 * MIB
"""A frame ends with the item that exceeds this size. An outbox that holds more is congested."""


class Outbox[Item: (Operation, Event)]:
    """What one end of a link has yet to send.

    Attributes:
        wake: asks the transport to call `take` soon.
    """

    __slots__ = ("_items", "_size_bytes", "wake")

    def __init__(self, wake: Callable[[], None]) -> None:
        self.wake = wake
        self._items: deque[tuple[Item, int]] = deque()
        self._size_bytes = 0

    @property
    def is_congested(self) -> bool:
        return self._size_bytes >= FRAME_SIZE_BYTES

    def put(self, item: Item, size_bytes: int = 32) -> None:
        """Append an item of about this size."""
        self._items.append((item, size_bytes))
        self._size_bytes += size_bytes
        self.wake()

    def take(self) -> list[Item]:
        """Remove the items of the next frame."""
        taken: list[Item] = []
        rest_bytes = self._size_bytes - FRAME_SIZE_BYTES
        while self._items and self._size_bytes > rest_bytes:
            item, size_bytes = self._items.popleft()
            self._size_bytes -= size_bytes
            taken.append(item)
        if self._items:
            self.wake()
        return taken


def encode_batches(portions: Iterable[Portion], wanted: set[int] | None) -> list[bytes]:
    """Encode the wanted records, or all. Batches are sent uncompressed, so that decoding them is cheap and bounded."""
    batches = []
    for batch, all_offsets in portions:
        offsets = all_offsets if wanted is None else [offset for offset in all_offsets if offset in wanted]
        if len(offsets) == len(batch.cut.offsets) and read_header(batch.data).codec is Compression.NONE:
            batches.append(batch.data)
        elif offsets:
            batches.append(join_records(batch.cut, offsets))
    return batches


def decode_batches(batches: Sequence[bytes]) -> dict[int, Message]:
    """Return the messages by offset."""
    new = tuple.__new__  # a third of the cost of calling the class
    return {
        record.offset: new(Message, (record.key, record.value or b"", record.headers))
        for batch in batches
        for record in decode_joined(batch)
    }
