"""Builds the queue side of the index from the operations `deliver`, `settle` and `queue_state`
(docs/development/checking.md).
"""

from __future__ import annotations

from collections import Counter
from typing import Any, Final

from logcluster_sim.check.entries import Index, Operation, full_key
from logcluster_sim.check.history import Event
from logcluster_sim.check.queue_entries import Delivery, FinalOutcome, Moment, Queue, QueueState, Settlement

KINDS: Final = frozenset({"accept", "release", "return", "reject", "renew"})


def build_queues(index: Index) -> None:
    """Fills `index.queues`; what is written wrongly becomes `malformed`."""
    queues: dict[tuple[str, str], Queue] = {}
    readers = {"deliver": _delivered, "settle": _settled, "queue_state": _described}
    for name, read in readers.items():
        for operation in index.operations.get(name, ()):
            event = operation.completion or operation.invoke
            group = event.meta.get("group")
            if not isinstance(group, str) or not isinstance(event.value, dict):
                index.malformed.append(("it has no group or no partitions", event))
                continue
            for raw_key, part in event.value.items():
                key = full_key(raw_key, event.meta)
                queue = queues.get((group, key))
                if queue is None:
                    queue = queues[group, key] = Queue(group, key)
                try:
                    read(queue, operation, event, part)
                except (KeyError, TypeError, ValueError) as error:
                    index.malformed.append((f"a required queue field is missing or invalid: {error!r}", event))
    index.queues = list(queues.values())


def _delivered(queue: Queue, operation: Operation, event: Event, records: Any) -> None:
    meta = event.meta
    asked_ns = meta.get("asked_ns", 0)
    for offset, value, *record_key in records:
        job = queue.job(offset)
        if record_key:
            job.record_key = record_key[0]
        job.deliveries.append(
            Delivery(
                event=event,
                value=value,
                session=meta["session"],
                count=meta["delivery_count"],
                failure_count=meta["failure_count"],
                asked=Moment(meta["leader_epoch"], asked_ns),
                given=Moment(meta["leader_epoch"], event.t_ns),
            )
        )


def _settled(queue: Queue, operation: Operation, event: Event, offsets: Any) -> None:
    meta = event.meta
    if meta["kind"] not in KINDS:
        raise ValueError(meta["kind"])
    is_answered = operation.completion is not None and event.type == "ok"
    for offset in offsets:
        queue.job(offset).settlements.append(
            Settlement(
                invoke=operation.invoke,
                completion=operation.completion,
                session=meta["session"],
                kind=meta["kind"],
                count=meta["delivery_count"],
                answered=Moment(meta["leader_epoch"] if is_answered else 0, event.t_ns),
            )
        )


def _described(queue: Queue, operation: Operation, event: Event, part: Any) -> None:
    if event.type != "ok" or operation.completion is None:
        return
    ended = [offset for offset, _, _ in part["ended"]]
    queue.state = QueueState(
        event=event,
        end=part["end"],
        left=tuple(part["left"]),
        ended={offset: FinalOutcome(reason, failure_count) for offset, reason, failure_count in part["ended"]},
        ended_again=tuple(offset for offset, count in Counter(ended).items() if count > 1),
        failure_count_limit=event.meta.get("failure_count_limit"),
    )
