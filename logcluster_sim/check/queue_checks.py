"""Checks queues: each record has exactly one final outcome, has one worker at a time, and is never lost.

It reports acked-redelivered, rejected-redelivered, ended-twice, double-acquire, delivery-count, non-holder-settled,
key-order, aborted-delivery, lost-job, early-end and queue-stuck. The rules are in docs/protocol/queues.md. They differ
from Kafka's share groups (KIP-932) in two ways. An accept from any former holder counts if no other worker holds the
record. A delivery in flight when a leader failed may be repeated with the same count. Clients cannot observe the expiry
of locks and sessions, so the checks draw no conclusions from them and rely on the brokers' later responses.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from logcluster_sim.check.entries import Index
from logcluster_sim.check.group_checks import is_owed
from logcluster_sim.check.queue_entries import Delivery, Job, Queue, QueueState, Settlement
from logcluster_sim.check.registry import Check, Findings

REMEMBERED_MAX: Final = 200
"""Of records that ended otherwise than accepted a queue remembers so many; of the others it believes they were."""
METRICS: Final = ("jobs", "deliveries", "accepted", "rejected", "failed", "given_up")
"""Of each group: records that were given to workers, how often, and how many of them were settled so at some time;
those that ended otherwise than accepted."""
_SHOWN: Final = 3
Wrong = tuple[str, str, list[int]]
"""A name, what is wrong, and the events that show it."""

ENDING_RULES = {
    "acked-redelivered": "A record was delivered again after its accept had been confirmed to a worker.",
    "rejected-redelivered": "A record was delivered again after its reject had been confirmed to a worker.",
    "ended-twice": "A record was accepted and also had another final outcome, or a released delivery was accepted.",
}
HOLDING_RULES = {
    "double-acquire": "One leader gave the same delivery of a record to two workers.",
    "non-holder-settled": "A worker's settlement was confirmed although a later delivery of the record had started.",
    "delivery-count": "A record's delivery or failure count decreased, or exceeded the limit.",
}
ORDER_RULES = {
    "key-order": "A record was delivered before an earlier record with the same key was finished.",
}
VALUE_RULES = {
    "aborted-delivery": (
        "A worker received a record that is not visible to read_committed consumers: aborted, rejected, never sent, or "
        "from another offset."
    ),
}
STATE_RULES = {
    "lost-job": "A queue finished a record that was neither accepted nor given up.",
    "early-end": "A record was given up although no worker had rejected it and it had not reached the failure limit.",
    "queue-stuck": "At the end of the run, workers were waiting while records remained undelivered.",
}


def check_endings(index: Index, findings: Findings) -> None:
    """What is finished stays finished, in one way."""
    for queue in index.queues:
        if queue.state is not None and queue.state.ended_again:
            again = queue.state.ended_again
            detail = f"group {queue.group}: offsets {again[:_SHOWN]} each produced more than one dead letter"
            findings.add("ended-twice", queue.key, detail, [queue.state.event.index], again)
        remembers = _remembers_all(queue)
        for job in queue.jobs.values():
            for name, detail, events in _wrong_endings(queue, job, remembers=remembers):
                findings.add(name, queue.key, f"{_of(queue, job)}: {detail}", events, [job.offset])


def _remembers_all(queue: Queue) -> bool:
    """Whether the queue never takes a record that ended otherwise for an accepted one."""
    others = sum(1 for job in queue.jobs.values() if not job.settled("accept") or job.may_have("reject"))
    return others <= REMEMBERED_MAX


def _wrong_endings(queue: Queue, job: Job, *, remembers: bool) -> Iterator[Wrong]:
    accepted, rejected = job.settled("accept"), job.settled("reject")
    for name, settlements in (("acked-redelivered", accepted), ("rejected-redelivered", rejected)):
        for settlement in settlements:
            again = next((one for one in job.deliveries if one.asked > settlement.answered), None)
            if again is not None:
                detail = (
                    f"the {settlement.kind} by {settlement.session} was confirmed, and then it was delivered "
                    f"to {again.session}"
                )
                yield name, detail, [*settlement.events, again.event.index]
                break
    if not accepted or not remembers:
        return
    ending = None if queue.state is None else queue.state.ended.get(job.offset)
    if rejected:
        detail = f"both the accept by {accepted[0].session} and the reject by {rejected[0].session} were confirmed"
        yield "ended-twice", detail, [*accepted[0].events, *rejected[0].events]
    elif queue.state is not None and ending is not None:
        detail = f"the accept by {accepted[0].session} was confirmed, but the record was given up: {ending.reason}"
        yield "ended-twice", detail, [*accepted[0].events, queue.state.event.index]
    elif (release := _overruled_release(job)) is not None:
        detail = f"{release.session} released delivery {release.count}, and its later accept was confirmed"
        yield "ended-twice", detail, [*release.events, *accepted[0].events]


def _overruled_release(job: Job) -> Settlement | None:
    """A release after which only its own delivery was accepted. Once another accept has counted, all succeed."""
    accepts = job.may_have("accept")
    for release in job.settled("release"):
        if all(
            (one.session, one.count) == (release.session, release.count) and one.invoke.index > release.events[-1]
            for one in accepts
        ):
            return release
    return None


def check_holding(index: Index, findings: Findings) -> None:
    """One worker has a record at a time, and deliveries are counted."""
    metrics: dict[str, dict[str, int]] = {}
    for queue in index.queues:
        count = metrics.setdefault(queue.group, dict.fromkeys(METRICS, 0))
        count["given_up"] += 0 if queue.state is None else len(queue.state.ended)
        remembers = _remembers_all(queue)
        for job in queue.jobs.values():
            count["jobs"] += 1
            count["deliveries"] += len(job.deliveries)
            for kind, name in (("accept", "accepted"), ("reject", "rejected"), ("release", "failed")):
                count[name] += bool(job.settled(kind))
            wrong = [*_wrong_holders(job), *_wrong_counts(queue, job)]
            if job.settled("accept") and remembers:  # Of others every end of a delivery may be said again.
                wrong += _wrong_settlements(job)
            for rule, detail, events in wrong:
                findings.add(rule, queue.key, f"{_of(queue, job)}: {detail}", events, [job.offset])
    if metrics:
        findings.metrics["queues"] = metrics


def _wrong_holders(job: Job) -> Iterator[Wrong]:
    known: dict[tuple[int, int], Delivery] = {}
    for delivery in job.deliveries:
        same = known.setdefault((delivery.given.epoch, delivery.count), delivery)
        if same is not delivery:
            detail = f"delivery {delivery.count} went to both {same.session} and {delivery.session}"
            yield "double-acquire", detail, [same.event.index, delivery.event.index]


def _wrong_settlements(job: Job) -> Iterator[Wrong]:
    for settlement in job.settled("release", "return", "reject", "renew"):
        since = next((one for one in job.deliveries if _is_begun_before(one, settlement)), None)
        if since is not None:
            what = f"the {settlement.kind} of delivery {settlement.count} by {settlement.session} was confirmed"
            detail = f"{what}, although {since.session} had received delivery {since.count}"
            yield "non-holder-settled", detail, [since.event.index, *settlement.events]


def _is_begun_before(delivery: Delivery, settlement: Settlement) -> bool:
    """Whether the leader that answered had begun a later delivery before it was asked."""
    return (
        delivery.count > settlement.count
        and delivery.given.epoch == settlement.answered.epoch
        and delivery.given.t_ns < settlement.invoke.t_ns
    )


def _wrong_counts(queue: Queue, job: Job) -> Iterator[Wrong]:
    limit = None if queue.state is None else queue.state.failure_count_limit
    known = {(one.answered.epoch, one.count): one for one in job.settled("release", "return")}
    before: Delivery | None = None
    for delivery in sorted(job.deliveries, key=lambda one: (one.given.epoch, one.count)):
        if limit is not None and delivery.failure_count >= limit:
            detail = f"delivered after {delivery.failure_count} failures, although the limit is {limit}"
            yield "delivery-count", detail, [delivery.event.index]
        if before is not None:
            events = [before.event.index, delivery.event.index]
            settlement = known.get((before.given.epoch, before.count))
            if delivery.count < before.count or before.asked > delivery.given:
                yield "delivery-count", f"delivery {delivery.count} followed delivery {before.count}", events
            elif delivery.failure_count < before.failure_count:
                what = f"the failure count went from {before.failure_count} to {delivery.failure_count}"
                yield "delivery-count", what, events
            elif settlement is not None and delivery.count == before.count:
                what = f"delivery {before.count} was repeated after it was known to have ended"
                yield "delivery-count", what, [*events, *settlement.events]
        before = delivery


def check_key_order(index: Index, findings: Findings) -> None:
    """Of the records with one key, the first that is not finished is the only one in anybody's hands."""
    for queue in index.queues:
        latest: dict[str, tuple[Delivery, Job]] = {}
        ended: dict[str, tuple[Settlement, Job]] = {}
        for job in sorted(queue.jobs.values(), key=lambda job: job.offset):
            name = job.record_key
            if name is None or not job.deliveries:
                continue
            first = min(job.deliveries, key=lambda one: one.given)
            known = latest.get(name)
            if known is not None and known[0].asked > first.given:
                _report_order(findings, queue, known[1], job, [first.event.index, known[0].event.index])
            done = ended.get(name)
            if done is not None and done[0].invoke.t_ns > first.given.t_ns:
                _report_order(findings, queue, done[1], job, [first.event.index, *done[0].events])
            last = max(job.deliveries, key=lambda one: one.asked)
            if known is None or last.asked > known[0].asked:
                latest[name] = last, job
            end = _only_end(job)
            if end is not None and (done is None or end.invoke.t_ns > done[0].invoke.t_ns):
                ended[name] = end, job


