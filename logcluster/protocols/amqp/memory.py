"""Bounds the memory of the incomplete messages on one connection."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from logcluster.model.caller import Caller
from logcluster.model.limits import KIB, MIB
from logcluster.protocols.amqp.content import Incoming
from logcluster.protocols.amqp.errors import AmqpError, ReplyCode
from logcluster.rpc.request_budget import Lease, RequestBudget

UNRESERVED_BYTES_MAX: Final = 256 * KIB
"""Incomplete messages beyond this size take their memory from the node's request budget as they begin."""
UNCOVERED_BYTES_MAX: Final = 16 * KIB
"""Beyond this size they do so only if a read ends within them, so a message that arrives at once never waits."""
INCOMPLETE_BYTES_MAX: Final = 64 * MIB


class ContentMemory:
    """Counts each message with its declared size, from its content header until it is complete.

    Args:
        on_granted: called when `is_waiting` has ended.
        on_stalled: has to close the connection.

    Attributes:
        is_waiting: the connection must not read on, because the budget has no room for the message that has begun.
    """

    def __init__(
        self, budget: RequestBudget, caller: Caller, *, on_granted: Callable[[], None], on_stalled: Callable[[], None]
    ) -> None:
        self.is_waiting = False
        self._budget = budget
        self._caller = caller
        self._on_granted = on_granted
        self._on_stalled = on_stalled
        self._size_bytes = 0
        self._incomplete: set[Incoming] = set()
        self._leases: dict[Incoming, Lease] = {}
        self._cover: Lease | None = None
        """For the incomplete input while there are no `_leases`."""

    @property
    def awaited_bytes(self) -> int:
        """How much granted memory has not been filled yet."""
        return max(0, sum(lease.size_bytes - lease.received_bytes for lease in self._granted_leases()))

    @property
    def _filled_bytes(self) -> int:
        return sum(message.size_bytes - message.missing_bytes for message in self._incomplete)

    def _granted_leases(self) -> list[Lease]:
        return [lease for lease in (self._cover, *self._leases.values()) if lease is not None and lease.is_granted]

    def unreserved_bytes(self, buffered_bytes: int) -> int:
        """The size of the incomplete messages and frames that the budget does not cover."""
        return max(0, buffered_bytes + self._filled_bytes - sum(lease.size_bytes for lease in self._granted_leases()))

    def cover(self, buffered_bytes: int, frame_bytes_max: int) -> None:
        """Reserve memory for what is incomplete after a read. `buffered_bytes` belong to an incomplete frame."""
        if (self._size_bytes <= UNCOVERED_BYTES_MAX and buffered_bytes <= UNCOVERED_BYTES_MAX) or self._leases:
            if self._cover is not None:
                self.uncover()
            if len(self._leases) == 1:  # on a slow link, whole frames arrive too rarely to show progress
                ((message, lease),) = self._leases.items()
                lease.received_bytes = message.size_bytes - message.missing_bytes + buffered_bytes
            return
        if self._cover is None:
            size_bytes = self._size_bytes if self._size_bytes > UNCOVERED_BYTES_MAX else frame_bytes_max
            self._cover = self._reserve(size_bytes)
        self._cover.received_bytes = self._filled_bytes + buffered_bytes

    def uncover(self) -> None:
        """Release what `cover` has reserved."""
        lease, self._cover = self._cover, None
        if lease is not None:
            self._release(lease)

    def set_reading(self, is_reading: bool) -> None:
        """A client that is not being read has not stalled."""
        if self._cover is not None:
            self._cover.is_arriving = is_reading

    def _reserve(self, size_bytes: int) -> Lease:
        lease = self._budget.reserve(self._caller, size_bytes, on_granted=self._granted, on_stalled=self._on_stalled)
        self.is_waiting = not lease.is_granted
        return lease

    def _release(self, lease: Lease) -> None:
        lease.release()
        if not lease.is_granted:
            self._granted()

    def begin(self, message: Incoming) -> None:
        """Count a message. The caller must call `end`, also after an error.

        Raises:
            AmqpError: the connection has begun too many messages at once.
        """
        self._size_bytes += message.size_bytes
        if self._size_bytes <= UNRESERVED_BYTES_MAX:
            return
        budget = self._budget
        if not self._leases:
            self.uncover()  # waiting with memory could deadlock
            lease = self._reserve(message.size_bytes)
        elif self._size_bytes <= INCOMPLETE_BYTES_MAX and budget.size_bytes < budget.size_bytes_max:
            # Waiting could deadlock: the rest of the messages that hold memory is behind this one on the socket.
            lease = budget.charge(self._caller, message.size_bytes)
            lease.is_arriving, lease.on_stalled = True, self._on_stalled
        else:
            raise AmqpError(
                ReplyCode.RESOURCE_ERROR,
                f"the incomplete messages of this connection need {self._size_bytes} bytes, which are not available; "
                "send fewer large messages at the same time",
            )
        self._leases[message] = lease

    def progress(self, message: Incoming) -> None:
        """Note that a part of the body has arrived."""
        self._incomplete.add(message)
        if (lease := self._leases.get(message)) is not None:
            lease.received_bytes = message.size_bytes - message.missing_bytes

    def end(self, message: Incoming) -> None:
        """Release a message that is complete or abandoned."""
        self._size_bytes -= message.size_bytes
        self._incomplete.discard(message)
        if self._leases and (lease := self._leases.pop(message, None)) is not None:
            self._release(lease)
        elif self._cover is not None:
            self.uncover()

    def _granted(self) -> None:
        self.is_waiting = False
        self._on_granted()
