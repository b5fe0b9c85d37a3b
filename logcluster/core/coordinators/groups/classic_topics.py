"""Makes the members of a classic group give up their positions in a topic that was deleted and created again.

Kafka clients keep positions by topic name, so they would skip the first records of the new topic. The group therefore
records the IDs of the topics in its assignment. Once one of the names has another ID, the generation is invalid, and
the members lose their partitions. They rejoin and fetch the offsets that `starts` has stored.

The members are not evicted, because some clients then commit without a member ID, which an empty group accepts.
"""

from __future__ import annotations

from collections.abc import Iterable
from hashlib import blake2b

from logcluster.core.coordinators.groups.consumer_protocol import owned_topics
from logcluster.core.coordinators.groups.group import Group
from logcluster.core.coordinators.groups.records import GroupValue, TopicSize
from logcluster.core.coordinators.groups.requests import Topics
from logcluster.model.ids import TopicId


def recreated_topic(group: Group, topics: Topics) -> str | None:
    """Return a topic that was recreated since the members received its partitions."""
    for topic_id, assigned in () if group.value is None else group.value.topics.items():
        if topics.name(topic_id) is None and topics.size(assigned.topic) is not None:
            return assigned.topic
    return None


def still_owned(value: GroupValue, subscriptions: Iterable[bytes]) -> dict[TopicId, TopicSize]:
    """Return the topics in which cooperative members keep their positions through a rebalance."""
    names = {name for metadata in subscriptions for name in owned_topics(metadata)}
    return {topic_id: assigned for topic_id, assigned in value.topics.items() if assigned.topic in names}


def with_assigned(value: GroupValue, names: set[str], topics: Topics) -> dict[TopicId, TopicSize]:
    """Return the recorded topics together with those of a new assignment."""
    found = dict(value.topics)
    for name in sorted(names - {assigned.topic for assigned in found.values()}):
        # A leader with old metadata can assign a deleted topic. It gets an ID that no topic has.
        topic_id, count = topics.size(name) or (TopicId(blake2b(name.encode(), digest_size=16).digest()), 0)
        found[topic_id] = TopicSize(topic=name, topic_id=topic_id, partitions=count)
    return found
