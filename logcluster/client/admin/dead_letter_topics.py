"""Finds or creates the dead-letter topic of a consumer group."""

from __future__ import annotations

from typing import Final

from logcluster.client.admin.cluster import Admin
from logcluster.client.metadata_cache import TopicFacts
from logcluster.model.errors import InvalidConfig
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX

TOPIC_CONFIG: Final = {"retention.ms": "-1", "max.message.bytes": str(BATCH_SIZE_BYTES_MAX)}
"""The same settings that brokers use for the dead-letter topics of queues."""


async def ensure_dead_letter_topic(admin: Admin, group: str) -> TopicFacts:
    """Return the group's dead-letter topic, creating it if necessary.

    Raises:
        InvalidConfig: The topic is compacted, so it would lose dead letters.
    """
    topic = (await admin.describe_group_config(group))["queue.dead.letter.topic"].value
    facts = await admin.create_topic(topic, config=TOPIC_CONFIG, exist_ok=True)
    if "compact" in (await admin.describe_config(topic))["cleanup.policy"].value:
        raise InvalidConfig(
            f"dead-letter topic {topic!r} is compacted: dead letters with the same key would replace one another"
        )
    return facts
