"""Group settings: how a group's queues deliver records and handle failures. The names follow Kafka's where possible.

As with topics, overrides are stored as text and validated before they enter the log. A group can have settings before
it has workers, and keeps them after the workers leave.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any, Final, Literal

from logcluster.core.metadata.config_keys import (
    DAY_MS,
    ConfigKey,
    Parser,
    boolean,
    choice,
    integer,
    parse_value,
    ratio,
    settings_cache,
)
from logcluster.model.errors import InvalidTopic
from logcluster.model.hashing import murmur2
from logcluster.model.limits import QUEUE_IN_FLIGHT_COUNT_MAX, QUEUE_POLICY_ENTRIES_MAX, TOPIC_NAME_LENGTH_MAX
from logcluster.model.names import DEAD_LETTER_TOPICS, check_topic_name, refuse_internal
from logcluster.model.queues import QueuePolicy

DELAY_MS_MAX: Final = 7 * DAY_MS
LOCK_DURATION_MS_MIN: Final = 100
DEAD_LETTER_TOPIC_KEY: Final = "queue.dead.letter.topic"
DEAD_LETTER_AUTHOR_KEY: Final = "queue.dead.letter.author"
"""Who set the dead-letter topic."""
OWNER_KEY: Final = "settings.owner"
"""The user whose share the settings take. It grants no rights."""
HIDDEN_KEYS: Final = (DEAD_LETTER_AUTHOR_KEY, OWNER_KEY)
"""These are stored with the settings, but clients can neither see nor change them."""
_GROUP_BYTES: Final = 384
_SETTING_BYTES_MIN: Final = 128

_delay: Final = integer(0, DELAY_MS_MAX)


def _delays(text: str) -> tuple[int, ...]:
    parts = text.split(",") if text.strip() else []
    if len(parts) > QUEUE_POLICY_ENTRIES_MAX:
        raise ValueError(f"has {len(parts)} delays; the maximum is {QUEUE_POLICY_ENTRIES_MAX}")
    try:
        return tuple(map(_delay, parts))
    except ValueError:
        raise ValueError(f"must be a comma-separated list of integers from 0 to {DELAY_MS_MAX}") from None


def _errors(text: str) -> tuple[tuple[str, int | Literal["reject"]], ...]:
    parts = text.split(",") if text.strip() else []
    if len(parts) > QUEUE_POLICY_ENTRIES_MAX:
        raise ValueError(f"lists {len(parts)} errors; the maximum is {QUEUE_POLICY_ENTRIES_MAX}")
    found: dict[str, int | Literal["reject"]] = {}
    for part in parts:
        name, separator, action = (piece.strip() for piece in part.partition("="))
        if not name or not separator:
            raise ValueError("must have the form ValueError=reject,TimeoutError=5000")
        if name in found:
            raise ValueError(f"lists {name} twice")
        try:
            found[name] = "reject" if action == "reject" else _delay(action)
        except ValueError:
            raise ValueError(f"must map {name} to reject or to a delay from 0 to {DELAY_MS_MAX}") from None
    return tuple(found.items())


def _dead_letter_topic(text: str) -> str:
    if text:
        try:
            check_topic_name(text)
            refuse_internal(text)
        except InvalidTopic as error:
            raise ValueError(f"cannot be used as a dead-letter topic: {error}") from error
    return text


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupConfigKey(ConfigKey):
    """One setting of a group, and the field of `QueuePolicy` that it fills."""

    field: str


GROUP_CONFIG_KEYS: Final[Mapping[str, GroupConfigKey]] = {
    key.name: key
    for key in (
        GroupConfigKey(
            name="queue.auto.offset.reset",
            field="start",
            default="earliest",
            parse=choice("earliest", "latest"),
            description="Where a new queue starts. Partitions that are added later always start at their first record.",
        ),
        GroupConfigKey(
            name="queue.dead.letter.topic",
            field="dead_letter_topic",
            default="",
            parse=Parser("string", "a topic that is not internal", _dead_letter_topic),
            description="Topic for records that could not be processed. The default is dlq. followed by the group's "
            "name.",
        ),
        GroupConfigKey(
            name="queue.delivery.count.limit",
            field="failure_count_limit",
            default="16",
            parse=integer(1, 2**31 - 1),
            description="Number of failed deliveries after which queue.end.action applies to a record.",
        ),
        GroupConfigKey(
            name="queue.delivery.time.limit.ms",
            field="time_limit_ms",
            default="0",
            parse=integer(0, DELAY_MS_MAX),
            description="How long a delivery may last, in milliseconds, however often its lock is renewed. It then "
            "fails with the error TimeLimitExceeded. 0 means no limit.",
            feature_level=5,
        ),
        GroupConfigKey(
            name="queue.end.action",
            field="end_action",
            default="dead-letter",
            parse=choice("dead-letter", "drop", "block", "route"),
            description="What happens to a record that is rejected or reaches the delivery limit. dead-letter sends "
            "it to the dead-letter topic, drop discards it, and block stops the partition at that record until an "
            "operator resolves it. route publishes it to the dead-letter exchange of an AMQP queue.",
        ),
        GroupConfigKey(
            name="queue.expired.action",
            field="expired_action",
            default="dead-letter",
            parse=choice("dead-letter", "drop", "route"),
            description="What happens to a record that expires before it is processed. See queue.end.action.",
        ),
        GroupConfigKey(
            name="queue.in.flight.max",
            field="in_flight_count_max",
            default="10000",
            parse=integer(1, QUEUE_IN_FLIGHT_COUNT_MAX),
            description="Maximum number of records per partition that workers may hold at the same time.",
        ),
        GroupConfigKey(
            name="queue.order.by.key",
            field="is_ordered",
            default="false",
            parse=boolean,
            description="Whether records with the same key are always delivered in order, also to leases and to "
            "workers that do not ask for it.",
        ),
        GroupConfigKey(
            name="queue.paused",
            field="is_paused",
            default="false",
            parse=boolean,
            description="Whether delivery is paused. Workers may still finish the records that they hold.",
        ),
        GroupConfigKey(
            name="queue.priority.max",
            field="priority_max",
            default="0",
            parse=integer(0, 255),
            description="Highest priority that the queue distinguishes. Records with a higher priority are delivered "
            "first. With 0, priorities are ignored.",
        ),
        GroupConfigKey(
            name="queue.record.lock.duration.ms",
            field="lock_duration_ms",
            default="30000",
            parse=integer(LOCK_DURATION_MS_MIN, DAY_MS),
            description="How long a worker may hold a record without renewing its lock, in milliseconds.",
        ),
        GroupConfigKey(
            name="queue.redelivery",
            field="redelivery",
            default="backoff",
            parse=choice("backoff", "plain"),
            description="How a failed record is delivered again. backoff applies the retry delays, and isolates a "
            "record whose worker was lost twice. plain makes it available at once, in its original place.",
        ),
        GroupConfigKey(
            name="queue.retry.backoff.max.ms",
            field="retry_backoff_max_ms",
            default="600000",
            parse=_delay,
            description="Upper limit of the exponential retry delay, in milliseconds.",
        ),
        GroupConfigKey(
            name="queue.retry.backoff.ms",
            field="retry_backoff_ms",
            default="1000",
            parse=_delay,
            description="Retry delay after the first failure, in milliseconds. It doubles with each further "
            "failure. Ignored if queue.retry.delays.ms is set.",
        ),
        GroupConfigKey(
            name="queue.retry.delays.ms",
            field="retry_delays_ms",
            default="",
            parse=Parser("list", f"up to {QUEUE_POLICY_ENTRIES_MAX} delays of {_delay.allowed}", _delays),
            description="Retry delays after the first failure, the second and so on, in milliseconds, such as "
            "1000,5000,60000. The last delay applies to all further failures.",
        ),
        GroupConfigKey(
            name="queue.retry.errors",
            field="errors",
            default="",
            parse=Parser("list", f"up to {QUEUE_POLICY_ENTRIES_MAX} of `NAME=reject` or `NAME=DELAY_MS`", _errors),
            description="Overrides the retry delay by error name. For example, ValueError=reject,TimeoutError=5000 "
            "rejects the record after a ValueError and retries it 5 seconds after a TimeoutError.",
        ),
        GroupConfigKey(
            name="queue.retry.jitter",
            field="retry_jitter",
            default="0.2",
            parse=ratio,
            description="A random amount of up to this fraction is added to each retry delay.",
        ),
    )
}


def queue_policy(config: Mapping[str, str]) -> QueuePolicy:
    """Parse committed overrides on top of the defaults; a key that this program does not know changes nothing.

    Raises:
        InvalidConfig: a value is not allowed.
    """
    return _parsed(tuple(sorted(config.items())))


@settings_cache(1024)
def _parsed(config: tuple[tuple[str, str], ...]) -> QueuePolicy:
    values: dict[str, Any] = {
        GROUP_CONFIG_KEYS[name].field: parse_value(GROUP_CONFIG_KEYS, "group", name, text)
        for name, text in config
        if name in GROUP_CONFIG_KEYS  # not of another version: what is committed must not stop this node
    }
    values["errors"] = dict(values.get("errors", ()))
    return QueuePolicy(**values)


def group_config_bytes(config: Mapping[str, str]) -> int:
    """Estimate the memory of a group's overrides. Short values count the same, so one can always replace another."""
    size = sum(max(len(value), _SETTING_BYTES_MIN) for key, value in config.items() if key != OWNER_KEY)
    return size and size + _GROUP_BYTES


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


def parking_topic(group: str, unusable_topic: str) -> str:
    """Where a group's dead letters go if its dead-letter topic cannot take them."""
    default = dead_letter_topic(group, QueuePolicy())
    return default if default != unusable_topic else dead_letter_topic(default, QueuePolicy())
