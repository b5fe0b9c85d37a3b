"""Decides which AMQP policies a restore or a promotion changes. The cluster's other queues must not notice. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from logcluster.apps.routing.entries import key_of
from logcluster.core.catalog.policies import PolicySet, with_policy
from logcluster.model.routing.entries import Definitions, Exchange, NamedQueue, Policy


class PolicyPlan(NamedTuple):
    """The changes to make, and what differs from the source afterwards."""

    stored: list[Policy]
    deleted: list[Policy]
    skipped: list[Policy]
    changed_queues: list[NamedQueue]
    """The restored queues that get other settings than they had."""


def plan_policies(restored: Definitions, present: Definitions, *, replaces: bool) -> PolicyPlan:
    """Add the policies that match no other durable queue.

    Args:
        replaces: The cluster's policies are outdated. Those that match no other queue are replaced, or deleted if they
            match a restored entry.
    """
    own = set(map(key_of, restored.queues))
    others = [queue for queue in present.queues if queue.owner is None and key_of(queue) not in own]
    result, wanted = ({key_of(one): one for one in some.policies} for some in (present, restored))
    plan = PolicyPlan([], [], [], [])
    for key in result | wanted:
        old, new = result.get(key), wanted.get(key)
        if old == new:
            continue
        if (old and not replaces) or _matches(old, others) or _matches(new, others):
            plan.skipped.extend(filter(None, [new]))
        elif new is not None:
            result[key] = new
            plan.stored.append(new)
        elif _matches(old, [*restored.queues, *restored.exchanges]):
            plan.deleted.append(result.pop(key))
    by_host: dict[str, PolicySet] = {}
    for policy in result.values():
        by_host.setdefault(policy.virtual_host, PolicySet()).add(policy)
    for queue in restored.queues:
        applied = by_host[queue.virtual_host].applied_to(queue) if queue.virtual_host in by_host else None
        if applied != queue.policy and with_policy(queue, applied).options != with_policy(queue, queue.policy).options:
            plan.changed_queues.append(queue)
    return plan


def _matches(policy: Policy | None, entries: Iterable[Exchange | NamedQueue]) -> bool:
    if policy is None:
        return False
    alone = PolicySet([policy])
    return any(entry.virtual_host == policy.virtual_host and alone.applied_to(entry) for entry in entries)
