"""`Send`: routing, retries through other brokers, and the caller's own permissions and quotas."""

from __future__ import annotations

import grpc
import pytest
from support.sim.producers import leader_of, numbered, open_token, with_topic
from support.sim.teams import ANN, ROOT

from logcluster.model import errors
from logcluster.model.hashing import PARTITIONERS
from logcluster.model.internal_topics import SCHEDULE_TOPIC
from logcluster.model.rights import PRODUCER_BYTE_RATE, QuotaKey
from logcluster.protocols.grpc.messaging.component import Messaging
from logcluster.protocols.grpc.messaging.core.producer_tokens import EPOCH_MAX, SEQUENCES_MAX, decode_token
from logcluster.rpc.delegation import ON_BEHALF_OF_KEY, encode_caller
from logcluster.wire.gen.logcluster.internal.v1 import controller_pb2, controller_pb2_grpc
from logcluster.wire.gen.logcluster.v1 import admin_pb2, messaging_pb2 as pb
from logcluster.wire.gen.logcluster.v1.admin_pb2_grpc import AdminServiceStub
from logcluster.wire.gen.logcluster.v1.messaging_pb2 import OutgoingRecord as Record
from logcluster_sim.workload.messaging.client import Sender, Stored


async def send(client, token, records, **fields):
    return await client.call("Send", pb.SendRequest(topic="t", token=token, records=records, **fields))


@with_topic(5, partitioner="crc32", compression_type="gzip")
async def test_records_are_stored_unchanged_where_the_topic_s_partitioner_puts_them(teams, via):
    headers = [{"key": "é", "value": b""}, {"key": "none"}]
    special = [Record(key=b"", value=b""), Record(partition=4, timestamp_ms=0, headers=headers)]
    results = await Sender(via[0], "t").send([*numbered(50, 2_000), *special])
    stored = {(record.partition, record.offset): record for record in await teams.records("t")}
    *plain, empty, absent = (stored[result] for result in results)
    assert [int(record.value) for record in plain] == list(range(50))
    assert all(record.partition == PARTITIONERS["crc32"](record.key) % 5 for record in (*plain, empty))
    assert (empty.key, empty.value, absent.key, absent.value) == (b"", b"", None, None)
    assert (absent.partition, absent.timestamp_ms, list(absent.headers)) == (4, 0, [("é", b""), ("none", None)])


@pytest.mark.fails_without("retry-keeps-layout")
@with_topic(2, max_message_bytes=2_000)
async def test_a_retry_through_another_broker_stores_nothing_twice_although_the_topic_has_changed(teams, via):
    due_ms = teams.world.driver.clock.now_ms() + 500
    records = [*numbered(3, deliver_at_ms=due_ms), Record(value=b"keyless"), *numbered(100, 300)]
    token = await open_token(via[0])
    first = await send(via[0], token, records)
    assert 20 < len(first.offsets) < len(records)
    await teams.root.admin.create_partitions("t", 7)
    await teams.root.admin.alter_topic("t", {"max.message.bytes": "100000"})
    await teams.world.sleep_ms(2_000)
    second = await send(via[1], token, records, is_retry=True)
    assert (second.partitions, second.offsets, second.failures) == (first.partitions, first.offsets, [])
    assert len(await teams.values("t", after_ms=2_000)) == len(first.offsets)


@with_topic()
async def test_an_idle_producer_follows_new_partitions_and_a_recreated_topic(teams, via):
    sender = Sender(via[0], "t")
    await sender.send(numbered(1))
    await teams.root.admin.create_partitions("t", 3)
    await teams.world.sleep_ms(200)
    assert {result.partition for result in await sender.send(numbered(30))} == {0, 1, 2}
    assert {(await sender.send([Record(value=b"")]))[0].partition for _ in range(3)} == {0, 1, 2}
    await teams.root.admin.delete_topic("t")
    await teams.world.sleep_ms(200)
    assert isinstance((await sender.send(numbered(1)))[0], errors.UnknownTopicOrPartition)
    await teams.root.admin.create_topic("t", partitions=1)
    assert await sender.send(numbered(2)) == [(0, 0), (0, 1)]


@with_topic(brokers=1, cleanup_policy="compact", max_message_bytes=100_000)
async def test_an_invalid_record_fails_alone(teams, via):
    invalid = [
        (Record(value=b"keyless"), errors.InvalidRecord),
        (Record(key=b"k", value=bytes(100_000)), errors.MessageTooLarge),
        (Record(key=bytes(70_000)), errors.InvalidRecord),
        (Record(key=b"k", partition=1), errors.UnknownTopicOrPartition),
        (Record(key=b"k", timestamp_ms=-1), errors.InvalidTimestamp),
        (Record(key=b"k", headers=[{}] * 1_001), errors.InvalidRecord),
        (Record(key=b"k", deliver_at_ms=2**62), errors.InvalidRequest),
        (Record(key=b"k", deliver_at_ms=1, timestamp_ms=1), errors.InvalidTimestamp),
    ]
    valid = [*numbered(1), Record(key=b"late", value=b"late", deliver_at_ms=1)]
    results = await Sender(via[0], "t").send([*(record for record, _ in invalid), *valid])
    assert list(map(type, results)) == [*(error for _, error in invalid), Stored, Stored]
    assert sorted(await teams.values("t", after_ms=2_000)) == [b"0", b"late"]


