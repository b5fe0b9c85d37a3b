"""`SendBatches`: lanes, retries through other brokers, and partitions that succeed or fail by themselves."""

from __future__ import annotations

import pytest
from support.sim.producers import leader_of, numbered, open_token, with_topic

from logcluster import Timestamp
from logcluster.model import errors
from logcluster.model.hashing import PARTITIONERS
from logcluster.model.header_names import MESSAGE_ID_HEADER
from logcluster.model.limits import SEQUENCE_MAX
from logcluster.model.rights import PRODUCER_BYTE_RATE, QuotaKey
from logcluster.protocols.grpc.messaging.core.lane_tokens import Lane, decode_lane_token
from logcluster.protocols.grpc.messaging.core.producer_tokens import EPOCH_MAX
from logcluster.protocols.grpc.messaging.sending_batches import LINGER_MS
from logcluster.wire.gen.logcluster.v1 import admin_pb2, messaging_pb2 as pb
from logcluster.wire.gen.logcluster.v1.admin_pb2_grpc import AdminServiceStub
from logcluster.wire.gen.logcluster.v1.messaging_pb2 import (
    BATCH_OUTCOME_FAILED as FAILED,
    BATCH_OUTCOME_MISROUTED as MISROUTED,
    BATCH_OUTCOME_PENDING as PENDING,
    BATCH_OUTCOME_STORED as STORED,
    OutgoingRecord as Record,
)
from logcluster_sim.workload.messaging.batch_sender import BatchSender, encode_records


def batch(*records, after=None, partition_count=1, **fields):
    """A batch of records or values, which follows the result `after` in its lane."""
    records = [Record(value=one) if isinstance(one, bytes) else one for one in records]
    fields.setdefault("lane_token", after.lane_token if after else b"")
    fields.setdefault("records", encode_records(records) if records else None)
    return pb.OutgoingBatch(partition_count=partition_count, **fields)


def identified(message_id, value=b"v", headers=()):
    return Record(value=value, headers=[*headers, {"key": MESSAGE_ID_HEADER, "value": message_id}])


async def call(client, token, *batches, timeout_ms=5_000):
    request = pb.SendBatchesRequest(topic="t", token=token, batches=batches)
    return await client.attempt("SendBatches", request, timeout_ms)


async def send(client, token, one, **options):
    return (await call(client, token, one, **options)).results[0]


def failures_of(result):
    return {index: failure.error.name for failure in result.failures for index in failure.indexes}


@with_topic(5, partitioner="fnv1a", compression_type="zstd", cleanup_policy="compact", max_message_bytes=100_000)
async def test_records_are_stored_unchanged_and_compressed(teams, via):
    layout = (await via[0].call("OpenProducer", pb.OpenProducerRequest(topic="t"))).layout
    assert layout == pb.TopicLayout(
        partition_count=5, partitioner="fnv1a", max_batch_bytes=99_939, max_request_bytes=2**24, requires_key=True
    )
    sender, began_ms = BatchSender(via[0], "t"), teams.world.driver.clock.now_ms()
    results = await sender.send(numbered(300, 2_000))
    results += await sender.send([Record(key=b"", timestamp_ms=7, headers=[{"key": "é"}])])
    stored = {(record.partition, record.offset): record for record in await teams.records("t")}
    *plain, special = (stored[result] for result in results)
    assert [int(record.value) for record in plain] == list(range(300))
    assert all(record.partition == PARTITIONERS["fnv1a"](record.key) % 5 for record in plain)
    assert all(record.timestamp_ms >= began_ms for record in plain)
    assert (special.key, special.value, special.timestamp_ms, list(special.headers)) == (b"", None, 7, [("é", None)])
    assert 0 < teams.nodes[0].node.replicas.partition("t", 0).log.size_bytes < 10_000


@with_topic()
async def test_a_retry_through_another_broker_stores_nothing_twice(teams, via):
    token, result = await open_token(via[0]), None
    for number in range(3):
        results = [await send(via[n], token, batch(b"a", b"b", after=result, is_retry=n > 0)) for n in range(3)]
        assert [(one.outcome, one.base_offset) for one in results] == [(STORED, 2 * number)] * 3
        result = results[number]
    assert await teams.values("t") == [b"a", b"b"] * 3


