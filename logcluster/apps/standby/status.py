"""Reads the role of a cluster from its journal and its topics."""

from __future__ import annotations

from typing import Final

from logcluster.apps.standby.head import Head, status_of
from logcluster.apps.standby.journal import read_head
from logcluster.apps.standby.plans import Existing
from logcluster.apps.standby.topics import survey
from logcluster.apps.standby.values import Problem, Status
from logcluster.client.client import Client
from logcluster.core.metadata.standby_topics import PROMOTION_MARKS
from logcluster.model.errors import TopicAuthorizationFailed

DEMOTED: Final = Problem(
    kind="follower_stopped",
    message="this cluster was demoted: its topics are read-only, and it does not follow the new primary yet",
    hint="run `logcluster standby follow` with the new primary as its source; if that cluster is lost, run "
    "`logcluster standby promote --force`",
)


async def read_status(client: Client) -> Status:
    """Return the state of a standby. It needs neither the source nor a running follower.

    Args:
        client: An open client of the standby.
    """
    try:
        head = await read_head(client)
    except TopicAuthorizationFailed as error:
        hint = "ask as a super user, or as one with `read` on all topics, because the journal holds their records"
        raise TopicAuthorizationFailed(error.message, hint=hint, **error.facts) from error
    if topics := await demoted_topics(client, head):
        return Status(state="demoted", source_id=topics[min(topics)].standby_source, problem=DEMOTED)
    return status_of(head, client._open().clock.now_ms())


async def demoted_topics(client: Client, head: Head | None) -> dict[str, Existing]:
    """Return the topics that another cluster's promotion has made read-only, unless a follower has taken them."""
    if head is not None and head.stage != "promoted":
        return {}
    if not any(topic.is_read_only for topic in (await client.admin.list_topics()).values()):
        return {}
    # A broker may not have heard yet that this cluster's own promotion has ended.
    return {
        name: topic
        for name, topic in (await survey(client)).items()
        if topic.standby_source and not topic.standby_source.endswith(PROMOTION_MARKS)
    }
