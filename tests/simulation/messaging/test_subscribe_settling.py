"""`Subscribe`: a group settles although its members are slow, hang, or reconnect while they work."""

from __future__ import annotations

import asyncio

from support.sim.subscriptions import drain, error_of, received, span, with_scene

from logcluster.apps.overview.group_names import name_in_event, name_of_member
from logcluster.model import errors
from logcluster.model.internal_topics import GROUP_TOPIC
from logcluster.wire.gen.logcluster.v1 import messaging_pb2 as pb
from logcluster_sim.workload.messaging.client import Transactor

SHORT = {"groups.rebalance_timeout_ms": 2_000, "formats": ["encoded"]}


async def recall_of(call):
    while not (response := await call.read()).recall:
        pass
    return response


async def members(scene):
    return (await scene.admin.groups.describe("g"))[0].members


@with_scene(6, **SHORT)
async def test_members_whose_single_record_outlasts_the_timeout_lose_one_record_each(scene):
    async def work(delay_ms):
        await scene.sleep_ms(delay_ms)
        subscription, outcomes = await scene.subscribe(group="g"), []
        transact = Transactor(await scene.client()).transact
        while len(outcomes) < 6:
            if messages := await subscription.take():
                await scene.sleep_ms(10_000)
                outcomes.append(await transact({}, acknowledgements=[messages[0].acknowledgement]))
                if not outcomes[-1]:
                    subscription.redeliver()
        await subscription.close()
        return outcomes

    await scene.write(20, range(6))
    for outcomes in await asyncio.gather(work(0), work(300), work(4_000)):
        assert all(outcomes[1:])
    assert 1 <= (await scene.events()).count("evicted") <= 3


@with_scene(2, **SHORT)
async def test_slow_work_extends_a_running_recall(scene):
    await scene.write(1, (0, 1))
    sent = await received(call := await scene.raw(group="g"))
    other = await scene.subscribe(group="g")
    assert (await recall_of(call)).recall_ms == 2_000
    await call.write(pb.SubscribeRequest(slowest_ms=3_000))
    await scene.sleep_ms(5_000)
    await call.write(pb.SubscribeRequest(acknowledgements=sent, recalled=True))
    assert not await drain(other)
    assert "evicted" not in await scene.events()


@with_scene(2, **SHORT)
async def test_a_member_that_hangs_loses_its_partitions_once_however_often_it_reconnects(scene):
    await scene.write(1, (0, 1))
    sent = await received(await scene.raw(group="g", subscriber_id="s"))
    call = await scene.raw(group="g", subscriber_id="s", is_busy=True)
    assert len(await received(call)) == 2
    other = await scene.subscribe(group="g")
    await recall_of(call)
    for _ in range(8):
        call = await scene.raw(group="g", subscriber_id="s", is_busy=True)
        assert await call.read() == pb.SubscribeResponse()
        await scene.sleep_ms(400)
    assert await drain(other) == span(0, 1, (0, 1))
    await call.write(pb.SubscribeRequest(is_busy=True))
    assert not await received(call)
    assert ((await scene.events()).count("evicted"), len(await members(scene))) == (1, 1)
    await call.write(pb.SubscribeRequest(acknowledgements=sent))
    await scene.sleep_ms(1_000)
    await scene.write(1, (0, 1))
    assert [one.offset for one in await received(call) + await received(call)] == [1]


@with_scene(2, formats=["encoded"])
async def test_work_that_ends_after_a_reconnection_during_a_recall_is_not_repeated(scene):
    await scene.write(2, (0, 1))
    sent = await received(call := await scene.raw(group="g", subscriber_id="s"))
    other = await scene.subscribe(group="g")
    await recall_of(call)
    call.cancel()
    call = await scene.raw(group="g", subscriber_id="s", is_busy=True)
    assert not await drain(other, 3_000)
    await call.write(pb.SubscribeRequest(acknowledgements=sent))
    assert not await drain(other) and not await received(call)
    assert (await scene.committed(), len(await members(scene))) == ([2, 2], 2)


@with_scene(**SHORT)
async def test_a_busy_stream_without_a_membership_closes_without_joining(scene):
    await scene.write(1)
    sent = await received(call := await scene.raw(group="g", subscriber_id="s"))
    await call.done_writing()
    assert await error_of(call) is None
    for presented, kind in (([], type(None)), (sent, errors.PartitionNotAssigned)):
        call = await scene.raw(*presented, group="g", subscriber_id="s", is_busy=True)
        await call.read()
        await call.done_writing()
        assert isinstance(await error_of(call), kind)
    assert (await scene.events()).count("joined") == 1
    call = await scene.raw(group="g")
    await call.write(pb.SubscribeRequest(slowest_ms=-1))
    assert isinstance(await error_of(call), errors.InvalidRequest)


@with_scene(formats=["encoded"])
async def test_a_transaction_outlasts_a_reconnection_but_not_a_reset_or_another_member(scene):
    async def transact(*inputs):
        return await Transactor(await scene.client()).transact({}, acknowledgements=inputs)

    await scene.write(4)
    old = await received(await scene.raw(group="g", subscriber_id="s"))
    call = await scene.raw(group="g", subscriber_id="s", is_busy=True)
    new = await received(call)
    assert await transact(*old[:2])
    assert not await transact(new[1]) and not await transact(*old[1:3])
    assert await scene.committed() == [2]
    for subscriber_id, resets in (("other", False), ("s", True)):
        await call.done_writing()
        assert await error_of(call) is None
        if resets:
            await scene.admin.groups.reset("g", to="earliest")
        await received(call := await scene.raw(group="g", subscriber_id=subscriber_id))
        assert not await transact(old[3])
    assert await scene.committed() == [0]


@with_scene(brokers=3, formats=["encoded"])
async def test_a_member_is_named_by_its_process_also_after_its_coordinator_has_changed(scene):
    await (await scene.subscribe(group="other")).close()
    coordinator = scene.leader(GROUP_TOPIC)
    await received(await scene.raw(via=(coordinator + 1) % 3, group="g", subscriber_id="s", process="web-1:7"))
    await scene.nodes[coordinator].stop()
    (member,) = await members(scene)
    (joined,) = [event for event in await scene.admin.groups.events("g") if event.kind == "joined"]
    assert name_in_event(joined) == f"web-1:7/{member.member_id[-12:-4]}"
    assert name_of_member(member) == f"{member.client_id}@{name_in_event(joined)}".lstrip("@")
