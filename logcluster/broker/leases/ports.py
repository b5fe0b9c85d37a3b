"""What the request handlers expect of leases and de-duplication. Nothing here checks ACLs or quotas."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple, Protocol

from logcluster.model.ids import TopicId
from logcluster.model.queues import LateDelete, LeaseCounts, LeaseOutcome
from logcluster.model.routing.messages import Message


class LeasedQueue(NamedTuple):
    """A group's queue on a topic, and the user whose shares of the pools a request uses."""

    group: str
    topic: str
    topic_id: TopicId
    user: str = ""
    author: str = ""
    """See `QueueProgress`."""


class LeasedRecord(NamedTuple):
    """A record and its lease. A peeked record has no receipt, and counts only its past deliveries."""

    partition: int
    offset: int
    timestamp_ms: int
    key: bytes | None
    value: bytes | None
    headers: Sequence[tuple[str, bytes | None]]
    receipt: str
    delivery_count: int
    first_delivered_ms: int
    until_ms: int
    returned_count: int = 0
    """How many of the deliveries were returned unprocessed."""


class StoredOnce(NamedTuple):
    """The position of a record. For a duplicate, it is that of the original."""

    offset: int
    timestamp_ms: int
    is_duplicate: bool


class Leases(Protocol):
    """Reaches the leaders of a queue from any broker.

    Calls wait up to 30 seconds for a leader, and return when their effect is stored. They raise `UnknownTopicId` if the
    topic was deleted. The caller checks the limits of `model.limits`. If a call is cancelled, it may have taken effect.
    """

    async def receive(
        self,
        queue: LeasedQueue,
        *,
        count_max: int,
        lease_ms: int,
        wait_ms: int = 0,
        attempt_id: str = "",
        is_unordered: bool = False,
    ) -> list[LeasedRecord]:
        """Lease records of one partition, or wait until there are any. A call that is waiting holds nothing.

        Args:
            attempt_id: a repeated call with this ID renews and returns the same leases, for up to five minutes.
            is_unordered: the queue is never ordered by key, so concurrent calls may divide one response among them.

        Raises:
            QueueFull: `queue.in.flight.max` records are in flight. Raised only if `wait_ms` is 0.
            LimitExceeded: the user has too many waiting calls or loaded queues.
        """

    async def delete(
        self, queue: LeasedQueue, receipts: Sequence[str], *, late: LateDelete = "if-free"
    ) -> list[LeaseOutcome]:
        """Accept records."""

    async def change(self, queue: LeasedQueue, changes: Sequence[tuple[str, int]]) -> list[LeaseOutcome]:
        """Let each lease end so many milliseconds from now. Its receipt stays valid. An ended lease is a failure."""

    async def release(self, queue: LeasedQueue, receipts: Sequence[str]) -> None:
        """End the leases of records that were not processed. This is not a failure."""

    async def peek(self, queue: LeasedQueue, partition: int, *, count_max: int) -> list[LeasedRecord]:
        """Return the next visible records without leasing them."""

    async def count(self, queue: LeasedQueue, partition: int) -> LeaseCounts:
        """Count the unfinished records."""

    async def purge(self, queue: LeasedQueue, partition: int) -> None:
        """Finish all records, including leased and delayed ones. It is not retried after an unknown outcome.

        Raises:
            PreconditionFailed: A transaction that has written to the partition did not end within a few seconds.
        """

    async def append_once(
        self, topic: str, topic_id: TopicId, partition: int, messages: Sequence[Message], user: str = ""
    ) -> list[StoredOnce]:
        """Append, in order, the messages whose `MESSAGE_ID_HEADER` the partition has not stored recently.

        The leader sets the timestamps. Every message must have that header.
        """
