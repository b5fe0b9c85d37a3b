"""An Apache Kafka client that can be killed at any time and restarts."""

from __future__ import annotations

import random
from collections.abc import Mapping
from types import MappingProxyType
from typing import TYPE_CHECKING, Final

from logcluster_sim.workload.actor import Actor
from logcluster_sim.workload.kafka.cluster import AGES, Cluster

if TYPE_CHECKING:
    from logcluster_sim.process import Process


ANOMALIES: Final[Mapping[str, str]] = MappingProxyType(
    {"kafka-protocol": "a broker sends a response out of order, in an unreadable form, or with an unknown error code"}
)


class KafkaActor(Actor):
    """An `Actor` that uses the Kafka protocol. A subclass implements the client's behavior in `talk`."""

    ages: tuple[str, ...] = tuple(AGES)
    """Clients of these can do it."""

    async def session(self, process: Process) -> None:
        cluster = Cluster(
            process,
            [node.kafka_endpoint for node in self.world.nodes.values()],
            client_id=self.name,
            age=self.rng.choice([age for age in AGES if age in self.ages]),
            rng=random.Random(self.rng.random()),
            on_fault=self._note_wire_fault,
        )
        try:
            await self.talk(cluster, process)
        finally:
            cluster.close()

    def _note_wire_fault(self, what: str) -> None:
        self.ledger.find("kafka-protocol", f"{self.name}: {what}", "crash")

    async def talk(self, cluster: Cluster, process: Process) -> None:
        """Do what this client does until `is_stopping`, or until it wants other connections.

        Raises:
            LogClusterError: go on with new ones.
        """
        raise AssertionError(f"{type(self).__name__} does not implement its work: {cluster} {process}")
