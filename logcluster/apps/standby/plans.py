"""Decides which topics of the standby to create, continue and delete. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from logcluster.apps.backup.cut import CutTopic
from logcluster.apps.backup.selection import matches
from logcluster.apps.standby.head import Head, Link
from logcluster.apps.standby.tracks import OWN_TOPIC, diverged, vanished
from logcluster.apps.standby.values import FollowOptions
from logcluster.core.metadata.standby_topics import PROMOTION_MARKS, STALE
from logcluster.core.metadata.topic_config import STANDBY_SOURCE_KEY
from logcluster.model.errors import StandbyRefused

_OTHERS_SHOWN_MAX: Final = 5


class Existing(NamedTuple):
    """A topic of the standby. `topic_id` is in hexadecimal, and `config` has the settings that are not defaults."""

    topic_id: str
    partition_count: int
    config: Mapping[str, str]
    replication_factor: int = 0

    @property
    def standby_source(self) -> str:
        return self.config.get(STANDBY_SOURCE_KEY, "")


class Plan(NamedTuple):
    """The topics to delete first, with their IDs, and the links that remain. A topic without a link is created.

    Attributes:
        recopied: why each topic that is deleted to be copied again has diverged.
    """

    dropped: dict[str, str]
    links: dict[str, Link]
    recopied: dict[str, str]


@dataclass(frozen=True, slots=True)
class Recopy:
    """The topics that one command may delete and copy again, each at most once."""

    patterns: tuple[str, ...] = ()
    done: set[str] = field(default_factory=set)

    def allows(self, name: str) -> bool:
        """Whether this topic may still be deleted."""
        return matches(name, self.patterns) and name not in self.done


def is_stale_copy(topic: CutTopic, own_id: str) -> bool:
    """Whether a topic of the source is an incomplete copy of this cluster's, which it must not replace."""
    return topic.standby_source == own_id + STALE


def followed_topics(topics: Sequence[CutTopic], options: FollowOptions, own_id: str) -> tuple[CutTopic, ...]:
    """Select the topics of a cut that are copied."""
    return tuple(topic for topic in topics if options.selects(topic.name) and not is_stale_copy(topic, own_id))


def plan_topics(
    topics: Sequence[CutTopic], existing: Mapping[str, Existing], head: Head, *, own_id: str, recopy: Recopy
) -> Plan:
    """Compare the followed topics of a cut with those of the standby.

    A topic is deleted only if it is the copy of one that the source has deleted, or has diverged and matches `recopy`.

    Raises:
        StandbyDiverged: a topic cannot be continued.
        StandbyRefused: the source is a standby of this cluster, or has none of its topics.
    """
    dropped = {name: one for name, one in head.dropped.items() if name in existing and existing[name].topic_id == one}
    remaining = {name: one for name, one in existing.items() if name not in dropped}
    links = {
        name: link
        for name, link in head.links.items()
        if name in remaining and remaining[name].topic_id == link.standby_id
    }
    source_ids = {topic.topic_id.hex() for topic in topics}
    source_names = {topic.name for topic in topics}
    copies = [name for name, one in remaining.items() if one.standby_source == head.source_id]
    unproved = [name for name in copies if head.options.selects(name) and not recopy.allows(name)]
    known = {name: link.source_id for name, link in links.items() if link.source_id}
    have_vanished = not known and source_names.isdisjoint(copies)
    if unproved and have_vanished:
        raise vanished(unproved)  # without links, the source cannot be asked whether it deleted them
    for name, one in list(remaining.items()):
        if name in links and name not in known and not have_vanished:
            continue  # an original of a demoted primary, which the source is not known to have taken over
        # A follower may have died before it could record a link.
        is_in_source = known[name] in source_ids if name in known else name in source_names
        if one.standby_source == head.source_id and head.options.selects(name) and not is_in_source:
            dropped[name] = remaining.pop(name).topic_id
            links.pop(name, None)
    problems: dict[str, str] = {}
    recopied: dict[str, str] = {}
    own_sources = {own_id + mark for mark in ("", *PROMOTION_MARKS)}
    for topic in topics:
        name = topic.name
        if topic.standby_source in own_sources and not (name in head.links and head.links[name].source_id):
            raise StandbyRefused(
                f"the source is a standby of this cluster: its topic {name!r} is a copy",
                hint="the global --bootstrap or --profile names the standby, and --source the primary; to reverse "
                "their roles, run `logcluster standby promote` on the standby first",
            )
        if (found := remaining.get(name)) is None:
            continue
        if not (reason := _divergence(topic, found, links.get(name), head.source_id)):
            links[name] = Link(topic.topic_id.hex(), found.topic_id)
        elif recopy.allows(name):
            dropped[name], recopied[name] = found.topic_id, reason
            links.pop(name, None)
        else:
            problems[name] = reason
    if problems:
        first, *others = problems
        more = ", ".join(others[:_OTHERS_SHOWN_MAX]) + (", ..." if len(others) > _OTHERS_SHOWN_MAX else "")
        raise diverged(first, problems[first], others=more)
    return Plan(dropped, links, recopied)


def _divergence(topic: CutTopic, found: Existing, link: Link | None, source_id: str) -> str:
    if found.standby_source != source_id:
        return OWN_TOPIC
    if found.partition_count > len(topic.partitions):
        return "it has more partitions than the source's"
    return "" if link is None else link.divergence
