"""Bounds the memory of the incomplete messages on one connection."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from logcluster.api.amqp.content import Incoming
from logcluster.api.amqp.errors import AmqpError, ReplyCode
from logcluster.model.caller import Caller
from logcluster.model.limits import KIB, MIB
from logcluster.rpc.request_budget import Lease, RequestBudget

UNRESERVED_BYTES_MAX: Final = 256 * KIB
"""Incomplete messages beyond this size take their memory from the node's request budget."""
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
        self._leases: dict[Incoming, Lease] = {}

    @property
    def unreserved_bytes(self) -> int:
        """The size of the incomplete messages that the budget does not cover."""
        return self._size_bytes - sum(message.size_bytes for message in self._leases)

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
            lease = budget.reserve(
                self._caller, message.size_bytes, on_granted=self._granted, on_stalled=self._on_stalled
            )
            self.is_waiting = not lease.is_granted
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
        if (lease := self._leases.get(message)) is not None:
            lease.received_bytes = message.size_bytes - message.missing_bytes

    def end(self, message: Incoming) -> None:
        """Release a message that is complete or abandoned."""
        self._size_bytes -= message.size_bytes
        if self._leases and (lease := self._leases.pop(message, None)) is not None:
            lease.release()
            if not lease.is_granted:
                self._granted()

    def _granted(self) -> None:
        self.is_waiting = False
        self._on_granted()
