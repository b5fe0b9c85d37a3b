"""Topic settings: names, ranges, defaults and descriptions. The names are Kafka's where Kafka has the setting.

The metadata log stores overrides as text, and `TopicConfig` is their parsed form. The controller validates a value
before it proposes it, so an invalid value never enters the log.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, Literal, NamedTuple

from logcluster.core.metadata.config_keys import (
    DAY_MS,
    HOUR_MS,
    INT64_MAX,
    ConfigKey,
    ConfigValue,
    Parser,
    boolean,
    check_overrides,
    choice,
    integer,
    parse_value,
    ratio,
    settings_cache,
)
from logcluster.core.metadata.expansions import COPIED_BOUNDARIES_KEY, checked_copied_boundaries
from logcluster.core.metadata.former_ttls import FORMER_TTLS_KEY, checked_former_ttls
from logcluster.core.metadata.handovers import decode_handovers
from logcluster.core.metadata.inert_configs import INERT_KEYS
from logcluster.core.metadata.throttled_replicas import FOLLOWER_REPLICAS_KEY, LEADER_REPLICAS_KEY, replica_list
from logcluster.model.errors import InvalidConfig, InvalidGroupId
from logcluster.model.hashing import DEFAULT_PARTITIONER, PARTITIONERS
from logcluster.model.internal_topics import is_internal
from logcluster.model.limits import (
    BATCH_SIZE_BYTES_MAX,
    MESSAGE_SIZE_BYTES_DEFAULT,
    REPLICATION_FACTOR_MAX,
    SEGMENT_SIZE_BYTES_DEFAULT,
    SEGMENT_SIZE_BYTES_MIN,
)
from logcluster.model.names import check_group_id


def _cleanup_policy(text: str) -> str:
    policies = sorted({part.strip() for part in text.split(",")})
    if not set(policies) <= {"compact", "delete"}:
        raise ValueError("must be delete, compact, or compact,delete")
    return ",".join(policies)


def _restore_id(text: str) -> str:
    if not re.fullmatch(r"[a-z0-9.-]{0,100}", text):
        raise ValueError("must have at most 100 characters from a-z 0-9 . -")
    return text


def _standby_source(text: str) -> str:
    if not re.fullmatch(r"[A-Za-z0-9._-]{0,100}", text):
        raise ValueError("must have at most 100 characters from A-Z a-z 0-9 . _ -")
    return text


def _handovers(text: str) -> str:
    decode_handovers(text)
    return text


def _queue_group(text: str) -> str:
    if text:
        try:
            check_group_id(text)
        except InvalidGroupId:
            raise ValueError("must be a valid group ID") from None
    return text


QUEUE_GROUP_KEY: Final = "queue.group"
RETENTION_START_KEY: Final = "retention.start.ms"
TTL_START_KEY: Final = "queue.message.ttl.start.ms"
STANDBY_SOURCE_KEY: Final = "standby.source"
HANDOVER_KEY: Final = "standby.handover"
REMOTE_STORAGE_KEY: Final = "remote.storage.enable"
_AS_TOTAL_RETENTION: Final = -2

CONFIG_KEYS: Final[Mapping[str, ConfigKey]] = {
    key.name: key
    for key in (
        ConfigKey(
            name="cleanup.policy",
            default="delete",
            parse=Parser("list", "`delete`, `compact`, or both", _cleanup_policy),
            description="How old records are removed. delete removes them by age and size, compact removes a record "
            "when a newer one has the same key, and compact,delete does both.",
        ),
        ConfigKey(
            name="compression.type",
            default="producer",
            parse=choice("producer", "none", "gzip", "snappy", "lz4", "zstd"),
            description="Codec for logcluster's producers that do not choose one, for scheduled records, and for "
            "records sent individually over gRPC. `producer` means none. A batch that would exceed "
            "max.message.bytes gets gzip, or zstd if only that fits. Batches are never recompressed.",
        ),
        ConfigKey(
            name=COPIED_BOUNDARIES_KEY,
            default="",
            parse=Parser("string", "lists of offsets, separated by `;`", checked_copied_boundaries),
            description="The offsets at which the original of a restored topic or a standby gained partitions. "
            "Ordered queues observe them. Restores and standbys set it.",
            feature_level=5,
        ),
        ConfigKey(
            name="delete.retention.ms",
            default=str(DAY_MS),
            parse=integer(0, INT64_MAX),
            description="How long compaction keeps a tombstone (a record without a value) after the records that it "
            "deletes are removed, in milliseconds. A consumer that reads from the start must finish within this time.",
        ),
        ConfigKey(
            name="flush.mode",
            default="sync",
            parse=choice("sync", "async"),
            description="When a replica acknowledges a record: `sync` after it is flushed to disk, `async` after it "
            "is written to the page cache.",
        ),
        ConfigKey(
            name=FOLLOWER_REPLICAS_KEY,
            default="",
            parse=replica_list,
            description="The new replicas whose moves are throttled when Kafka's tools start them. Set by "
            "kafka-reassign-partitions; other moves ignore it.",
        ),
        ConfigKey(
            name=LEADER_REPLICAS_KEY,
            default="",
            parse=replica_list,
            description="The source replicas whose moves are throttled when Kafka's tools start them. Set by "
            "kafka-reassign-partitions; other moves ignore it.",
        ),
        ConfigKey(
            name="leader.acks.enable",
            default="false",
            parse=boolean,
            description="Whether a Kafka producer with acks=1 gets its response as soon as the leader has the record. "
            "A failover can then lose acknowledged records. Otherwise, the Kafka port treats acks=1 as acks=all.",
            feature_level=5,
        ),
        ConfigKey(
            name="local.retention.bytes",
            default=str(_AS_TOTAL_RETENTION),
            parse=integer(_AS_TOTAL_RETENTION, INT64_MAX),
            description="With remote.storage.enable, the oldest uploaded segments are deleted from the brokers' disks "
            "when a replica exceeds this size, in bytes. -1 means no limit, and -2 means retention.bytes.",
        ),
        ConfigKey(
            name="local.retention.ms",
            default=str(_AS_TOTAL_RETENTION),
            parse=integer(_AS_TOTAL_RETENTION, INT64_MAX),
            description="With remote.storage.enable, uploaded segments older than this are deleted from the brokers' "
            "disks, in milliseconds. -1 means no limit, and -2 means retention.ms.",
        ),
        ConfigKey(
            name="max.compaction.lag.ms",
            default=str(INT64_MAX),
            parse=integer(1, INT64_MAX),
            description="Records older than this are compacted regardless of min.cleanable.dirty.ratio, in "
            "milliseconds.",
        ),
        ConfigKey(
            name="max.message.bytes",
            default=str(MESSAGE_SIZE_BYTES_DEFAULT),
            parse=integer(0, BATCH_SIZE_BYTES_MAX),
            description="Maximum size of a record batch, including its header, in bytes.",
        ),
        ConfigKey(
            name="message.deduplication.ms",
            default="300000",
            parse=integer(1, DAY_MS),
            description="How long a partition refuses another record with the same message ID, in milliseconds. A "
            "new leader knows only the IDs of records that are still in the log.",
        ),
        ConfigKey(
            name="message.timestamp.after.max.ms",
            default=str(INT64_MAX),
            parse=integer(0, INT64_MAX),
            description="How far a record's timestamp may be ahead of the leader's clock, in milliseconds. A batch "
            "that exceeds this is rejected with InvalidTimestamp. Ignored with LogAppendTime.",
        ),
        ConfigKey(
            name="message.timestamp.before.max.ms",
            default=str(INT64_MAX),
            parse=integer(0, INT64_MAX),
            description="How far a record's timestamp may be behind the leader's clock, in milliseconds. A batch "
            "that exceeds this is rejected with InvalidTimestamp. Ignored with LogAppendTime.",
        ),
        ConfigKey(
            name="message.timestamp.type",
            default="CreateTime",
            parse=choice("CreateTime", "LogAppendTime"),
            description="Which clock sets record timestamps: the producer's (CreateTime) or the leader's "
            "(LogAppendTime).",
        ),
        ConfigKey(
            name="min.cleanable.dirty.ratio",
            default="0.5",
            parse=ratio,
            description="A partition is compacted when this fraction of it was written since the last compaction.",
        ),
        ConfigKey(
            name="min.compaction.lag.ms",
            default="0",
            parse=integer(0, INT64_MAX),
            description="Records younger than this are not compacted, in milliseconds.",
        ),
        ConfigKey(
            name="min.insync.replicas",
            default="2",
            parse=integer(1, REPLICATION_FACTOR_MAX),
            description="Number of in-sync replicas that a write with acks=all requires. It is capped at the "
            "replication factor.",
        ),
        ConfigKey(
            name="partitioner",
            default=DEFAULT_PARTITIONER,
            parse=choice(*PARTITIONERS),
            description="How logcluster's producers, schedules and MQTT map keys to partitions: like Kafka's Java "
            "client (murmur2), librdkafka (crc32) or sarama (fnv1a). A change moves keys to other partitions.",
        ),
        ConfigKey(
            name="queue.bytes.max",
            default="-1",
            parse=integer(-1, INT64_MAX),
            description="Maximum total size of the values of the ready records in each partition of the queue.group "
            "queue, in bytes. -1 means no limit.",
        ),
        ConfigKey(
            name="queue.delete.delay.ms",
            default="60000",
            parse=integer(0, INT64_MAX),
            description="How long queue.delete.finished keeps a finished record, in milliseconds.",
        ),
        ConfigKey(
            name="queue.delete.finished",
            default="false",
            parse=boolean,
            description="Whether records are deleted when all queues of the topic have finished them. "
            "Consumer groups and other readers do not delay the deletion. Requires queue.group.",
        ),
        ConfigKey(
            name=QUEUE_GROUP_KEY,
            default="",
            parse=Parser("string", "a group ID", _queue_group),
            description="The group whose work queue this topic is. The topic's other queue settings apply to that "
            "queue, even while it has no workers.",
        ),
        ConfigKey(
            name="queue.length.max",
            default="-1",
            parse=integer(-1, INT64_MAX),
            description="Maximum number of ready records in each partition of the queue.group queue. Records that "
            "workers hold do not count. -1 means no limit.",
        ),
        ConfigKey(
            name=FORMER_TTLS_KEY,
            default="",
            parse=Parser("string", "Pairs TIME:TTL, separated by commas", checked_former_ttls),
            description="Records with a timestamp before TIME keep this TTL if it is longer than "
            "queue.message.ttl.ms; -1 means no limit. AMQP policies set it.",
        ),
        ConfigKey(
            name="queue.message.ttl.ms",
            default="-1",
            parse=integer(-1, INT64_MAX),
            description="A record expires in the queue.group queue this long after it was stored, in milliseconds. "
            "-1 means no limit.",
        ),
        ConfigKey(
            name=TTL_START_KEY,
            default="0",
            parse=integer(0, INT64_MAX),
            description="In the queue.group queue, the time to live of an earlier record starts at "
            "this time, in milliseconds since 1970. A restore sets it.",
        ),
        ConfigKey(
            name="queue.overflow",
            default="drop-head",
            parse=choice("drop-head", "reject-publish", "reject-publish-dlx"),
            description="What happens at queue.length.max or queue.bytes.max. drop-head ends the oldest ready "
            "records, and reject-publish refuses new records with QueueFull. reject-publish-dlx also sends refused "
            "AMQP messages to the queue's dead-letter exchange.",
        ),
        ConfigKey(
            name="remote.log.copy.disable",
            default="false",
            parse=boolean,
            description="Whether the uploads of a topic with remote.storage.enable are paused. Segments that are not "
            "uploaded stay on the brokers' disks until retention deletes them.",
        ),
        ConfigKey(
            name=REMOTE_STORAGE_KEY,
            default="false",
            parse=boolean,
            description="Whether closed segments are uploaded to the object store at the node setting tiering.url. "
            "Uploaded records stay readable when this is turned off. Not available for compacted topics.",
        ),
        ConfigKey(
            name="restore.id",
            default="",
            parse=Parser("string", "at most 100 characters from `a-z 0-9 . -`", _restore_id),
            description="Set by `backup restore` while it fills the topic. As long as it is not empty, clients cannot "
            "read or write the topic, and retention and compaction are paused.",
        ),
        ConfigKey(
            name="retention.bytes",
            default="-1",
            parse=integer(-1, INT64_MAX),
            description="The oldest segments of a partition are deleted when it exceeds this size, in bytes. -1 "
            "means no limit.",
        ),
        ConfigKey(
            name="retention.ms",
            default=str(7 * DAY_MS),
            parse=integer(-1, INT64_MAX),
            description="Records are kept for at least this long after they were stored, whatever their timestamps, "
            "in milliseconds. -1 means no limit.",
        ),
        ConfigKey(
            name=RETENTION_START_KEY,
            default="0",
            parse=integer(0, INT64_MAX),
            description="The retention.ms of an earlier record starts at this time, in milliseconds since 1970. "
            "The promotion of a standby sets it after a long outage.",
            feature_level=5,
        ),
        ConfigKey(
            name="segment.bytes",
            default=str(SEGMENT_SIZE_BYTES_DEFAULT),
            parse=integer(SEGMENT_SIZE_BYTES_MIN, 2**31 - 1),
            description="Maximum size of a log segment, in bytes.",
        ),
        ConfigKey(
            name="segment.ms",
            default=str(7 * DAY_MS),
            parse=integer(1, INT64_MAX),
            description="A new log segment is started when the first record of the current one was stored longer ago "
            "than this, in milliseconds.",
        ),
        ConfigKey(
            name=HANDOVER_KEY,
            default="",
            parse=Parser("string", "JSON", _handovers),
            description="On `__standby_journal`, the topic names that this cluster has handed over to another, and "
            "therefore refuses to create. Set and removed by `standby promote`.",
        ),
        ConfigKey(
            name=STANDBY_SOURCE_KEY,
            default="",
            parse=Parser("string", "at most 100 characters from `A-Z a-z 0-9 . _ -`", _standby_source),
            description="The cluster from which a standby copies the topic. Set by `standby follow`, and removed by "
            "`standby promote`. As long as it is not empty, the topic is read-only, and its queues, schedules and "
            "retention are paused.",
        ),
        ConfigKey(
            name="unclean.leader.election.enable",
            default="false",
            parse=boolean,
            description="Whether a replica that lacks acknowledged records may become leader when no other replica "
            "is available. This can lose data.",
        ),
    )
}
STORED_KEYS: Final[Mapping[str, ConfigKey]] = {**CONFIG_KEYS, **INERT_KEYS}
"""All overrides that a topic can have."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicConfig:
    """Settings of one topic, parsed. Fields correspond to `CONFIG_KEYS`; None stands for "no limit"."""

    cleanup_policy: str
    compression_type: str
    copied_boundaries: str
    delete_retention_ms: int
    flush_mode: Literal["sync", "async"]
    follower_replication_throttled_replicas: str
    leader_acks_enable: bool
    leader_replication_throttled_replicas: str
    local_retention_bytes: int | None
    local_retention_ms: int | None
    max_compaction_lag_ms: int
    max_message_bytes: int
    message_deduplication_ms: int
    message_timestamp_after_max_ms: int
    message_timestamp_before_max_ms: int
    message_timestamp_type: Literal["CreateTime", "LogAppendTime"]
    min_cleanable_dirty_ratio: float
    min_compaction_lag_ms: int
    min_insync_replicas: int
    partitioner: str
    queue_bytes_max: int | None
    queue_delete_delay_ms: int
    queue_delete_finished: bool
    queue_group: str
    queue_length_max: int | None
    queue_message_ttl_former: str
    queue_message_ttl_ms: int | None
    queue_message_ttl_start_ms: int
    queue_overflow: Literal["drop-head", "reject-publish", "reject-publish-dlx"]
    remote_log_copy_disable: bool
    remote_storage_enable: bool
    restore_id: str
    retention_bytes: int | None
    retention_ms: int | None
    retention_start_ms: int
    segment_bytes: int
    segment_ms: int
    standby_handover: str
    standby_source: str
    unclean_leader_election_enable: bool

    @property
    def is_compacted(self) -> bool:
        """Whether compaction removes the records that have a newer one with the same key."""
        return "compact" in self.cleanup_policy

    @property
    def has_delete_policy(self) -> bool:
        """Whether retention deletes records by age and size."""
        return "delete" in self.cleanup_policy

    @property
    def has_queue_limit(self) -> bool:
        """Whether the queue of `queue_group` has a limit on its length or size."""
        return self.queue_length_max is not None or self.queue_bytes_max is not None

    @property
    def rejects_overflow(self) -> bool:
        """Whether the leader refuses records while the queue is at a limit."""
        return self.queue_overflow != "drop-head" and self.has_queue_limit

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

        Releases before 0.13.0 accepted such values, and an upgrade from 0.1.0 to 0.14.0 left them in the metadata.
        """
        if not is_internal(name):
            return cls.from_overrides(overrides)
        return cls.from_overrides({**overrides, **safe_internal_settings(overrides)})


@settings_cache(1024)
def _parsed(overrides: tuple[tuple[str, str], ...]) -> TopicConfig:
    values: dict[str, ConfigValue | None] = {
        name.replace(".", "_"): key.parse(key.default) for name, key in CONFIG_KEYS.items()
    }
    for name, text in overrides:
        if name not in CONFIG_KEYS:
            continue  # of another version: what is committed must not stop this node
        values[name.replace(".", "_")] = parse_value(CONFIG_KEYS, "topic", name, text)
    for name in ("queue_bytes_max", "queue_length_max", "queue_message_ttl_ms", "retention_bytes", "retention_ms"):
        if values[name] == -1:
            values[name] = None
    for total in ("retention_bytes", "retention_ms"):
        local = values[f"local_{total}"]
        values[f"local_{total}"] = values[total] if local == _AS_TOTAL_RETENTION else None if local == -1 else local
    return TopicConfig(**values)  # type: ignore[arg-type]  # names and types follow CONFIG_KEYS; checked by a test


def validate_overrides(overrides: Mapping[str, str]) -> None:
    """As `check_overrides`, of a topic."""
    check_overrides(STORED_KEYS, "topic", overrides)


_NEED_EVERY_RECORD: Final = ("queue.bytes.max", "queue.delete.finished", "queue.length.max")
_NEED_QUEUE_GROUP: Final = (*_NEED_EVERY_RECORD, "queue.message.ttl.ms", "queue.overflow")


def check_queue_settings(overrides: Mapping[str, str]) -> None:
    """Check that the queue settings among all overrides of a topic fit together. Default values always fit.

    Raises:
        InvalidConfig: a setting lacks `queue.group`, or cannot be combined with compaction.
    """
    config = TopicConfig.from_overrides(overrides)
    for name in _NEED_QUEUE_GROUP:
        key = CONFIG_KEYS[name]
        if name not in overrides or key.parse(overrides[name]) == key.parse(key.default):
            continue
        if not config.queue_group:
            raise InvalidConfig(
                f"{name} requires queue.group",
                hint=f"set queue.group to the group of the topic's workers, or unset {name}",
                key=name,
            )
        if config.is_compacted and name in _NEED_EVERY_RECORD:
            raise InvalidConfig(
                f"{name} cannot be used with cleanup.policy={config.cleanup_policy}",
                hint=f"set cleanup.policy=delete, or unset {name}",
                key=name,
            )


def settings_of_internal_topics() -> dict[str, str]:
    """The overrides that the cluster's own topics need: their state is the newest value of every key."""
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
    "cleanup.policy": _Requirement("compact", "the topic stores its state as the latest record of each key"),
    QUEUE_GROUP_KEY: _Requirement("", "the topic is not a work queue"),
    REMOTE_STORAGE_KEY: _Requirement("false", "the cluster must be able to load its state without the object store"),
    "retention.ms": _Requirement("-1", _DELETES_STATE),
    "retention.bytes": _Requirement("-1", _DELETES_STATE),
    STANDBY_SOURCE_KEY: _Requirement("", "the cluster must be able to write its own state"),
    "delete.retention.ms": _Requirement(str(HOUR_MS), "a replica could miss a deletion", is_minimum=True),
    "max.message.bytes": _Requirement(
        str(MESSAGE_SIZE_BYTES_DEFAULT), "its records can be that large", is_minimum=True
    ),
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
            bound = f"at least {required.safe_value}" if required.is_minimum else required.safe_value or "empty"
            raise InvalidConfig(
                f"{key} of the internal topic {topic} must be {bound}: {required.reason}",
                hint="to compact the topic sooner, change segment.bytes, segment.ms or min.cleanable.dirty.ratio",
                key=key,
            )


def safe_internal_settings(overrides: Mapping[str, str]) -> dict[str, str]:
    """Safe values for those settings of an internal topic that endanger its state."""
    return {
        key: required.safe_value
        for key, required in _INTERNAL_REQUIREMENTS.items()
        if not required.allows(key, overrides.get(key))
    }
