"""The receiving side of a connection. It bounds the bytes that wait to be processed."""

from __future__ import annotations

from typing import Final

from logcluster.model.limits import KIB
from logcluster.rpc.request_budget import Lease

UNRESERVED_BYTES_MAX: Final = 32 * KIB
"""Reading stops when so much input waits. A larger packet takes its memory from the node's request budget."""


class Intake:
    """The MQTT bytes that have been received and not processed.

    Attributes:
        needed_bytes: the first packet is incomplete until `data` has this size.
        lease: the memory of a large packet.
    """

    __slots__ = ("data", "lease", "needed_bytes")

    def __init__(self) -> None:
        self.data: bytes | bytearray = b""
        self.needed_bytes = 1
        self.lease: Lease | None = None

    def feed(self, data: bytes) -> None:
        if not self.data:
            self.data = data
            return
        if isinstance(self.data, bytes):
            self.data = bytearray(self.data)
        self.data += data
        if (lease := self.lease) is not None:
            lease.received_bytes = len(self.data)
            lease.is_arriving = lease.is_arriving and len(self.data) < self.needed_bytes

    @property
    def has_room(self) -> bool:
        """Whether more may be fed."""
        if (lease := self.lease) is not None and lease.is_arriving:
            return lease.is_granted
        return len(self.data) < UNRESERVED_BYTES_MAX

    def release(self) -> None:
        """Return the memory of a large packet."""
        if (lease := self.lease) is not None:
            self.lease = None
            lease.release()

    def discard(self) -> None:
        self.data, self.needed_bytes = b"", 1
        self.release()
