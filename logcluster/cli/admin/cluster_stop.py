"""Detects that the whole cluster is being stopped, so that `broker drain --self` has nothing to wait for.

A replica that is down may be restarting, so its absence proves nothing. The evidence is that no broker remains: each
one is down or is being stopped too. In a rolling restart, some broker always remains.

`helm uninstall` deletes the Services along with the pods. No broker can then be asked, and the evidence is that their
names no longer exist.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Collection, Mapping
from enum import Enum, auto
from typing import TYPE_CHECKING, Final

from logcluster.model.errors import LogClusterError, RequestTimedOut, UnavailableError

if TYPE_CHECKING:
    from logcluster.client.client import Client
    from logcluster.client.metadata_cache import BrokerFacts
    from logcluster.runtime.clock import Clock

POLL_MS: Final = 1_000
"""Also the delay of the first poll, by which a normal drain has finished."""
STATUS_TIMEOUT_MS: Final = 2_000


class Presence(Enum):
    """What another broker is doing."""

    STAYS = auto()
    STOPPING = auto()
    DOWN = auto()


def is_cluster_stopping(others: Mapping[int, Presence], own_id: int, *, has_controller: bool) -> bool:
    """Decide from the presence of the brokers that this command does not drain, by broker id."""
    from logcluster.config.sections import PROCESS_ID_STEP

    if Presence.STAYS in others.values():
        return False
    # The processes of one node restart together, so they count once.
    foreign = {one: presence for one, presence in others.items() if (one - own_id) % PROCESS_ID_STEP}
    if not has_controller or Presence.STOPPING in foreign.values():
        return True
    # A rolling restart takes down one other node, but not two.
    return len({one % PROCESS_ID_STEP for one in foreign}) > 1


async def wait_for_cluster_stop(client: Client, own_ids: Collection[int], clock: Clock) -> None:
    """Return when the whole cluster is stopping, which may be never."""
    from logcluster.runtime.scope import TaskScope

    while True:
        await clock.sleep_ms(POLL_MS)
        try:
            cluster = await client.admin.describe_cluster()
        except LogClusterError:
            continue  # the drain reports the error if it persists
        has_controller = cluster.controller_id is not None
        async with TaskScope("presence") as scope:
            asked = {
                broker.broker_id: scope.spawn(_presence(client, broker, has_controller=has_controller), name="status")
                for broker in cluster.brokers
                if broker.broker_id not in own_ids and not broker.is_gateway  # a gateway cannot take over a partition
            }
            others = {broker_id: await task for broker_id, task in asked.items()}
        if is_cluster_stopping(others, min(own_ids), has_controller=has_controller):
            return


async def wait_for_names_to_vanish(hosts: Collection[str], clock: Clock) -> None:
    """Return when DNS denies that any of the brokers' host names exists, which may be never."""
    from logcluster.runtime.scope import TaskScope

    while True:
        await clock.sleep_ms(POLL_MS)
        async with TaskScope("names") as scope:
            lookups = [scope.spawn(_is_unknown_name(host), name="lookup") for host in hosts]
            answers = [await lookup for lookup in lookups]
        if all(answers):
            return


async def _is_unknown_name(host: str) -> bool:
    try:
        await asyncio.get_running_loop().getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except socket.gaierror as error:
        return error.errno == socket.EAI_NONAME  # other errors mean that DNS itself is failing
    return False


async def _presence(client: Client, broker: BrokerFacts, *, has_controller: bool) -> Presence:
    try:
        async with asyncio.timeout(STATUS_TIMEOUT_MS / 1000):
            status = await client.admin.node_status(broker.broker_id)
    except TimeoutError, RequestTimedOut, UnavailableError:
        # A broker that is merely slow stays active. Without a controller, that state is stale.
        return Presence.STAYS if broker.is_active and has_controller else Presence.DOWN
    except LogClusterError:
        return Presence.STAYS
    return Presence.STOPPING if status.stop_announced or status.state == "shutting-down" else Presence.STAYS
