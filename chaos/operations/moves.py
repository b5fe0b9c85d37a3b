"""The fault `move`: replicas of user and internal topics move to other brokers while clients use them."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from chaos.interfaces import FaultFailed
from logcluster.client.client import Client
from logcluster.model.errors import LogClusterError

if TYPE_CHECKING:
    from chaos.kinds import ActiveFault

TIMEOUT_S: Final = 120.0
RETRY_PAUSE_S: Final = 0.5
Targets = dict[tuple[str, int], list[int]]


async def move_partitions(active: ActiveFault) -> str:
    """Move some partitions off the struck broker, and wait until they have arrived, also across other faults."""
    client = active.administrator
    assert client is not None
    targets: Targets = {}
    obstacle = "they are still moving"
    try:
        async with asyncio.timeout(TIMEOUT_S):
            while True:
                try:
                    targets = targets or await _draw(active, client)
                    moves = await client.admin.wait_for_moves(await client.admin.move_partitions(targets))
                    if all(move.state == "completed" for move in moves):
                        return "moved " + ", ".join(f"{topic}-{partition}" for topic, partition in targets)
                    obstacle = "; ".join(str(move.error or move.state) for move in moves)
                except LogClusterError as error:
                    obstacle = str(error)
                await asyncio.sleep(RETRY_PAUSE_S)
    except TimeoutError:
        raise FaultFailed(f"the moves {targets} did not complete in {TIMEOUT_S:.0f} s: {obstacle}") from None


async def _draw(active: ActiveFault, client: Client) -> Targets:
    """At most one partition of each topic, or the many empty partitions of internal topics would prevail."""
    source, possible = active.brokers[0], {}
    for name, topic in sorted((await client.admin.list_topics(include_internal=True)).items()):
        for facts in active.rng.sample(topic.partitions, len(topic.partitions)):
            free = [broker for broker in active.target.broker_ids if broker not in facts.replicas]
            if free and source in facts.replicas:
                new = active.rng.choice(free)
                possible[name, facts.partition] = [new if broker == source else broker for broker in facts.replicas]
                break
    if not possible:
        raise FaultFailed(f"no partition can move off broker {source}; the scenario needs more brokers than replicas")
    return dict(active.rng.sample(list(possible.items()), min(len(possible), int(active.options["count"]))))
