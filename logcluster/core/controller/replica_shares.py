"""Limits the replicas of the topics that one user has created. Each replica takes memory and open files."""

from __future__ import annotations

from typing import Final, NamedTuple

from logcluster.core.metadata.image import MetadataImage
from logcluster.model.errors import LimitExceeded

LIMIT: Final = "broker.replicas_per_user_max"


class ReplicaShare(NamedTuple):
    """The user who makes a request, and the limit for each broker. Without a user, nothing is limited."""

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

    def refusal(self) -> LimitExceeded:
        return LimitExceeded(
            f"the topics of user {self.owner!r} would exceed `{LIMIT}` ({self.per_broker_max:,} replicas per broker)",
            limit=LIMIT,
        )


UNLIMITED: Final = ReplicaShare()
