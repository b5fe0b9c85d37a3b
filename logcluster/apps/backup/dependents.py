"""Finds the state that would be lost with topics that have no records. Such topics are not empty."""

from __future__ import annotations

from collections.abc import Set
from contextlib import suppress
from typing import Final

from logcluster.apps.backup.letter_routes import LetterRoutes
from logcluster.apps.routing.entries import ends_of, key_of
from logcluster.client.admin.cluster import Admin
from logcluster.client.admin.routing import DefinitionListing
from logcluster.model.denials import DENIAL_TYPES
from logcluster.model.errors import GroupIdNotFound, UnknownTopicOrPartition
from logcluster.model.routing.entries import RESOURCE_PREFIXES, Definitions
from logcluster.model.routing.holding import (
    all_queues,
    holding_topic,
)
from logcluster.runtime.window import for_each

RECORDS: Final = "records or schedules"
_CALLS_MAX: Final = 16


async def find_dependents(admin: Admin, topics: Set[str], restored: Definitions) -> dict[str, str]:
    """Name something that depends on each of the topics, for those that have any.

    Args:
        restored: the AMQP definitions that the restore brings back.
    """
    found: dict[str, str] = {}
    if not topics:
        return found

    async def look_at_group(group: str) -> None:
        with suppress(GroupIdNotFound):
            for topic, _ in await admin.groups.offsets(group):
                if topic in topics:
                    found[topic] = f"committed offsets of group {group!r}"

    async def look_at_schedules(topic: str) -> None:
        with suppress(UnknownTopicOrPartition):
            if any((await admin.schedules.count(topic)).values()) or await admin.schedules.list_recurring(topic):
                found[topic] = RECORDS

    await for_each([one.group for one in await admin.groups.list()], look_at_group, count_max=_CALLS_MAX)
    for queue in await admin.queues.list():
        # A named queue's own group has the name of its topic, and comes back with it.
        if queue.topic in topics and queue.group != queue.topic:
            found[queue.topic] = f"queue progress of group {queue.group!r}"
    if any(topic.startswith(RESOURCE_PREFIXES) for topic in topics):
        present = await admin.routing.definitions()
        found |= await _senders(admin, present, topics) | _other_bindings(present, topics, restored)
    await for_each(sorted(topics), look_at_schedules, count_max=_CALLS_MAX)
    return found


async def _senders(admin: Admin, present: DefinitionListing, topics: Set[str]) -> dict[str, str]:
    """A queue that is replaced is missing for a moment, and AMQP confirms and drops messages for a missing queue."""
    queues = all_queues(present)
    replaced = [queue for queue in queues if queue.topic in topics]
    found: dict[str, str] = {}
    if present.is_partial:
        hidden = "unknown senders (ACLs hide AMQP definitions from this user)"
        found = {topic: hidden for topic in topics if topic.startswith(RESOURCE_PREFIXES)}
    if not replaced:
        return found
    try:
        listing = await admin.routing.connections()
    except tuple(DENIAL_TYPES.values()):
        return found | {queue.topic: "unknown senders (this user may not list connections)" for queue in replaced}
    hosts = {one.virtual_host for one in listing.connections}
    for queue in replaced:
        if queue.virtual_host in hosts:
            found[queue.topic] = "AMQP clients in its virtual host"
        elif listing.unreachable:
            found[queue.topic] = f"unknown senders (broker {min(listing.unreachable)} did not list its connections)"
    routes = LetterRoutes(present)
    for queue in queues:
        if queue.topic not in topics:
            for topic in topics & set(routes.receivers(queue)):
                found[topic] = f"a source of dead letters ({key_of(queue)})"
    return found


def _other_bindings(present: Definitions, topics: Set[str], restored: Definitions) -> dict[str, str]:
    kept = set(map(key_of, restored.bindings))
    queue_topics = {key_of(queue): queue.topic for queue in present.queues if queue.topic in topics}
    queue_topics |= {key_of(one): holding_topic(one) for one in present.exchanges if holding_topic(one) in topics}
    return {
        queue_topics[end]: f"a binding that the backup lacks ({key_of(binding)})"
        for binding in present.bindings
        for end in ends_of(binding)
        if end in queue_topics and key_of(binding) not in kept
    }
