"""The topic settings and group settings of a queue that is not light."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from logcluster.core.catalog.cloud_entries import CloudEntry
from logcluster.core.catalog.equivalence import queue_type_of
from logcluster.core.metadata.former_ttls import FORMER_TTLS_KEY, with_former_ttl
from logcluster.core.metadata.group_config import DEAD_LETTER_AUTHOR_KEY, DEAD_LETTER_TOPIC_KEY
from logcluster.core.metadata.image import MetadataImage, TopicImage
from logcluster.core.metadata.topic_config import QUEUE_GROUP_KEY
from logcluster.model.cloud.queues import PRIORITY_COUNT, TOPIC_PREFIX
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX, QUEUE_IN_FLIGHT_COUNT_MAX
from logcluster.model.routing.entries import NamedQueue

SEGMENT_SIZE_BYTES: Final = 16 << 20
"""Small, because finished records are deleted in whole segments."""
_ADJUSTABLE_TOPIC_KEYS: Final = ("queue.delete.finished", "retention.ms", "segment.bytes")
_OPTIONAL_TOPIC_KEYS: Final = ("queue.bytes.max", "queue.length.max", "queue.message.ttl.ms", "queue.overflow")
DELIVERY_COUNT_MAX: Final = 2**31 - 1
PRIORITY_MAX_KEY: Final = "queue.priority.max"
QUORUM_PRIORITY_MAX: Final = 31
"""As in RabbitMQ 4.3."""
_FIFO_DELETE_DELAY_MS: Final = 300_000
"""A new leader finds the de-duplication IDs of the last five minutes in the log."""


def is_queue_topic(topic: TopicImage) -> bool:
    """Whether the catalog may adopt or delete a topic."""
    return topic.config.get(QUEUE_GROUP_KEY) == topic.name


def topic_settings(queue: NamedQueue) -> dict[str, str]:
    options = queue.options
    overflow = None if options.overflow == "drop-head" else options.overflow
    optional = (options.size_bytes_max, options.length_max, options.message_ttl_ms, overflow)
    settings = {
        QUEUE_GROUP_KEY: queue.topic,
        "queue.delete.finished": "true",
        "retention.ms": "-1",
        "segment.bytes": str(SEGMENT_SIZE_BYTES),
        "max.message.bytes": str(BATCH_SIZE_BYTES_MAX),
        **{key: str(value) for key, value in zip(_OPTIONAL_TOPIC_KEYS, optional, strict=True) if value is not None},
    }
    if isinstance(queue, CloudEntry):
        settings["queue.message.ttl.ms"] = str(queue.attributes.retention_s * 1000)
        if queue.attributes.is_fifo:
            # ablation sqs-deletion-delay: "0"
            settings["queue.delete.delay.ms"] = str(_FIFO_DELETE_DELAY_MS)
    return settings


def surplus_topic_keys(queue: NamedQueue, config: Mapping[str, str]) -> tuple[str, ...]:
    """Return the settings that an existing topic must not have."""
    settings = topic_settings(queue)
    return tuple(key for key in _OPTIONAL_TOPIC_KEYS if key in config and key not in settings)


def missing_topic_settings(queue: NamedQueue, config: Mapping[str, str]) -> dict[str, str]:
    """Return the settings that an existing topic lacks. An operator's choice of how long to keep records stays."""
    return {
        key: value
        for key, value in topic_settings(queue).items()
        if key not in config or (config[key] != value and key not in _ADJUSTABLE_TOPIC_KEYS)
    }


def sparing_settings(queue: NamedQueue, config: Mapping[str, str], now_ms: int) -> dict[str, str]:
    """Return what keeps a policy's new or shorter time to live from ending the messages that are already queued."""
    old_ms, new_ms = int(config.get("queue.message.ttl.ms", -1)), queue.options.message_ttl_ms
    if queue.policy is None or new_ms is None or 0 <= old_ms <= new_ms:
        return {}
    return {FORMER_TTLS_KEY: with_former_ttl(config.get(FORMER_TTLS_KEY, ""), old_ms, now_ms)}


def ranks_on_demand(queue: NamedQueue) -> bool:
    """Whether the relay sets the group's highest priority, once the queue receives a message with one."""
    return queue_type_of(queue) == "quorum" and queue.owner is None and not queue.options.priority_max


def group_settings(queue: NamedQueue) -> dict[str, str]:
    options = queue.options
    count_limit = DELIVERY_COUNT_MAX if options.delivery_limit is None else options.delivery_limit + 1
    action = "drop" if options.dead_letter_exchange is None else "route"
    settings = {
        "queue.redelivery": "plain",
        "queue.in.flight.max": str(QUEUE_IN_FLIGHT_COUNT_MAX),
        "queue.delivery.count.limit": str(min(count_limit, DELIVERY_COUNT_MAX)),
        "queue.end.action": action,
        "queue.expired.action": action,
    }
    if not ranks_on_demand(queue):
        settings[PRIORITY_MAX_KEY] = str(options.priority_max)
    if isinstance(queue, CloudEntry):
        attributes = queue.attributes
        settings["queue.end.action"] = "dead-letter"
        settings["queue.order.by.key"] = "true" if attributes.is_fifo else "false"
        settings[PRIORITY_MAX_KEY] = str(PRIORITY_COUNT if attributes.has_priorities else 0)
        if attributes.redrive is not None:
            settings["queue.delivery.count.limit"] = str(attributes.redrive.receive_count_max)
            settings[DEAD_LETTER_TOPIC_KEY] = TOPIC_PREFIX + attributes.redrive.queue
            if queue.author:
                settings[DEAD_LETTER_AUTHOR_KEY] = queue.author
    return settings


def surplus_group_keys(queue: NamedQueue) -> tuple[str, ...]:
    """Return the settings that the group must not have."""
    return (DEAD_LETTER_TOPIC_KEY,) if isinstance(queue, CloudEntry) and queue.attributes.redrive is None else ()


def has_settings(queue: NamedQueue, image: MetadataImage) -> bool:
    """Whether the metadata has the queue's topic, with the settings of the topic and the group."""
    topic, group = image.topic_by_name(queue.topic), image.group_config(queue.topic)
    return (
        topic is not None
        and not missing_topic_settings(queue, topic.config)
        and not surplus_topic_keys(queue, topic.config)
        and group_settings(queue).items() <= group.items()
        and group.keys().isdisjoint(surplus_group_keys(queue))
        and (not isinstance(queue, CloudEntry) or bool(queue.author) or DEAD_LETTER_AUTHOR_KEY not in group)
    )
