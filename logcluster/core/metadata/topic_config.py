"""Topic settings: names, ranges, defaults and meaning; Kafka's names where Kafka has them.

What is stored in the metadata log are overrides as text; `TopicConfig` is their parsed form. A value that
does not parse never enters the log, because the controller validates before it proposes.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Final, Literal, NamedTuple

from logcluster.core.metadata.config_keys import (
    DAY_MS,
    HOUR_MS,
    INT64_MAX,
    ConfigKey,
    ConfigValue,
    boolean,
    check_overrides,
    choice,
    integer,
    parse_value,
    ratio,
)
from logcluster.model.errors import InvalidConfig
from logcluster.model.internal_topics import is_internal
from logcluster.model.limits import (
    BATCH_SIZE_BYTES_MAX,
    MESSAGE_SIZE_BYTES_DEFAULT,
    REPLICATION_FACTOR_MAX,
    SEGMENT_SIZE_BYTES_DEFAULT,
    SEGMENT_SIZE_BYTES_MIN,
)


def _cleanup_policy(text: str) -> str:
    policies = sorted({part.strip() for part in text.split(",")})
    if not set(policies) <= {"compact", "delete"}:
        raise ValueError("must be delete, compact, or compact,delete")
    return ",".join(policies)


CONFIG_KEYS: Final[Mapping[str, ConfigKey]] = {
    key.name: key
    for key in (
        ConfigKey(
            name="cleanup.policy",
            default="delete",
            parse=_cleanup_policy,
            description="What happens to old records: delete removes them by time and size, compact those with a newer "
            "record of their key; compact,delete does both.",
            feature_level=2,
            older_values=frozenset({"delete"}),
        ),
        ConfigKey(
            name="compression.type",
            default="producer",
            parse=choice("producer", "none", "gzip", "snappy", "lz4", "zstd"),
            description="Codec for batches the broker packs itself from typed records; "
            "a producer's own batches are kept as they are.",
        ),
        ConfigKey(
            name="delete.retention.ms",
            default=str(DAY_MS),
            parse=integer(0, INT64_MAX),
            description="How long compaction keeps a record without a value after what it deletes is gone, in "
            "milliseconds: readers from the start have so much time.",
            feature_level=2,
        ),
        ConfigKey(
            name="flush.mode",
            default="sync",
            parse=choice("sync", "async"),
            description="sync: a replica counts what fdatasync put on disk; async: its page cache.",
        ),
        ConfigKey(
            name="max.compaction.lag.ms",
            default=str(INT64_MAX),
            parse=integer(1, INT64_MAX),
            description="Records older than this are compacted however little there is to gain, in milliseconds.",
            feature_level=2,
        ),
        ConfigKey(
            name="max.message.bytes",
            default=str(MESSAGE_SIZE_BYTES_DEFAULT),
            parse=integer(0, BATCH_SIZE_BYTES_MAX),
            description="Largest record batch accepted, header included, in bytes.",
        ),
        ConfigKey(
            name="message.timestamp.after.max.ms",
            default=str(INT64_MAX),
            parse=integer(0, INT64_MAX),
            description="Records stamped further ahead of the leader's clock are refused, in milliseconds; "
            "not with LogAppendTime.",
            feature_level=2,
        ),
        ConfigKey(
            name="message.timestamp.before.max.ms",
            default=str(INT64_MAX),
            parse=integer(0, INT64_MAX),
            description="Records stamped further behind the leader's clock are refused, in milliseconds; "
            "not with LogAppendTime.",
            feature_level=2,
        ),
        ConfigKey(
            name="message.timestamp.type",
            default="CreateTime",
            parse=choice("CreateTime", "LogAppendTime"),
            description="Whose clock stamps records: the producer's or the leader's.",
        ),
        ConfigKey(
            name="min.cleanable.dirty.ratio",
            default="0.5",
            parse=ratio,
            description="A partition is compacted when so much of it, from 0 to 1, came since the last time.",
            feature_level=2,
        ),
        ConfigKey(
            name="min.compaction.lag.ms",
            default="0",
            parse=integer(0, INT64_MAX),
            description="Younger records are not compacted, in milliseconds.",
            feature_level=2,
        ),
        ConfigKey(
            name="min.insync.replicas",
            default="2",
            parse=integer(1, REPLICATION_FACTOR_MAX),
            description="Writes with acks=all need this many in-sync replicas (at most the replication factor).",
        ),
        ConfigKey(
            name="retention.bytes",
            default="-1",
            parse=integer(-1, INT64_MAX),
            description="Oldest segments of a partition are deleted beyond this size in bytes; -1: no limit.",
        ),
        ConfigKey(
            name="retention.ms",
            default=str(7 * DAY_MS),
            parse=integer(-1, INT64_MAX),
            description="Segments older than this are deleted, in milliseconds; -1: never.",
        ),
        ConfigKey(
            name="segment.bytes",
            default=str(SEGMENT_SIZE_BYTES_DEFAULT),
            parse=integer(SEGMENT_SIZE_BYTES_MIN, 2**31 - 1),
            description="A log segment is closed before it grows beyond this size in bytes.",
        ),
        ConfigKey(
            name="segment.ms",
            default=str(7 * DAY_MS),
            parse=integer(1, INT64_MAX),
            description="A log segment is closed when its first record is older than this, in milliseconds.",
        ),
        ConfigKey(
            name="unclean.leader.election.enable",
            default="false",
            parse=boolean,
            description="May a replica that lacks acknowledged records lead when no other is left? Loses data.",
        ),
    )
}


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicConfig:
    """Settings of one topic, parsed. Fields correspond to `CONFIG_KEYS`; None stands for "no limit"."""

    cleanup_policy: str
    compression_type: str
    delete_retention_ms: int
    flush_mode: Literal["sync", "async"]
    max_compaction_lag_ms: int
    max_message_bytes: int
    message_timestamp_after_max_ms: int
    message_timestamp_before_max_ms: int
    message_timestamp_type: Literal["CreateTime", "LogAppendTime"]
    min_cleanable_dirty_ratio: float
    min_compaction_lag_ms: int
    min_insync_replicas: int
    retention_bytes: int | None
    retention_ms: int | None
    segment_bytes: int
    segment_ms: int
    unclean_leader_election_enable: bool

    @property
    def is_compacted(self) -> bool:
        """Whether records go that have a newer one of their key."""
        return "compact" in self.cleanup_policy

    @property
    def is_deleted(self) -> bool:
        """Whether records go by time and size."""
        return "delete" in self.cleanup_policy

    @classmethod
    def from_overrides(cls, overrides: Mapping[str, str]) -> TopicConfig:
        """Parse committed overrides on top of the defaults; a key that this program does not know changes nothing.

        Raises:
            InvalidConfig: a value is not allowed.
        """
        return _parsed(tuple(sorted(overrides.items())))

    @classmethod
    def of_topic(cls, name: str, overrides: Mapping[str, str]) -> TopicConfig:
        """As `from_overrides`; on an internal topic, values that endanger its state are replaced by safe ones.

        Release 0.2.0 accepted such values, so they can still be in the metadata.
        """
        if not is_internal(name):
            return cls.from_overrides(overrides)
        safe = safe_internal_settings(overrides)
        safe.pop("cleanup.policy", None)  # depends on the feature level; harmless without retention
        return cls.from_overrides({**overrides, **safe})


@lru_cache(maxsize=1024)
def _parsed(overrides: tuple[tuple[str, str], ...]) -> TopicConfig:
    values: dict[str, ConfigValue | None] = {
        name.replace(".", "_"): key.parse(key.default) for name, key in CONFIG_KEYS.items()
    }
    for name, text in overrides:
        if name not in CONFIG_KEYS:
            continue  # of another version: what is committed must not stop this node
        values[name.replace(".", "_")] = parse_value(CONFIG_KEYS, "topic", name, text)
    for name in ("retention_bytes", "retention_ms"):
        if values[name] == -1:
            values[name] = None
    return TopicConfig(**values)  # type: ignore[arg-type]  # names and types follow CONFIG_KEYS; checked by a test


def validate_overrides(overrides: Mapping[str, str], *, feature_level: int) -> None:
    """As `check_overrides`, of a topic."""
    check_overrides(CONFIG_KEYS, "topic", overrides, feature_level=feature_level)


def settings_of_internal_topics(feature_level: int) -> dict[str, str]:
    """The overrides that the cluster's own topics need: their state is the newest value of every key."""
    if CONFIG_KEYS["cleanup.policy"].feature_level > feature_level:
        return {}
    # Nobody reads them from the start but this cluster's brokers, and those take no hour.
    return {"cleanup.policy": "compact", "delete.retention.ms": str(HOUR_MS)}


