"""Validates policies, chooses those of an entry, and combines them with its arguments as RabbitMQ does."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import Final, get_args

from logcluster.core.catalog.equivalence import queue_type_of
from logcluster.core.catalog.patterns import Pattern, Subject, parse_pattern
from logcluster.core.catalog.validation import (
    ALTERNATE_EXCHANGE,
    DURATION_MS_MAX,
    INT64_MAX,
    check_name,
    describe_name,
    options_of,
)
from logcluster.model.errors import PreconditionFailed
from logcluster.model.routing.entries import (
    AppliedPolicy,
    Exchange,
    FieldValue,
    NamedQueue,
    Overflow,
    Policy,
    PolicyTarget,
    Table,
)
from logcluster.model.routing.table_json import table_to_json

POLICY_CHANGES_MAX: Final = 100
"""In one request, which is stored atomically."""
DEFINITION_SIZE_BYTES_MAX: Final = 2_048
HOST_STEPS_MAX: Final = 100_000
"""Bounds the work of matching one name against all patterns of a virtual host."""
DEFAULT_QUEUE_TYPE: Final = "default-queue-type"
"""The name and the only key of the policy that applies to a virtual host."""

_LIMITS: Final = {
    "message-ttl": (0, DURATION_MS_MAX),
    "expires": (1, DURATION_MS_MAX),
    "max-length": (0, INT64_MAX),
    "max-length-bytes": (0, INT64_MAX),
    "delivery-limit": (-INT64_MAX, INT64_MAX),
    "consumer-timeout": (0, INT64_MAX),
}
_NAMES: Final = ("dead-letter-exchange", "dead-letter-routing-key", ALTERNATE_EXCHANGE)
_CHOICES: Final = {"overflow": get_args(Overflow), "dead-letter-strategy": ("at-most-once", "at-least-once")}
_QUEUE_KEYS: Final = (*_LIMITS, "dead-letter-exchange", "dead-letter-routing-key", "overflow")
_STREAM_KEYS: Final = frozenset({"max-age", "stream-max-segment-size-bytes", "initial-cluster-size"})
_QUORUM_KEYS: Final = frozenset(
    {"delivery-limit", "dead-letter-strategy", "max-in-memory-length", "max-in-memory-bytes", "target-group-size"}
)
_CLASSIC_KEYS: Final = frozenset(
    {"ha-mode", "ha-params", "ha-sync-mode", "ha-promote-on-shutdown", "ha-promote-on-failure"}
    | {"queue-mode", "queue-master-locator"}
)
FOREIGN_KEYS: Final = {"classic": _STREAM_KEYS | _QUORUM_KEYS, "quorum": _STREAM_KEYS | _CLASSIC_KEYS}
"""A policy with one of these keys does not match a queue of this type at all."""
EFFECTIVE_KEYS: Final = frozenset({*_QUEUE_KEYS, ALTERNATE_EXCHANGE})
KNOWN_KEYS: Final = EFFECTIVE_KEYS.union(
    *FOREIGN_KEYS.values(), {"ha-sync-batch-size", "queue-version", "queue-leader-locator", "stream-filter-size-bytes"}
)
"""The additional keys tune RabbitMQ's storage and replication, which applications do not observe."""


def default_type_policy(virtual_host: str, queue_type: str) -> Policy:
    """Return the policy that gives a type to the queues that clients declare without one."""
    return Policy(
        virtual_host=virtual_host,
        name=DEFAULT_QUEUE_TYPE,
        pattern="",
        apply_to="virtual_host",
        definition={DEFAULT_QUEUE_TYPE: queue_type},
    )


def with_default_type(queue: NamedQueue, queue_type: FieldValue) -> NamedQueue:
    """Give a declaration without a type the default one, if its flags allow a quorum queue."""
    is_lasting = queue.is_durable and not queue.is_auto_delete and queue.owner is None
    if queue_type != "quorum" or not is_lasting or "x-queue-type" in queue.arguments:
        return queue
    return replace(queue, arguments={**queue.arguments, "x-queue-type": "quorum"})


def check_policy(policy: Policy) -> None:
    """Raises `PreconditionFailed` if the policy is invalid."""
    check_name("virtual host name", policy.virtual_host)
    check_name("policy name", policy.name)
    if (problem := _problem_of(policy)) is not None:
        raise PreconditionFailed(
            f"invalid {describe_name('policy', policy.virtual_host, policy.name)}: {problem}",
            hint="correct the policy, and try again",
        )


def _problem_of(policy: Policy) -> str | None:
    if policy.apply_to not in get_args(PolicyTarget):
        return f"apply-to must be one of {', '.join(get_args(PolicyTarget))}"
    if policy.apply_to == "virtual_host":
        is_valid = any(policy == default_type_policy(policy.virtual_host, kind) for kind in FOREIGN_KEYS)
        rule = f"it must be named {DEFAULT_QUEUE_TYPE}, have an empty pattern, and set that key to classic or quorum"
        return None if is_valid else rule
    if abs(policy.priority) > INT64_MAX:
        return "the priority must fit into 64 bits"
    try:
        parse_pattern(policy.pattern)
    except ValueError as error:
        return f"the pattern cannot be used: {error}"
    if len(table_to_json(policy.definition)) > DEFINITION_SIZE_BYTES_MAX:
        return f"the definition has more than {DEFINITION_SIZE_BYTES_MAX} bytes as JSON"
    problems = (_key_problem(key, value, policy) for key, value in policy.definition.items())
    return next(filter(None, problems), None)


