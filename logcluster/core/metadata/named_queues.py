"""Recognizes the topic and group of a queue in the catalog, and refuses changes that would break the queue."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Final

from logcluster.core.metadata.group_config import queue_policy
from logcluster.core.metadata.image import MetadataImage, TopicImage
from logcluster.core.metadata.standby_topics import STALE, handovers_of, not_created_error, standby_source_of
from logcluster.core.metadata.topic_config import QUEUE_GROUP_KEY
from logcluster.model.cloud.queues import FIFO_SUFFIX, PRIORITY_DEFAULT, TOPIC_PREFIX, mirrored
from logcluster.model.errors import (
    FencedLeaderEpoch,
    InvalidConfig,
    InvalidTopic,
    LogClusterError,
    PreconditionFailed,
)
from logcluster.model.internal_topics import CATALOG_TOPIC, STANDBY_JOURNAL_TOPIC, is_internal
from logcluster.model.queues import QueuePolicy
from logcluster.model.routing.entries import RESOURCE_PREFIXES, is_resource_name

NAMED_QUEUE_PREFIXES: Final = (*RESOURCE_PREFIXES, TOPIC_PREFIX)
_FIXED_KEY_PREFIXES: Final = ("queue.", "cleanup.policy", "max.message.bytes")
_FREE_KEYS: Final = frozenset(
    {"queue.paused", "queue.delete.finished", "queue.delivery.time.limit.ms", "queue.record.lock.duration.ms"}
)


def is_named_queue_topic(name: str, config: Mapping[str, str]) -> bool:
    """Whether a topic belongs to a named queue. Its name is no proof, because an ordinary topic may have it too."""
    return name.startswith(NAMED_QUEUE_PREFIXES) and config.get(QUEUE_GROUP_KEY) == name


def is_named_queue(image: MetadataImage, name: str) -> bool:
    """Whether the topic and the group of this name have the settings of a named queue, and are not being restored."""
    topic = image.topic_by_name(name)
    return (
        topic is not None
        and is_named_queue_topic(name, topic.config)
        and not topic.config.get("restore.id")
        and image.group_config(name).get("queue.redelivery") == "plain"
    )


def check_automatic_topic(image: MetadataImage, name: str) -> None:
    """Refuse to create a topic automatically that would take the name of a queue, which could then not be declared.

    Raises:
        InvalidTopic: the name has a prefix of named queues, and the cluster uses such queues.
    """
    if name.startswith(NAMED_QUEUE_PREFIXES) and image.topic_by_name(CATALOG_TOPIC) is not None:
        raise InvalidTopic(
            f"topic {name!r} is not created automatically, because its name is that of an AMQP or SQS queue",
            hint="create the queue, or an ordinary topic with `logcluster topic create`",
        )


def is_cloud_queue(image: MetadataImage, name: str) -> bool:
    """As `is_named_queue`, for a queue of the SQS and MNS APIs."""
    return name.startswith(TOPIC_PREFIX) and is_named_queue(image, name)


def amqp_standby_source(image: MetadataImage) -> str:
    """Return the ID of the cluster that AMQP publishers should use instead of this one; empty if there is none.

    A cluster whose AMQP queues are all its own serves them, even while it follows other topics.
    """
    queues = [
        one
        for one in image.topics.values()
        if is_resource_name(one.name) and is_named_queue_topic(one.name, one.config)
    ]
    sources = map(standby_source_of, queues or image.topics.values())
    return max((source for source in sources if not source.endswith(STALE)), default="")


def check_not_standby(image: MetadataImage, name: str) -> None:
    """Refuse an application's new topic if it belongs in another cluster.

    The application has missed a switchover, and what it wrote here would never reach the primary. Without a recorded
    handover, that is assumed if all topics of its protocol are read-only copies.
    """
    if name in image.topic_ids:
        return
    for cluster_id, handover in (handovers := handovers_of(image)).items():
        if handover.selects(name):
            raise not_created_error(name, cluster_id)
    protocol, source = _protocol_of(name), ""
    for topic in image.topics.values():
        kind = _protocol_of(topic.name) if is_named_queue_topic(topic.name, topic.config) else ""
        if kind == protocol and not is_internal(topic.name) and topic.name != STANDBY_JOURNAL_TOPIC:
            source = standby_source_of(topic)
            if not source or source.endswith(STALE):
                return
    if source and source not in handovers:
        raise not_created_error(name, source)


def _protocol_of(topic: str) -> str:
    return "amqp" if is_resource_name(topic) else "sqs" if topic.startswith(TOPIC_PREFIX) else ""


def policy_of_group(image: MetadataImage, group: str) -> QueuePolicy:
    """Return a group's queue policy. In a cloud queue, a record without a priority ranks with the default of MNS."""
    policy = queue_policy(image.group_config(group))
    if not group.startswith(TOPIC_PREFIX):
        return policy
    # The clients of a cloud queue cannot read the default dead-letter topic.
    returns_failed = not policy.dead_letter_topic and is_cloud_queue(image, group)
    return replace(policy, default_priority=mirrored(PRIORITY_DEFAULT), returns_failed=returns_failed)


