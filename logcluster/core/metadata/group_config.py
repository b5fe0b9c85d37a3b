"""Settings of groups: how their queues deliver, and what becomes of records that fail; Kafka's names where it has them.

As with topics, overrides are stored as text and checked before they enter the log. A group has settings before it has
workers, and keeps them when those are gone.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Any, Final, Literal

from logcluster.core.metadata.config_keys import (
    DAY_MS,
    INT64_MAX,
    ConfigKey,
    boolean,
    choice,
    integer,
    parse_value,
    ratio,
)
from logcluster.model.errors import InvalidTopic
from logcluster.model.hashing import murmur2
from logcluster.model.limits import QUEUE_IN_FLIGHT_COUNT_MAX, QUEUE_POLICY_ENTRIES_MAX, TOPIC_NAME_LENGTH_MAX
from logcluster.model.names import DEAD_LETTER_TOPICS, check_topic_name, refuse_internal
from logcluster.model.queues import QueuePolicy

DELAY_MS_MAX: Final = 7 * DAY_MS
LOCK_DURATION_MS_MIN: Final = 100
GROUP_CONFIG_LEVEL: Final = 2
"""The cluster's feature level from which on groups have settings."""

_delay: Final = integer(0, DELAY_MS_MAX)


def _delays(text: str) -> tuple[int, ...]:
    parts = text.split(",") if text.strip() else []
    if len(parts) > QUEUE_POLICY_ENTRIES_MAX:
        raise ValueError(f"has {len(parts)} delays, at most {QUEUE_POLICY_ENTRIES_MAX} are allowed")
    try:
        return tuple(map(_delay, parts))
    except ValueError:
        raise ValueError(f"must be whole numbers from 0 to {DELAY_MS_MAX} with commas in between") from None


def _errors(text: str) -> tuple[tuple[str, int | Literal["reject"]], ...]:
    parts = text.split(",") if text.strip() else []
    if len(parts) > QUEUE_POLICY_ENTRIES_MAX:
        raise ValueError(f"names {len(parts)} errors, at most {QUEUE_POLICY_ENTRIES_MAX} are allowed")
    found: dict[str, int | Literal["reject"]] = {}
    for part in parts:
        name, separator, action = (piece.strip() for piece in part.partition("="))
        if not name or not separator:
            raise ValueError("must be like ValueError=reject,TimeoutError=5000")
        if name in found:
            raise ValueError(f"names {name} twice")
        try:
            found[name] = "reject" if action == "reject" else _delay(action)
        except ValueError:
            raise ValueError(f"must say reject or a delay from 0 to {DELAY_MS_MAX} for {name}") from None
    return tuple(found.items())


def _dead_letter_topic(text: str) -> str:
    if text:
        try:
            check_topic_name(text)
            refuse_internal(text)
        except InvalidTopic as error:
            raise ValueError(f"cannot have the dead letters: {error}") from error
    return text


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupConfigKey(ConfigKey):
    """One setting of a group, and the field of `QueuePolicy` that it fills."""

    field: str
    feature_level: int = GROUP_CONFIG_LEVEL


