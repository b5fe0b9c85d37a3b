"""Checks that a topic's settings for tiered storage fit its other settings."""

from __future__ import annotations

from collections.abc import Iterable

from logcluster.core.metadata.image import TopicImage
from logcluster.core.metadata.topic_config import REMOTE_STORAGE_KEY, TopicConfig
from logcluster.model.errors import InvalidConfig
from logcluster.model.tiering.remote_log import RemoteLog


def may_have_objects(topic: TopicImage) -> bool:
    """Whether a topic is or was tiered."""
    return bool(topic.remote_logs) or topic.settings.remote_storage_enable


def check_tiering_settings(config: TopicConfig) -> None:
    """Raise `InvalidConfig` if a tiered topic is compacted, or would keep more locally than in total."""
    if not config.remote_storage_enable:
        return
    if config.is_compacted:
        raise InvalidConfig(
            f"{REMOTE_STORAGE_KEY}=true cannot be used with cleanup.policy={config.cleanup_policy}",
            hint=f"compaction works only on local disks; use cleanup.policy=delete or {REMOTE_STORAGE_KEY}=false",
            key=REMOTE_STORAGE_KEY,
        )
    for key, local, total in (
        ("retention.ms", config.local_retention_ms, config.retention_ms),
        ("retention.bytes", config.local_retention_bytes, config.retention_bytes),
    ):
        if total is not None and (local is None or local > total):
            raise InvalidConfig(
                f"local.{key}={'-1 (no limit)' if local is None else local} exceeds {key}={total}",
                hint=f"{key} covers the brokers' disks and the object store together; raise it, or lower local.{key}",
                key=f"local.{key}",
            )


def check_compactable(topic: str, remote_logs: Iterable[RemoteLog]) -> None:
    """Raise `InvalidConfig` if a topic has records or objects in the store, where compaction cannot reach them."""
    count = sum(remote_log.has_records or bool(remote_log.manifest) for remote_log in remote_logs)
    if count:
        raise InvalidConfig(
            f"topic {topic!r} cannot be compacted, because the object store holds data of {count} of its partitions",
            hint=f"set {REMOTE_STORAGE_KEY}=false and wait until retention has deleted that data, or copy the records "
            "to a new topic",
            key="cleanup.policy",
        )
