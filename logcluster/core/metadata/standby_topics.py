"""Recognizes the read-only topics of a standby by their setting `standby.source`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from logcluster.core.metadata.handovers import Handover, decode_handovers
from logcluster.core.metadata.image import MetadataImage, TopicImage
from logcluster.core.metadata.topic_config import HANDOVER_KEY, STANDBY_SOURCE_KEY
from logcluster.model.errors import InvalidRequest, PreconditionFailed, TopicReadOnly
from logcluster.model.ids import TopicId
from logcluster.model.internal_topics import STANDBY_JOURNAL_TOPIC, is_internal

PROMOTED_HINT: Final = "the standby may have been promoted; see `logcluster standby status`"
PROMOTING: Final = ".promoting"
"""Appended to `standby.source`, which fences the appends and imports of every follower."""
UNSEALED: Final = ".unsealed"
"""The same for a topic that is not in the sealed cut, whose state is left as it is."""
STALE: Final = ".stale"
"""A promotion appends it to the `standby.source` of a copy that is no longer followed, which stays read-only."""
PROMOTION_MARKS: Final = (PROMOTING, UNSEALED, STALE)


def standby_source_of(topic: TopicImage | None) -> str:
    """Return the topic's `standby.source`; empty for a normal or unknown topic."""
    return "" if topic is None else topic.config.get(STANDBY_SOURCE_KEY, "")


def is_read_only(image: MetadataImage, topic_id: TopicId) -> bool:
    """Whether the topic belongs to a standby."""
    return bool(standby_source_of(image.topics.get(topic_id)))


def read_only_error(topic: str, standby_source: str) -> TopicReadOnly:
    """Return the error for a change to a topic that has this `standby.source`."""
    if not standby_source.endswith(STALE):
        return TopicReadOnly(f"topic {topic!r} is read-only, because it belongs to a standby", topic=topic)
    return TopicReadOnly(
        f"topic {topic!r} is read-only, because it is a stale copy that may lack records",
        hint=f"to use it nevertheless, run `logcluster topic alter {topic} --unset {STANDBY_SOURCE_KEY}`, and save "
        "the old primary's records before the way back, which then replaces them",
        topic=topic,
    )


def check_writable(topic: TopicImage | None) -> None:
    """Raise `TopicReadOnly` if the topic belongs to a standby."""
    if topic is not None and (source := standby_source_of(topic)):
        raise read_only_error(topic.name, source)


def check_standby_source(topic: TopicImage, expected: str | None) -> None:
    """Raise `PreconditionFailed` if the topic's `standby.source` is not the expected one. None accepts any."""
    found = standby_source_of(topic)
    # ablation standby-alter-fenced: False
    if expected is not None and found != expected:
        raise PreconditionFailed(
            f"the standby.source of topic {topic.name!r} is {found!r}, not {expected!r}",
            hint=PROMOTED_HINT,
            topic=topic.name,
            standby_source=found,
        )


def has_standby_source(image: MetadataImage, expected: str) -> bool:
    """Whether some topic has this `standby.source`. An empty one is no condition."""
    # ablation standby-create-fenced: True
    return not expected or any(standby_source_of(topic) == expected for topic in image.topics.values())


def check_any_standby_source(image: MetadataImage, expected: str) -> None:
    """Raise `PreconditionFailed` unless `has_standby_source`."""
    if not has_standby_source(image, expected):
        raise PreconditionFailed(f"no topic has the standby.source {expected!r}", hint=PROMOTED_HINT)


def handovers_of(image: MetadataImage) -> dict[str, Handover]:
    """Return the handovers in effect, by cluster ID. One ends when all its topics are reopened."""
    journal = image.topic_by_name(STANDBY_JOURNAL_TOPIC)
    handovers = decode_handovers("" if journal is None else journal.config.get(HANDOVER_KEY, ""))
    return {cluster_id: one for cluster_id, one in handovers.items() if has_standby_source(image, cluster_id)}


def not_created_error(name: str, cluster_id: str) -> TopicReadOnly:
    """Return the error for a new topic or queue that belongs in another cluster."""
    return TopicReadOnly(
        f"{name!r} was not created, because this is a standby of cluster {cluster_id}",
        hint="connect to the primary; see docs/reference/standby.md if this cluster needs topics of its own",
    )


def check_not_demoted(image: MetadataImage, name: str, config: Mapping[str, str]) -> None:
    """Refuse anyone's new topic whose name was handed over, until the cluster follows the new primary."""
    for cluster_id, handover in handovers_of(image).items():
        if handover.is_following or not handover.selects(name) or is_internal(name) or config.get(STANDBY_SOURCE_KEY):
            continue
        # The queues that have stayed here still need somewhere to put their dead letters.
        if not image.is_dead_letter_topic(name):
            raise not_created_error(name, cluster_id)


def require_following(image: MetadataImage, standby_source: str) -> list[TopicImage]:
    """Return the topics that have exactly this `standby.source`.

    Raises:
        InvalidRequest: there are none, so the caller is not the standby's current follower.
    """
    topics = [topic for topic in image.topics.values() if standby_source_of(topic) == standby_source]
    if not standby_source or not topics:
        raise InvalidRequest(
            f"no topic has the standby.source {standby_source!r}",
            hint=PROMOTED_HINT,
        )
    return topics


def accepts_import(topic: TopicImage, standby_source: str) -> bool:
    """Whether a standby with this `standby.source`, or else a restore, may import the topic's state."""
    return standby_source_of(topic) == standby_source if standby_source else bool(topic.config.get("restore.id"))
