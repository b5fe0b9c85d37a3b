"""A quorum is rebuilt in a simulated cluster: three combined nodes, and separate controllers with a stale survivor."""

from __future__ import annotations

from dataclasses import replace

import msgspec
import pytest
from support.sim import tiered_cluster

from logcluster.broker.rebuild.stored_logs import survey_store
from logcluster.broker.rebuild.stored_metadata import install
from logcluster.broker.rebuild.survey import survey_node
from logcluster.broker.tiering.deleted_topics import FOLLOW_UP_MS
from logcluster.core.raft.messages import VoterId
from logcluster.core.rebuild.plan import plan_rebuild
from logcluster.model.errors import InconsistentClusterId, InvalidRequest
from logcluster.model.rebuilds import generation_of
from logcluster.storage.raft_store import RaftStore
from logcluster_sim.simulated_node import SimulatedNode
from logcluster_sim.tiering.store import Bucket, StoreClient
from logcluster_sim.world import World, WorldOptions

SETTINGS = {"groups.partitions": 2, "broker.replica_lag_time_max_ms": 1_000}
VOTERS = (0, 1, 2)


class Cluster:
    """The steps of docs/recovery.md on a simulated cluster, and the records that it has acknowledged."""

    def __init__(self, brokers: tuple[int, ...] = VOTERS, settings=SETTINGS, **options) -> None:
        self.world = World(1, WorldOptions(brokers=brokers[-1] + 1, settings=settings, **options))
        self.nodes, self.brokers = self.world.nodes, brokers
        self.acknowledged: dict[str, dict[tuple[int, int], bytes]] = {}
        self.unexpected: list[str] = []
        self.world.on_unexpected = lambda what, error: self.unexpected.append(f"{what}: {error!r}")

    def run(self, script) -> None:
        self.world.run(script)
        assert self.unexpected == []
        assert [node.last_failure for node in self.nodes.values() if node.last_failure] == []

    def connect(self):
        return self.world.connect(self.world.driver)

    async def until(self, condition, what: str) -> None:
        await self.world.wait(condition, timeout_ms=30_000, what=what)

    async def start(self, *node_ids: int) -> None:
        for node_id in node_ids:
            self.nodes[node_id].start()
        brokers = [self.nodes[node_id] for node_id in node_ids if node_id in self.brokers]
        await self.until(lambda: all(node.is_active for node in brokers), "the brokers are active")

    def kill(self, *node_ids: int, wipe: bool = False) -> None:
        for node_id in node_ids:
            self.nodes[node_id].keep_down = True
            self.nodes[node_id].crash()
            if wipe:
                self.nodes[node_id].wipe()

    def partitions(self):
        running = (node.node for node in self.nodes.values() if node.is_active)
        image = max((node.loader.image for node in running), key=lambda image: image.offset)
        return [partition for topic in image.topics.values() for partition in topic.partitions.values()]

    async def in_sync(self) -> None:
        await self.until(
            lambda: all(len(one.in_sync_replicas) == len(one.replicas) for one in self.partitions()), "all are in sync"
        )

    def controllers(self) -> list[int]:
        running = [node for node in self.nodes.values() if node.node is not None and node.node.controller is not None]
        return [node.node_id for node in running if node.node.controller.is_active]

    async def write(self, topic: str, count: int = 4) -> None:
        written = self.acknowledged.setdefault(topic, {})
        async with self.connect() as client, client.producer() as producer:
            for _ in range(count):
                value = b"record %d" % len(written)
                result = await producer.send(topic, value, key=value)
                assert (result.partition, result.offset) not in written
                written[result.partition, result.offset] = value

    async def check_records(self) -> None:
        async with self.connect() as client:
            for topic, written in self.acknowledged.items():
                async with client.consumer(topic, start="earliest", until="end") as consumer:
                    assert {(one.partition, one.offset): one.value async for one in consumer} == written

    def survey(self, node_id: int):
        node = self.nodes[node_id]
        return survey_node(node.disk, "/data", RaftStore(node.store).load)

    def rebuild(self, node_id: int, *, reported=(), lost=(), counts=None, stored=None):
        survivor, image = self.survey(node_id)
        others = [self.survey(other)[0] for other in reported]
        plan = plan_rebuild(image, survivor, others, lost=set(lost), partition_counts=counts or {}, stored=stored)
        install(
            RaftStore(self.nodes[node_id].store), plan.image, VoterId(node_id, bytes.fromhex(survivor.directory_id))
        )
        return plan

    async def add_voters(self, *node_ids: int) -> None:
        async with self.connect() as client:
            for node_id in node_ids:
                assert await client.admin.add_voter(node_id, wait=True)
            assert [voter.node_id for voter in (await client.admin.describe_quorum()).voters] == list(VOTERS)

    async def fail_over(self, *victims: int) -> None:
        """Kill the active controller and `victims`; the cluster must keep its records and accept changes."""
        await self.in_sync()
        self.kill(*self.controllers(), *victims)
        async with self.connect() as client:
            await client.admin.create_topic("after-failover", partitions=1)
        for topic in self.acknowledged:
            await self.write(topic)
        await self.check_records()


