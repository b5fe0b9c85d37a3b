"""Finds or creates the dead-letter topic of a consumer group, and tells such topics from cloud queues."""

from __future__ import annotations

from typing import Final

from logcluster.client.admin.cluster import Admin
from logcluster.client.admin.descriptions import is_compacted
from logcluster.client.metadata_cache import TopicFacts
from logcluster.model.cloud.queues import TOPIC_PREFIX
from logcluster.model.errors import InvalidConfig, TopicAuthorizationFailed, UnknownTopicOrPartition
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX
from logcluster.model.routing.entries import RESOURCE_PREFIXES

TOPIC_CONFIG: Final = {"retention.ms": "-1", "max.message.bytes": str(BATCH_SIZE_BYTES_MAX)}
"""The same settings that brokers use for the dead-letter topics of queues."""


async def ensure_dead_letter_topic(admin: Admin, group: str) -> TopicFacts:
    """Return the group's dead-letter topic, creating it if necessary.

    Raises:
        InvalidConfig: The topic is compacted, so it would lose dead letters.
    """
    topic = (await admin.describe_group_config(group))["queue.dead.letter.topic"].value
    facts = await admin.create_topic(topic, config=TOPIC_CONFIG, exist_ok=True)
    if is_compacted(await admin.describe_config(topic)):
        raise InvalidConfig(
            f"dead-letter topic {topic!r} is compacted: dead letters with the same key would replace one another"
        )
    return facts


async def is_cloud_queue(admin: Admin, topic: str) -> bool:
    """Whether a topic is an SQS or MNS queue. Its dead letters are messages, which receivers finish without a marker.

    If the caller may not read the topic's settings, its name decides.
    """
    return topic.startswith(TOPIC_PREFIX) and await _is_named_queue(admin, topic)


async def is_amqp_queue(admin: Admin, topic: str) -> bool:
    """As `is_cloud_queue`, for an AMQP queue."""
    return topic.startswith(RESOURCE_PREFIXES) and await _is_named_queue(admin, topic)


async def _is_named_queue(admin: Admin, topic: str) -> bool:
    try:
        setting = (await admin.describe_config(topic)).get("queue.group")
    except UnknownTopicOrPartition:
        return False
    except TopicAuthorizationFailed:
        return True
    return setting is not None and setting.value == topic
