"""`Subscribe`: flow control, commits, rebalances, reconnections, faults and memory."""

from __future__ import annotations

import asyncio
from unittest.mock import patch

import pytest
from support.sim.subscriptions import drain, error_of, places, received, span, with_scene

from logcluster.model import errors
from logcluster.model.internal_topics import GROUP_TOPIC
from logcluster.model.limits import KIB, MIB
from logcluster.model.rights import CONSUMER_BYTE_RATE, AclOperation, QuotaKey
from logcluster.protocols.grpc.messaging.cursors import cursor_of
from logcluster.protocols.grpc.messaging.subscribing.stream import SILENCE_MS, TAKEOVER_MS
from logcluster.protocols.grpc.messaging.transacting_coordinators import Coordinators
from logcluster.wire.gen.logcluster.v1 import groups_pb2, messaging_pb2 as pb
from logcluster.wire.gen.logcluster.v1.groups_pb2_grpc import GroupServiceStub
from logcluster_sim.workload.messaging.client import Transactor


@with_scene()
async def test_the_window_limits_records_and_bytes_and_only_acknowledgements_are_committed(scene):
    await scene.write(10)
    call = await scene.raw(group="g", max_unacknowledged=4)
    first = await received(call)
    assert (len(first), await scene.committed()) == (4, [0])
    await call.write(pb.SubscribeRequest(acknowledgements=[first[1], first[0]], recalled=True))
    assert await scene.committed() == [2]
    assert [one.offset for one in await received(call)] == [4, 5]
    await call.write(pb.SubscribeRequest(acknowledgements=[first[2]]))
    await call.done_writing()
    assert await error_of(call) is None
    assert "left" in await scene.events()
    assert (await scene.committed(), scene.pool.used_bytes) == ([3], 0)
    await scene.write(18, size=MIB)
    assert len(await received(await scene.raw(offset=10))) == (16 if scene.encoded else 4)


@with_scene()
async def test_the_commit_passes_markers_and_aborted_expired_and_deleted_records(scene):
    await scene.write(3)
    await (await scene.subscribe(group="g")).close()
    await scene.admin.delete_records({("t", 0): 2})
    await scene.write(1, ttl_ms=1)
    await scene.sleep_ms(10)
    subscription = await scene.subscribe(group="g", skip_deleted=True)
    async with scene.teams.root.producer(transactional_id="x") as producer:
        with pytest.raises(KeyError):
            async with producer.transaction() as transaction:
                await transaction.send("t", b"aborted")
                assert await drain(subscription) == [(0, 2)]
                raise KeyError
        assert not await drain(subscription, 2_000)
        assert await scene.committed() == [6]
        async with producer.transaction() as transaction:
            await transaction.send("t", b"committed")
    assert (await drain(subscription, 2_000), await scene.committed()) == ([(0, 6)], [8])


@with_scene()
async def test_records_that_were_deleted_unread_end_the_stream(scene):
    await scene.write(6)
    await (await scene.subscribe(group="g")).close()
    position = (await (await scene.raw()).read()).positions[0]
    await scene.admin.delete_records({("t", 0): 4})
    for call in (await scene.raw(group="g"), await scene.raw(position), await scene.raw(offset=0)):
        error = await error_of(call)
        assert isinstance(error, errors.OffsetOutOfRange)
        assert error.message == "offsets 0 to 3 of t-0 were deleted before they were read"
    assert await scene.committed() == [0]
    for call in (await scene.raw(), await scene.raw(group="new"), await scene.raw(position, skip_deleted=True)):
        assert [one.offset for one in await received(call)] == [4, 5]


@with_scene(2)
async def test_a_recall_hands_a_partition_to_a_python_member_without_a_gap_or_a_repeat(scene):
    await scene.write(5, (0, 1))
    subscription = await scene.subscribe(group="g")
    found = places(await subscription.take(2))
    async with scene.teams.bob.consumer("t", group="g", start="earliest") as consumer:
        assert not await consumer.read(1, timeout_ms=2_000)
        found += await drain(subscription)
        theirs = [(record.partition, record.offset) for record in await consumer.read(10, timeout_ms=1_000)]
        await consumer.commit()
    assert theirs and sorted(found + theirs) == span(0, 5, (0, 1))
    await scene.write(1, (0, 1))
    assert (await drain(subscription), subscription.error) == (span(5, 6, (0, 1)), None)


