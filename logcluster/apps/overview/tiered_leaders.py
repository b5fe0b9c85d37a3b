"""Asks the leaders of tiered partitions about the object store. This needs only `describe` on the topics."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final, NamedTuple

from logcluster.model.errors import LogClusterError
from logcluster.runtime.window import for_each

if TYPE_CHECKING:
    from logcluster.client.admin.descriptions import ReplicaFacts
    from logcluster.client.client import Client
    from logcluster.client.metadata_cache import TopicFacts

REQUESTS_MAX: Final = 16
_STATES: Final = {"damaged": "store-damaged", "write": "store-writes-fail", "read": "store-reads-fail"}


class TieredLeaders(NamedTuple):
    """What the leaders have reported.

    Attributes:
        replicas: by topic ID and partition.
        failures: why each of these brokers has not reported.
    """

    replicas: dict[tuple[bytes, int], ReplicaFacts]
    failures: dict[int, str]


async def describe_leaders(client: Client, topics: Iterable[TopicFacts], *, wait_ms: int) -> TieredLeaders:
    """Describe the leaders' replicas of those topics that are tiered."""
    import asyncio

    found = TieredLeaders({}, {})
    tiered = [topic for topic in topics if topic.is_tiered]
    names = [topic.name for topic in tiered]
    deadline = asyncio.get_running_loop().time() + wait_ms / 1000

    async def ask(broker_id: int) -> None:
        try:
            async with asyncio.timeout_at(deadline):
                replicas = await client.admin.describe_replicas(names, broker_id=broker_id)
        except (LogClusterError, TimeoutError) as error:
            found.failures[broker_id] = error.message if isinstance(error, LogClusterError) else "no response in time"
        else:
            found.replicas.update({(one.topic_id, one.partition): one for one in replicas if one.is_leader})

    leader_ids = {one.leader_id for topic in tiered for one in topic.partitions if one.leader_id is not None}
    await for_each(sorted(leader_ids), ask, count_max=REQUESTS_MAX)
    return found


def store_state(kind: str) -> str:
    """The state of a partition that has this kind of problem."""
    return _STATES.get(kind, "store-fails")  # a newer broker may know more kinds