@with_topic(brokers=1)
async def test_abandoned_batches_neither_swallow_nor_follow_later_ones(teams, via):
    token = await open_token(via[0])
    await send(via[0], token, batch(b"response lost"))
    result = await send(via[0], token, batch(b"a", abandoned_count=2))
    late = await send(via[0], token, batch(b"late", abandoned_count=1))
    await send(via[0], token, batch(b"b", after=result))
    assert late.outcome == FAILED
    assert await teams.values("t") == [b"response lost", b"a", b"b"]


@pytest.mark.fails_without("lane-epoch-after-failure")
@with_topic(brokers=1)
async def test_a_failed_retry_is_not_definite_and_does_not_swallow_the_next_batch(teams, via):
    token = await open_token(via[0])
    await send(via[0], token, batch(bytes(3_000)))
    await teams.root.admin.alter_topic("t", {"max.message.bytes": "2000"})
    await teams.world.sleep_ms(200)
    failed = await send(via[0], token, batch(bytes(3_000), is_retry=True))
    assert (failed.outcome, failed.error.name, failed.error.definite) == (FAILED, "MessageTooLarge", False)
    returned = await send(via[0], token, batch(bytes(1_500), bytes(1_500), after=failed))
    assert returned.outcome == MISROUTED  # the client divides it by the new layout
    await send(via[0], token, batch(b"next", after=returned))
    assert await teams.values("t") == [bytes(3_000), b"next"]


@with_topic(brokers=1)
async def test_a_lane_outlives_its_sequences_and_epochs(teams, via):
    token, lane = await open_token(via[0]), Lane(0, is_delayed=False)
    old = decode_lane_token((await send(via[0], token, batch(b"a"))).lane_token, lane)
    old = old._replace(producer_id=old.producer_id + 500, producer_epoch=EPOCH_MAX, record_count=SEQUENCE_MAX)
    result = await send(via[0], token, batch(b"b", b"c", lane_token=old.encode(lane)))
    result = await send(via[0], token, batch(b"d", after=result))
    assert (await send(via[0], token, batch(b"e", after=result, abandoned_count=1, is_retry=True))).outcome == FAILED
    result = await send(via[0], token, batch(b"e", after=result, abandoned_count=2**31 - 1))
    assert result.outcome == MISROUTED
    await send(via[0], token, batch(b"e", after=result))
    assert await teams.values("t") == [b"a", b"b", b"c", b"d", b"e"]


@with_topic(3, brokers=1)
async def test_a_producer_continues_in_a_recreated_topic_with_another_id(teams, via):
    token, sender = await open_token(via[0]), BatchSender(via[0], "t")
    old = await send(via[0], token, batch(b"old", partition_count=3))
    await sender.send(numbered(9))
    await teams.root.admin.delete_topic("t")
    await teams.world.sleep_ms(200)
    assert {type(error) for error in await sender.send(numbered(9))} == {errors.UnknownTopicOrPartition}
    await teams.root.admin.create_topic("t", partitions=1)
    assert await sender.send(numbered(9)) == [(0, n) for n in range(9)]
    retried = await send(via[0], token, batch(b"old", partition_count=3, is_retry=True))
    assert (retried.outcome, retried.error.name, retried.error.definite) == (FAILED, "UnknownTopicId", False)
    ids = {decode_lane_token(one.lane_token, Lane(0, is_delayed=False)).producer_id for one in (old, retried)}
    assert len(ids) == 2
    assert (await send(via[0], token, batch(b"new", after=retried))).base_offset == 9


@pytest.mark.fails_without("retried-batch-stays")
@with_topic(2)
async def test_only_a_batch_that_no_attempt_has_stored_is_misrouted(teams, via):
    token = await open_token(via[0])
    stored, unstored = (batch(b"%d" % n, partition=n, partition_count=2) for n in range(2))
    await send(via[0], token, stored)
    await teams.root.admin.create_partitions("t", 3)
    await teams.world.sleep_ms(200)
    assert (await send(via[1], token, unstored)).outcome == MISROUTED
    stored.is_retry = unstored.is_retry = True
    response = await call(via[2], token, stored, unstored)
    assert [result.outcome for result in response.results] == [STORED, MISROUTED]
    assert response.layout.partition_count == 3
    assert await teams.values("t") == [b"0"]