@with_scene(12)
async def test_members_that_join_in_quick_succession_settle(scene):
    for _ in range(6):
        await scene.raw(group="g")
        await scene.sleep_ms(35)
    for _ in range(6):
        await (await scene.raw(group="g")).done_writing()
        await scene.sleep_ms(35)
    await scene.sleep_ms(1_500)
    assert (await scene.admin.groups.describe("g"))[0].state == "stable"


@with_scene(2, **{"groups.rebalance_timeout_ms": 2_000})
async def test_a_client_that_ignores_a_recall_loses_its_partitions_and_learns_what_was_not_committed(scene):
    await scene.write(2, (0, 1))
    call = await scene.raw(group="g")
    late = await received(call)
    other = await scene.subscribe(group="g")
    assert (await error_of(call)).retriable
    await scene.sleep_ms(500)
    assert sorted(places(await other.take(10))) == span(0, 2, (0, 1))
    closing = await scene.raw(*late, group="g")
    await closing.done_writing()
    assert isinstance(await error_of(closing), errors.PartitionNotAssigned)


@with_scene(2, brokers=3)
async def test_a_new_stream_replaces_a_live_one_which_cannot_disturb_it(scene):
    await scene.write(3, (0, 1))
    old = await scene.raw(group="g", subscriber_id="s")
    sent = await received(old)
    new = await scene.raw(*[one for one in sent if one.offset == 1], via=1, group="g", subscriber_id="s")
    assert [one.offset for one in await received(new)] == [2, 2]
    assert (await error_of(old)).retriable
    await scene.sleep_ms(2 * TAKEOVER_MS)
    assert not await received(new)
    assert ((await scene.events()).count("rebalanced"), await scene.committed()) == (1, [2, 2])


@with_scene()
async def test_a_delayed_stream_replaces_neither_its_successor_nor_a_python_member(scene):
    groups = GroupServiceStub((await scene.client())._channel)
    await (await scene.subscribe(group="g")).close()
    for member_id, kind in (("subscribe-ffff", errors.Disconnected), ("python", errors.UnreleasedInstanceId)):
        fields = {"member_id": member_id, "instance_id": member_id, "subscription": {"topics": ["t"]}, "owned": {}}
        await groups.Heartbeat(groups_pb2.HeartbeatRequest(group="g", **fields))
        assert isinstance(await error_of(await scene.raw(group="g", subscriber_id=member_id)), kind)
    assert "replaced" not in await scene.events()


@with_scene(2)
async def test_a_reconnection_during_a_recall_commits_the_partition_that_moves(scene):
    await scene.write(2, (0, 1))
    sent = await received(await scene.raw(group="g", subscriber_id="s"))
    other = await scene.subscribe(group="g")
    await scene.sleep_ms(300)
    assert not await received(await scene.raw(*sent, group="g", subscriber_id="s"))
    assert not await drain(other)


@with_scene()
async def test_a_broken_stream_keeps_its_partitions_longer_if_its_client_may_be_processing_a_record(scene):
    await scene.write(2)
    call = await scene.raw(group="g", subscriber_id="s")
    sent = await received(call)
    other = await scene.subscribe(group="g")
    call.cancel()
    assert not await drain(other, timeout_ms=6_000)
    call = await scene.raw(*sent, group="g", subscriber_id="s")
    assert not await received(call)
    call.cancel()
    await scene.sleep_ms(200)
    await scene.write(1)
    assert await drain(other, timeout_ms=TAKEOVER_MS + 1_000) == [(0, 2)]


@with_scene()
async def test_presented_acknowledgements_outlast_the_member_but_not_a_reset_or_the_topic(scene):
    async def resume(*presented):
        call = await scene.raw(*presented, group="g", subscriber_id="s")
        found = await received(call)
        call.cancel()
        await scene.sleep_ms(11_000)  # until the session has ended
        return found

    await scene.write(5)
    sent = await resume()
    assert len(await resume(sent[2])) == 2
    await scene.admin.groups.reset("g", to="earliest")
    assert len(sent := await resume(sent[2])) == 5
    assert len(await resume(sent[0])) == 4
    call = await scene.raw()
    ungrouped = await received(call)
    await scene.admin.delete_topic("t")
    assert isinstance(await error_of(call), errors.UnknownTopicOrPartition)
    await scene.admin.create_topic("t", partitions=1)
    await scene.write(5)
    assert len(await resume(sent[2])) == 5
    assert isinstance(await error_of(await scene.raw(ungrouped[2])), errors.UnknownTopicId)


