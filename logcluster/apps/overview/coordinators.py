"""Tells from the metadata of internal topics which lists are incomplete because coordinators are offline."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from logcluster.apps.overview.cluster_checks import Check, Status, names, not_checked
from logcluster.model.internal_topics import COORDINATOR_TOPICS

if TYPE_CHECKING:
    from logcluster.client.metadata_cache import TopicFacts

_KIND_OF_TOPIC: Final = {topic: kind for kind, topic in COORDINATOR_TOPICS.items()}
_KIND_OF_CHECK: Final = {
    "transactions": "transactions",
    "transactions-undecided": "transactions",
    "queues-blocked": "queues",
    "queues-stalled": "queues",
    "queues-without-workers": "queues",
    "dead-letters": "queues",  # a queue may name any dead-letter topic
}


def offline_coordinators(topics: Iterable[TopicFacts]) -> dict[str, str]:
    """For each key of `COORDINATOR_TOPICS` whose topic has offline partitions, a phrase that names them."""
    found = {}
    for topic in topics:
        if topic.name in _KIND_OF_TOPIC:
            offline = [f"{topic.name}-{one.partition}" for one in topic.partitions if one.leader_id is None]
            if offline:
                found[_KIND_OF_TOPIC[topic.name]] = f"{names(offline)} {'is' if len(offline) == 1 else 'are'} offline"
    return found


def qualify_partial(checks: Iterable[Check], topics: Iterable[TopicFacts]) -> list[Check]:
    """Turn passed checks into warnings if offline coordinators hid part of what they examine."""
    offline = offline_coordinators(topics)

    def qualify(check: Check) -> Check:
        reason = offline.get(_KIND_OF_CHECK.get(check.name, ""))
        if reason is None or check.status is not Status.OK:
            return check
        return not_checked(check.name, reason)

    return [qualify(check) for check in checks]