@with_topic(brokers=1, message_timestamp_before_max_ms=60_000)
async def test_a_leader_s_refusal_is_definite_only_in_the_first_attempt(teams, via):
    token = await open_token(via[0])
    for is_retry in (False, True):
        response = await send(via[0], token, numbered(2, timestamp_ms=1), is_retry=is_retry)
        (failure,) = response.failures
        assert (failure.indexes, failure.error.name, failure.error.definite) == (
            [0, 1],
            "InvalidTimestamp",
            not is_retry,
        )
    assert (await send(via[0], response.token, numbered(1))).offsets == [0]


@with_topic(brokers=1)
async def test_delayed_records_wait_and_keep_their_order(teams, via):
    sender, records = Sender(via[0], "t"), numbered(1_200, deliver_at_ms=teams.world.driver.clock.now_ms() + 5_000)
    assert {*await sender.send(records[:1_100]), *await sender.send(records[1_100:])} == {(0, -1)}
    assert await teams.values("t") == []
    assert await teams.values("t", after_ms=7_000) == [record.value for record in records]


@with_topic(brokers=1)
async def test_an_abandoned_call_neither_swallows_nor_follows_later_records(teams, via):
    token = await open_token(via[0])
    await send(via[0], token, [Record(value=b"response lost")])
    token = (await send(via[0], await open_token(via[0], token), [Record(value=b"a")])).token
    await send(via[0], await open_token(via[0], token), [Record(value=b"b")])
    assert (await send(via[0], token, [Record(value=b"late")], is_retry=True)).failures
    assert await teams.values("t") == [b"response lost", b"a", b"b"]


@pytest.mark.fails_without("epoch-after-failure")
@with_topic()
async def test_a_record_that_timed_out_does_not_swallow_the_next(teams, via):
    leader = leader_of(teams)
    token, followers = await open_token(via[leader]), [node for n, node in teams.nodes.items() if n != leader]
    for node in followers:
        node.process.pause()
    response = await send(via[leader], token, [Record(value=b"in doubt")], timeout_ms=200)
    assert not response.failures[0].error.definite
    for node in followers:
        node.process.resume()
    await send(via[leader], response.token, [Record(value=b"next")])
    assert await teams.values("t") == [b"in doubt", b"next"]


@with_topic()
async def test_one_call_outlasts_a_leader_that_hangs(teams, via):
    leader = leader_of(teams)
    client = via[leader - 1]
    token = (await send(client, await open_token(client), numbered(1))).token
    teams.nodes[leader].process.pause()
    call = client.stub.Send(pb.SendRequest(topic="t", token=token, records=numbered(1)), timeout=8)
    await teams.wait(lambda: leader_of(teams, client.broker_id) not in (leader, None))
    elected_ms = teams.world.now_ms
    assert await call.code() is grpc.StatusCode.OK
    assert (await call).offsets == [1]
    assert teams.world.now_ms - elected_ms < 200
    teams.nodes[leader].process.resume()


@with_topic()
async def test_a_broker_that_has_not_heard_of_a_partition_does_not_make_it_unknown(teams, via):
    """Clients give up on an unknown partition, so only the entry broker may report one."""
    due_ms = teams.world.driver.clock.now_ms() + 60_000
    controller = (await teams.root.admin.describe_cluster()).controller_id
    await Sender(via[controller], "t").send(numbered(1, deliver_at_ms=due_ms))
    behind = teams.image(controller).topic_by_name(SCHEDULE_TOPIC).partitions[0].leader_id
    assert behind != controller
    (entry,) = set(teams.nodes) - {controller, behind}
    teams.world.cut(teams.nodes[controller].process.name, teams.nodes[behind].process.name)
    growth = admin_pb2.CreatePartitionsRequest(topic="t", partitions=2)
    growth.assignments.add(broker_ids=[behind, entry, controller])
    await AdminServiceStub(via[entry]._channel).CreatePartitions(growth, timeout=1)
    records = [Record(partition=1), Record(partition=1, deliver_at_ms=due_ms)]
    via[entry].timeout_ms = 200
    response = await send(via[entry], await open_token(via[entry]), records)
    teams.world.heal_all()
    names = {index: failure.error.name for failure in response.failures for index in failure.indexes}
    assert names == {0: "LeaderNotAvailable", 1: "LeaderNotAvailable"}
    await teams.world.sleep_ms(2_000)
    assert not (await send(via[entry], response.token, records)).failures