@pytest.mark.fails_without("misrouted-after-truncation")
@with_topic(brokers=5)
async def test_a_batch_is_not_misrouted_while_a_follower_that_may_become_leader_has_it(teams, via):
    await teams.root.admin.delete_topic("t")
    world, entry = teams.world, (await teams.root.admin.describe_cluster()).controller_id
    first, second, third, _ = (n for n in teams.nodes if n != entry)
    await teams.root.admin.create_topic("t", assignments=[[first, second, third]])
    token, sent = await open_token(via[entry]), batch(b"once")
    await world.sleep_ms(200)
    for source, target in ((first, second), (second, third)):
        world.cut(teams.nodes[source].process.name, teams.nodes[target].process.name)
    assert (await send(via[entry], token, sent, timeout_ms=1_000)).outcome == PENDING
    teams.nodes[first].process.pause()
    await teams.wait(lambda: leader_of(teams, entry) == second)
    growth = admin_pb2.CreatePartitionsRequest(
        topic="t", partitions=2, assignments=[{"broker_ids": [entry, second, third]}]
    )
    await AdminServiceStub(via[entry]._channel).CreatePartitions(growth, timeout=1)
    sent.is_retry = True
    assert (await send(via[entry], token, sent, timeout_ms=100)).outcome == PENDING
    assert teams.nodes[third].node.replicas.partition("t", 0).log.log_end_offset == 1
    world.heal_all()
    assert (await send(via[entry], token, sent)).outcome == MISROUTED
    assert teams.nodes[third].node.replicas.partition("t", 0).log.log_end_offset == 0
    teams.nodes[first].process.resume()


@with_topic(2, brokers=1, max_message_bytes=100_000)
async def test_an_invalid_batch_fails_alone(teams, via):
    data = encode_records(numbered(100, 900)).data
    invalid = [
        ({"records": {"data": data[:-1], "count": 100}}, "CorruptMessage"),
        ({"records": {"data": data, "count": 99}}, "CorruptMessage"),
        ({"records": {"data": data, "count": 101}}, "CorruptMessage"),
        ({"records": {"data": data, "count": 99}, "has_message_ids": True}, "CorruptMessage"),
        ({"records": {"data": b"\xff" * 99, "count": 1}, "deliver_at_ms": [1]}, "CorruptMessage"),
        ({"records": {"data": 2 * encode_records(numbered(1)).data, "count": 2}}, "InvalidRecord"),
        ({"records": {"data": data, "count": -(2**31)}}, "InvalidRecord"),
        ({"records": {"count": 1}}, "InvalidRecord"),
        ({"records": {"data": data, "count": 1_001}, "has_message_ids": True}, "InvalidRecord"),
        ({"records": {"data": data, "count": 100, "base_timestamp_ms": -1}}, "InvalidTimestamp"),
        ({"records": encode_records(numbered(1, timestamp_ms=1)), "deliver_at_ms": [1]}, "InvalidTimestamp"),
        ({"records": encode_records(numbered(1, 100_000))}, "MessageTooLarge"),
        ({"deliver_at_ms": [1, 1]}, "InvalidRequest"),
        ({"deliver_at_ms": [1], "has_message_ids": True}, "InvalidRequest"),
        ({"partition": -1}, "InvalidRequest"),
        ({"partition": 2}, "InvalidRequest"),
    ]
    for fields, name in invalid:
        batches = batch(b"invalid", partition_count=2, **fields), batch(b"valid", partition=1, partition_count=2)
        failed, valid = (await call(via[0], await open_token(via[0]), *batches)).results
        assert (failed.outcome, failed.error.name, failed.error.definite) == (FAILED, name, True), fields.keys()
        assert valid.outcome == STORED
    assert await teams.values("t", after_ms=2_000) == [b"valid"] * len(invalid)


@with_topic(brokers=1, message_timestamp_after_max_ms=60_000)
async def test_a_false_highest_timestamp_is_corrected_and_hides_no_record(teams, via):
    now_ms, results = teams.world.driver.clock.now_ms(), []
    for timestamp_ms, claimed_ms in ((now_ms + 10**9, 1), (now_ms, 1), (now_ms + 1, 2**62)):
        sent = batch(Record(timestamp_ms=1), Record(timestamp_ms=timestamp_ms))
        sent.records.max_timestamp_ms = claimed_ms
        results.append(await send(via[0], await open_token(via[0]), sent))
    assert [result.error.name for result in results] == ["InvalidTimestamp", "", ""]
    async with teams.root.consumer("t", start=Timestamp(now_ms), until="end") as consumer:
        assert [record.offset async for record in consumer] == [1, 2, 3]


