"""The requests of kafka-reassign-partitions, decided by a real controller. Topic `t` has two partitions on 0 and 1."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from kafka_cluster import Cluster
from kafka_messages import ask

from logcluster.broker.requests.access import Access
from logcluster.broker.requests.metadata import MetadataRequests, ReplicaRequests
from logcluster.core.controller.move_requests import AlterReassignments, Reassignment
from logcluster.core.controller.requests import AlterSettings, AlterTopicConfig
from logcluster.core.controller.throttle_settings import FOLLOWER_RATE_SETTING, LEADER_RATE_SETTING
from logcluster.core.metadata.throttled_replicas import FOLLOWER_REPLICAS_KEY, LEADER_REPLICAS_KEY
from logcluster.model.errors import ClusterAuthorizationFailed, InvalidConfig
from logcluster.model.moves import MoveOrigin
from logcluster.protocols.kafka.admin.configs import INCREMENTAL_ALTER_CONFIGS, ConfigRequests, Resource
from logcluster.protocols.kafka.admin.reassignments import (
    ALTER_PARTITION_REASSIGNMENTS,
    ALTER_REPLICA_LOG_DIRS,
    LIST_PARTITION_REASSIGNMENTS,
    UNREGISTER_BROKER,
    ReassignmentRequests,
)
from logcluster.wire.gen.logcluster.v1 import admin_pb2
from logcluster.wire.move_messages import write_move


class Tool:
    def __init__(self):
        self.cluster = Cluster()
        self.bench = self.cluster.bench
        self.bench.topic("t", assignments=((0, 1), (0, 1)))
        self.requests = ReassignmentRequests(
            self.cluster.requests, self.cluster.brokers, ReplicaRequests(self, access=Access())
        )

    async def describe_moves(self, topics, *, led_only):
        moves = [(index, self.bench.part("t", index).move) for index in range(2)]
        return [
            admin_pb2.OngoingReassignment(topic="t", partition=index, move=write_move(move))
            for index, move in moves
            if move
        ]

    async def describe_replicas(self, topics):
        return [admin_pb2.ReplicaStatus(topic="t", partition=0)]

    def log_directory(self):
        return SimpleNamespace(path="/data")

    async def alter(self, targets, *, topic="t", version=1, **fields):
        """Return the error code of the request, then those of the partitions."""
        kind = ALTER_PARTITION_REASSIGNMENTS.request.ReassignableTopic
        partitions = [kind.ReassignablePartition(index, replicas) for index, replicas in targets.items()]
        topics = [kind(topic, partitions)]
        answer = await ask(ALTER_PARTITION_REASSIGNMENTS, self.requests.served(), version, topics=topics, **fields)
        return [answer.error_code, *(one.error_code for topic in answer.responses for one in topic.partitions)]

    async def list(self, **wanted):
        kind = LIST_PARTITION_REASSIGNMENTS.request.ListPartitionReassignmentsTopics
        topics = [kind(name, indexes) for name, indexes in wanted.items()] or None
        answer = await ask(LIST_PARTITION_REASSIGNMENTS, self.requests.served(), 0, topics=topics)
        return {
            one.partition_index: (one.replicas, one.adding_replicas, one.removing_replicas)
            for topic in answer.topics
            for one in topic.partitions
        }

    async def configure(self, kind, name, values):
        """Set configs, or delete those whose value is None."""
        configs = ConfigRequests(
            SimpleNamespace(change=lambda _caller, change: self.cluster.submit(change)),
            self.cluster.brokers,
            broker_settings=lambda _caller: [],
            metadata=MetadataRequests(access=Access()),
            on_settings_changed=self.requests.apply_throttle_settings,
        )
        resource = INCREMENTAL_ALTER_CONFIGS.request.AlterConfigsResource
        edits = [resource.AlterableConfig(key, int(value is None), value) for key, value in values.items()]
        resources = [resource(int(kind), name, edits)]
        answer = await ask(INCREMENTAL_ALTER_CONFIGS, configs.served(), 1, resources=resources)
        assert answer.responses[0].error_code == 0

    def set_lists(self, leaders, followers):
        values = {LEADER_REPLICAS_KEY: leaders, FOLLOWER_REPLICAS_KEY: followers}
        self.bench.do(AlterTopicConfig(topic="t", set_values=values))

    def set_rate(self, rate, broker_ids=(0, 1, 2), settings=(LEADER_RATE_SETTING, FOLLOWER_RATE_SETTING)):
        for broker_id in broker_ids:
            self.bench.do(AlterSettings(node_id=broker_id, set_values=dict.fromkeys(settings, str(rate))))

    def throttles(self):
        return [move and move.throttle_bytes_per_second for move in (self.bench.part("t", i).move for i in range(2))]


@pytest.fixture
def tool():
    return Tool()


@pytest.mark.parametrize("version", [0, 1])
async def test_a_move_is_started_listed_and_canceled(tool, version):
    assert await tool.list() == {}
    assert await tool.alter({0: [2, 1], 1: [0, 1, 2]}, version=version) == [0, 0, 0]
    assert await tool.list() == {0: ([2, 1, 0], [2], [0]), 1: ([0, 1, 2], [2], [])}
    assert list(await tool.list(t=[1, 7], unknown=[0])) == [1]
    assert await tool.alter({0: None}, version=version) == [0, 0]
    assert (list(await tool.list()), tool.bench.part("t").replicas) == ([1], (0, 1))


@pytest.mark.parametrize(
    ("index", "target", "code"), [(9, [0], 3), (-1, [0], 3), (0, [], 39), (0, [2, 2], 39), (0, [7], 39), (0, None, 85)]
)
async def test_an_invalid_partition_fails_alone_with_kafkas_code(tool, index, target, code):
    assert await tool.alter({index: target, 1: [0, 2]}) == [0, code, 0]


async def test_the_replication_factor_can_be_protected(tool):
    assert await tool.alter({0: [0, 1, 2], 1: [0, 2]}, allow_replication_factor_change=False) == [0, 38, 0]
    assert await tool.alter({1: [2, 1]}, allow_replication_factor_change=False) == [0, 0]  # not the union of three


async def test_an_error_of_the_request_is_repeated_for_each_partition(tool):
    tool.cluster.error = ClusterAuthorizationFailed()
    assert await tool.alter({0: [2], 1: None}) == [31, 31, 31]


async def test_a_listed_move_gets_the_lowest_rate_of_its_brokers(tool):
    tool.set_lists("0:0,0:1", "0:2")
    tool.set_rate(5_000, broker_ids=[None])
    tool.set_rate(3_000, broker_ids=[2], settings=[FOLLOWER_RATE_SETTING])
    tool.set_rate(1_000, broker_ids=[2], settings=[LEADER_RATE_SETTING])  # it is not a source
    await tool.alter({0: [2, 1], 1: [2, 1]})
    assert tool.throttles() == [3_000, 0]


@pytest.mark.parametrize(("leaders", "followers"), [("*", "*"), ("0:0", ""), ("", " 1:1, 0:2")])
async def test_either_list_is_enough(tool, leaders, followers):
    tool.set_lists(leaders, followers)
    tool.set_rate(5_000)
    await tool.alter({0: [2, 1]})
    assert tool.throttles() == [5_000, None]


async def test_a_new_rate_applies_to_listed_moves_in_progress(tool):
    tool.set_lists("0:0,0:1", "0:2")
    tool.set_rate(5_000)
    await tool.alter({0: [2, 1]})
    tool.bench.do(AlterReassignments(partitions=(Reassignment("t", 1, (2, 1)),), throttle_bytes_per_second=7))
    tool.set_rate(9_000)
    await tool.alter({0: [2, 1]})  # --additional
    assert tool.throttles() == [9_000, 7]
    for rate, throttle in (("2000", 2_000), (None, 9_000)):
        await tool.configure(Resource.BROKER, "1", {"leader.replication.throttled.rate": rate})
        assert tool.throttles() == [throttle, 7]


async def test_settings_that_were_left_behind_slow_down_no_other_move(tool):
    tool.set_lists("0:0,0:1", "0:1")
    tool.set_rate(5_000)
    await tool.alter({0: [2, 1]})
    tool.set_lists("1:0,1:1", "1:2")
    tool.bench.do(AlterReassignments(partitions=(Reassignment("t", 1, (2, 1)),)))
    assert tool.throttles() == [0, 0]


async def test_a_new_rate_leaves_a_decommission_alone(tool):
    tool.set_lists("*", "*")
    tool.bench.do(AlterReassignments(partitions=(Reassignment("t", 0, (2, 1)),), origin=MoveOrigin.DECOMMISSION))
    await tool.configure(Resource.BROKER, "1", {"leader.replication.throttled.rate": "5000"})
    assert tool.throttles() == [0, None]


async def test_an_empty_list_replaces_the_stored_one(tool):
    await tool.configure(Resource.TOPIC, "t", {LEADER_REPLICAS_KEY: "0:0", FOLLOWER_REPLICAS_KEY: "0:2"})
    await tool.configure(Resource.TOPIC, "t", {FOLLOWER_REPLICAS_KEY: ""})
    assert dict(tool.cluster.image.topic_by_name("t").config) == {LEADER_REPLICAS_KEY: "0:0", FOLLOWER_REPLICAS_KEY: ""}


@pytest.mark.parametrize("text", ["0", "0:a", "*,0:1", "0:1:2", "-1:0"])
def test_a_malformed_list_is_refused(tool, text):
    with pytest.raises(InvalidConfig, match="partition numbers and broker IDs"):
        tool.set_lists(text, "")


async def test_only_the_brokers_own_directory_is_accepted(tool):
    kind = ALTER_REPLICA_LOG_DIRS.request.AlterReplicaLogDir
    wanted = [kind(path, [kind.AlterReplicaLogDirTopic("t", [0, 1, 2])]) for path in ("/data", "/other")]
    answer = await ask(ALTER_REPLICA_LOG_DIRS, tool.requests.served(), 2, dirs=wanted)
    assert [[one.error_code for one in topic.partitions] for topic in answer.results] == [[0, 9, 3], [57, 57, 57]]


async def test_only_a_stopped_broker_without_replicas_is_unregistered(tool):
    async def unregister(broker_id):
        return (await ask(UNREGISTER_BROKER, tool.requests.served(), 0, broker_id=broker_id)).error_code

    assert [await unregister(broker_id) for broker_id in (1, 2, 9)] == [42, 42, 102]
    tool.bench.crash(2)
    assert await unregister(2) == 0
    assert 2 not in tool.cluster.image.brokers