GROUP_CONFIG_KEYS: Final[Mapping[str, GroupConfigKey]] = {
    key.name: key
    for key in (
        GroupConfigKey(
            name="queue.auto.offset.reset",
            field="start",
            default="earliest",
            parse=choice("earliest", "latest"),
            description="Where a new queue begins; partitions that are added later begin at their first record.",
        ),
        GroupConfigKey(
            name="queue.dead.letter.topic",
            field="dead_letter_topic",
            default="",
            parse=_dead_letter_topic,
            description="Where records go that could not be processed; by default dlq. and the group's name.",
        ),
        GroupConfigKey(
            name="queue.delivery.count.limit",
            field="failure_count_limit",
            default="16",
            parse=integer(1, 2**31 - 1),
            description="A record that failed so often ends as queue.end.action says.",
        ),
        GroupConfigKey(
            name="queue.end.action",
            field="end_action",
            default="dead-letter",
            parse=choice("dead-letter", "drop", "block"),
            description="What becomes of records that failed too often or were rejected: a dead letter, nothing, or "
            "block: the partition stops there until an operator decides.",
        ),
        GroupConfigKey(
            name="queue.expired.action",
            field="expired_action",
            default="dead-letter",
            parse=choice("dead-letter", "drop"),
            description="What becomes of records that nobody has processed in their time.",
        ),
        GroupConfigKey(
            name="queue.idle.expired.max",
            field="idle_expired_count_max",
            default="10000",
            parse=integer(0, INT64_MAX),
            description="While a queue has no workers or is paused, at most this many records of a partition expire "
            "into the dead letters; further ones are dropped.",
            feature_level=3,
        ),
        GroupConfigKey(
            name="queue.in.flight.max",
            field="in_flight_count_max",
            default="10000",
            parse=integer(1, QUEUE_IN_FLIGHT_COUNT_MAX),
            description="So many records of a partition may be with workers at once.",
        ),
        GroupConfigKey(
            name="queue.paused",
            field="is_paused",
            default="false",
            parse=boolean,
            description="Hand nothing out; what workers have already, they may finish.",
        ),
        GroupConfigKey(
            name="queue.record.lock.duration.ms",
            field="lock_duration_ms",
            default="30000",
            parse=integer(LOCK_DURATION_MS_MIN, DAY_MS),
            description="A worker has a record for so long unless it renews the lock, in milliseconds.",
        ),
        GroupConfigKey(
            name="queue.retry.backoff.max.ms",
            field="retry_backoff_max_ms",
            default="600000",
            parse=_delay,
            description="The longest of the delays that double, in milliseconds.",
        ),
        GroupConfigKey(
            name="queue.retry.backoff.ms",
            field="retry_backoff_ms",
            default="1000",
            parse=_delay,
            description="A record waits so long after its first failure, and twice as long after each further one, "
            "in milliseconds; not with queue.retry.delays.ms.",
        ),
        GroupConfigKey(
            name="queue.retry.delays.ms",
            field="retry_delays_ms",
            default="",
            parse=_delays,
            description="How long a record waits after its first failure, the second and so on, in milliseconds with "
            "commas in between; the last one stays.",
        ),
        GroupConfigKey(
            name="queue.retry.errors",
            field="errors",
            default="",
            parse=_errors,
            description="What errors do by their name, in place of the usual delay: with "
            "ValueError=reject,TimeoutError=5000 one rejects a record at once, the other lets it wait 5 s.",
        ),
        GroupConfigKey(
            name="queue.retry.jitter",
            field="retry_jitter",
            default="0.2",
            parse=ratio,
            description="Up to this part of a delay, from 0 to 1, is added to it by chance.",
        ),
    )
}


def queue_policy(config: Mapping[str, str]) -> QueuePolicy:
    """Parse committed overrides on top of the defaults; a key that this program does not know changes nothing.

    Raises:
        InvalidConfig: a value is not allowed.
    """
    return _parsed(tuple(sorted(config.items())))


@lru_cache(maxsize=1024)
def _parsed(config: tuple[tuple[str, str], ...]) -> QueuePolicy:
    values: dict[str, Any] = {
        GROUP_CONFIG_KEYS[name].field: parse_value(GROUP_CONFIG_KEYS, "group", name, text)
        for name, text in config
        if name in GROUP_CONFIG_KEYS  # not of another version: what is committed must not stop this node
    }
    values["errors"] = dict(values.get("errors", ()))
    return QueuePolicy(**values)


def keys_of(group: str) -> dict[str, ConfigKey]:
    """The settings with the defaults that they have for this group."""
    topic = GROUP_CONFIG_KEYS["queue.dead.letter.topic"]
    return {**GROUP_CONFIG_KEYS, topic.name: replace(topic, default=dead_letter_topic(group, QueuePolicy()))}


def dead_letter_topic(group: str, policy: QueuePolicy) -> str:
    """Where a group's dead letters go: the topic that is set, or `dlq.GROUP`, as far as a topic can be called so."""
    if policy.dead_letter_topic:
        return policy.dead_letter_topic
    name = DEAD_LETTER_TOPICS + group
    try:
        check_topic_name(name)
    except InvalidTopic:
        # Groups may have any printable characters; the hash keeps those apart that differ only in what is replaced.
        ending = f"-{murmur2(group.encode()):08x}"
        return re.sub(r"[^a-zA-Z0-9._-]", "_", name)[: TOPIC_NAME_LENGTH_MAX - len(ending)] + ending
    return name
