"""Says what a change of a topic's settings can destroy or interrupt. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from hashlib import sha256

from logcluster.apps.console.pages.topics.setting_values import duration_text
from logcluster.client.metadata_cache import TopicFacts
from logcluster.core.metadata.topic_config import TopicConfig
from logcluster.model.text import format_size


@dataclass(frozen=True, slots=True, kw_only=True)
class Effects:
    """The consequences of a change. A change without any is applied without a confirmation."""

    age_limit_ms: int | None
    """Records older than this are deleted, which was not so before."""
    size_limit_bytes: int | None
    """Partitions are cut down to this size, which was not so before."""
    deletions: tuple[str, ...]
    """Each way in which existing records are deleted, as a sentence."""
    risks: tuple[str, ...]
    """Each way in which clients fail or guarantees weaken, as a sentence."""

    @property
    def needs_confirmation(self) -> bool:
        """Whether there is anything to warn about."""
        return bool(self.deletions or self.risks)


def effects_of(topic: TopicFacts, values: Mapping[str, str], key: str, value: str) -> Effects:
    """The effects of setting `key` to `value` on a topic whose settings are `values`."""
    before, after = TopicConfig.from_overrides(values), TopicConfig.from_overrides({**values, key: value})
    (age_before, size_before), (age_after, size_after) = _limits(before), _limits(after)
    age_ms, size_bytes = _if_tighter(age_before, age_after), _if_tighter(size_before, size_after)
    deletions = []
    if age_ms is not None:
        deletions.append(f"Records older than {duration_text(age_ms)} are deleted, whether or not they have been read.")
    if size_bytes is not None:
        deletions.append(f"The oldest records of each partition that exceeds {format_size(size_bytes)} are deleted.")
    return Effects(
        age_limit_ms=age_ms,
        size_limit_bytes=size_bytes,
        deletions=(*deletions, *_compaction(before, after), *_queue_deletions(before, after)),
        risks=(*_durability(before, after, topic), *_refusals(before, after, topic), *_tiering(before, after)),
    )


def review_token(topic: TopicFacts, values: Mapping[str, str], key: str, value: str) -> str:
    """Identifies a change and all that its effects were derived from, so that a confirmation applies to no other."""
    return sha256(repr((topic.topic_id, sorted(values.items()), key, value)).encode()).hexdigest()


def _limits(config: TopicConfig) -> tuple[int | None, int | None]:
    """The age and the size beyond which records are deleted. A restore or a standby suspends both."""
    return (
        (config.retention_ms, config.retention_bytes)
        if config.has_delete_policy and not (config.restore_id or config.standby_source)
        else (None, None)
    )


def _if_tighter(before: int | None, after: int | None) -> int | None:
    return after if after is not None and (before is None or after < before) else None


def _compaction(before: TopicConfig, after: TopicConfig) -> Iterator[str]:
    if not after.is_compacted:
        return
    if not before.is_compacted:
        yield "Only the latest record of each key is kept. Earlier records with the same key are deleted."
    if after.delete_retention_ms < before.delete_retention_ms:
        yield (
            f"Tombstones are deleted after {duration_text(after.delete_retention_ms)}. A consumer that takes longer to "
            "read the topic can miss the deletion of a key."
        )
    if after.min_compaction_lag_ms < before.min_compaction_lag_ms:
        yield (
            f"A record that has a newer one with the same key can be deleted after "
            f"{duration_text(after.min_compaction_lag_ms)}, instead of {duration_text(before.min_compaction_lag_ms)}."
        )


def _queue_deletions(before: TopicConfig, after: TopicConfig) -> Iterator[str]:
    if after.queue_group != before.queue_group:
        before = TopicConfig.from_overrides({})
    if after.queue_delete_finished and not before.queue_delete_finished:
        yield "Records that all queues have finished are deleted, whether or not other readers have read them."
    if (ttl_ms := _if_tighter(before.queue_message_ttl_ms, after.queue_message_ttl_ms)) is not None:
        yield f"Records that are older than {duration_text(ttl_ms)} expire in the queue, and are not delivered."
    if after.has_queue_limit and not after.rejects_overflow and (before.rejects_overflow or _is_shorter(before, after)):
        yield "The oldest ready records beyond the queue's limit are dropped or dead-lettered, and are not delivered."


def _is_shorter(before: TopicConfig, after: TopicConfig) -> bool:
    limits = (before.queue_length_max, after.queue_length_max), (before.queue_bytes_max, after.queue_bytes_max)
    return any(_if_tighter(*limit) is not None for limit in limits)


def _required(config: TopicConfig, topic: TopicFacts) -> int:
    return min(config.min_insync_replicas, topic.replication_factor)


def _durability(before: TopicConfig, after: TopicConfig, topic: TopicFacts) -> Iterator[str]:
    if after.unclean_leader_election_enable and not before.unclean_leader_election_enable:
        yield "If no in-sync replica is available, another one becomes leader. The records that it lacks are lost."
    if (before.flush_mode, after.flush_mode) == ("sync", "async"):
        yield "Records are acknowledged before they reach the disk, so a power loss on all replicas can lose them."
    if _required(after, topic) == 1 < _required(before, topic):
        yield "A record can be acknowledged when only one broker has it. It is lost if that broker's disk fails."
    if before.is_compacted and not after.is_compacted:
        yield "The topic is no longer compacted, so the latest record of a key is no longer kept indefinitely."
    if before.restore_id and not after.restore_id:
        yield "Clients can use the topic again, although its restore may be incomplete."
    if before.standby_source and not after.standby_source:
        yield (
            "The topic becomes writable without the source's queue progress and schedules, and can no longer follow "
            "its source. Use `logcluster standby promote` instead."
        )


def _refusals(before: TopicConfig, after: TopicConfig, topic: TopicFacts) -> Iterator[str]:
    required = _required(after, topic)
    if required > _required(before, topic):
        short = sum(len(partition.in_sync_replicas) < required for partition in topic.partitions)
        if short:
            yield f"Writes with acks=all fail at once in {short:,} of the partitions: too few replicas are in sync."
        elif required == topic.replication_factor:
            yield "Writes with acks=all fail whenever a single replica is out of sync, also during a rolling restart."
    if after.max_message_bytes < before.max_message_bytes:
        yield f"Producers get an error for each batch that is larger than {format_size(after.max_message_bytes)}."
    if after.rejects_overflow and (not before.rejects_overflow or _is_shorter(before, after)):
        yield "Producers get an error while the queue is at its limit."
    if after.restore_id and not before.restore_id:
        yield "Clients can neither read nor write the topic until this setting is reset."
    if after.standby_source and not before.standby_source:
        yield "Producers get an error, and the topic's queues and schedules pause, until this setting is reset."


def _uploads(config: TopicConfig) -> bool:
    return config.remote_storage_enable and not config.remote_log_copy_disable


def _local_limits(config: TopicConfig) -> tuple[int | None, int | None]:
    """The age and the size beyond which records are kept only in the object store."""
    if not config.remote_storage_enable:
        return None, None
    return (
        _if_tighter(config.retention_ms, config.local_retention_ms),
        _if_tighter(config.retention_bytes, config.local_retention_bytes),
    )


def _tiering(before: TopicConfig, after: TopicConfig) -> Iterator[str]:
    if _uploads(after) and not before.remote_storage_enable:
        yield "Closed segments, including the existing ones, are uploaded to the object store."
    elif before.remote_storage_enable and not after.remote_storage_enable:
        yield (
            "Nothing more is uploaded, and local retention ends, so the brokers' disks must hold all further records. "
            "Records in the object store stay readable until retention deletes them."
        )
    elif _uploads(before) and not _uploads(after):
        yield "Uploads pause. New records stay on the brokers' disks beyond local retention, and can fill them."
    age_ms, size_bytes = map(_if_tighter, _local_limits(before), _local_limits(after), strict=False)
    if age_ms is not None:
        yield f"Uploaded records older than {duration_text(age_ms)} leave the brokers' disks."
    if size_bytes is not None:
        yield f"Uploaded records leave the brokers' disks when a partition exceeds {format_size(size_bytes)} there."
    if age_ms is not None or size_bytes is not None:
        yield "They stay readable, but reading them is slower, and waits while the object store is unavailable."