@pytest.fixture
def separate_controllers(monkeypatch):
    """Nodes 0 to 2 are controllers, and the others are brokers."""
    combined = SimulatedNode._config

    def config(self):
        base = combined(self)
        roles = ("controller",) if self.node_id in VOTERS else ("broker",)
        return msgspec.structs.replace(
            base,
            node=msgspec.structs.replace(base.node, roles=roles),
            quorum=msgspec.structs.replace(base.quorum, voters=base.quorum.voters[:3]),
        )

    monkeypatch.setattr(SimulatedNode, "_config", config)


def test_one_of_three_combined_nodes_restores_the_cluster() -> None:
    cluster = Cluster()

    async def script() -> None:
        await cluster.start(0, 1, 2)
        async with cluster.connect() as client:
            await client.admin.create_topic("orders", partitions=3)
            await client.admin.create_topic("fast", partitions=1, config={"flush.mode": "async"})
            await client.admin.create_topic("single", assignments=[[1]])
        await cluster.write("orders", 9)
        await cluster.write("fast")
        await cluster.write("single")
        cluster.kill(1, 2, wipe=True)
        cluster.kill(0)

        plan = cluster.rebuild(0, lost=(1, 2))
        outcomes = {(one.topic, one.outcome) for one in plan.topics.partitions}
        assert outcomes == {("orders", "unverified"), ("fast", "unverified"), ("single", "lost")}
        await cluster.start(1, 2, 0)
        await cluster.add_voters(1, 2)
        async with cluster.connect() as client:
            assert (await client.admin.describe_topic("single")).partitions[0].leader_id is None
            await client.admin.delete_topic("single")
        del cluster.acknowledged["single"]
        await cluster.check_records()
        await cluster.fail_over()

    cluster.run(script)


async def commit(cluster: Cluster, group: str, topic: str) -> dict:
    async with cluster.connect() as client:
        async with client.consumer(topic, group=group, start="earliest") as consumer:
            for _ in cluster.acknowledged[topic]:
                await anext(aiter(consumer))
            await consumer.commit()
        return await client.admin.groups.offsets(group)