def _only_end(job: Job) -> Settlement | None:
    """The accept before which the record was certainly not finished; None: it may have ended before, or otherwise."""
    if not job.settled("accept"):
        return None
    return min(job.may_have("accept"), key=lambda one: one.invoke.index)


def _report_order(findings: Findings, queue: Queue, earlier: Job, later: Job, events: list[int]) -> None:
    detail = (
        f"{_of(queue, later)} was delivered before {earlier.offset} was finished; both have the key "
        f"{later.record_key!r}"
    )
    findings.add("key-order", queue.key, detail, events, [earlier.offset, later.offset])


def check_values(index: Index, findings: Findings) -> None:
    """Workers are given what readers of committed records read."""
    for queue in index.queues:
        for job in queue.jobs.values():
            for delivery in job.deliveries:
                why = _why_not_there(index, queue.key, job.offset, delivery)
                if why:
                    write = index.writes.get(delivery.value)
                    events = [delivery.event.index, *(() if write is None else write.events)]
                    detail = f"{_of(queue, job)}: {delivery.session} received {delivery.value!r}, but {why}"
                    findings.add("aborted-delivery", queue.key, detail, events, [job.offset])
                    break


def _why_not_there(index: Index, key: str, offset: int, delivery: Delivery) -> str:
    """Why no reader of committed records could be given this; empty: one could."""
    write, key_index = index.writes.get(delivery.value), index.keys.get(key)
    if write is None or write.key != key:
        return "it was never sent to that partition"
    if write.outcome == "fail":
        return "its send was rejected or its transaction was aborted"
    if delivery.event.index < write.visible_from:
        return "its commit had not been requested"
    read = None if key_index is None else key_index.read_at.get(offset)
    return "" if read in (None, delivery.value) else f"other clients read {read!r} at that offset"


