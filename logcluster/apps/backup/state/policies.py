"""Decides which AMQP policies a restore or a promotion changes. The cluster's other queues must not notice. Pure."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable
from dataclasses import replace
from typing import NamedTuple

from logcluster.apps.routing.entries import key_of
from logcluster.core.catalog.policies import EFFECTIVE_KEYS, PolicySet, has_former_exchange, with_policy
from logcluster.core.catalog.validation import ALTERNATE_EXCHANGE, INT64_MAX
from logcluster.model.routing.entries import AppliedPolicy, Definitions, Exchange, NamedQueue, Policy, QueueOptions
from logcluster.model.routing.holding import holding_queues


class Risk(NamedTuple):
    """A restored entry that could lose messages, because a policy key has another value than in the source."""

    entry: Exchange | NamedQueue
    key: str
    overrides: list[Policy]
    """These match only the entry, and give it the source's settings."""


class PolicyPlan(NamedTuple):
    """The changes to make, and what differs from the source afterwards."""

    stored: list[Policy]
    deleted: list[Policy]
    skipped: list[Policy]
    changed_queues: list[NamedQueue]
    """The restored queues that get other settings than they had."""
    risks: list[Risk]

    @property
    def overrides(self) -> list[Policy]:
        return [policy for risk in self.risks for policy in risk.overrides]


def plan_policies(
    restored: Definitions, present: Definitions, *, replaces: bool, message_count: int = INT64_MAX
) -> PolicyPlan:
    """Add the policies that match no other durable queue.

    Args:
        replaces: The cluster's policies are outdated. Those that match no other queue are replaced, or deleted if they
            match a restored entry.
        message_count: At most this many restored messages can end up in one queue.
    """
    own = set(map(key_of, restored.queues))
    others = [queue for queue in present.queues if queue.owner is None and key_of(queue) not in own]
    result, wanted = ({key_of(one): one for one in some.policies} for some in (present, restored))
    plan = PolicyPlan([], [], [], [], [])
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
    _compare(plan, restored, present, list(result.values()), message_count)
    return plan


def _compare(
    plan: PolicyPlan, restored: Definitions, present: Definitions, policies: list[Policy], message_count: int
) -> None:
    """Note how the restored entries differ from the source's under these policies."""
    by_host: dict[str, PolicySet] = {}
    for policy in policies:
        by_host.setdefault(policy.virtual_host, PolicySet()).add(policy)
    priority = min(INT64_MAX, 1 + max((policy.priority for policy in policies), default=0))
    existing = set(map(key_of, present.exchanges))
    entries: list[Exchange | NamedQueue] = [*restored.queues]
    if holding_queues(restored) or any(one.options.dead_letter_exchange for one in restored.queues):
        entries += restored.exchanges  # only dead letters and delayed messages are still to be routed
    for entry in entries:
        applied = by_host[entry.virtual_host].applied_to(entry) if entry.virtual_host in by_host else None
        if applied == entry.policy:
            continue
        key = None
        if isinstance(entry, Exchange):
            alternate = replace(entry, policy=applied).alternate
            # An existing exchange keeps its own alternate, and the check of the routes covers that.
            if entry.alternate not in (None, alternate) and (alternate is None or key_of(entry) not in existing):
                key = ALTERNATE_EXCHANGE
        elif (options := with_policy(entry, applied).options) != with_policy(entry, entry.policy).options:
            plan.changed_queues.append(entry)
            key = _harmful_key(entry, options, message_count)
        if key and message_count:
            overrides = [_own_policy(entry, "restored", priority)]
            if applied and applied.operator_name:
                overrides.append(replace(overrides[0], definition={}, is_operator=True))
            plan.risks.append(Risk(entry, key, overrides))


def _harmful_key(queue: NamedQueue, new: QueueOptions, message_count: int) -> str | None:
    """Return a key by which other options could end or misdirect messages that the queue would have kept."""
    old = queue.options
    limits = {
        "message-ttl": (old.message_ttl_ms, new.message_ttl_ms),
        "expires": (old.expires_ms, new.expires_ms),
        "delivery-limit": (old.delivery_limit, new.delivery_limit),
    }
    if new.overflow == "drop-head":
        length_max = new.length_max if (new.length_max or 0) < message_count else None
        if old.overflow != "drop-head" and (length_max, new.size_bytes_max) != (None, None):
            return "overflow"
        limits["max-length"] = old.length_max, length_max
        limits["max-length-bytes"] = old.size_bytes_max, new.size_bytes_max
    for key, (before, after) in limits.items():
        if after is not None and (before is None or after < before):
            return key
    if old.dead_letter_exchange is None or (new.dead_letter_exchange is None and has_former_exchange(queue)):
        return None
    if new.dead_letter_exchange != old.dead_letter_exchange:
        return "dead-letter-exchange"
    return "dead-letter-routing-key" if new.dead_letter_routing_key != old.dead_letter_routing_key else None


def former_policy(queue: NamedQueue) -> Policy:
    """Return a policy whose deletion leaves a queue with its former dead-letter exchange, as in the source."""
    policy, options = _own_policy(queue, "restoring", INT64_MAX), queue.options
    definition = {
        **policy.definition,
        "dead-letter-exchange": options.dead_letter_exchange,
        "dead-letter-routing-key": options.dead_letter_routing_key,
    }
    return replace(policy, definition={key: value for key, value in definition.items() if value is not None})


def _own_policy(entry: Exchange | NamedQueue, prefix: str, priority: int) -> Policy:
    """Return a policy for this entry alone, with the effect of its policies in the source."""
    digest = hashlib.sha256(f"{key_of(entry).kind} {entry.name}".encode()).hexdigest()[:8]
    definition = (entry.policy or AppliedPolicy()).definition
    return Policy(
        virtual_host=entry.virtual_host,
        name=f"{prefix}-{entry.name[:50]}-{digest}",
        pattern=f"^{re.escape(entry.name)}$",
        apply_to="exchanges" if isinstance(entry, Exchange) else "queues",
        priority=priority,
        definition={key: value for key, value in definition.items() if key in EFFECTIVE_KEYS},
    )


def _matches(policy: Policy | None, entries: Iterable[Exchange | NamedQueue]) -> bool:
    if policy is None:
        return False
    alone = PolicySet([policy])
    return any(entry.virtual_host == policy.virtual_host and alone.applied_to(entry) for entry in entries)
