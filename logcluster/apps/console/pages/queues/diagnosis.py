"""Explains why a queue makes no progress, and what its policy means. Performs no I/O."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from logcluster.apps.console.formats import span
from logcluster.apps.overview.long_deliveries import long_delivery_hint, long_delivery_texts
from logcluster.client.admin.descriptions import ConfigValue
from logcluster.client.admin.queue_descriptions import QueueFacts, QueuePartitionFacts
from logcluster.model.internal_topics import QUEUE_TOPIC
from logcluster.model.text import count_text

PAUSED: Final = "queue.paused"
BLOCKED_SHOWN_MAX: Final = 3
_DELAYS_SHOWN_MAX: Final = 6
_NO_LIMIT: Final = 2**31 - 1


@dataclass(frozen=True, slots=True)
class Finding:
    """A reason why records are not processed. `text` may have `code` in backticks."""

    label: str
    tone: str
    title: str
    text: str
    blocked: QueuePartitionFacts | None = None


def is_paused(policy: Mapping[str, ConfigValue] | None) -> bool:
    """Whether the policy is known, and stops delivery."""
    return policy is not None and policy[PAUSED].value.strip().lower() == "true"


def diagnose(facts: QueueFacts, *, paused: bool, needs_consumers: bool = True) -> list[Finding]:
    """Everything that holds the queue up, the most serious first."""
    found = [*_blocks(facts), *_stalls(facts)]
    if facts.failures:
        name, error = next(iter(facts.failures.items()))
        title = f"The state of {count_text(len(facts.failures), 'partition')} is unknown"
        found.append(Finding("Partly unknown", "danger", title, f"The figures leave it out. `{name}`: {error.message}"))
    if facts.offline_coordinator_count:
        offline = count_text(facts.offline_coordinator_count, "offline partition")
        text = f"`{QUEUE_TOPIC}` has {offline}. Topics whose progress is stored only there are not shown."
        found.append(Finding("Incomplete", "warning", "This page may be incomplete", text))
    if texts := long_delivery_texts(facts):
        text = "; ".join([*texts[:BLOCKED_SHOWN_MAX], long_delivery_hint(facts)])
        found.append(Finding("Long job", "warning", "A job may be hanging", text))
    if paused:
        text = "No records are delivered until it is resumed. Workers can finish those that they hold."
        found.append(Finding("Paused", "warning", "This queue is paused", text))
    # A broker that did not answer may have workers.
    if needs_consumers and facts.lacks_workers and not facts.failures:
        found.append(_unattended(facts))
    # A cloud queue has no retry delays: its senders have asked for the delay.
    if facts.depth and facts.delayed_count == facts.depth and not facts.is_cloud_queue:
        text = "Each unfinished record has failed, and is delivered again after a delay. The errors are listed below."
        found.append(Finding("Retrying", "warning", "All records are waiting for a retry", text))
    return found


def _unattended(facts: QueueFacts) -> Finding:
    records = count_text(facts.depth, "unfinished record")
    if facts.name is None or facts.name.protocol == "native":
        text = f"Start a worker of this group to process {records}."
        return Finding("No workers", "warning", "No worker is connected", text)
    title = (
        "No receiver has asked for messages in the last minute" if facts.is_cloud_queue else "No consumer is connected"
    )
    return Finding("No consumers", "warning", title, f"The queue has {records}.")


def _blocks(facts: QueueFacts) -> list[Finding]:
    blocked = facts.blocked
    text = "The record has failed, and the policy stops the partition until you retry, dead-letter or drop the record."
    found = [
        Finding(
            "Blocked", "danger", f"{one.topic}-{one.partition} is blocked at offset {one.blocked_offset}", text, one
        )
        for one in blocked[:BLOCKED_SHOWN_MAX]
    ]
    if len(blocked) > BLOCKED_SHOWN_MAX:
        title = f"{len(blocked):,} partitions are blocked in total"
        found.append(Finding("Blocked", "danger", title, "They are listed first under Partitions."))
    return found


def _stalls(facts: QueueFacts) -> list[Finding]:
    found = []
    for reason in dict.fromkeys(stall.reason for stall in facts.stalls if stall.reason != "blocked"):
        first, *others = [stall for stall in facts.stalls if stall.reason == reason]
        where = f"{first.topic}-{first.partition}"
        title = (
            f"{where} and {count_text(len(others), 'other partition')} are stalled" if others else f"{where} is stalled"
        )
        text = f"{first.message}; {first.hint}"
        found.append(Finding("Stalled", "danger" if first.is_fault else "warning", title, text))
    return found


def status(facts: QueueFacts, findings: list[Finding]) -> tuple[str, str]:
    """The label and tone of the queue's badge."""
    if findings:
        return findings[0].label, findings[0].tone
    return {"working": ("Working", "ok"), "idle": ("Caught up", "ok")}.get(facts.state, ("Unknown", ""))


def by_urgency(facts: QueueFacts) -> list[QueuePartitionFacts]:
    """The partitions, starting with those that are blocked or stalled."""
    return sorted(facts.partitions, key=lambda one: (one.blocked_offset is None, one.stall is None))


def worth_peeking(facts: QueueFacts, count_max: int) -> list[QueuePartitionFacts]:
    """The partitions that most likely hold failing records, then those with the oldest ones."""
    return sorted(
        (one for one in facts.partitions if one.depth),
        key=lambda one: (one.blocked_offset is None, -one.delayed_count, one.oldest_timestamp_ms or 0),
    )[:count_max]


def policy_summary(policy: Mapping[str, ConfigValue]) -> str:
    """What happens to a record that fails, in two sentences."""
    value = {key.removeprefix("queue."): entry.value.strip() for key, entry in policy.items()}
    limit = int(value["delivery.count.limit"])
    end = {
        "dead-letter": "becomes a dead letter",
        "route": "goes to the dead-letter exchange",
        "drop": "is dropped",
        "block": "blocks its partition until someone decides about it",
    }.get(value["end.action"], f"is handled by the action {value['end.action']}")
    if limit == 1:
        return f"A record that fails or is rejected is not retried: it {end}."
    if value.get("redelivery") == "plain":
        last = "If it is rejected" if limit == _NO_LIMIT else f"After {limit:,} failures, or if it is rejected"
        return f"A failed record is available again at once. {last}, it {end}."
    if value["retry.delays.ms"]:
        delays = [span(int(delay)) for delay in value["retry.delays.ms"].split(",")]
        when = ", then ".join(delays[:_DELAYS_SHOWN_MAX]) + (" and so on" if len(delays) > _DELAYS_SHOWN_MAX else "")
    else:
        first, longest = span(int(value["retry.backoff.ms"])), span(int(value["retry.backoff.max.ms"]))
        when = f"{first}, and the delay doubles up to {longest}"
    special = " Some errors have their own rule." if value["retry.errors"] else ""
    return (
        f"A failed record is retried after {when}. After {limit:,} failures, or if it is rejected, it {end}.{special}"
    )