@with_scene()
async def test_a_start_stays_fixed_and_new_partitions_are_read_from_their_first_record(scene):
    now_ms = scene.world.driver.clock.now_ms()
    await scene.write(2, timestamp_ms=now_ms - 10)
    await (await scene.subscribe(group="g", latest=True)).close()
    starts = {"latest": True}, {"timestamp_ms": now_ms}, {"offset": 2}
    subscriptions = [await scene.subscribe(**start) for start in starts]
    for subscription in subscriptions:
        subscription.redeliver()
    subscriptions.append(await scene.subscribe(latest=True))
    await scene.write(1)
    subscriptions += [await scene.subscribe(group="g", latest=True), await scene.subscribe(timestamp_ms=now_ms)]
    await scene.admin.create_partitions("t", 2)
    await scene.write(1, (1,))
    for subscription in subscriptions:
        assert await drain(subscription) == [(0, 2), (1, 0)]
    assert await drain(await scene.subscribe(partitions=[1, 1])) == [(1, 0)]


@with_scene(2)
async def test_latest_skips_records_only_in_the_partitions_that_the_group_began_with(scene):
    await scene.write(1, (0, 1))
    await (await scene.subscribe(group="g", latest=True)).close()
    await scene.admin.groups.delete_offsets("g", [("t", 0)])  # as if its first member had failed
    for added in (2, 3):
        await scene.admin.create_partitions("t", added + 1)
        await scene.write(2, (added,))
        subscription = await scene.subscribe(group="g", latest=True)
        assert await drain(subscription) == span(0, 2, (added,))
        await subscription.close()


@with_scene()
async def test_inputs_of_a_transaction_leave_a_full_window_without_an_acknowledgement(scene):
    await scene.write(6)
    sent = await received(call := await scene.raw(group="g", max_unacknowledged=3))
    transact = Transactor(await scene.client()).transact
    assert await transact({}, acknowledgements=sent[1:2])
    assert not await transact({}, acknowledgements=sent[:1])  # an input includes the earlier ones
    assert [one.offset for one in await received(call)] == [3, 4]


@with_scene(2)
async def test_a_recall_repeats_no_input_of_a_transaction_even_if_its_commit_is_pending(scene):
    async def end_late(*arguments, end=Coordinators.end):
        await call.write(pb.SubscribeRequest(recalled=True))
        await scene.sleep_ms(300)
        return await end(*arguments)

    await scene.write(3, (0, 1))
    call = await scene.raw(group="g")
    inputs = [one for one in await received(call) if one.offset == 1]
    other = await scene.subscribe(group="g")
    while not (await call.read()).recall:
        pass
    with patch.object(Coordinators, "end", end_late):
        assert await Transactor(await scene.client()).transact({}, acknowledgements=inputs)
    kept = [(one.partition, one.offset) for one in await received(call) + await received(call)]
    assert sorted(kept + await drain(other)) == span(2, 3, (0, 1))


@pytest.mark.fails_without("stream-never-lowers-offset")
@with_scene()
async def test_a_late_acknowledgement_does_not_lower_the_offset_of_a_transaction(scene):
    await scene.write(3)
    sent = await received(call := await scene.raw(group="g"))
    assert await Transactor(await scene.client()).transact({}, acknowledgements=sent[2:])
    await call.write(pb.SubscribeRequest(acknowledgements=sent[:1]))
    assert await scene.committed() == [3]


@pytest.mark.fails_without("start-awaits-transaction")
@with_scene()
async def test_a_partition_waits_for_offsets_that_are_pending_in_a_transaction(scene):
    await scene.write(3)
    sent = await received(await scene.raw(group="g", subscriber_id="s"))
    async with scene.teams.ann.producer(transactional_id="x") as producer, producer.transaction() as transaction:
        await transaction.send("t", b"output")
        (facts,) = await scene.admin.transactions.describe("x")
        cursor = cursor_of(sent[1])
        request = groups_pb2.CommitOffsetsRequest(
            group="g",
            member_id=cursor.member_id,
            member_epoch=cursor.member_epoch,
            offsets=[cursor.offset_commit("t", 1)],
            transaction={
                "transactional_id": "x",
                "producer_id": facts.producer_id,
                "producer_epoch": facts.producer_epoch,
            },
        )
        await GroupServiceStub((await scene.client())._channel).CommitOffsets(request)
        assert not await received(call := await scene.raw(group="g", subscriber_id="s"))
    assert [one.offset for one in await received(call)] == [2, 3]