@pytest.mark.usefixtures("separate_controllers")
def test_a_stale_survivor_loses_no_acknowledged_record() -> None:
    cluster = Cluster(brokers=(3, 4, 5, 6))

    async def script() -> None:
        await cluster.start(0, 1, 2, 3, 4, 5)
        async with cluster.connect() as client:
            unclean = {"unclean.leader.election.enable": "true"}
            await client.admin.create_topic("orders", assignments=[[3, 4, 5]], config=unclean)
            await client.admin.create_topic("moved", assignments=[[3, 4]])
            await client.admin.create_topic("reused", assignments=[[4, 5]])
        for topic in ("orders", "moved", "reused"):
            await cluster.write(topic)
        await cluster.world.sleep_ms(500)
        cluster.kill(0)

        # Node 0 misses all of this: a new broker, a move, new topics, and the fencing of the preferred leader.
        await cluster.start(6)
        async with cluster.connect() as client:
            await client.admin.wait_for_moves(await client.admin.move_partitions({("moved", 0): [5, 6]}))
            await client.admin.create_topic("new", partitions=2, replication_factor=3)
            await client.admin.delete_topic("reused")
            await client.admin.create_topic("reused", assignments=[[5, 6]])
        del cluster.acknowledged["reused"]
        await cluster.write("new", 8)
        offsets = await commit(cluster, "billing", "new")
        cluster.kill(3)
        for topic in ("orders", "moved", "reused", "new"):
            await cluster.write(topic)
        before = cluster.nodes[4].node.loader.image
        cluster.kill(1, 2, wipe=True)
        cluster.kill(4, 5, 6)

        plan = cluster.rebuild(0, reported=(3, 4, 5, 6), lost=(1, 2), counts={"__consumer_offsets": 2})
        assert {one.outcome for one in plan.topics.partitions} == {"complete"}
        assert plan.topics.adopted == {"new": 2, "reused": 1, "__consumer_offsets": 2}
        assert plan.image.next_producer_id > before.next_producer_id
        assert plan.image.offset > before.offset
        await cluster.start(0, 1, 2, 3)
        await cluster.world.sleep_ms(3_000)  # broker 3 is the stale leader of orders, and must not be elected
        await cluster.start(4, 5, 6)
        await cluster.add_voters(1, 2)
        await cluster.check_records()
        async with cluster.connect() as client:
            assert await client.admin.groups.offsets("billing") == offsets
            assert sorted((await client.admin.describe_topic("moved")).partitions[0].replicas) == [5, 6]
        await cluster.fail_over(3)

    cluster.run(script)


@pytest.mark.usefixtures("separate_controllers")
def test_a_running_broker_with_newer_metadata_accepts_the_new_history() -> None:
    cluster = Cluster(brokers=(3, 4))

    async def script() -> None:
        await cluster.start(0, 1, 2, 3, 4)
        async with cluster.connect() as client:
            await client.admin.create_topic("moved", assignments=[[3]])
        await cluster.write("moved")
        await cluster.world.sleep_ms(500)
        cluster.kill(0)
        async with cluster.connect() as client:
            await client.admin.wait_for_moves(await client.admin.move_partitions({("moved", 0): [4]}))
            await client.admin.create_topic("unknown", assignments=[[4]])
        await cluster.write("unknown")
        cluster.kill(1, 2, wipe=True)
        cluster.kill(3)
        plan = cluster.rebuild(0, reported=(3,), lost=(1, 2, 4))
        await cluster.start(0, 3)
        forgotten = cluster.nodes[4]
        await cluster.until(lambda: forgotten.node.loader.image.offset > plan.image.offset, "it has the new history")
        async with cluster.connect() as client:
            await client.admin.create_topic("orders", assignments=[[4, 3]])
        await cluster.write("orders")
        await cluster.world.sleep_ms(2_000)
        assert {log.topic: log.end_offset for log in cluster.survey(4)[0].brokers[0].logs} == {
            "moved": 4,
            "orders": 4,
            "unknown": 4,
        }

    cluster.run(script)


@pytest.mark.usefixtures("separate_controllers")
def test_old_voters_that_reappear_form_no_second_quorum() -> None:
    cluster = Cluster(brokers=(3,))

    async def script() -> None:
        await cluster.start(0, 1, 2, 3)
        await cluster.world.sleep_ms(500)
        cluster.kill(0, 1, 2, 3)
        cluster.rebuild(0, reported=(3,), lost=(1, 2))
        await cluster.start(0, 3)
        async with cluster.connect() as client:
            await client.admin.create_topic("orders", partitions=1)
        await cluster.write("orders")

        # They hear the new term from node 0, which cannot reach them to send its log.
        cluster.nodes[0].node.context.quorum.addresses._configured.clear()
        await cluster.start(1, 2)
        await cluster.world.sleep_ms(5_000)
        assert [generation_of(cluster.nodes[node_id].node.raft.term) for node_id in (1, 2)] == [1, 1]
        assert cluster.controllers() == [0]
        cluster.kill(0)
        await cluster.world.sleep_ms(5_000)
        assert cluster.controllers() == []

        await cluster.start(0)
        await cluster.until(lambda: cluster.controllers() == [0], "node 0 leads again")
        await cluster.add_voters(1, 2)
        await cluster.fail_over()

    cluster.run(script)


