"""Tells the brokers of a demoted cluster which topic names now belong to the new primary."""

from __future__ import annotations

from contextlib import suppress

from logcluster.apps.standby.journal import create_journal
from logcluster.client.client import Client
from logcluster.core.metadata.handovers import Handover, decode_handovers, encode_handovers
from logcluster.core.metadata.topic_config import HANDOVER_KEY
from logcluster.model.errors import UnknownTopicOrPartition
from logcluster.model.internal_topics import STANDBY_JOURNAL_TOPIC


async def read_handovers(client: Client) -> dict[str, Handover]:
    """Return what a cluster has handed over, by the ID of the cluster that took it."""
    entry = None
    with suppress(UnknownTopicOrPartition):
        entry = (await client.admin.describe_config(STANDBY_JOURNAL_TOPIC)).get(HANDOVER_KEY)
    return {} if entry is None else decode_handovers(entry.value)


async def record_handover(client: Client, cluster_id: str, handover: Handover) -> None:
    """Store a handover. It takes effect once a topic has that cluster as its `standby.source`."""
    await create_journal(client)
    handovers = await read_handovers(client) | {cluster_id: handover}
    await client.admin.alter_topic(STANDBY_JOURNAL_TOPIC, {HANDOVER_KEY: encode_handovers(handovers)})


async def note_following(client: Client, cluster_id: str) -> None:
    """A demoted cluster has become the standby of its successor."""
    handover = (await read_handovers(client)).get(cluster_id)
    if handover is not None and not handover.is_following:
        await record_handover(client, cluster_id, handover._replace(is_following=True))


async def end_handover(client: Client, cluster_id: str) -> None:
    """A demoted cluster has become the primary again."""
    handovers = await read_handovers(client)
    if handovers.pop(cluster_id, None) is not None:
        config = {HANDOVER_KEY: encode_handovers(handovers)} if handovers else {}
        await client.admin.alter_topic(STANDBY_JOURNAL_TOPIC, config, unset=[] if config else [HANDOVER_KEY])
