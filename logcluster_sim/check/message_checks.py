"""Checks of routed messages, such as those of AMQP clients, which have identifiers but no offsets.

Delivery is at least once. A queue may hold one copy of a message for each attempt to publish it, and may deliver each
copy once without the `redelivered` flag.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Final

from logcluster_sim.check.entries import Index
from logcluster_sim.check.history import Event
from logcluster_sim.check.registry import Check, Findings

NS_PER_MS: Final = 1_000_000
Copy = tuple[str, str]
"""A queue and a message identifier."""


@dataclass(slots=True)
class Messages:
    """The events of each message in each queue that it should reach."""

    attempts: dict[Copy, list[Event]] = field(default_factory=dict)
    confirms: dict[Copy, Event] = field(default_factory=dict)
    receipts: dict[Copy, list[Event]] = field(default_factory=dict)
    end: Event | None = None

    @classmethod
    def of(cls, events: Iterable[Event]) -> Messages:
        """Collect the events that concern messages."""
        found = cls()
        for event in events:
            if event.f == "publish":
                for queue in event.meta["queues"]:
                    if event.type == "invoke":
                        found.attempts.setdefault((queue, event.value), []).append(event)
                    elif event.type == "ok":
                        found.confirms.setdefault((queue, event.value), event)
            elif event.f == "receive":
                found.receipts.setdefault((event.meta["queue"], event.value), []).append(event)
            elif event.f == "messages_end":
                found.end = event
        return found

    def missing(self) -> list[Copy]:
        """The confirmed messages that have not been received."""
        return [copy for copy in self.confirms if copy not in self.receipts]


def _check(index: Index, findings: Findings) -> None:
    messages = Messages.of(index.events)
    if not (messages.attempts or messages.receipts or messages.end):
        return
    _check_receipts(messages, findings)
    if messages.end is not None or findings.options.drain_required:
        for queue, message in messages.missing():
            confirm = messages.confirms[queue, message]
            findings.add("message-lost", queue, f"{message!r} was confirmed, but never received", [confirm.index])
    if messages.end is not None:
        _check_progress(messages, messages.end, findings)
    findings.metrics["messages"] = _counts(messages)


def _check_receipts(messages: Messages, findings: Findings) -> None:
    for (queue, message), receipts in messages.receipts.items():
        attempts = messages.attempts.get((queue, message), [])
        shown = [event.index for event in (*attempts, *receipts)]
        if not attempts or receipts[0].index < attempts[0].index:
            findings.add("message-phantom", queue, f"{message!r} was received, but had not been published", shown)
        elif _has_unflagged_repeat(receipts, len(attempts)):
            detail = f"{message!r} was received again without `redelivered`; publish attempts: {len(attempts)}"
            findings.add("message-repeat-unflagged", queue, detail, shown)


def _has_unflagged_repeat(receipts: Sequence[Event], copy_count: int) -> bool:
    """Only receipts of one client are compared by order, because clients may record a delivery late."""
    unflagged = [event for event in receipts if not event.meta["redelivered"]]
    if len(unflagged) > copy_count:
        return True
    if copy_count > 1 or any(event.meta.get("reordered") for event in receipts):
        return False
    return any(other.client == event.client and other.index < event.index for event in unflagged for other in receipts)


def _check_progress(messages: Messages, end: Event, findings: Findings) -> None:
    counts = Counter(queue for queue, _ in messages.confirms)
    for queue, count_min in end.value.items():
        if counts[queue] < count_min:
            detail = f"{counts[queue]} messages were confirmed, but at least {count_min} are required"
            findings.add("message-progress", queue, detail, [end.index])
    limit_ms = end.meta["pause_ms_max"]
    for queue, what, moments in _activities(messages):
        for before, after in pairwise(moments):
            if (pause_ms := (after.t_ns - before.t_ns) // NS_PER_MS) > limit_ms:
                detail = f"nothing was {what} for {pause_ms} ms; the limit is {limit_ms} ms"
                findings.add("message-progress", queue, detail, [before.index, after.index])


def _activities(messages: Messages) -> Iterator[tuple[str, str, list[Event]]]:
    """The confirms and the receipts of each client and queue, within the period in which the queue was published to."""
    attempts: defaultdict[str, list[Event]] = defaultdict(list)
    for (queue, _), events in messages.attempts.items():
        attempts[queue] += events
    activities: defaultdict[tuple[str, str], list[Event]] = defaultdict(list)
    for (queue, _), confirm in messages.confirms.items():
        activities[queue, f"confirmed to {confirm.client}"].append(confirm)
    for (queue, _), receipts in messages.receipts.items():
        for receipt in receipts:
            activities[queue, f"received by {receipt.client}"].append(receipt)
    for (queue, what), events in activities.items():
        if queue in attempts:
            first, last = min(attempts[queue], key=_position), max(attempts[queue], key=_position)
            yield queue, what, sorted([first, last, *(one for one in events if one.index < last.index)], key=_position)


def _position(event: Event) -> int:
    return event.index


def _counts(messages: Messages) -> dict[str, dict[str, int]]:
    names = ("confirmed", "resent", "received", "deliveries", "redelivered")
    counts: defaultdict[str, dict[str, int]] = defaultdict(lambda: dict.fromkeys(names, 0))
    for copy, attempts in messages.attempts.items():
        counts[copy[0]]["confirmed"] += copy in messages.confirms
        counts[copy[0]]["resent"] += len(attempts) > 1
    for (queue, _), receipts in messages.receipts.items():
        counts[queue]["received"] += 1
        counts[queue]["deliveries"] += len(receipts)
        counts[queue]["redelivered"] += sum(event.meta["redelivered"] for event in receipts)
    return dict(sorted(counts.items()))


CHECKS: Final = (
    Check(
        _check,
        {
            "message-lost": "A confirmed message must be delivered from every queue that it is routed to.",
            "message-phantom": "A queue may deliver only messages that were published and routed to it.",
            "message-repeat-unflagged": "A repeated delivery must be flagged, unless the publisher sent another copy.",
            "message-progress": "Publishers and consumers must resume after a failure.",
        },
    ),
)