def check_states(index: Index, findings: Findings) -> None:
    """What the queue says at its end agrees with what workers did."""
    for queue in index.queues:
        state = queue.state
        if state is None:
            continue
        for offset in state.left[:_SHOWN]:
            detail = f"group {queue.group}: offset {offset} is unfinished ({len(state.left)} in total)"
            findings.add("queue-stuck", queue.key, detail, [state.event.index], [offset])
        for offset, ending in state.ended.items():
            if not _is_justified(queue, state, offset):
                detail = f"group {queue.group}, offset {offset}: {ending.reason} after {ending.failure_count} failures"
                findings.add("early-end", queue.key, detail, [state.event.index], [offset])
        for offset in _forgotten(index, queue, state):
            events = [one.event.index for one in queue.job(offset).deliveries]
            detail = f"group {queue.group}, offset {offset}: the queue finished the record, but no worker accepted it"
            findings.add("lost-job", queue.key, detail, [*events, state.event.index], [offset])


def _is_justified(queue: Queue, state: QueueState, offset: int) -> bool:
    ending, job = state.ended[offset], queue.jobs.get(offset)
    if ending.reason == "rejected":
        return job is not None and bool(job.may_have("reject", "release"))  # The policy may reject certain errors.
    if ending.reason == "failed":
        return state.failure_count_limit is None or ending.failure_count >= state.failure_count_limit
    return True


def _forgotten(index: Index, queue: Queue, state: QueueState) -> Iterator[int]:
    """Records that exist for certain, that the queue is done with, and that nobody has accepted."""
    key_index = index.keys.get(queue.key)
    if key_index is None:
        return
    left = frozenset(state.left)
    low = key_index.deleted_below()
    for offset in sorted({*key_index.read_at, *key_index.acked_at}):
        if not low <= offset < state.end or offset in left or offset in state.ended:
            continue
        job = queue.jobs.get(offset)
        if (job is None or not job.may_have("accept")) and is_owed(index, key_index, offset):
            yield offset


def _of(queue: Queue, job: Job) -> str:
    return f"group {queue.group}, offset {job.offset}"


CHECKS: Final = (
    Check(check_endings, ENDING_RULES),
    Check(check_holding, HOLDING_RULES),
    Check(check_key_order, ORDER_RULES),
    Check(check_values, VALUE_RULES),
    Check(check_states, STATE_RULES),
)
