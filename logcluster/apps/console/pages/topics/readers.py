"""Finds the groups and queues that read a topic."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, Literal

from logcluster.client.admin.lag import total_lag
from logcluster.model.errors import GroupAuthorizationFailed, GroupIdNotFound, TopicAuthorizationFailed
from logcluster.runtime.fan_out import fan_out

if TYPE_CHECKING:
    from logcluster.apps.console.context import Context
    from logcluster.apps.overview.monitor import Observation
    from logcluster.client.admin.group_descriptions import GroupFacts
    from logcluster.client.metadata_cache import TopicFacts

GROUPS_AT_A_TIME: Final = 8


@dataclass(frozen=True, slots=True, kw_only=True)
class Reader:
    """A consumer group or a queue, with its figures for one topic. Unknown figures are None."""

    kind: Literal["group", "queue"]
    name: str
    clients: int | None = None
    backlog: int | None = None


@dataclass(slots=True)
class Readers:
    """The readers that were found. Unless `is_complete`, there may be others."""

    rows: list[Reader] = field(default_factory=list)
    is_complete: bool = True

    def sort(self) -> None:
        self.rows.sort(key=lambda reader: (reader.name, reader.kind))


def observed_readers(observation: Observation, topic: str) -> Readers:
    """The readers according to the monitor, which costs no request."""
    snapshot = observation.snapshot
    found = Readers(is_complete=not (snapshot.groups_error or snapshot.queues_error))
    reading = {row.group for row in observation.view.groups if topic in row.topics}
    for group in snapshot.groups:
        if group.lags is None:
            # This denial means that all of the group's topics are hidden, and the given one is not.
            found.is_complete &= isinstance(group.error, TopicAuthorizationFailed)
        elif group.group in reading:
            lag = total_lag([one for one in group.lags if one.topic == topic])
            backlog = None if lag.unknown_count else lag.records
            found.rows.append(Reader(kind="group", name=group.group, clients=group.member_count, backlog=backlog))
    for queue in snapshot.queues:
        if topic not in queue.topics:
            continue
        clients = depth = None
        if (facts := queue.facts) is not None:
            clients = facts.consumer_count
            if all(name.topic != topic for name in facts.failures):
                depth = sum(one.depth for one in facts.partitions if one.topic == topic)
        found.rows.append(Reader(kind="queue", name=queue.group, clients=clients, backlog=depth))
    found.sort()
    return found


async def current_readers(ctx: Context, topic: TopicFacts) -> Readers:
    """The readers according to the coordinators. If time runs out, those that were found until then."""
    admin, found = ctx.client.admin, Readers()

    async def check_group(name: str) -> None:
        try:
            [group] = await admin.groups.describe(name)
        except GroupIdNotFound, TopicAuthorizationFailed:
            return
        except GroupAuthorizationFailed:
            found.is_complete = False
            return
        if _reads(group, topic):
            found.rows.append(Reader(kind="group", name=name, clients=len(group.members)))

    async def search() -> None:
        queues = await admin.queues.list()
        found.rows += [Reader(kind="queue", name=queue.group) for queue in queues if queue.topic == topic.name]
        await fan_out(check_group, [listing.group for listing in await admin.groups.list()], limit=GROUPS_AT_A_TIME)

    if (await ctx.attempt(search())).error is not None:
        found.is_complete = False
    found.sort()
    return found


def _reads(group: GroupFacts, topic: TopicFacts) -> bool:
    """Offsets are compared by id, because those of a deleted topic of the same name linger for a while."""
    return any(offset.topic_id == topic.topic_id for offset in group.offsets) or any(
        topic.name in member.topics or any(name.topic == topic.name for name in member.target)
        for member in group.members
    )