def refuse_named_queue(
    image: MetadataImage, name: str, action: str, error: type[LogClusterError], *, hint: str = ""
) -> None:
    """Raise `error` if the topic or group belongs to a named queue. A standby's follower may change both.

    The default hint says how to change the queue through its own protocol.
    """
    if standby_source_of(image.topic_by_name(name)):
        return
    if is_cloud_queue(image, name):
        raise error(
            f"cannot {action}: {name} belongs to an SQS or MNS queue",
            hint=hint or "use SetQueueAttributes, `logcluster queue purge` or `logcluster queue delete`",
        )
    if is_named_queue(image, name):
        raise error(
            f"cannot {action}: {name} belongs to an AMQP queue",
            hint=hint or "delete the queue with `logcluster amqp queue delete`, and declare it again",
        )


def is_fixed_key(name: str, key: str) -> bool:
    """Whether the definition of a named queue determines this setting of its topic or group."""
    if key == "queue.delete.delay.ms":  # a new leader finds the recent de-duplication IDs in the log
        return name.startswith(TOPIC_PREFIX) and name.endswith(FIFO_SUFFIX)
    if key in ("message.deduplication.ms", "retention.ms"):
        return name.startswith(TOPIC_PREFIX)
    return key.startswith(_FIXED_KEY_PREFIXES) and key not in _FREE_KEYS


def check_leader_epoch(topic: TopicImage, epoch_max: int | None) -> None:
    """Refuse a deletion by a former leader, which does not know the messages and consumers of its successor."""
    if epoch_max is not None and any(one.leader_epoch > epoch_max for one in topic.partitions.values()):
        raise PreconditionFailed(f"topic {topic.name!r} has a newer leader", hint="")


def catalog_epoch_of(image: MetadataImage) -> int | None:
    """Return the leader epoch of the catalog's coordinator, or None if there is no catalog."""
    topic = image.topic_by_name(CATALOG_TOPIC)
    return None if topic is None else topic.partitions[0].leader_epoch


def check_changed_keys(image: MetadataImage, name: str, keys: Iterable[str], catalog_epoch: int | None) -> None:
    """Check a change of these topic or group settings. The catalog's current coordinator may change all of them.

    Raises:
        InvalidConfig: the definition of a named queue determines one of them.
        FencedLeaderEpoch: the request comes from a former coordinator.
    """
    if catalog_epoch is not None:
        if catalog_epoch != catalog_epoch_of(image):
            raise FencedLeaderEpoch(f"the catalog's coordinator has changed since leader epoch {catalog_epoch}")
    elif fixed := sorted(key for key in keys if is_fixed_key(name, key)):
        refuse_named_queue(image, name, f"change {', '.join(fixed)}", InvalidConfig)
