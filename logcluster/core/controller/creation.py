"""Prepares topics with thousands of partitions outside the state, and then adds them atomically.

Clients must see a topic completely or not at all, so its records form one entry. Deciding, encoding and applying
them takes about 100 ms, so this is done in steps beforehand, and adding the topic is then cheap. If the state on
which the decision was based has changed by then, the preparation is repeated.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from logcluster.core.controller.requests import CreateTopics, Result
from logcluster.core.controller.state import PARTITIONS_PER_STEP, ControllerState
from logcluster.core.controller.topics import Topics
from logcluster.core.controller.user_shares import UserShare
from logcluster.core.metadata.image import EMPTY, MetadataDelta, MetadataDraft, MetadataImage
from logcluster.core.metadata.standby_topics import handovers_of, has_standby_source
from logcluster.model.limits import PARTITIONS_PER_CLUSTER_MAX
from logcluster.model.steps import Steps


@dataclass(frozen=True, slots=True)
class PreparedTopics:
    """New topics and the response to their request, not yet part of the state.

    Attributes:
        created: only the new topics, with their indexes.
        delta: the changes of their entry.
        basis: the image for which they were prepared.
        if_standby_source, share: the conditions of the request.
    """

    result: Result
    created: ControllerState
    delta: MetadataDelta
    basis: MetadataImage
    if_standby_source: str
    share: UserShare

    def is_current(self, state: ControllerState) -> bool:
        """Would the request be decided in the same way now?"""
        image = state.image
        return (
            image.brokers is self.basis.brokers
            and state.partition_count + self.created.partition_count <= PARTITIONS_PER_CLUSTER_MAX
            and self.share.admits(self.created.image, image)
            and image.feature_level == self.basis.feature_level
            and image.topic_defaults == self.basis.topic_defaults
            and not self.created.image.topic_ids.keys() & (image.dead_letter_topics ^ self.basis.dead_letter_topics)
            and not self.created.image.topic_ids.keys() & image.topic_ids.keys()
            and handovers_of(image) == handovers_of(self.basis)
            and has_standby_source(image, self.if_standby_source)
            == has_standby_source(self.basis, self.if_standby_source)
        )


def prepare(request: CreateTopics, topics: Topics, state: ControllerState) -> Steps[PreparedTopics]:
    """Decide a request, and make the topics that it creates; the state stays as it is."""
    basis = state.image
    result = yield from topics.creating(request)
    draft = MetadataDraft(
        replace(EMPTY, node_settings=basis.node_settings, dead_letter_topics=basis.dead_letter_topics)
    )
    for number, record in enumerate(result.records, 1):
        draft.apply(record)
        if number % PARTITIONS_PER_STEP == 0:
            yield PARTITIONS_PER_STEP
    image, delta = draft.build(offset=0, term=0)
    created = yield from ControllerState.building(image)
    return PreparedTopics(result, created, delta, basis, request.if_standby_source, request.share)


def partitions_wanted(request: CreateTopics) -> int:
    """How many partitions the request asks for."""
    return sum(max(topic.partitions, len(topic.assignments), 1) for topic in request.topics)