@with_scene(3, brokers=3)
async def test_nothing_repeats_when_the_entry_broker_and_coordinator_crashes_or_stops(scene):
    await (await scene.subscribe(group="g")).close()
    for start in (0, 20):
        await scene.write(20, range(3))
        node = scene.nodes[entry := scene.leader(GROUP_TOPIC)]
        subscription = await scene.subscribe(client := await scene.client(entry), group="g", max_unacknowledged=5)
        client.brokers = [n for n in scene.nodes if n != entry]
        found, rebalances = places(await subscription.take(3)), (await scene.events()).count("rebalanced")
        await node.stop() if start else node.crash()
        assert sorted(found + await drain(subscription, 1_500)) == span(start, start + 20, range(3))
        assert (await scene.events()).count("rebalanced") == rebalances
        await subscription.close()
        node.start()
        await scene.sleep_ms(3_000)


@with_scene(brokers=3)
async def test_a_stream_follows_a_crashed_or_frozen_leader_s_successor(scene):
    for offset, (fail, recover) in enumerate((("crash", "start"), ("pause", "resume"))):
        node = scene.nodes[leader := scene.leader()]
        subscription = await scene.subscribe(await scene.client((leader + 1) % 3), group="g")
        getattr(node, fail)()
        await scene.write(1)
        assert (await drain(subscription, 600), subscription.error) == ([(0, offset)], None)
        await subscription.close()
        getattr(node, recover)()
        await scene.sleep_ms(3_000)


@with_scene(brokers=3)
async def test_an_entry_broker_that_is_cut_off_sends_its_clients_elsewhere(scene):
    entry = scene.leader()
    await scene.admin.create_topic("far", assignments=[[(entry + 1) % 3]])
    calls = [await scene.raw(via=entry, **options) for options in ({}, {"topics": ["far"]}, {"group": "g"})]
    await scene.sleep_ms(1_000)
    for other in set(scene.nodes) - {entry}:
        scene.world.cut(scene.nodes[entry].name, scene.nodes[other].name)
        scene.world.cut(scene.nodes[other].name, scene.nodes[entry].name)
    async with asyncio.timeout(10):
        assert [type(await error_of(call)) for call in calls] == [errors.BrokerNotAvailable] * 3


@with_scene(brokers=5)
async def test_after_an_unclean_election_the_group_goes_back_to_where_the_logs_diverge(scene):
    config = {"unclean.leader.election.enable": "true", "min.insync.replicas": "1"}
    await (await scene.subscribe(group="other")).close()
    first, second = set(scene.nodes) - set(scene.teams.image().topic_by_name(GROUP_TOPIC).partitions[0].replicas)
    await scene.admin.create_topic("u", assignments=[[first, second]], config=config)
    subscription = await scene.subscribe(await scene.client(scene.leader(GROUP_TOPIC)), "u", group="g")
    await scene.write(2, topic="u")
    await scene.nodes[second].stop()
    await scene.write(3, topic="u")
    assert await drain(subscription) == span(0, 5)
    scene.nodes[first].crash()
    scene.nodes[second].start()
    await scene.write(1, topic="u")
    assert (await drain(subscription), await scene.committed()) == ([(0, 2)], [3])


