"""The operator who moves the partition during a replication run, redirects its moves and cancels them.

It acts only if `ReplicationOptions.move_interval_ms` is set, and draws from its own random stream.
"""

from __future__ import annotations

from random import Random

from logcluster.core.controller.move_requests import AlterReassignments, Reassignment
from logcluster_sim.cores.controller_host import TOPIC
from logcluster_sim.cores.replication_world import ReplicationWorld


class Mover:
    """Requests moves at random times, whatever the state of the brokers."""

    def __init__(self, world: ReplicationWorld) -> None:
        self._world = world
        self._rng = Random(world.rng.getrandbits(32))

    def start(self) -> None:
        """Act until the faults end."""
        self._act_later()

    def _act_later(self) -> None:
        self._world.at(1 + self._rng.randrange(2 * self._world.options.move_interval_ms), self._act)

    def _act(self) -> None:
        world, rng = self._world, self._rng
        partition, options = world.controller.partition, world.options
        if world.is_calm or partition is None:
            return
        self._act_later()
        target: tuple[int, ...] | None = None
        if partition.move is None or rng.random() >= options.cancel:
            size = rng.randint(options.move_replicas_min, min(options.move_replicas_max, len(world.brokers)))
            target = tuple(rng.sample(sorted(world.brokers), size))
        world.controller.submit(AlterReassignments(partitions=(Reassignment(TOPIC, 0, target),)), _ignore)


def _ignore(response: object) -> None:
    """The checks examine the committed metadata instead."""
    del response
