"""Limits one user's replicas, which take memory and open files, and settings, which every node keeps in memory."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from logcluster.core.metadata.image import MetadataImage
from logcluster.model.errors import LimitExceeded

LIMIT: Final = "broker.replicas_per_user_max"
SETTINGS_BYTES_MAX: Final = 4 * 1024 * 1024
"""For the topics of one user, and again for its groups."""
_FREE_BYTES_PER_TOPIC: Final = 1024


def topic_config_bytes(config: Mapping[str, str]) -> int:
    """Return the charge for a topic's overrides. Ordinary ones are free, because the number of topics is limited."""
    return max(0, sum(map(len, config.values())) - _FREE_BYTES_PER_TOPIC)


def remaining_topic_config_bytes(image: MetadataImage, owner: str) -> int:
    """Return how much the settings of an owner's topics may grow. The topics without an owner have one share."""
    used = sum(topic_config_bytes(topic.config) for topic in image.topics.values() if topic.owner == owner)
    return max(0, SETTINGS_BYTES_MAX - used)


def settings_refusal(kind: str, owner: str) -> LimitExceeded:
    """Return the error for a full share. `kind` is "topic" or "group"."""
    whose = f"of user {owner!r}" if owner else "without an owner"
    return LimitExceeded(
        f"the settings of the {kind}s {whose} would exceed {SETTINGS_BYTES_MAX:,} bytes",
        hint="unset settings that are no longer needed, or ask an administrator to make the change",
        limit=f"{kind}_settings",
    )


class UserShare(NamedTuple):
    """The user who makes a request, and the replica limit for each broker. Without a user, nothing is limited."""

    owner: str = ""
    per_broker_max: int = 0

    def remaining(self, image: MetadataImage) -> float:
        """Return how many more replicas the owner may have in the cluster."""
        if not self.owner:
            return float("inf")
        broker_count = sum(not broker.is_gateway for broker in image.brokers.values())
        return max(0, self.per_broker_max * broker_count - self.used(image))

    def used(self, image: MetadataImage) -> int:
        """Count the owner's replicas, by the replication factor of each topic's first partition."""
        owned = (topic.partitions for topic in image.topics.values() if topic.owner == self.owner)
        return sum(len(partitions) * len(partitions[0].replicas) for partitions in owned)

    def admits(self, created: MetadataImage, image: MetadataImage) -> bool:
        """Whether the owner has room in `image` for the topics of `created`."""
        size = sum(topic_config_bytes(topic.config) for topic in created.topics.values())
        return self.used(created) <= self.remaining(image) and size <= self.remaining_bytes(image)

    def remaining_bytes(self, image: MetadataImage) -> float:
        """Return the room for the settings of new topics."""
        return remaining_topic_config_bytes(image, self.owner) if self.owner else float("inf")

    def refusal(self) -> LimitExceeded:
        return LimitExceeded(
            f"the topics of user {self.owner!r} would exceed `{LIMIT}` ({self.per_broker_max:,} replicas per broker)",
            limit=LIMIT,
        )


UNLIMITED: Final = UserShare()