@with_topic(2, brokers=1)
async def test_an_invalid_call_stores_nothing(teams, via):
    token = await open_token(via[0])
    first = await send(via[0], token, batch(b"first", partition_count=2))
    valid = batch(b"valid", after=first, partition_count=2)
    for others in (
        [valid],
        [batch(b"", partition=1, after=first)],
        [batch(b"", deliver_at_ms=[1], after=first)],
        [batch(b"", partition=1, lane_token=b"?")],
        [batch(b"", partition=1, abandoned_count=-1)],
        [batch(b"", partition=n + 1) for n in range(1_000)],
    ):
        with pytest.raises(errors.InvalidRequest):
            await call(via[0], token, valid, *others)
    with pytest.raises(errors.MessageTooLarge):
        await call(via[0], token, valid, batch(partition=1, records={"data": bytes(2**24)}))
    for unfit in (b"", await open_token(via[0], token)):
        with pytest.raises(errors.InvalidRequest, match="token"):
            await call(via[0], unfit, valid)
    async with teams.denied("t"):
        with pytest.raises(errors.TopicAuthorizationFailed):
            await call(via[0], token, valid)
    assert (await call(via[0], token)).layout.partition_count == 2
    assert await teams.values("t") == [b"first"]


@pytest.mark.parametrize("replicas", [[2], [1, 2]], ids=["its leader hangs", "its follower hangs"])
@pytest.mark.parametrize("kind", [{}, {"has_message_ids": True}], ids=["plain", "message IDs"])
def test_a_stuck_partition_delays_the_others_only_briefly(replicas, kind, tmp_path):
    @with_topic(brokers=5)
    async def play(teams, via):
        await teams.root.admin.delete_topic("t")
        controller = (await teams.root.admin.describe_cluster()).controller_id
        others = [controller, *(n for n in teams.nodes if n != controller)]
        assignments = [[others[n] for n in ids] for ids in ([1, 3][: len(replicas)], replicas)]
        await teams.root.admin.create_topic("t", assignments=assignments)
        await teams.world.sleep_ms(200)
        client, hanging = via[controller], teams.nodes[others[2]].process
        token = await open_token(client)
        batches = [batch(identified(b"id"), partition=n, partition_count=2, **kind) for n in range(2)]
        hanging.pause()
        began_ms = teams.world.now_ms
        results = (await call(client, token, *batches, timeout_ms=30_000)).results
        assert [result.outcome for result in results] == [STORED, PENDING]
        assert teams.world.now_ms - began_ms < LINGER_MS + 200
        hanging.resume()
        batches[1].is_retry = True
        assert (await send(client, token, batches[1])).outcome == STORED
        assert await teams.values("t") == [b"v", b"v"]

    play(tmp_path)


@with_topic()
async def test_a_call_for_an_offline_partition_waits_for_it_or_the_deadline(teams, via):
    await teams.root.admin.delete_topic("t")
    entry = (await teams.root.admin.describe_cluster()).controller_id
    client, lost = via[entry], (entry + 1) % 3
    await teams.root.admin.create_topic("t", assignments=[[lost], [entry]])
    token = await open_token(client)
    teams.nodes[lost].process.pause()
    await teams.wait(lambda: leader_of(teams, entry) is None)
    offline, began_ms = batch(b"a", partition_count=2), teams.world.now_ms
    response = await call(client, token, offline, batch(b"b", partition=1, partition_count=2))
    assert [result.outcome for result in response.results] == [PENDING, STORED]
    assert (response.results[0].error.name, response.layout.offline_partitions) == ("LeaderNotAvailable", [0])
    assert teams.world.now_ms - began_ms < 100
    offline.is_retry, began_ms = True, teams.world.now_ms
    assert (await send(client, token, offline)).outcome == PENDING
    assert teams.world.now_ms - began_ms > 4_000
    teams.nodes[lost].process.resume()
    assert (await send(client, token, offline, timeout_ms=30_000)).base_offset == 0


