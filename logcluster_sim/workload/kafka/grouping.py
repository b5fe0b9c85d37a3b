"""Members of a classic group that join, read, commit, and leave or are killed. The group's ledger checks them."""

from __future__ import annotations

import random
from typing import TYPE_CHECKING, Final

from logcluster.client.group.commits import Position
from logcluster.client.group.membership import AssignedPartition
from logcluster.client.records import ConsumerRecord
from logcluster.model.errors import LogClusterError
from logcluster.runtime.scope import TaskScope
from logcluster_sim.workload.group_ledger import GroupLedger
from logcluster_sim.workload.kafka.actor import KafkaActor
from logcluster_sim.workload.kafka.cluster import Cluster
from logcluster_sim.workload.kafka.connection import ConnectionEnded
from logcluster_sim.workload.kafka.fetcher import EARLIEST, Fetcher, Partition, list_offset
from logcluster_sim.workload.kafka.group_turns import Generations, GroupTurns
from logcluster_sim.workload.kafka.member import Member
from logcluster_sim.workload.kafka.options import KafkaMemberOptions
from logcluster_sim.workload.ledger import Ledger

if TYPE_CHECKING:
    from logcluster_sim.process import Process
    from logcluster_sim.world import World

MAX_WAIT_MS: Final = 50
FETCH_SIZE_BYTES: Final = 16_384
COMMITTED_ONLY: Final = 1


