"""Moves partitions of user and internal topics at random: new targets and replication factors, throttles,
cancellations.

A partition never gets fewer replicas than it was created with, so that its topic keeps its guarantees under the faults
that the plan allows. The calls are not part of the history, because a move must not be visible in it.
"""

from __future__ import annotations

import random
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from logcluster.client.client import Client
from logcluster.core.metadata.registrations import PartitionRegistration
from logcluster.model.errors import LogClusterError
from logcluster.sim.faults.cluster_view import ClusterView
from logcluster.sim.workload.actor import Actor
from logcluster.sim.workload.ledger import Ledger

if TYPE_CHECKING:
    from logcluster.sim.process import Process
    from logcluster.sim.world import World

THROTTLES: Final = (0, 0, 0, 2_000, 20_000, 200_000)
"""In bytes per second. The lowest is below the write rate of most runs."""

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
        self._factors: dict[_Key, int] = {}
        self._earlier: dict[_Key, tuple[int, ...]] = {}
        """The replicas that each partition had when its last move was requested."""

    async def work(self, client: Client, process: Process) -> None:
        while not self.is_stopping:
            await self.rest(process, self.pause_ms(self._interval_ms))
            action = self.pick_weighted(self._weights)
            if not self.is_stopping:
                try:
                    await self._act(client, action)
                except LogClusterError as error:
                    self.ledger.count(action, type(error).__name__)

    async def _act(self, client: Client, action: str) -> None:
        partitions = self._partitions()
        keys = self._some([key for key, one in partitions.items() if _applies(action, one)])
        if not keys:
            return
        admin, throttle = client.admin, self.rng.choice(THROTTLES)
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
        brokers = list(self._view.node_ids)
        return tuple(self.rng.sample(brokers, min(len(brokers), factor + self.rng.choice((0, 0, 0, 1, 2)))))


def _applies(action: str, partition: PartitionRegistration) -> bool:
    return partition.move is not None or action not in {"cancel", "throttle"}


class UnthrottlingActor(Actor):
    """Removes the throttles of all moves until it is stopped. A delayed request may still start a move."""

    async def work(self, client: Client, process: Process) -> None:
        view = ClusterView(self.world)
        while not self.is_stopping:
            topics = view.image().topics.values()
            moves = (one.move for topic in topics for one in topic.partitions.values())
            if any(move is not None and move.throttle_bytes_per_second for move in moves):
                with suppress(LogClusterError):
                    await client.admin.throttle_moves(0)
            await self.rest(process, 200)
