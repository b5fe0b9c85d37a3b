"""Scenarios of group coordinators that lose committed offsets (P6).

A client outside any group commits and fetches offsets, and the checker verifies the responses.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final

from logcluster.client.client import Client
from logcluster.client.group.coordinator import CoordinatorCalls
from logcluster.model.errors import LogClusterError
from logcluster.model.ids import TopicPartition
from logcluster.model.internal_topics import GROUP_TOPIC
from logcluster.wire.gen.logcluster.v1 import groups_pb2 as pb
from logcluster.wire.status import error_from_detail
from logcluster_sim.recording.consuming import poll, positions_of
from logcluster_sim.scenarios.actors import CLIENT_OPTIONS, Actor
from logcluster_sim.scenarios.scenario import Scenario
from logcluster_sim.scenarios.stage import Stage, StageOptions

if TYPE_CHECKING:
    from logcluster_sim.workload.ledger import Ledger
    from logcluster_sim.world import World

GROUP: Final = "billing"
ONE_SHARD: Final = StageOptions(settings={"groups.partitions": 1})


class OffsetClient(Actor):
    """Commits and fetches the offset of one partition for a group without members."""

    _calls: CoordinatorCalls | None = None

    async def _use(self, client: Client) -> None:
        self._calls = CoordinatorCalls(client._open())
        await self._stay()

    async def commit(
        self, topic: str, offset: int, *, leader_epoch: int | None = None, timeout_ms: int = 5_000
    ) -> bool:
        """Commit; returns whether it was acknowledged."""
        return await self.process.spawn(self._commit(topic, offset, leader_epoch, timeout_ms), name="commit")

    async def _commit(self, topic: str, offset: int, leader_epoch: int | None, timeout_ms: int) -> bool:
        assert self._calls is not None, "open() must be called first"
        request = pb.CommitOffsetsRequest(group=GROUP, member_epoch=-1)
        request.offsets.add(topic=topic, partition=0, offset=offset, leader_epoch=leader_epoch)
        operation = self.voice.invoke("commit", {f"{topic}-0": offset}, group=GROUP)
        try:
            response: pb.CommitOffsetsResponse = await self._calls.call(
                GROUP, lambda stub: stub.CommitOffsets, request, timeout_ms=timeout_ms
            )
            if response.results[0].error.code:
                raise error_from_detail(response.results[0].error)
        except LogClusterError as error:
            self.voice.failed(operation, error)
            return False
        self.voice.ok(operation, operation.value)
        return True

    async def fetch(self, topic: str) -> int | None:
        """Ask what is committed; None: nothing, or nobody said."""
        return await self.process.spawn(self._fetch(topic), name="fetch")

    async def _fetch(self, topic: str) -> int | None:
        assert self._calls is not None, "open() must be called first"
        request = pb.FetchOffsetsRequest(group=GROUP, topics=[pb.TopicPartitions(topic=topic, partitions=[0])])
        operation = self.voice.invoke("fetch_offsets", [f"{topic}-0"], group=GROUP)
        try:
            response: pb.FetchOffsetsResponse = await self._calls.call(
                GROUP, lambda stub: stub.FetchOffsets, request, timeout_ms=20_000
            )
        except LogClusterError as error:
            self.voice.refused(operation, error)
            return None
        found = response.offsets[0]
        offset = found.offset if found.HasField("offset") else None
        self.voice.ok(operation, {f"{topic}-0": offset})
        return offset


class Member(Actor):
    """Looks up the leader of a topic, and much later joins the group and reads without refreshing its metadata."""

    def __init__(self, world: World, ledger: Ledger, name: str, topic: str) -> None:
        super().__init__(world, ledger, name)
        self._topic = topic
        self._client: Client | None = None

    async def _live(self) -> None:
        options = replace(CLIENT_OPTIONS, metadata_age_ms_max=600_000)
        async with self.world.connect(self.process, options=options) as client:
            self._client = client
            await client._open().metadata.topic(self._topic)
            await self._stay()

    async def read(self, *, timeout_ms: int) -> None:
        """Join, and read on from what is committed."""
        await self.process.spawn(self._read(timeout_ms), name="read")

    async def _read(self, timeout_ms: int) -> None:
        assert self._client is not None, "open() must be called first"
        meta: dict[str, Any] = {"group": GROUP, "member": self.name}
        resume = self.voice.invoke("resume", [f"{self._topic}-0"], **meta)

        def begun(_: Sequence[TopicPartition]) -> None:
            self.voice.ok(resume, positions_of(consumer), why="committed", **meta)

        consumer = self._client.consumer(self._topic, group=GROUP, on_assigned=begun, max_wait_ms=50)
        async with consumer:
            with suppress(LogClusterError):
                await poll(self.voice, consumer.read(100, timeout_ms=timeout_ms), **meta)


async def _prepared(stage: Stage) -> tuple[OffsetClient, int, list[int]]:
    """A topic with records, a first commit, the tool, the coordinator and the other nodes."""
    await stage.create_topic("orders", sorted(stage.world.nodes))
    writer = await stage.writer()
    await stage.send(writer, "orders", 10)
    tool = OffsetClient(stage.world, stage.ledger, "tool")
    await tool.open()
    assert await tool.commit("orders", 3)
    coordinator = stage.leader_of(GROUP_TOPIC)
    assert coordinator is not None
    await stage.wait_until(
        lambda: stage.in_sync(GROUP_TOPIC) == tuple(sorted(stage.world.nodes)), "all replicas have the offsets"
    )
    return tool, coordinator, stage.others(coordinator)


async def _half_loaded(stage: Stage) -> None:
    tool, coordinator, others = await _prepared(stage)
    for other in others:
        stage.slow_link(coordinator, other, 60)  # they have the record, and do not know yet that it is committed
    assert await tool.commit("orders", 7)
    for source, target in (others, reversed(others)):
        stage.slow_link(source, target, 60)  # so that the next leader learns that slowly too
    stage.crash(coordinator)
    askers = [OffsetClient(stage.world, stage.ledger, f"asker-{number}") for number in range(20)]
    questions = []
    for asker in askers:
        await asker.open()
        questions.append(stage.world.driver.spawn(asker.fetch("orders"), name=asker.name))
        await stage.sleep(20)
    for question in questions:
        await question
    await stage.running(coordinator)


async def _answered_early(stage: Stage) -> None:
    tool, coordinator, others = await _prepared(stage)
    for other in others:
        stage.hold(coordinator, other)
    commit = stage.world.driver.spawn(tool.commit("orders", 7, timeout_ms=1_000), name="commit")
    await stage.sleep(100)
    stage.crash(coordinator)
    for other in others:
        stage.release(coordinator, other)
    await commit
    await stage.wait_until(lambda: stage.leader_of(GROUP_TOPIC) in others, "another node is the coordinator")
    await tool.fetch("orders")
    await stage.running(coordinator)


async def _asked_the_old_one(stage: Stage) -> None:
    tool, coordinator, others = await _prepared(stage)
    other = OffsetClient(stage.world, stage.ledger, "other")
    await other.open()
    stage.isolate(coordinator)
    stage.cut(coordinator, other.host)
    await stage.wait_until(lambda: stage.leader_of(GROUP_TOPIC) in others, "another node is the coordinator")
    assert await other.commit("orders", 9)
    asked = stage.world.driver.spawn(tool.fetch("orders"), name="fetch")  # it knows the old one only
    await stage.sleep(300)
    stage.heal()
    await asked


async def _read_from_a_deposed_leader(stage: Stage) -> None:
    tool, coordinator, others = await _prepared(stage)
    leader, follower = others
    await stage.create_topic("flights", [leader, follower, coordinator])
    writer = await stage.writer("traveller")
    await stage.send(writer, "flights", 10)
    member = Member(stage.world, stage.ledger, "member", "flights")
    await member.open()
    stage.isolate(leader)
    await stage.wait_until(lambda: stage.leader_of("flights") not in (leader, None), "another node is the leader")
    later = await stage.writer("later")
    await stage.acked(later.send_many("flights", 10))
    leader_epoch = stage.partition("flights").leader_epoch
    assert await tool.commit("flights", 20, leader_epoch=leader_epoch)
    reading = stage.world.driver.spawn(member.read(timeout_ms=10_000), name="reading")
    await stage.sleep(1_000)
    stage.heal()
    await stage.send(later, "flights", 2)
    await reading


class Worker(Actor):
    """Reads a topic as a group member, and blocks its event loop on the tenth record."""

    BLOCK_MS: Final = 12_000
    SESSION_MS: Final = 3_000

    def __init__(self, world: World, ledger: Ledger, name: str, topic: str, count: int) -> None:
        super().__init__(world, ledger, name)
        self._topic = topic
        self._count = count
        self.offsets: list[int] = []
        self.reasons: list[str] = []
        """Why members were evicted."""

    async def _use(self, client: Client) -> None:
        self._is_open = True
        consumer = client.consumer(self._topic, group=GROUP, session_timeout_ms=self.SESSION_MS, max_wait_ms=50)
        async with consumer:
            async for record in consumer:
                self.offsets.append(record.offset)
                if len(self.offsets) == 10:
                    await self.process.block(self.BLOCK_MS)
                if record.offset == self._count - 1:
                    break
        events = await client.admin.groups.events(GROUP)
        self.reasons = [event.reason for event in events if event.kind == "evicted"]
        self._leave.set()

    async def finished(self) -> None:
        """Wait until it has left the group."""
        await self._leave.wait()


async def _blocked_the_loop(stage: Stage) -> None:
    await stage.create_topic("orders", sorted(stage.world.nodes))
    writer = await stage.writer()
    await stage.send(writer, "orders", 30)
    worker = Worker(stage.world, stage.ledger, "worker", "orders", 30)
    await worker.open()
    await worker.finished()
    stage.expect(not worker.reasons, "evicted-within-limits", "; ".join(worker.reasons))
    again = len(worker.offsets) - len(set(worker.offsets))
    stage.expect(not again, "handled-again", f"{again} records were processed twice")


SCENARIOS: Final = (
    Scenario(
        name="application-blocks-the-loop",
        title="Blocking application code delays a member's heartbeats, and its records are processed again",
        source="kafka-python issue 2070, aiokafka issue 700",
        safeguard="a background loop sends a member's heartbeats while the main event loop is blocked",
        ablation="heartbeats-beside-the-loop",
        expected=frozenset({"evicted-within-limits", "handled-again"}),
        play=_blocked_the_loop,
        options=ONE_SHARD,
    ),
    Scenario(
        name="judged-by-a-deposed-leader",
        title="A member resumes from a committed offset, and a deposed leader resets it to the end of its own log",
        source="KIP-320; found by the chaos suite",
        safeguard="a leader reports log divergence only to consumers whose epoch is not later than its own",
        ablation="deposed-leader-judges-nobody",
        expected=frozenset({"resumed-elsewhere"}),
        play=_read_from_a_deposed_leader,
        options=ONE_SHARD,
    ),
    Scenario(
        name="offsets-half-loaded",
        title="A new coordinator serves requests before it has loaded its predecessor's last commits",
        source="Kafka pull request 2436, KAFKA-4362",
        safeguard="a coordinator serves requests only after it has loaded all records from earlier leaders",
        ablation="load-to-the-epoch-start",
        expected=frozenset({"commit-lost"}),
        play=_half_loaded,
        options=ONE_SHARD,
    ),
    Scenario(
        name="commit-answered-early",
        title="A commit is acknowledged before it is stored, and the group resumes from a much earlier offset",
        source="SeaweedFS's Kafka gateway (28 % of a group's records duplicated or lost)",
        safeguard="a coordinator responds only after the records that the response depends on are committed",
        ablation="answer-after-commit",
        expected=frozenset({"commit-lost"}),
        play=_answered_early,
        options=ONE_SHARD,
    ),
    Scenario(
        name="offsets-of-a-deposed-coordinator",
        title="A replaced coordinator returns committed offsets from its stale in-memory state",
        source="KAFKA-7447; Raft paper §8",
        safeguard="a coordinator confirms that it is still the leader before it returns committed offsets",
        ablation="fetch-is-not-stale",
        expected=frozenset({"commit-lost"}),
        play=_asked_the_old_one,
        options=ONE_SHARD,
    ),
)
