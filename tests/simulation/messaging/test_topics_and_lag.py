"""`CreateTopic`, `DescribeTopic` and `DescribeLag` through any broker, with the caller's permissions."""

from __future__ import annotations

import pytest
from support.sim.producers import leader_of, numbered, with_topic

from logcluster.model import errors
from logcluster.model.rights import AclOperation
from logcluster.protocols.grpc.messaging.component import Messaging
from logcluster.wire.gen.logcluster.v1 import messaging_pb2 as pb
from logcluster_sim.workload.messaging.batch_sender import BatchSender


async def create(client, name="new", **fields):
    return (await client.attempt("CreateTopic", pb.CreateTopicRequest(name=name, **fields), 5_000)).topic


async def describe(client, name="t"):
    return (await client.attempt("DescribeTopic", pb.DescribeTopicRequest(name=name), 5_000)).topic


async def lags(client, group):
    response = await client.attempt("DescribeLag", pb.DescribeLagRequest(group=group), 5_000)
    return [(one.topic, one.partition, one.end_offset, one.lag) for one in response.partitions]


@with_topic()
async def test_a_created_topic_accepts_records_and_is_not_changed_by_another_creation(teams, via):
    info = await create(via[0], partitions=2, replication_factor=2, config={"retention.ms": "60000000"})
    assert [(one.partition, len(one.replica_ids)) for one in info.partitions] == [(0, 2), (1, 2)]
    assert all(one.HasField("leader_id") and one.leader_id in one.in_sync_replica_ids for one in info.partitions)
    assert (info.name, info.config["retention.ms"], info.config["partitioner"]) == ("new", "60000000", "murmur2")
    assert await BatchSender(via[1], "new").send(numbered(1, partition=1)) == [(1, 0)]
    assert await describe(via[2], "new") == info
    assert await create(via[1], partitions=5, exist_ok=True) == await create(via[2], is_retry=True) == info
    with pytest.raises(errors.TopicAlreadyExists):
        await create(via[1])


@with_topic(brokers=1)
async def test_invalid_requests_are_refused(teams, via):
    for call, error in (
        (create(via[0], "a b"), errors.InvalidTopic),
        (create(via[0], partitions=-5), errors.InvalidPartitions),
        (create(via[0], replication_factor=2), errors.InvalidReplicationFactor),
        (create(via[0], config={"unknown": "1"}), errors.InvalidConfig),
        (describe(via[0], "new"), errors.UnknownTopicOrPartition),
        (lags(via[0], "unknown"), errors.GroupIdNotFound),
        (lags(via[0], ""), errors.InvalidGroupId),
    ):
        with pytest.raises(error):
            await call


@with_topic(brokers=1)
async def test_a_topic_shows_only_what_the_caller_may_see(teams, via):
    async with teams.denied("t", AclOperation.DESCRIBE_CONFIGS):
        info = await describe(via[0])
        assert (len(info.partitions), info.config) == (1, {})
    async with teams.denied("t", AclOperation.DESCRIBE):
        for call in (describe(via[0]), create(via[0], "t", exist_ok=True)):
            with pytest.raises(errors.TopicAuthorizationFailed):
                await call


@with_topic(2)
async def test_the_lag_of_a_group_includes_partitions_without_an_offset(teams, via):
    await BatchSender(via[0], "t").send([*numbered(5, partition=0), *numbered(3, partition=1)])
    await teams.root.admin.create_topic("other", partitions=1)
    await teams.root.admin.groups.alter_offsets("g", {("t", 0): 4, ("other", 0): 0})
    for client in via:
        assert await lags(client, "g") == [("other", 0, 0, 0), ("t", 0, 5, 1), ("t", 1, 3, 3)]
    async with teams.denied("other", AclOperation.ALL):
        with pytest.raises(errors.TopicAuthorizationFailed):
            await lags(via[0], "g")
    assert not teams.nodes[0].node.components.require(Messaging).backend.pool.used_bytes


@with_topic()
async def test_the_lag_of_a_queue_is_its_unfinished_records(teams, via):
    await BatchSender(via[0], "t").send(numbered(5))
    leases = (await via[0].receive("q", "t", 3, max_wait_ms=5_000)).leases
    await via[0].settle("q", "t", [pb.ReceiptAction(receipt=leases[1].receipt, action=pb.SETTLE_ACTION_ACKNOWLEDGE)])
    for client in via:
        assert await lags(client, "q") == [("t", 0, 5, 4)]


@with_topic()
async def test_an_offline_partition_has_no_leader_and_no_lag(teams, via):
    await teams.root.admin.delete_topic("t")
    entry = (await teams.root.admin.describe_cluster()).controller_id
    lost = teams.nodes[(entry + 1) % 3].process
    await teams.root.admin.create_topic("t", assignments=[[(entry + 1) % 3], [entry]])
    await teams.root.admin.groups.alter_offsets("g", {("t", 1): 0})
    lost.pause()
    await teams.wait(lambda: leader_of(teams, entry) is None)
    assert [one.HasField("leader_id") for one in (await describe(via[entry])).partitions] == [False, True]
    with pytest.raises(errors.LogClusterError) as raised:
        await lags(via[entry], "g")
    assert raised.value.retriable
    lost.resume()