class KafkaGroupActor(KafkaActor):
    """A process that is a member of the group for most of the time that Kafka clients may use it."""

    def __init__(
        self,
        world: World,
        ledger: Ledger,
        rng: random.Random,
        options: KafkaMemberOptions,
        group_ledger: GroupLedger,
        turns: GroupTurns,
        generations: Generations,
    ) -> None:
        super().__init__(world, ledger, rng, options.name)
        self.is_hurrying = False
        """The faults are over: read as fast as it goes."""
        self._options = options
        self._group_ledger = group_ledger
        self._turns = turns
        self._generations = generations
        self._polls_left = 0
        self._topic_ids: dict[str, bytes] = {}

    @property
    def instance_id(self) -> str:
        """Of a static member; empty: a dynamic one."""
        return self._options.instance_id

    def kill(self, reason: str) -> None:
        self._group_ledger.note_lost(self.name)
        super().kill(reason)

    @property
    def _goes_on(self) -> bool:
        return not self.is_stopping and self._turns.is_kafkas()

    async def talk(self, cluster: Cluster, process: Process) -> None:
        options = self._options
        topics = [topic.name for topic in self.ledger.usable_topics() if topic.options.is_read_by_group]
        if not topics or not self._goes_on:
            await process.clock.sleep_ms(100)
            return
        await cluster.refresh(topics)
        member = Member(
            cluster,
            self._group_ledger.group,
            topics,
            instance_id=options.instance_id or None,
            protocols=options.protocols,
            session_timeout_ms=options.session_timeout_ms,
            rebalance_timeout_ms=options.rebalance_timeout_ms,
        )
        try:
            async with TaskScope(self.name, on_fault=self.note_fault) as scope:
                scope.spawn(member.keep_alive(), name="heartbeats")
                scope.spawn(member.watch_partitions(), name="metadata")
                await self._take_part(cluster, member, process)
            was_member = await member.leave()
        except LogClusterError:
            self._group_ledger.note_lost(self.name)
            raise
        if was_member and not member.is_lost:
            self._group_ledger.note_left(self.name)
        else:
            self._group_ledger.note_lost(self.name)
        await self.rest(process, self.rng.randint(1, options.idle_ms_max))

    async def _take_part(self, cluster: Cluster, member: Member, process: Process) -> None:
        """Join whenever that is due, and read what there is to read for this member."""
        self._polls_left = self.rng.randint(1, self._options.polls_max)
        while self._has_more:
            await member.join(lambda: self._goes_on)
            if member.is_lost:
                self._group_ledger.note_lost(self.name)
                member.is_lost = False
            if member.must_join:
                return
            self._generations.note(member.generation, self._options.instance_id or member.member_id, member.assignment)
            try:
                await self._read_on(cluster, member, process)
            except LogClusterError as error:
                # It stays a member, and goes on from what is committed.
                self._group_ledger.note_lost(self.name)
                self.ledger.count("kafka-group-read", type(error).__name__)
                await process.clock.sleep_ms(MAX_WAIT_MS)

    @property
    def _has_more(self) -> bool:
        return self._goes_on and (self._polls_left > 0 or self.is_hurrying)

    async def _read_on(self, cluster: Cluster, member: Member, process: Process) -> None:
        """Read and commit until the members have to come together again."""
        fetcher = Fetcher(
            cluster,
            await self._starts(cluster, member),
            isolation=COMMITTED_ONLY,
            max_wait_ms=MAX_WAIT_MS,
            partition_size_bytes_max=FETCH_SIZE_BYTES,
            # Elsewhere, a commit beyond the end of the log is a loss, which a reset would hide.
            resets=lambda topic: topic in self.ledger.excused_topics(),
        )
        while self._has_more and not member.must_join:
            self._polls_left -= 1
            before = dict(fetcher.positions)
            await self._read(fetcher, process)
            if fetcher.positions == before and len(before) < len(member.assignment):
                break  # to look up the starts of the others again
            if self.rng.random() < self._options.commit_probability:
                await self._commit(fetcher, member)
        await self._commit(fetcher, member)

    async def _starts(self, cluster: Cluster, member: Member) -> dict[Partition, int]:
        """Where to read from. A partition whose start cannot be looked up is left out, and holds up no other."""
        before = self._group_ledger.acknowledged(map(self._named, member.assignment))
        committed = await member.committed()
        found = {
            self._named(partition): Position(offset, None) for partition, offset in committed.items() if offset >= 0
        }
        self._group_ledger.note_fetched(before, found)
        starts = {}
        for partition, offset in committed.items():
            if offset < 0 or self.ledger.topics[partition[0]].options.is_trimmed:
                try:
                    offset = max(offset, await list_offset(cluster, partition, EARLIEST, isolation=COMMITTED_ONLY))
                except LogClusterError as error:
                    self.ledger.count("kafka-group-read", type(error).__name__)
                    continue
            starts[partition] = offset
        return starts

    async def _read(self, fetcher: Fetcher, process: Process) -> None:
        records = await fetcher.poll(is_hurrying=self.is_hurrying)
        if not records:
            if not fetcher.positions:
                await process.clock.sleep_ms(MAX_WAIT_MS)
            return
        self._note(records)
        topic_ids = {topic: self._named((topic, 0)).topic_id for topic, _ in fetcher.positions}
        self._group_ledger.note_given(self.name, topic_ids, records)
        if not self.is_hurrying:
            await process.clock.sleep_ms(self.rng.randint(0, self._options.handling_ms_max))
        self._group_ledger.note_handled(topic_ids, records)

    def _note(self, records: list[ConsumerRecord]) -> None:
        self.ledger.received_in_group(self.name, records)
        self.ledger.count("kafka-group-read", "ok")

    async def _commit(self, fetcher: Fetcher, member: Member) -> None:
        """Say where the group is now; a commit that is refused or not heard may mean that others read on."""
        ledger = self._group_ledger
        positions = dict(fetcher.positions)
        if not positions or member.is_lost:
            return
        named = {self._named(partition): Position(offset, None) for partition, offset in positions.items()}
        ledger.note_attempt(named)
        before = ledger.acknowledged(named)
        try:
            refused = await member.commit(positions)
        except LogClusterError:
            ledger.note_lost(self.name)
            raise
        if refused:
            ledger.note_lost(self.name)
        for partition, offset in positions.items():
            self.ledger.count("kafka-commit", str(refused.get(partition, "ok")))
            if partition not in refused:
                item = self._named(partition)
                ledger.note_acknowledged(self.name, item, offset, before=before[item])

    def _named(self, partition: Partition) -> AssignedPartition:
        """The partition as the ledger has it, whatever this client knows of topic ids."""
        topic, index = partition
        topic_id = self._topic_ids.get(topic)
        if topic_id is None:
            images = [machine.node.loader.image for machine in self.world.nodes.values() if machine.node is not None]
            known = next((found for image in images if (found := image.topic_by_name(topic)) is not None), None)
            if known is None:
                raise ConnectionEnded(f"no broker knows {topic!r}")
            topic_id = self._topic_ids[topic] = known.topic_id
        return AssignedPartition(topic, topic_id, index)