def _key_problem(key: str, value: FieldValue, policy: Policy) -> str | None:
    if key not in KNOWN_KEYS:
        return f"the key {key!r} is not supported; use {', '.join(sorted(EFFECTIVE_KEYS))}"
    if key in _LIMITS:
        least, most = _LIMITS[key]
        if not isinstance(value, int) or isinstance(value, bool) or not least <= value <= most:
            return f"{key} must be an integer from {least} to {most}, not {value!r}"
    elif key in _NAMES:
        if policy.is_operator:
            return f"an operator policy cannot set {key}"
        if not isinstance(value, str):
            return f"{key} must be a string, not {value!r}"
        check_name(f"value of {key}", value, may_be_empty=True)
    elif key in _CHOICES and value not in _CHOICES[key]:
        return f"{key} must be {' or '.join(_CHOICES[key])}, not {value!r}"
    elif any(isinstance(item, dict | list) for item in (value if isinstance(value, list) else [value])):
        return f"the value of {key} must not be nested"
    return None


def precedence_of(policy: Policy) -> tuple[int, str]:
    """Of the policies that match an entry, the one with the greatest value applies."""
    return policy.priority, policy.name


class PolicySet:
    """The valid policies of one virtual host.

    Attributes:
        steps: bounds the work of `applied_to`.
    """

    def __init__(self, policies: Iterable[Policy] = ()) -> None:
        self._policies: dict[tuple[bool, str], tuple[Policy, Pattern]] = {}
        self.steps = 0
        for policy in policies:
            self.add(policy)

    def __len__(self) -> int:
        return len(self._policies)

    def add(self, policy: Policy) -> None:
        pattern = parse_pattern(policy.pattern)
        self._policies[policy.is_operator, policy.name] = policy, pattern
        self.steps += steps_of(policy)

    def remove(self, policy: Policy) -> None:
        del self._policies[policy.is_operator, policy.name]
        self.steps -= steps_of(policy)

    def applied_to(self, entry: Exchange | NamedQueue) -> AppliedPolicy | None:
        """Return the combination of the entry's policy and operator policy, if it has either."""
        subject, kind = Subject(entry.name), "" if isinstance(entry, Exchange) else queue_type_of(entry)
        targets = ("all", "queues", f"{kind}_queues") if kind else ("all", "exchanges")
        matching = [
            policy
            for policy, pattern in self._policies.values()
            if policy.apply_to in targets
            and (FOREIGN_KEYS[kind].isdisjoint(policy.definition) if kind else not policy.is_operator)
            and subject.contains(pattern)
        ]
        if not matching:
            return None
        best = {policy.is_operator: policy for policy in sorted(matching, key=precedence_of)}
        ordinary, operator = best.get(False), best.get(True)
        definition = dict(ordinary.definition) if ordinary else {}
        for key, value in operator.definition.items() if operator else ():
            definition[key] = _stricter(value, definition.get(key)) if key in _LIMITS else value
        return AppliedPolicy(
            name=ordinary.name if ordinary else "",
            operator_name=operator.name if operator else "",
            definition=definition,
        )


def policies_in_effect(policies: Iterable[Policy], entries: Iterable[Exchange | NamedQueue]) -> tuple[Policy, ...]:
    """Return the policies that apply to one of these stored entries, or to its virtual host."""
    used: set[tuple[str, bool, str]] = set()
    for entry in entries:
        host, applied = entry.virtual_host, entry.policy or AppliedPolicy()
        used |= {(host, False, applied.name), (host, True, applied.operator_name), (host, False, DEFAULT_QUEUE_TYPE)}
    return tuple(policy for policy in policies if (policy.virtual_host, policy.is_operator, policy.name) in used)


def steps_of(policy: Policy) -> int:
    """Return a policy's part of `HOST_STEPS_MAX`."""
    return 10 + parse_pattern(policy.pattern).steps


def _stricter(one: FieldValue, other: FieldValue) -> FieldValue:
    """A negative limit means none."""
    return min((limit for limit in (one, other) if isinstance(limit, int) and limit >= 0), default=one)


def effective_arguments(entry: Exchange | NamedQueue, policy: AppliedPolicy | None) -> Table:
    """Return the arguments that would have the same effect as the entry's own together with a policy."""
    if policy is None:
        return entry.arguments
    merged = dict(entry.arguments)
    for key, value in policy.definition.items():
        if isinstance(entry, Exchange):
            if key == ALTERNATE_EXCHANGE:
                merged.setdefault(key, value)
        elif key in _LIMITS:
            if isinstance(value, int) and value >= 0:
                merged[f"x-{key}"] = _stricter(value, merged.get(f"x-{key}"))
        elif key == "overflow" and queue_type_of(entry) == "quorum":
            merged["x-overflow"] = value
        elif key in _QUEUE_KEYS:
            merged.setdefault(f"x-{key}", value)
    if "x-dead-letter-exchange" not in merged and "x-dead-letter-routing-key" not in entry.arguments:
        merged.pop("x-dead-letter-routing-key", None)
    return merged


def with_policy(queue: NamedQueue, policy: AppliedPolicy | None) -> NamedQueue:
    """Return a valid queue with the options that it has under a policy."""
    return replace(queue, policy=policy, options=options_of(queue, effective_arguments(queue, policy)))


def has_former_exchange(queue: NamedQueue) -> bool:
    """Whether a queue still has the dead-letter exchange of a policy that no longer applies."""
    return queue.options.dead_letter_exchange is not None and "x-dead-letter-exchange" not in effective_arguments(
        queue, queue.policy
    )