@pytest.mark.usefixtures("separate_controllers")
def test_a_stale_survivor_loses_no_tiered_record() -> None:
    cluster = Cluster(brokers=(3, 4), settings={**SETTINGS, **tiered_cluster.SETTINGS})
    bucket = Bucket(cluster.world)
    cluster.world.open_object_store = lambda node_id: StoreClient(bucket, node_id)
    tiered = {**tiered_cluster.TIERED, "local.retention.ms": 0}

    def replicas():
        return [one.replica for node_id in (3, 4) for one in cluster.nodes[node_id].node.replicas.partitions]

    async def upload(*topics: str) -> None:
        for topic in topics:
            await cluster.write(topic)
        await cluster.until(lambda: not any(one.log.size_bytes for one in replicas() if one.topic in topics), "uploads")

    async def script() -> None:
        await cluster.start(0, 1, 2, 3, 4)
        async with cluster.connect() as client:
            await client.admin.create_topic("stale", assignments=[[3, 4]], config=tiered)
            await client.admin.create_topic("later", assignments=[[4, 3]])
        await upload("stale")
        cluster.kill(0)

        async with cluster.connect() as client:
            await client.admin.alter_topic("later", tiered)
            await client.admin.create_topic("unknown", assignments=[[3, 4]], config=tiered)
        for _ in range(2):
            await upload("stale", "later", "unknown")
        committed = {one.topic: one.remote for one in replicas()}
        cluster.kill(1, 2, wipe=True)
        cluster.kill(3, 4)
        await cluster.until(lambda: not bucket.pending_count, "the store is idle")
        segments = {path for path in bucket.objects if path.endswith(".segment")}

        with pytest.raises(InvalidRequest, match="must read the object store"):
            cluster.rebuild(0, reported=(3, 4), lost=(1, 2))
        assert cluster.survey(3)[0].brokers[0].store.url == "file:///store"
        stored = await survey_store(StoreClient(bucket, 0), cluster.survey(0)[0].cluster_id)
        plan = cluster.rebuild(0, reported=(3, 4), lost=(1, 2), stored=stored)
        assert {one.topic: one.remote_log for one in plan.remote_logs.adopted} == committed
        await cluster.start(0, 1, 2, 3, 4)
        await cluster.check_records()
        async with cluster.connect() as client:
            for topic in ("later", "unknown"):
                await client.admin.alter_topic(topic, tiered)
        await upload("stale", "later", "unknown")
        await cluster.world.sleep_ms(FOLLOW_UP_MS)  # every kind of sweep has run
        assert segments < bucket.objects.keys()
        await cluster.check_records()

    cluster.run(script)


@pytest.mark.parametrize("part", ["metadata", "brokers"])
def test_a_report_from_a_separately_bootstrapped_cluster_is_refused(part) -> None:
    cluster = Cluster()

    async def script() -> None:
        surveys = []
        for node_id in (0, 1):
            await cluster.start(*VOTERS)
            await cluster.world.sleep_ms(1_000)  # for the brokers to store the history ID
            cluster.kill(*VOTERS)
            surveys.append(cluster.survey(node_id))
            cluster.kill(*VOTERS, wipe=True)
        (survivor, image), (foreign, _) = surveys
        foreign = replace(foreign, brokers=()) if part == "metadata" else replace(foreign, metadata=None)
        with pytest.raises(InconsistentClusterId, match="node 1 is from another cluster with the same ID"):
            plan_rebuild(image, survivor, [foreign], lost={2}, partition_counts={})

    cluster.run(script)