@with_topic()
async def test_a_deposed_leader_sends_the_client_elsewhere(teams, via):
    leader = leader_of(teams)
    client, name = via[leader - 1], teams.nodes[leader].process.name
    token = (await send(via[leader], await open_token(client), numbered(1))).token
    for other in {node.process.name for node in teams.nodes.values()} - {name}:
        teams.world.cut(name, other)
        teams.world.cut(other, name)
    token = (await send(client, token, numbered(1), is_retry=True)).token
    via[leader].timeout_ms = 0
    with pytest.raises(errors.BrokerNotAvailable):
        await send(via[leader], token, numbered(1))
    teams.world.heal_all()


@with_topic(brokers=1)
async def test_a_token_stays_small_and_outlives_its_producer_id(teams, via):
    old = decode_token(await open_token(via[0]))
    old = old._replace(producer_epoch=EPOCH_MAX, sequences=dict.fromkeys(range(1, SEQUENCES_MAX + 1), 7))
    token = (await send(via[0], old.encode(), numbered(1))).token
    new = decode_token(token)
    assert (new.producer_id != old.producer_id, new.producer_epoch, new.sequences) == (True, 0, {})
    assert (await send(via[0], token, numbered(1))).offsets == [1]
    no_partitions = new._replace(layout=new.layout._replace(partition_count=0)).encode()
    for invalid in (b"", token[:-1], token[:1] + bytes(8) + token[9:], no_partitions):
        with pytest.raises(errors.InvalidRequest, match="token"):
            await send(via[0], invalid, numbered(1))


@with_topic()
async def test_the_leader_applies_the_caller_s_quota_and_pool(teams, via):
    await teams.root.admin.set_quotas({QuotaKey(user="ann"): {PRODUCER_BYTE_RATE: 10_000}})
    await teams.world.sleep_ms(200)
    leader, started_ms = leader_of(teams), teams.world.now_ms
    assert await Sender(via[leader - 1], "t").send(numbered(100, 1_000)) == [(0, n) for n in range(100)]
    assert 8_000 < teams.world.now_ms - started_ms < 12_000
    assert teams.nodes[leader].node.context.pools["producers"].held_by("ann") > 0
    assert len((await send(via[0], await open_token(via[0]), numbered(100, 1_000))).offsets) == 20


@with_topic(brokers=1)
async def test_a_token_grants_no_permission(teams, via):
    token = await open_token(via[0])
    async with teams.denied("t"):
        for call in (open_token(via[0]), send(via[0], token, numbered(1))):
            with pytest.raises(errors.TopicAuthorizationFailed):
                await call


@with_topic(brokers=1)
async def test_only_nodes_call_on_behalf_of_others_and_only_public_methods(teams, via):
    async def probe():
        backend = teams.nodes[0].node.components.require(Messaging).backend
        channel = backend.channels(ANN).channel(teams.nodes[0].lane_endpoint)
        with pytest.raises(grpc.aio.AioRpcError, match="ann is not a node"):
            await controller_pb2_grpc.NodeServiceStub(channel).Probe(controller_pb2.ProbeRequest())

    await teams.on(0, probe())
    with pytest.raises(grpc.aio.AioRpcError, match="ann is not a node"):
        await via[0].stub.OpenProducer(
            pb.OpenProducerRequest(topic="t"), metadata=[(ON_BEHALF_OF_KEY, encode_caller(ROOT))]
        )


@with_topic(brokers=1)
async def test_a_token_from_another_cluster_is_not_taken_for_a_producer_of_this_one(teams, via):
    local = decode_token(await open_token(via[0]))
    await send(via[0], local._replace(producer_epoch=1).encode(), [Record(value=b"local")])
    foreign = local._replace(layout=local.layout._replace(topic_id=bytes(16)))
    renewed = await send(via[0], foreign._replace(producer_epoch=1).encode(), [])
    await send(via[0], renewed.token, [Record(value=b"renewed")])
    await send(via[0], await open_token(via[0], foreign.encode()), [Record(value=b"reopened")])
    assert await teams.values("t") == [b"local", b"renewed", b"reopened"]


@pytest.mark.parametrize("is_partly_stored", [False, True])
def test_a_call_that_meets_added_partitions_stores_each_record_once_on_the_right_side(is_partly_stored, tmp_path):
    @with_topic(2)
    async def play(teams, via):
        records, hash_of = numbered(24), PARTITIONERS["murmur2"]
        early = [record for record in records if is_partly_stored and hash_of(record.key) % 2 == 0]
        token = await open_token(via[0])
        await send(via[0], token, early)  # like an attempt that has reached only one leader
        await teams.root.admin.create_partitions("t", 3)
        responses = [await send(client, token, records, is_retry=True) for client in via]
        for response in responses:
            assert not response.failures
            assert response.partitions == [hash_of(one.key) % (2 if one in early else 3) for one in records]
            assert response.offsets == responses[0].offsets
        await teams.root.admin.create_partitions("t", 5)
        later = await send(via[0], responses[0].token, records, is_retry=True)
        assert later.partitions == [hash_of(record.key) % 5 for record in records]
        await send(via[1], token, records, is_retry=True)  # an attempt that was delayed in the network
        assert sorted(await teams.values("t")) == sorted(2 * [record.value for record in records])

    play(tmp_path)