@pytest.mark.parametrize("fault", ["offline", "crashed", "hanging"])
@pytest.mark.parametrize("kind", [{}, {"has_message_ids": True}], ids=["plain", "message IDs"])
def test_only_a_retry_waits_for_a_partition_in_trouble(fault, kind, tmp_path):
    @with_topic()
    async def play(teams, via):
        await teams.root.admin.delete_topic("t")
        entry = (await teams.root.admin.describe_cluster()).controller_id
        client, lost, world = via[entry], (entry + 1) % 3, teams.world
        await teams.root.admin.create_topic("t", assignments=[[lost]])
        token, process = await open_token(client), teams.nodes[lost].process
        sent = batch(identified(b"id"), after=await send(client, token, batch(b"first")), **kind)
        (process.kill if fault == "crashed" else process.pause)()
        if fault == "offline":
            await teams.wait(lambda: leader_of(teams, entry) is None)
        began_ms = world.now_ms
        assert (await send(client, token, sent)).outcome == PENDING
        is_obstacle_known = fault != "hanging" and not kind
        assert world.now_ms - began_ms < (100 if is_obstacle_known else LINGER_MS + 100)
        await teams.wait(lambda: leader_of(teams, entry) is None)
        sent.is_retry, began_ms = True, world.now_ms
        assert (await send(client, token, sent)).outcome == PENDING
        assert world.now_ms - began_ms > 4_000
        if fault != "crashed":
            process.resume()

    play(tmp_path)


@with_topic()
async def test_a_broker_that_cannot_reach_the_leader_sends_the_client_elsewhere(teams, via):
    leader = leader_of(teams)
    token, entry = await open_token(via[0]), (leader + 1) % 3
    teams.world.cut(teams.nodes[entry].process.name, teams.nodes[leader].process.name)
    assert (await send(via[entry], token, batch(b"a"))).outcome == PENDING
    with pytest.raises(errors.Disconnected, match="not confirmed yet"):
        await send(via[entry], token, batch(b"a", is_retry=True), timeout_ms=1_000)
    teams.world.heal_all()


@with_topic()
async def test_delayed_records_keep_their_order_and_fail_singly(teams, via):
    token, due_ms = await open_token(via[0]), teams.world.driver.clock.now_ms() + 5_000
    records = numbered(300, headers=[{"key": "h"}] * 60)
    times = [0, 2**62, *[due_ms] * 298]
    for n in range(2):
        result = await send(via[n], token, batch(*records, deliver_at_ms=times, is_retry=n > 0))
        assert (result.outcome, result.base_offset) == (STORED, -1)
        assert failures_of(result) == {0: "InvalidRequest", 1: "InvalidRequest"}
    await send(via[0], token, batch(b"response lost", after=result, deliver_at_ms=[due_ms]))
    last = batch(b"last", after=result, deliver_at_ms=[due_ms], abandoned_count=1)
    await call(via[2], token, last, batch(b"at once"))
    expected = [b"at once", *(record.value for record in records[2:]), b"response lost", b"last"]
    assert await teams.values("t", after_ms=7_000) == expected


@with_topic()
async def test_a_message_id_is_stored_once_between_ordinary_batches(teams, via):
    token = await open_token(via[0])
    result = await send(via[0], token, batch(b"before"))
    async with teams.ann.producer() as producer:
        await producer.send("t", b"python", message_id="p")
    many = [identified(b"%d" % n, headers=[{"key": "h"}] * 999) for n in range(20)]
    invalid = [Record(value=b"no ID"), identified(b"tombstone", None), identified(b"\xff"), identified(bytes(513))]
    records = [identified(b"p"), *invalid, *many, identified(b"0")]
    result = await send(via[1], token, batch(*records, after=result, has_message_ids=True))
    assert failures_of(result) == dict.fromkeys(range(1, 5), "InvalidRecord")
    assert [one.offset for one in result.stored] == [1, -1, -1, -1, -1, *range(2, 22), 2]
    assert [index for index, one in enumerate(result.stored) if one.is_duplicate] == [0, 25]
    assert (await send(via[2], token, batch(b"after", after=result))).base_offset == 22


@pytest.mark.parametrize("kind", [{}, {"has_message_ids": True}], ids=["plain", "message IDs"])
def test_the_caller_s_quota_applies(kind, tmp_path):
    @with_topic()
    async def play(teams, via):
        await teams.root.admin.set_quotas({QuotaKey(user="ann"): {PRODUCER_BYTE_RATE: 10_000}})
        await teams.world.sleep_ms(200)
        client = via[leader_of(teams) - 1]
        response = await call(client, await open_token(client), batch(identified(b"id", bytes(100_000)), **kind))
        assert (response.results[0].outcome, response.layout.max_request_bytes) == (STORED, 20_000)
        assert 8_000 < response.throttle_ms < 11_000

    play(tmp_path)
