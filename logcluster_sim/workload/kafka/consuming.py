"""Kafka consumers with manual assignment. Their reads are recorded in the history."""

from __future__ import annotations

import random
from typing import TYPE_CHECKING, Final

from logcluster.model.errors import LogClusterError
from logcluster_sim.recording.consuming import poll
from logcluster_sim.workload.kafka.actor import KafkaActor
from logcluster_sim.workload.kafka.cluster import Cluster
from logcluster_sim.workload.kafka.fetcher import EARLIEST, LATEST, Fetcher, list_offset
from logcluster_sim.workload.kafka.options import KafkaConsumerOptions
from logcluster_sim.workload.ledger import KeyState, Ledger

if TYPE_CHECKING:
    from logcluster_sim.process import Process
    from logcluster_sim.world import World

EARLIEST_SHARE: Final = 0.2
LATEST_SHARE: Final = 0.1
"""Otherwise it goes on where the furthest reader was."""


class KafkaConsumingActor(KafkaActor):
    """One consuming client."""

    def __init__(self, world: World, ledger: Ledger, rng: random.Random, options: KafkaConsumerOptions) -> None:
        super().__init__(world, ledger, rng, options.name)
        self._options = options

    def begin(self) -> None:
        self._voice = self.voice()

    async def talk(self, cluster: Cluster, process: Process) -> None:
        for _ in range(self.rng.randint(1, 6)):
            keys = list(self.ledger.usable_keys())
            if self.is_stopping:
                return
            if keys:
                await self._read(cluster, self.rng.sample(keys, self.rng.randint(1, len(keys))))
            await self.rest(process, self.rng.randint(1, self._options.idle_ms_max))

    async def _read(self, cluster: Cluster, keys: list[KeyState]) -> None:
        """One assignment."""
        options, voice = self._options, self._voice
        isolation = "read_committed" if options.is_committed_only else "read_uncommitted"
        assign = voice.invoke("assign", {state.key: None for state in keys})
        try:
            positions = {(state.topic.name, state.partition): await self._start_of(cluster, state) for state in keys}
        except LogClusterError as error:
            voice.refused(assign, error)
            raise
        voice.ok(assign, {f"{topic}-{index}": offset for (topic, index), offset in positions.items()})
        fetcher = Fetcher(
            cluster,
            positions,
            isolation=int(options.is_committed_only),
            max_wait_ms=options.max_wait_ms,
            partition_size_bytes_max=options.partition_size_bytes_max,
        )
        for _ in range(self.rng.randint(1, options.polls_max)):
            if self.is_stopping:
                return
            await poll(voice, fetcher.poll(), isolation=isolation)

    async def _start_of(self, cluster: Cluster, state: KeyState) -> int:
        choice = self.rng.random()
        if choice >= EARLIEST_SHARE + LATEST_SHARE and not state.topic.options.is_trimmed:
            return state.read_next_offset
        point = LATEST if choice < LATEST_SHARE else EARLIEST
        partition = (state.topic.name, state.partition)
        return await list_offset(cluster, partition, point, isolation=int(self._options.is_committed_only))
