"""Moves partitions of user and internal topics at random: new targets and replication factors, throttles,
cancellations.

It also rebalances the cluster and, if there are enough brokers, decommissions one of them.

A partition never gets fewer replicas than it was created with, so that its topic keeps its guarantees under the faults
that the plan allows. The calls are not part of the history, because a move must not be visible in it.
"""

from __future__ import annotations

import random
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from logcluster.client.admin.cluster import Admin
from logcluster.client.client import Client
from logcluster.core.metadata.registrations import PartitionRegistration
from logcluster.model.errors import LogClusterError
from logcluster.model.moves import MoveOrigin
from logcluster_sim.faults.cluster_view import ClusterView
from logcluster_sim.workload.actor import Actor
from logcluster_sim.workload.ledger import Ledger

if TYPE_CHECKING:
    from logcluster_sim.process import Process
    from logcluster_sim.world import World

THROTTLES: Final = (0, 0, 0, 2_000, 20_000, 200_000)
"""In bytes per second. The lowest is below the write rate of most runs."""
DECOMMISSION_BROKERS_MIN: Final = 5

_Key = tuple[str, int]


class MovingActor(Actor):
    """The client that moves partitions."""

    def __init__(self, world: World, ledger: Ledger, rng: random.Random, name: str) -> None:
        super().__init__(world, ledger, rng, name)
        self._view = ClusterView(world)
        self._interval_ms = rng.choice((80, 250, 600))
        self._weights = {
            "move": 6,
            "move_back": rng.choice((1, 3)),
            "cancel": rng.choice((0, 1, 3)),
            "throttle": rng.choice((0, 1, 2)),
        }
        self._weights |= {"rebalance": rng.choice((0, 1)), "cancel_rebalance": rng.choice((0, 0, 1))}
        self._leaving_id = rng.choice(self._view.node_ids)
        self._replicas_max = len(world.nodes)
        if len(world.nodes) >= DECOMMISSION_BROKERS_MIN:
            self._weights |= {"decommission": rng.choice((1, 2)), "cancel_decommission": rng.choice((0, 1))}
            self._replicas_max -= 1
        self._factors: dict[_Key, int] = {}
        self._earlier: dict[_Key, tuple[int, ...]] = {}
        """The replicas that each partition had when its last move was requested."""

    async def work(self, client: Client, process: Process) -> None:
        while not self.is_stopping:
            await self.rest(process, self.pause_ms(self._interval_ms))
            action = self.pick_weighted(self._weights)
            if not self.is_stopping:
                try:
                    await self._act(client.admin, action)
                except LogClusterError as error:
                    self.ledger.count(action, type(error).__name__)

    async def _act(self, admin: Admin, action: str) -> None:
        throttle = self.rng.choice(THROTTLES)
        match action:
            case "rebalance":
                await admin.rebalance_cluster(throttle_bytes_per_second=throttle)
            case "cancel_rebalance":
                await admin.cancel_rebalance()
            case "decommission":
                await admin.decommission_broker(self._leaving_id, throttle_bytes_per_second=throttle)
            case "cancel_decommission":
                await admin.cancel_decommission(self._leaving_id)
            case _:
                await self._change_moves(admin, action, throttle)

    async def _change_moves(self, admin: Admin, action: str, throttle: int) -> None:
        partitions = self._partitions()
        keys = self._some([key for key, one in partitions.items() if _applies(action, one)])
        if not keys:
            return
        if action == "cancel":
            results = await admin.cancel_moves(keys)
        elif action == "throttle":
            results = await admin.throttle_moves(throttle, keys)
        else:
            targets = {key: self._target(key, partitions[key], goes_back=action == "move_back") for key in keys}
            results = await admin.move_partitions(targets, throttle_bytes_per_second=throttle)
        for result in results:
            self.ledger.count(action, "ok" if result.error is None else "fail")

    def _partitions(self) -> dict[_Key, PartitionRegistration]:
        topics = self._view.image().topics.values()
        return {(topic.name, index): one for topic in topics for index, one in topic.partitions.items()}

    def _some(self, keys: list[_Key]) -> list[_Key]:
        return self.rng.sample(sorted(keys), min(len(keys), self.rng.choice((1, 1, 2, 5))))

    def _target(self, key: _Key, partition: PartitionRegistration, *, goes_back: bool) -> tuple[int, ...]:
        earlier = self._earlier.get(key)
        self._earlier[key] = partition.replicas if partition.move is None else partition.move.original
        factor = self._factors.setdefault(key, partition.replication_factor)
        if goes_back and earlier is not None:
            return earlier
        count = min(self._replicas_max, factor + self.rng.choice((0, 0, 0, 1, 2)))
        return tuple(self.rng.sample(self._view.member_ids(), count))


def _applies(action: str, partition: PartitionRegistration) -> bool:
    return partition.move is not None or action not in {"cancel", "throttle"}


class UnthrottlingActor(Actor):
    """Removes the throttles of all moves, and resumes a decommission that a canceled move has paused.

    It continues until it is stopped, because a delayed request may still start or cancel a move.
    """

    async def work(self, client: Client, process: Process) -> None:
        view = ClusterView(self.world)
        while not self.is_stopping:
            topics = view.image().topics.values()
            moves = (one.move for topic in topics for one in topic.partitions.values())
            if any(move is not None and move.throttle_bytes_per_second for move in moves):
                with suppress(LogClusterError):
                    await client.admin.throttle_moves(0)
            if MoveOrigin.DECOMMISSION in (intents := view.image().balance).paused:
                for broker_id in intents.leaving:
                    with suppress(LogClusterError):
                        await client.admin.decommission_broker(broker_id, throttle_bytes_per_second=0)
            await self.rest(process, 200)
