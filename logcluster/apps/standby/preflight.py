"""Refuses a cluster that cannot become a standby, before anything is written to it."""

from __future__ import annotations

from collections.abc import AsyncIterable, AsyncIterator

from logcluster.apps.backup.state import sections
from logcluster.apps.standby.head import Head
from logcluster.apps.standby.mirror import check_has_users
from logcluster.apps.standby.plans import Recopy, followed_topics, plan_topics
from logcluster.apps.standby.source import Source
from logcluster.apps.standby.topics import survey
from logcluster.client.admin.calls import AdminCalls
from logcluster.client.client import Client
from logcluster.model.errors import LogClusterError, StandbyRefused
from logcluster.model.internal_topics import STANDBY_JOURNAL_TOPIC


async def check_first_follow(
    client: Client, source: Source, head: Head, recopy: Recopy, *, is_new: bool, once: bool
) -> None:
    """Raise what the first cut would raise, or `StandbyRefused` if the two clusters seem to be swapped.

    Args:
        head: the first head that the follower would write.
        is_new: the cluster has no journal.
        once: the follower will not wait for topics to appear.
    """
    rights: list[bytes] = []

    async def keep_rights(name: str, parts: AsyncIterable[bytes]) -> None:
        if name == sections.RIGHTS:
            rights[:] = [part async for part in parts]
        else:
            async for _ in parts:
                pass

    async def read_rights(_name: str) -> AsyncIterator[bytes]:
        for part in rights:
            yield part

    existing, own_id = await survey(client), client.cluster_id or ""
    has_own_topics = not all(topic.standby_source for name, topic in existing.items() if name != STANDBY_JOURNAL_TOPIC)
    try:
        cut = await AdminCalls(client._open()).retry(
            lambda _left_ms: source.cut(keep_rights), is_worth_it=lambda error: error.retriable and has_own_topics
        )
    except LogClusterError as error:
        if error.retriable and not has_own_topics:
            return  # the follower waits for the source, and `status` says why
        raise type(error)(f"source: {error.message}", hint=error.hint, **error.facts) from error
    if is_new and has_own_topics and not cut.topics:
        raise StandbyRefused(
            "this cluster has topics of its own, and the source has none to follow",
            hint="the global --bootstrap or --profile names the standby, and --source the primary; if they do, "
            "check --topics and --exclude, or create a topic in the source first",
        )
    if once and not cut.is_consistent and not cut.topics:
        raise StandbyRefused(
            "Kafka lists no topic to follow",
            hint="it lists only the topics that its user may describe; check the ACLs, --topics and --exclude",
        )
    if not head.options.topics:
        await check_has_users(client, read_rights)
    plan_topics(followed_topics(cut.topics, head.options, own_id), existing, head, own_id=own_id, recopy=recopy)
