"""What the SQS and MNS APIs expect of the broker. Every method checks the caller's ACLs and quotas.

Besides retriable errors, the methods raise `QueueNotFound`, the errors of `Access.check`, and `Overloaded`.
If a call is cancelled, it may have taken effect.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Protocol

from logcluster.model.caller import Caller
from logcluster.model.cloud.messages import NewMessage, ReceivedMessage, SentMessage
from logcluster.model.cloud.queues import CloudQueue, MoveTask
from logcluster.model.errors import LogClusterError
from logcluster.model.queues import LateDelete, LeaseCounts, LeaseOutcome


class CloudDefinitions(Protocol):
    """Creates, finds and changes queues. A change returns when every broker has it.

    `attributes` maps field names of `CloudAttributes` to values of their types, within the protocol's own ranges.
    `InvalidRequest` reports values that do not fit together or with another queue; its fact `key` names the field.
    """

    async def find(self, caller: Caller, name: str) -> CloudQueue:
        """Return a queue that the caller may describe. This does not suspend while the catalog's view is current."""

    async def queues(self, caller: Caller, prefix: str = "") -> list[CloudQueue]:
        """Return the queues that the caller may describe, ordered by name."""

    async def create(
        self, caller: Caller, name: str, attributes: Mapping[str, object], tags: Mapping[str, str]
    ) -> tuple[CloudQueue, bool]:
        """Return the queue, and whether it is new. Raises `PreconditionFailed` if a given attribute differs."""

    async def alter(self, caller: Caller, name: str, attributes: Mapping[str, object]) -> None:
        """Change the given attributes."""

    async def tag(self, caller: Caller, name: str, tags: Mapping[str, str | None]) -> None:
        """Set tags, and remove those whose value is None."""

    async def delete(self, caller: Caller, name: str) -> None:
        """Delete a queue with its messages."""

    async def dead_letter_sources(self, caller: Caller, name: str) -> list[CloudQueue]:
        """Return the queues that the caller may describe and whose redrive policy names this one, ordered by name."""

    async def start_move(self, caller: Caller, source: str, destination: str | None, rate_max: int | None) -> MoveTask:
        """Raises `InvalidRequest` if the source is no dead-letter queue, and `PreconditionFailed` if a task runs."""

    async def moves(self, caller: Caller, source: str) -> list[MoveTask]:
        """Return up to ten tasks, the newest first."""

    async def cancel_move(self, caller: Caller, handle: str) -> MoveTask:
        """Raises `QueueNotFound` for an unknown handle, and `PreconditionFailed` if the task is not running."""


class CloudMessages(Protocol):
    """Sends and receives the messages of a queue that `CloudDefinitions.find` has just returned."""

    async def send(
        self, caller: Caller, queue: CloudQueue, messages: Sequence[NewMessage]
    ) -> list[SentMessage | LogClusterError]:
        """Store messages in order. The protocol has checked their sizes and the fields that a FIFO queue needs."""

    async def receive(
        self,
        caller: Caller,
        queue: CloudQueue,
        *,
        count_max: int,
        visibility_timeout_s: int,
        wait_s: int,
        attempt_id: str = "",
    ) -> list[ReceivedMessage]:
        """Lease messages. Cancel the call when its client hangs up. Raises `QueueFull` at the in-flight limit."""

    async def delete(
        self, caller: Caller, queue: CloudQueue, receipt_handles: Sequence[str], *, late: LateDelete
    ) -> list[LeaseOutcome]:
        """Delete received messages."""

    async def change_visibility(
        self, caller: Caller, queue: CloudQueue, changes: Sequence[tuple[str, int]]
    ) -> list[LeaseOutcome]:
        """Hide each message for so many seconds from now. Its receipt handle stays valid."""

    async def peek(self, caller: Caller, queue: CloudQueue, *, count_max: int) -> list[ReceivedMessage]:
        """Return the next visible messages without hiding them."""

    async def count(self, caller: Caller, queue: CloudQueue) -> LeaseCounts:
        """Count the messages."""

    async def purge(self, caller: Caller, queue: CloudQueue) -> None:
        """Delete all messages, including delayed and hidden ones."""
