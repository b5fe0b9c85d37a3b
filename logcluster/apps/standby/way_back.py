"""Links the topics of a demoted primary to those of the cluster that has replaced it."""

from __future__ import annotations

from typing import Final

from logcluster.apps.backup.targets import CALLS_MAX
from logcluster.apps.standby.head import Link
from logcluster.apps.standby.source import Source
from logcluster.apps.standby.topics import survey
from logcluster.apps.standby.values import FollowOptions
from logcluster.client.client import Client
from logcluster.runtime.window import for_each

_UNPROVED: Final = "it has no record to compare, and the source's topic is not known to be its copy"


async def first_links(client: Client, source: Source, source_id: str, options: FollowOptions) -> dict[str, Link]:
    """Return the links that a follower starts with.

    A name proves nothing, because the source may have deleted a topic and created it again. Its promotion has recorded
    the IDs. A topic without that proof is left to the comparison of last batches, and diverges if it lacks one.
    If the source does not have it, it may never have been copied completely, so it is kept.
    """
    own = {name: one.topic_id for name, one in (await survey(client)).items() if one.standby_source == source_id}
    # ablation standby-way-back-ids: {}
    copied = await source.switched_from(client.cluster_id or "") if own else {}
    links = {
        name: Link(link.standby_id, link.source_id, link.divergence)
        for name, link in copied.items()
        if own.get(name) == link.source_id
    }

    async def look(name: str) -> None:
        starts = await client.admin.list_offsets(name, "earliest")
        ends = await client.admin.list_offsets(name, "latest", isolation="read_uncommitted")
        # ablation standby-empty-log-diverges: False
        if any(0 < end == start for start, end in zip(starts, ends, strict=False)):
            links[name] = Link("", own[name], _UNPROVED)

    await for_each([name for name in own if name not in links and options.selects(name)], look, count_max=CALLS_MAX)
    unproved = {name: Link("", topic_id) for name, topic_id in own.items()}
    return dict(sorted((unproved | links).items()))
