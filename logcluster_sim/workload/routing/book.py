"""What the routing clients did and saw, and the rules that judge it. It survives the brokers."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from itertools import count, pairwise
from typing import Final, NamedTuple

from logcluster.broker.relay.ports import Outcome
from logcluster.model.errors import LogClusterError
from logcluster.model.routing.entries import NamedQueue
from logcluster.model.routing.messages import Delivered
from logcluster_sim.workload.routing.topology import PURGED, ROUTES

ANOMALIES: Final = {
    "routing-lost": "a confirmed message is settled or dead-lettered, unless it was purged or its queue was deleted; "
    "a transaction that has any effect counts as confirmed, and any other acknowledges nothing",
    "routing-stray": "a queue delivers only what was published to it, and nothing of an earlier queue of that name",
    "routing-refused-stored": "a message that was refused with a definite error is never delivered",
    "routing-stored-twice": "a queue stores a message once",
    "routing-order": "a queue stores and first delivers the messages of one broker in order, by priority",
    "routing-ack-undone": "a message is not delivered or dead-lettered after its acknowledgement was flushed",
    "routing-unmarked-repeat": "every delivery after the first is marked as redelivered",
    "routing-beyond-credit": "a consumer receives no more than its credit, and nothing after its cancellation",
    "routing-stale-route": "every broker with a current view routes by all changes that have returned",
    "routing-orphaned-queue": "an exclusive queue ends with its connection",
    "routing-deleted-in-use": "a queue is not deleted automatically while its consumer or owner is connected",
    "routing-starved": "a dead-letter target receives its letters while another is full",
    "routing-early": "a delayed message is not delivered before its time",
    "routing-views-differ": "after the faults, all brokers have the same view",
    "routing-stuck": "after the faults, every operation succeeds and every queue can be emptied",
}
"""The rule that each finding violates."""
REPORTS_PER_ANOMALY_MAX: Final = 3

Route = tuple[str, str]
"""An exchange and a routing key."""


class Stamp(NamedTuple):
    """Orders the deliveries of a message as the leaders made them. They can arrive in another order."""

    leader_epoch: int
    delivery_count: int


@dataclass(slots=True, eq=False)
class Copy:
    """One message in one queue.

    Attributes:
        number: the message's body. Numbers ascend in the order of publishing.
        publisher: identifies the broker's process.
        acknowledged: the delivery whose acknowledgement is known to be stored.
    """

    queue: NamedQueue
    number: int
    publisher: int
    priority: int
    is_confirmed: bool = False
    refusal: LogClusterError | None = None
    offset: int | None = None
    earliest: Stamp | None = None
    was_unmarked: bool = False
    is_finished: bool = False
    acknowledged: Stamp | None = None
    is_dead_lettered: bool = False
    transaction: Transaction | None = None

    def __str__(self) -> str:
        return f"message {self.number} in queue {self.queue.name} (id {self.queue.id}, offset {self.offset})"


class Transaction(NamedTuple):
    """What one commit publishes and acknowledges."""

    published: list[Copy]
    acknowledged: list[Copy]

    def committed(self) -> None:
        """The commit has succeeded, or one of its messages has been seen. All of it must then take effect."""
        for copy in self.published:
            copy.is_confirmed = True
        for copy in self.acknowledged:
            copy.is_finished = True


class Book:
    """The fate of every message, and the routes that are certain.

    Attributes:
        routes: the durable queues that each route must reach, or None while it is being changed.
        purged_below: messages with lower numbers may have been purged.
    """

    def __init__(self, find: Callable[[str, str], None]) -> None:
        self.numbers = count(1)
        self.routes: dict[Route, frozenset[str] | None] = dict(ROUTES)
        self.copies: dict[int, dict[int, Copy]] = {}
        """By the ID of the queue, then by number."""
        self.purged_below: float = 0
        self._find = find
        self._reported: Counter[str] = Counter()
        self._ids: dict[str, int] = {}

    def report(self, name: str, detail: str) -> None:
        assert name in ANOMALIES
        self._reported[name] += 1
        if self._reported[name] <= REPORTS_PER_ANOMALY_MAX:
            self._find(name, detail)

    def routed(self, route: Route, queues: Iterable[NamedQueue], broker_id: int) -> None:
        """A broker with a current view has routed a message."""
        expected, found = self.routes.get(route), {queue.name for queue in queues if queue.owner is None}
        if expected is not None and found != expected:
            detail = f"broker {broker_id} routes {route} to {sorted(found)} instead of {sorted(expected)}"
            self.report("routing-stale-route", detail)

    def published(self, queue: NamedQueue, number: int, *, publisher: int, priority: int) -> Copy:
        self._ids[queue.name] = queue.id
        copy = Copy(queue, number, publisher, min(priority, queue.options.priority_max))
        self.copies.setdefault(queue.id, {})[number] = copy
        return copy

    def confirmed(self, copy: Copy, error: LogClusterError | None) -> None:
        copy.is_confirmed = error is None
        if error is not None and error.definite:
            copy.refusal = error

    def purging(self) -> float:
        """A purge begins. Pass the result to `purged` if it succeeds; otherwise it may happen at any later time."""
        before, self.purged_below = self.purged_below, math.inf
        return before

    def purged(self, before: float) -> None:
        self.purged_below = max(before, next(self.numbers))

    def delivered(self, queue: NamedQueue, delivered: Delivered, stamp: Stamp) -> Copy | None:
        """A client has received a message."""
        copy = self._copy(queue.id, queue.name, delivered.message.value)
        if copy is None:
            return None
        if copy.offset not in (None, delivered.offset):
            self.report("routing-stored-twice", f"{copy} is also at offset {delivered.offset}")
            return copy
        copy.offset = delivered.offset
        if copy.acknowledged is not None and stamp >= copy.acknowledged:
            self.report("routing-ack-undone", f"{copy} was acknowledged in {copy.acknowledged}, then came {stamp}")
        if not delivered.is_redelivered:
            if copy.was_unmarked or (copy.earliest is not None and copy.earliest <= stamp):
                self.report("routing-unmarked-repeat", f"{copy} was delivered in {copy.earliest}, then in {stamp}")
            copy.was_unmarked = True
        copy.earliest = min(stamp, copy.earliest or stamp)
        return copy

    def dead_lettered(self, delivered: Delivered) -> None:
        """A client has received a dead letter. It may arrive more than once."""
        source = (delivered.message.key or b"").decode()
        self.found_dead(source, delivered.message.value)

    def found_dead(self, source: str, body: bytes) -> None:
        """A message of a queue has been found among dead letters."""
        if (copy := self._copy(self._ids.get(source, -1), source, body)) is not None:
            copy.is_dead_lettered = True

    def settled(self, copy: Copy, outcome: Outcome) -> None:
        """A client has reported an outcome, which may or may not be stored."""
        if outcome == "ack" or (outcome == "reject" and copy.queue.options.dead_letter_exchange is None):
            copy.is_finished = True

    def _copy(self, queue_id: int, name: str, body: bytes) -> Copy | None:
        number = int(body)
        copy = self.copies.get(queue_id, {}).get(number)
        if copy is None:
            self.report("routing-stray", f"queue {name} (id {queue_id}) had message {number}")
        elif copy.transaction is not None:
            copy.transaction.committed()
        return copy

    def missing(self, queue: NamedQueue) -> list[Copy]:
        """Return the confirmed messages that the queue must still have."""
        excused_below = self.purged_below if queue.name == PURGED else 0
        return [
            copy
            for copy in self.copies.get(queue.id, {}).values()
            if copy.is_confirmed and not (copy.is_finished or copy.is_dead_lettered or copy.number < excused_below)
        ]

    def judge(self) -> None:
        """Apply the rules that need the whole run."""
        for copies in self.copies.values():
            for name, detail in _violations(list(copies.values())):
                self.report(name, detail)


def _violations(copies: list[Copy]) -> Iterator[tuple[str, str]]:
    stored: dict[int, list[Copy]] = {}
    for copy in copies:
        if copy.refusal is not None and (copy.offset is not None or copy.is_dead_lettered):
            yield "routing-refused-stored", f"{copy} was refused with {copy.refusal!r}"
        if copy.acknowledged is not None and copy.is_dead_lettered:
            yield "routing-ack-undone", f"{copy} was acknowledged in {copy.acknowledged}, and dead-lettered"
        if copy.is_confirmed and copy.offset is not None:
            stored.setdefault(copy.publisher, []).append(copy)
    for of_publisher in stored.values():
        for earlier, later in pairwise(of_publisher):
            if (earlier.offset or 0) >= (later.offset or 0):
                yield "routing-order", f"{earlier} is not stored before {later}"
