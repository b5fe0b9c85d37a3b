"""Reads the SQS events of a history into a book, and applies the rules of the simulator to it.

A message is a queue, a group and a number. Each group has one sender, which counts from 1 and repeats a request until
it is acknowledged. A standard queue may therefore store a message more than once, with different IDs. A dead letter
keeps its ID. The checks assume only that a request takes effect after its invocation, and before its result.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from typing import Final, NamedTuple

from logcluster_sim.check import sqs_book as book
from logcluster_sim.check.entries import Index
from logcluster_sim.check.history import Event
from logcluster_sim.check.message_checks import NS_PER_MS
from logcluster_sim.check.registry import Check, Findings
from logcluster_sim.check.sqs_book import NEVER, Call, Delivery, Queue, Send, Write
from logcluster_sim.check.sqs_rules import ROUNDING_MS, Judge

CLOCK_ERROR_MS: Final = 20 - ROUNDING_MS
"""Brokers measure timeouts by another clock."""
NAMES: Final = {
    "sqs-delay": "sqs-early",
    "sqs-deleted-returns": "sqs-undeleted",
    "sqs-order": "sqs-reordered",
    "sqs-group-overlap": "sqs-reordered",
    "sqs-stored-twice": "sqs-duplicate",
    "sqs-receive-count": "sqs-redrive",
    "sqs-dead-letter-twice": "sqs-redrive",
}
"""The anomalies that have another name in the report on a history."""


class Message(NamedTuple):
    """A message as its sender knows it."""

    queue: str
    group: str
    number: int

    @property
    def is_fifo(self) -> bool:
        return self.queue.endswith(".fifo")

    def __str__(self) -> str:
        return f"message {self.number} of {self.group}"


class _Traffic:
    """The book of a history. Requests that were refused and messages that were never sent are reported at once."""

    def __init__(self, index: Index, findings: Findings) -> None:
        self.messages: dict[Message, book.Message] = {}
        self.leases: dict[str, Delivery] = {}
        self.refusals: list[tuple[Delivery, Call, Event]] = []
        self._findings = findings
        self._queues: dict[str, Queue] = {}
        self._events: defaultdict[book.Message, list[int]] = defaultdict(list)
        readers = {
            "sqs_send": self._send,
            "sqs_receive": self._receive,
            "sqs_change": self._use,
            "sqs_delete": self._use,
        }
        for f, read in readers.items():
            for operation in sorted(index.operations.get(f, ()), key=lambda one: one.invoke.index):
                start, end = operation.invoke, operation.completion or operation.invoke
                if end.type == "fail" and f in ("sqs_send", "sqs_receive"):
                    findings.add("sqs-refused", f, f"a valid request was refused: {end.error}", [end.index])
                end_ms = end.t_ns / NS_PER_MS if end.type in ("ok", "fail") else NEVER
                read(start, end, Call(start.t_ns / NS_PER_MS, end_ms, end.type == "ok"))

    def report(self, name: str, detail: str, message: book.Message) -> None:
        """Report an anomaly with all events of its message."""
        self._findings.add(name, message.queue.name, detail, self._events[message])

    def _queue(self, name: str) -> Queue:
        return self._queues.setdefault(name, Queue(name, is_resent=True))

    def _send(self, start: Event, end: Event, call: Call) -> None:
        for at, name in enumerate(map(Message._make, start.value)):
            new = book.Message(name.number, self._queue(name.queue), name.group, start.meta["delay_s"])
            message = self.messages.setdefault(name, new)
            message.sends.append(Send(call, end.meta["ids"][at] if call.is_acknowledged else None))
            self._events[message] += start.index, end.index

    def _receive(self, start: Event, end: Event, call: Call) -> None:
        queue = self._queue(start.value)
        if limit := start.meta["receives_max"]:
            queue.attributes.setdefault("maxReceiveCount", [Write(Call(0), limit)])
        batch: list[Delivery] = []
        for at, (lease, message_id, name) in enumerate(end.value if call.is_acknowledged else ()):
            message = self.messages.get(Message(*name))
            if message is None or call.end_ms < message.first_sent_ms or message.queue.name != start.meta["source"]:
                self._findings.add("sqs-phantom", queue.name, f"{Message(*name)} had not been sent there", [end.index])
                continue
            count = end.meta["counts"][at] if "counts" in end.meta else 0
            timeouts = [Write(call, start.meta["visibility_s"])]
            delivery = self.leases[lease] = Delivery(message, queue, message_id, lease, count, call, batch, timeouts)
            batch.append(delivery)
            message.deliveries.append(delivery)
            self._events[message].append(end.index)

    def _use(self, start: Event, end: Event, call: Call) -> None:
        if (delivery := self.leases.get(start.value)) is None:
            return  # a phantom
        self._events[delivery.message].append(end.index)
        if end.type == "fail" and (start.f == "sqs_change" or not delivery.deletes):
            self.refusals.append((delivery, call, end))
        if start.f == "sqs_change":
            delivery.timeouts.append(Write(call, start.meta["visibility_s"]))
        elif end.type != "fail":
            delivery.deletes.append(call)


def _check(index: Index, findings: Findings) -> None:
    traffic, ends = _Traffic(index, findings), index.operations.get("sqs_end")
    judge = Judge([traffic.messages[name] for name in sorted(traffic.messages)], lambda _start, _end: CLOCK_ERROR_MS)
    losses = judge.losses() if ends or findings.options.drain_required else ()
    found = {(NAMES.get(name, name), message): detail for name, detail, message in (*judge.violations(), *losses)}
    for (name, message), detail in found.items():
        traffic.report(name, detail, message)
    for delivery, call, refusal in traffic.refusals:
        # An old receipt handle can delete the message.
        others = (
            one for one in delivery.message.deliveries if one is not delivery and one.identity == delivery.identity
        )
        if judge.is_hidden(delivery, call.end_ms) and not any(one.deletes for one in others):
            detail = f"the valid receipt handle of {delivery.message} was refused: {refusal.error}"
            traffic.report("sqs-refused", detail, delivery.message)
    if ends:
        _check_progress(traffic, ends[-1].completion or ends[-1].invoke, findings)
    for queue, counts in _counts(traffic, judge).items():
        findings.metrics.setdefault("messages", {})[queue] = counts


def _check_progress(traffic: _Traffic, end: Event, findings: Findings) -> None:
    limit_ms, count_min = end.meta["pause_ms_max"], end.meta["deliveries_min"]
    for message in traffic.messages.values():
        if all(send.call.end_ms - message.first_sent_ms > limit_ms for send in message.acknowledged):
            traffic.report("sqs-progress", f"{message} was not acknowledged within {limit_ms} ms", message)
    deliveries = Counter(delivery.queue.name for delivery in traffic.leases.values())
    for queue, remaining in end.value.items():
        if remaining:
            findings.add("sqs-progress", queue, f"{remaining} messages remain in the queue", [end.index])
        if deliveries[queue] < count_min:
            detail = f"only {deliveries[queue]} messages were delivered, but at least {count_min} are required"
            findings.add("sqs-progress", queue, detail, [end.index])


def _counts(traffic: _Traffic, judge: Judge) -> dict[str, dict[str, int]]:
    names = ("confirmed", "resent", "delayed", "received", "deliveries", "redelivered", "changed", "deleted")
    counts: dict[str, dict[str, int]] = defaultdict(lambda: dict.fromkeys(names, 0))
    for name, message in traffic.messages.items():
        if message.acknowledged:
            counts[name.queue]["confirmed"] += 1
            counts[name.queue]["resent"] += len(message.sends) > 1
            counts[name.queue]["delayed"] += bool(message.delay_s)
    for (queue, _), count in Counter((one.queue.name, one.identity) for one in traffic.leases.values()).items():
        counts[queue]["received"] += 1
        counts[queue]["deliveries"] += count
        counts[queue]["redelivered"] += count - 1
    for one in traffic.leases.values():
        is_deleted = any(call.is_acknowledged and judge.is_hidden(one, call.end_ms) for call in one.deletes)
        counts[one.queue.name]["changed"] += len(one.timeouts) > 1
        counts[one.queue.name]["deleted"] += is_deleted
    return dict(sorted(counts.items()))


CHECKS: Final = (
    Check(
        _check,
        {
            "sqs-lost": "An acknowledged message must be delivered, also as a dead letter, until it is deleted.",
            "sqs-phantom": "A queue may deliver only the messages that were sent to it or to its source queue.",
            "sqs-early": "A message must not be delivered during its delay or a visibility timeout.",
            "sqs-undeleted": "A message must not return after an acknowledged, valid deletion.",
            "sqs-reordered": "A FIFO group must be delivered in order, and not while one of its messages is in flight.",
            "sqs-duplicate": "A FIFO queue must store one message for each de-duplication ID.",
            "sqs-redrive": "Receive counts must grow, and a message must become a dead letter once, at its limit.",
            "sqs-refused": "A valid request must not get a client error, which SDKs do not retry.",
            "sqs-progress": "Senders and receivers must resume after a failure, and empty the queues.",
        },
    ),
)