class _Requirement(NamedTuple):
    safe_value: str
    reason: str
    is_minimum: bool = False

    def allows(self, key: str, text: str | None) -> bool:
        parse = CONFIG_KEYS[key].parse
        value, safe = parse(CONFIG_KEYS[key].default if text is None else text), parse(self.safe_value)
        return int(str(value)) >= int(self.safe_value) if self.is_minimum else value == safe


_DELETES_STATE: Final = "retention would delete state that is still current"
_INTERNAL_REQUIREMENTS: Final[Mapping[str, _Requirement]] = {
    "cleanup.policy": _Requirement("compact", "its state is the newest record of every key"),
    "retention.ms": _Requirement("-1", _DELETES_STATE),
    "retention.bytes": _Requirement("-1", _DELETES_STATE),
    "delete.retention.ms": _Requirement(str(HOUR_MS), "a replica could miss a deletion", is_minimum=True),
    "max.message.bytes": _Requirement(str(MESSAGE_SIZE_BYTES_DEFAULT), "its records need that room", is_minimum=True),
    "unclean.leader.election.enable": _Requirement("false", "an election could lose acknowledged state"),
}


def check_internal_settings(topic: str, changes: Mapping[str, str | None]) -> None:
    """Refuse changes that endanger the state on an internal topic; None unsets a key.

    Raises:
        InvalidConfig: names the key, and what it must be.
    """
    for key, value in changes.items():
        required = _INTERNAL_REQUIREMENTS.get(key)
        if required is not None and not required.allows(key, value):
            bound = f"at least {required.safe_value}" if required.is_minimum else required.safe_value
            raise InvalidConfig(
                f"{key} of the internal topic {topic} must be {bound}: {required.reason}",
                hint="segment.bytes, segment.ms and min.cleanable.dirty.ratio decide how soon it is compacted",
                key=key,
            )


def safe_internal_settings(overrides: Mapping[str, str]) -> dict[str, str]:
    """Safe values for those settings of an internal topic that endanger its state."""
    return {
        key: required.safe_value
        for key, required in _INTERNAL_REQUIREMENTS.items()
        if not required.allows(key, overrides.get(key))
    }
