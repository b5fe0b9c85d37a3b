"""The retry policy for a failed record: how long it waits, or how it ends."""

from __future__ import annotations

from collections.abc import Callable
from typing import Literal

from logcluster.model.backoff import doubled_ms
from logcluster.model.queues import EndReason, QueuePolicy

EndAction = Literal["dead-letter", "drop", "block", "route"]


def delay_after_failure(
    policy: QueuePolicy, failure_count: int, error: str, random: Callable[[], float]
) -> int | EndReason:
    """In milliseconds after this failure, the `failure_count`-th; or why the record ends.

    Args:
        error: a name that the policy may have a rule for.
    """
    rule = policy.errors.get(error) if error else None
    if rule == "reject":
        return "rejected"
    if failure_count >= policy.failure_count_limit:
        return "failed"
    if rule is not None:
        return rule
    if policy.redelivery == "plain":
        return 0
    if policy.retry_delays_ms:
        return policy.retry_delays_ms[min(failure_count, len(policy.retry_delays_ms)) - 1]
    delay_ms = doubled_ms(policy.retry_backoff_ms, policy.retry_backoff_max_ms, times=failure_count - 1)
    return delay_ms + int(delay_ms * policy.retry_jitter * random())


def action_after(policy: QueuePolicy, reason: EndReason) -> EndAction:
    """What the policy does with a record that has ended so. What an operator gives up goes to the dead letters."""
    # Blocking makes no room, so it cannot be the answer to an overflow.
    if reason == "operator" or (reason == "overflow" and policy.end_action == "block"):
        return "dead-letter"
    return policy.expired_action if reason == "expired" else policy.end_action