@with_scene()
async def test_invalid_requests_end_the_stream_and_commit_nothing(scene):
    await scene.write(2)
    (good,) = await received(call := await scene.raw(group="g", max_unacknowledged=1))

    def changed(**fields):
        return pb.Acknowledgement(**{"topic": "t", "cursor": good.cursor, **fields})

    await call.write(pb.SubscribeRequest(acknowledgements=[changed(offset=1)]))
    calls = [call, await scene.raw(good), await scene.raw(*[good] * 10_001, group="g")]
    for fields in ({"cursor": b"\xff"}, {"cursor": b""}, {"partition": 1}, {"topic": "u"}, {"offset": -2}):
        calls.append(await scene.raw(changed(**fields), group="g"))
    for options in (
        {"topics": []},
        {"topics": ["t" * 5 * MIB]},
        {"group": "g", "offset": 0},
        {"partitions": [-1]},
        {"max_unacknowledged": 100_001},
        {"process": "é" * 128},
    ):
        calls.append(await scene.raw(**options))
    assert [type(await error_of(call)) for call in calls] == [errors.InvalidRequest] * len(calls)
    assert isinstance(await error_of(await scene.raw(offset=9)), errors.OffsetOutOfRange)
    assert isinstance(await error_of(await scene.raw(partitions=[1])), errors.UnknownTopicOrPartition)
    assert (await scene.committed(), scene.pool.used_bytes) == ([0], 0)


@with_scene()
async def test_the_caller_s_permissions_and_quota_apply(scene):
    for _ in range(10):
        await scene.write(5, size=1_000)
    assert not (await error_of(await scene.raw(user=None))).retriable
    await received(call := await scene.raw(max_unacknowledged=1))
    async with scene.teams.denied("t", AclOperation.READ):
        assert isinstance(await error_of(call), errors.TopicAuthorizationFailed)
    await scene.admin.set_quotas({QuotaKey(user="ann"): {CONSUMER_BYTE_RATE: 10_000}})
    began_ms = scene.world.now_ms
    assert await drain(await scene.subscribe(), 2_000) == span(0, 50)
    assert 2_500 < scene.world.now_ms - began_ms - 2_000 < 6_000


@with_scene(2)
async def test_large_records_arrive_and_an_idle_stream_holds_little(scene):
    for size in (1, 8 * MIB - 2 * KIB, 1, 20_000):
        await scene.write(1, (0, 1), size=size, headers=[("header", b"")] * 100)
    assert await drain(await scene.subscribe()) == span(0, 4, (0, 1))
    assert 0 < scene.pool.used_bytes < 80 * KIB
    assert not scene.nodes[0].node.context.fetch.errors["MessageTooLarge"]


@with_scene()
async def test_requests_without_an_effect_are_read_slowly(scene):
    call, began_ms = await scene.raw(), scene.world.now_ms
    for _ in range(200):
        await call.write(pb.SubscribeRequest())
    await call.done_writing()
    assert await error_of(call) is None
    assert scene.world.now_ms - began_ms >= 2_000


@with_scene(formats=["typed"])
async def test_a_record_above_the_limit_is_reported_after_those_before_it(scene):
    await scene.write(1)
    await scene.write(1, headers=[("k" * 4 * MIB, b"")])  # each character counts as four bytes
    sent = await received(call := await scene.raw(group="g"))
    await call.write(pb.SubscribeRequest(acknowledgements=sent))
    assert "t-0 at offset 1" in (await error_of(call)).message
    assert await scene.committed() == [1]


@with_scene(**{"pools.messaging_bytes_max": 4 * MIB})
async def test_stalled_streams_are_bounded_and_neither_starve_others_nor_keep_their_partitions(scene):
    await scene.write(30, size=100_000)
    stalled = [
        await scene.raw(group="g", subscriber_id="s"),
        *[await scene.raw(max_unacknowledged=1) for _ in range(20)],
    ]
    await scene.sleep_ms(4_000)
    assert scene.pool.used_bytes < 1.5 * MIB
    assert await drain(await scene.subscribe()) == span(0, 30)
    stalled += [await scene.raw(latest=True) for _ in range(40)]
    assert isinstance(await error_of(stalled[-1]), errors.Overloaded)
    assert await drain(await scene.subscribe(await scene.client(user="bob"))) == span(0, 30)
    await scene.sleep_ms(SILENCE_MS)
    assert "left" in await scene.events()


@with_scene()
async def test_large_records_for_many_waiting_streams_stay_within_the_pool(scene):
    scene.pool.bytes_max, peak_bytes = 4 * MIB, 0
    subscriptions = [await scene.subscribe() for _ in range(10)]
    await scene.write(1, size=MIB)
    for _ in range(2_000):
        await asyncio.sleep(0.000_2)
        peak_bytes = max(peak_bytes, scene.pool.used_bytes)
    assert MIB < peak_bytes < 4 * MIB
    for subscription in subscriptions:
        assert await subscription.take(timeout_ms=5_000)
