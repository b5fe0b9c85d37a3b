"""Decides whether a worker may lease more records than it can start at once.

If it crashes, each waiting record counts as lost. Waiting records also go ahead of more urgent ones that arrive later.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from logcluster.core.queues.backlog import LOST_ALONE_COUNT
from logcluster.core.queues.delivery_states import DeliveryHistory
from logcluster.model.queues import QueuePolicy


def allows_prefetch(policy: QueuePolicy) -> bool:
    """Whether new records may wait in a worker. They must outlive the losses that it takes to isolate a culprit."""
    return not policy.priority_max and policy.failure_count_limit > LOST_ALONE_COUNT


def may_wait(policy: QueuePolicy, kept: Mapping[int, DeliveryHistory], offsets: Iterable[int]) -> bool:
    """Whether none of these records may have crashed a worker, or is close to its last attempt."""
    failure_count_max = policy.failure_count_limit - LOST_ALONE_COUNT
    histories = filter(None, map(kept.get, offsets))
    return allows_prefetch(policy) and not any(
        one.lost_count or one.failure_count >= failure_count_max for one in histories
    )
