"""One of the two clusters of a run, with its role and its committed logs."""

from __future__ import annotations

from collections import Counter
from enum import Enum, auto

from logcluster.core.metadata.image import TopicImage
from logcluster.core.metadata.topic_config import STANDBY_SOURCE_KEY
from logcluster.model.ids import TopicIdPartition
from logcluster_sim.invariants import Invariants
from logcluster_sim.standby.logs import CommittedLog
from logcluster_sim.world import World


class Role(Enum):
    """Who may write to a cluster."""

    PRIMARY = auto()
    """Only clients."""
    STANDBY = auto()
    """Only followers."""
    PROMOTING = auto()
    """Followers and promotions until a topic is opened, and only clients from then on."""
    DEPOSED = auto()
    """Both: the other cluster was promoted by force, and this one does not know."""


class Site:
    """A cluster, as the checks see it."""

    def __init__(self, world: World, invariants: Invariants, role: Role) -> None:
        self.world = world
        self.invariants = invariants
        self.role = role
        self.name = world.options.cluster_id
        self.logs: dict[TopicIdPartition, CommittedLog] = {}
        """Also those of deleted topics."""

    def topics(self) -> dict[str, TopicImage]:
        """The user topics, by name."""
        return {topic.name: topic for topic in self.invariants.image.topics.values() if is_user_topic(topic.name)}

    def closed_topics(self) -> list[str]:
        """The names of the topics that belong to a standby."""
        return [name for name, topic in self.topics().items() if topic.config.get(STANDBY_SOURCE_KEY)]

    def logs_of(self, name: str) -> list[CommittedLog]:
        """The logs of a topic, by partition. Empty if there is no such topic."""
        topic = self.invariants.image.topic_by_name(name)
        if topic is None:
            return []
        return [
            self.logs.setdefault(TopicIdPartition(topic.topic_id, number), CommittedLog(name, number))
            for number in range(len(topic.partitions))
        ]

    def values(self, topic: str) -> Counter[bytes]:
        """How often `read_committed` consumers get each value of a topic."""
        batches = (batch for log in self.logs_of(topic) for batch in log.outcomes()[0])
        return Counter(value for batch in batches for _, _, value in batch.records() if value is not None)


def is_user_topic(name: str) -> bool:
    """Whether a topic is neither internal nor the standby's journal."""
    return not name.startswith("__")
