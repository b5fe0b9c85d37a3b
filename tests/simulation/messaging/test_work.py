"""Receive and Settle, and leases in transactions, in a simulated cluster."""

from __future__ import annotations

import asyncio
from unittest import mock

import pytest

from logcluster import QuotaKey
from logcluster.broker.leases.leader import LeaseLeader
from logcluster.broker.requests.access import Operation
from logcluster.model.caller import ANONYMOUS
from logcluster.model.errors import BrokerNotAvailable, GroupAuthorizationFailed, InvalidRequest, Overloaded
from logcluster.model.transactions import TransactionIdentity
from logcluster.wire.gen.logcluster.v1 import leases_pb2, messaging_pb2 as pb
from tests.support.sim.work import error_of, scenario, seen


@pytest.mark.fails_without("lease-first-outcome")
@scenario(retry_backoff_ms=4_000)
async def test_actions_survive_a_failover_and_can_be_repeated(scene):
    await scene.send(*"abcde")
    a, b, c, d, e = await scene.receive(lease_ms=3_000)
    began_ms = scene.world.now_ms
    for is_repeated in (False, True):
        assert await scene.settle("acknowledge", a) == ("finished" if is_repeated else "done")
        assert await scene.settle("retry", b, reason="busy") == "done"
        assert await scene.settle("retry", c, delay_ms=5_000) == "done"
        assert await scene.settle("release", d) == "done"
        assert await scene.settle("extend", e, delay_ms=60_000) == "done"
        if not is_repeated:
            await scene.fail_over()
    assert [scene.core().describe_record(offset)[:4] for offset in (1, 3, 4)] == [
        ("delayed", 1, 1, "busy"),
        ("available", 1, 0, ""),
        ("in_flight", 1, 0, ""),
    ]
    assert [await scene.settle(action, b) for action in ("acknowledge", "reject", "extend")] == ["expired"] * 3
    assert seen(await scene.receive()) == [("d", 2)]
    assert await scene.settle("release", d) == "done"
    for value, delay_ms in (("b", 4_000), ("c", 5_000)):
        assert seen(await scene.receive(max_wait_ms=8_000)) == [(value, 2)]
        assert delay_ms <= scene.world.now_ms - began_ms < delay_ms + 500


@scenario()
async def test_the_actions_of_one_call_apply_in_order(scene):
    await scene.send(*"abc")
    a, b, c = [lease.receipt for lease in await scene.receive()]
    steps = [
        (a, "ACKNOWLEDGE", "DONE"),
        ("0" * 64, "ACKNOWLEDGE", "INVALID"),
        (a, "ACKNOWLEDGE", "DONE"),
        (b, "RETRY", "DONE"),
        (a, "RETRY", "FINISHED"),
        (b, "ACKNOWLEDGE", "EXPIRED"),
        (c, "ACKNOWLEDGE", "DONE"),
        (c, "EXTEND", "FINISHED"),
    ]
    actions = [pb.ReceiptAction(receipt=receipt, action=f"SETTLE_ACTION_{action}") for receipt, action, _ in steps]
    outcomes = await scene.clients[scene.entry].settle("g", "jobs", actions)
    assert list(map(leases_pb2.ReceiptOutcome.Name, outcomes)) == [f"RECEIPT_OUTCOME_{step[2]}" for step in steps]
    assert scene.core().unfinished(0, 10) == [1]


@scenario()
async def test_many_leases_with_different_keys_are_stored_as_one_run(scene):
    await asyncio.gather(*[scene.producer.send("jobs", b"x", key=b"%d" % number) for number in range(600)])
    leases = await scene.receive(1_000, max_wait_ms=1_000)
    assert len(leases) == 600
    assert not scene.core()._backlog.delivery_states._stored
    await scene.fail_over()
    assert await scene.receive() == []
    assert await scene.settle("acknowledge", leases[300]) == "done"


@scenario(delivery_count_limit=2, retry_backoff_ms=0, retry_errors="BadOrder=reject")
async def test_dead_letters_equal_those_of_a_python_worker(scene):
    await scene.send("rejected", "failed", "named")
    rejected, failed, named = await scene.receive()
    await scene.settle("reject", rejected, reason="é" * 100_000)
    await scene.settle("retry", named, reason="BadOrder: no customer", traceback="at ship\n" + "é" * 100_000)
    await scene.settle("retry", failed, reason="first")
    await scene.settle("retry", *await scene.receive(), reason="second")
    async with scene.client.queue("jobs", group="g") as queue:
        await scene.send("rejected", "failed")
        async for job in queue:
            if job.value == b"rejected":
                await job.reject(reason="é" * 100_000)
            else:
                await job.nack(reason=["first", "second"][job.delivery_count - 1])
            if job.delivery_count == 2:
                break
    await scene.wait(lambda: scene.core().is_empty)
    async with scene.client.consumer("dlq.g", start="earliest", until="end") as consumer:
        letters = [dict(record.headers) async for record in consumer]
    by_offset = {
        int(one.pop("dlq.offset")): {name: value for name, value in one.items() if not name.endswith("ms")}
        for one in letters
    }
    assert (by_offset[0], by_offset[1]) == (by_offset[3], by_offset[4])
    assert b"BadOrder: no customer" in by_offset[2].values()
    assert by_offset[2]["dlq.traceback"].decode().startswith("at ship\né")
    assert len(by_offset[2]["dlq.traceback"]) <= 8192
    assert [await scene.settle(action, rejected) for action in ("reject", "acknowledge")] == ["finished", "expired"]


@scenario(retry_backoff_ms=0)
async def test_a_worker_prefetches_only_records_that_waiting_cannot_harm(scene):
    async def ask(**fields):
        response = await scene.ask(worker=pb.WorkerInfo(id="w", concurrency=2), **fields)
        return len(response.leases), response.may_prefetch

    assert await ask() == (0, True)
    await scene.send(*"abcd")
    assert await ask(lease_ms=100) == (4, True)
    await scene.world.sleep_ms(200)
    assert [await ask(), await ask()] == [(2, False), (2, False)]

    await scene.send(*"x" * 40)
    for name, harmful, harmless in (("priority_max", 3, 0), ("delivery_count_limit", 2, 3), ("in_flight_max", 12, 36)):
        await scene.configure(**{name: harmful})
        assert await ask(max_wait_ms=1_000) == (2, False), name
        await scene.configure(**{name: harmless})
    assert await ask() == (8, True)  # up to half of the in-flight limit

    await scene.configure(in_flight_max=1_000)
    await scene.settle("retry", *await scene.receive(1))
    assert await ask() == (2, False)  # two losses would end that record
    assert await ask() == (10, True)
    assert await error_of(scene.ask(worker=pb.WorkerInfo(id="x" * 65))) is InvalidRequest


@scenario(order_by_key="true", in_flight_max=2, paused="true", record_lock_duration_ms=86_400_000)
async def test_the_settings_of_the_queue_apply(scene):
    await scene.send("a1", "a2", key=b"a")
    await scene.send("b", "c")
    waiting = scene.start(scene.clients[scene.entry].receive("g", "jobs", max_wait_ms=5_000))
    assert await scene.receive() == []
    await scene.configure(paused="false")
    response = await waiting
    assert (seen(response.leases), response.lease_ms) == ([("a1", 1), ("b", 1)], 43_200_000)
    assert await scene.receive() == []
    lease = response.leases[0]
    assert await scene.settle("extend", lease) == "done"
    assert await scene.settle("extend", lease, delay_ms=2**63 - 1) == "too_long"
    assert await scene.settle("retry", lease, delay_ms=2**63 - 1) == "done"
    assert seen(await scene.receive()) == [("c", 1)]


@scenario(partitions=8)
async def test_a_retry_finds_its_leases_in_any_partition(scene):
    for partition in range(8):
        await scene.send("old", partition=partition)
    firsts = [await scene.receive(attempt_id=str(number), via=scene.leader()) for number in range(8)]
    for partition in range(8):
        await scene.send("new", partition=partition)
    scene.nodes[scene.leader()].crash()
    for number, (first,) in enumerate(firsts):
        (again,) = await scene.receive(attempt_id=str(number), is_retry=True)
        assert again.receipt == first.receipt
    assert seen(await scene.receive(attempt_id="never arrived", is_retry=True)) == [("new", 1)]


@scenario()
async def test_a_cancelled_receive_gives_back_only_what_no_retry_has_received(scene):
    start = LeaseLeader.start

    async def respond_late(leader, request, timeout_ms):
        response = await start(leader, request, timeout_ms)
        await asyncio.sleep(5)
        return response

    for is_retried in (False, True):
        await scene.send("a")
        with mock.patch.object(LeaseLeader, "start", respond_late):
            lost = scene.start(scene.receive(attempt_id="x"))
            await scene.world.sleep_ms(200)
        assert await scene.receive() == []
        if is_retried:
            assert seen(await scene.receive(attempt_id="x", is_retry=True, via=scene.leader())) == [("a", 1)]
        lost.cancel()
        assert seen(await scene.receive(max_wait_ms=500)) == ([] if is_retried else [("a", 1)])


@scenario(partitions=2)
async def test_a_partition_that_hangs_delays_the_others_only_once(scene):
    start = LeaseLeader.start

    async def hang(leader, request, timeout_ms):
        await asyncio.sleep(0 if request.queue.partition else 3)
        return await start(leader, request, timeout_ms)

    await scene.send("slow")
    await scene.send(*"abcdefgh", partition=1)
    with mock.patch.object(LeaseLeader, "start", hang):
        began_ms = scene.world.now_ms
        for value in "abcdefgh":
            assert seen(await scene.receive(1, max_wait_ms=5_000)) == [(value, 1)]
        assert 1_000 <= scene.world.now_ms - began_ms < 2_000
        assert seen(await scene.receive()) == [("slow", 1)]
        await scene.send("again")
        assert seen(await scene.receive(max_wait_ms=10_000)) == [("again", 1)]


@scenario()
async def test_a_call_stops_waiting_for_a_leader_that_is_fenced(scene):
    await scene.send("a")
    (lease,) = await scene.receive()
    old = scene.leader()
    scene.nodes[old].process.pause()
    await scene.world.sleep_ms(1_000)
    settling = scene.start(scene.settle("acknowledge", lease))
    await scene.wait(lambda: scene.leader() not in (old, None))
    await scene.world.sleep_ms(1_000)
    assert settling.done()
    assert settling.result() == "done"


@scenario()
async def test_a_broker_that_is_cut_off_sends_its_workers_away(scene):
    assert await scene.receive(max_wait_ms=1_000) == []
    entry = scene.nodes[scene.entry].process.name
    for number in scene.nodes.keys() - {scene.entry}:
        scene.world.cut(scene.nodes[number].process.name, entry)
    assert await error_of(scene.receive(max_wait_ms=9_000)) is BrokerNotAvailable


@scenario()
async def test_quotas_and_limits_apply(scene):
    await scene.client.admin.set_quotas({QuotaKey(user=ANONYMOUS): {"consumer_byte_rate": 1_000}})
    await scene.send(*["x" * 30_000] * 3)
    await scene.world.sleep_ms(100)
    (lease,) = await scene.receive()
    assert await error_of(scene.receive()) is Overloaded
    assert await error_of(scene.receive(0)) is InvalidRequest
    for action, delay_ms in (("unspecified", 0), ("retry", -1)):
        with pytest.raises(InvalidRequest):
            await scene.settle(action, lease, delay_ms=delay_ms)
    for receipt in ("", "0" * 64, "f" * 64):
        assert await scene.settle("acknowledge", leases_pb2.RecordLease(receipt=receipt)) == "invalid"


@pytest.mark.fails_without("lease-one-transaction")
@scenario(partitions=2)
async def test_one_transaction_at_a_time_holds_a_lease_also_after_a_failover(scene):
    first, second, third = [await scene.begin(name) for name in "xyz"]
    await scene.send("a", "ended")
    a, ended = await scene.receive()
    await scene.send("b", partition=1)
    (b,) = await scene.receive()
    await scene.settle("extend", ended, delay_ms=0)
    for lost in (ended.receipt, "0" * 64, "text"):
        assert not await scene.accept(third, a.receipt, lost)
    assert await scene.accept(first, a.receipt, b.receipt)
    await scene.fail_over()
    waiting = scene.start(scene.accept(second, a.receipt))
    assert await scene.settle("release", a) == "expired"
    assert await scene.settle("extend", a) == "done"
    assert await scene.accept(first, a.receipt, a.receipt)
    await scene.world.sleep_ms(500)
    assert not waiting.done()
    releasing = scene.start(scene.settle("release", b))
    await scene.end(first, "abort")
    assert (await waiting, await releasing) == (True, "done")
    await scene.end(second, "commit")
    assert not await scene.accept(third, a.receipt)
    assert await scene.settle("acknowledge", a) == "finished"


@scenario()
async def test_a_long_poll_notices_a_partition_that_gets_a_leader(scene):
    await scene.client.admin.create_topic("single", partitions=3, replication_factor=1)
    await scene.world.sleep_ms(100)
    image = scene.nodes[scene.entry].node.context.image

    def leaders():
        return [one.leader_id for one in image().topic_by_name("single").partitions.values()]

    down = scene.leader()
    await scene.producer.send("single", b"a", partition=leaders().index(down))
    await scene.producer.flush()
    scene.nodes[down].crash()
    await scene.wait(lambda: None in leaders())
    waiting = scene.start(scene.clients[scene.entry].receive("g", "single", max_wait_ms=15_000))
    await scene.world.sleep_ms(500)
    scene.nodes[down].start()
    assert seen((await waiting).leases) == [("a", 1)]


@scenario()
async def test_every_call_needs_the_rights_to_its_group_and_topic(scene):
    access = scene.nodes[scene.entry].node.context.access
    for denied in (Operation.READ_GROUP, Operation.READ_TOPIC, Operation.WRITE_TRANSACTIONAL_ID):

        def check(_access, _caller, operation, *_names, denied=denied):
            if operation is denied:
                raise GroupAuthorizationFailed("denied")

        with mock.patch.object(type(access), "check", check):
            with pytest.raises(GroupAuthorizationFailed):
                await scene.accept(TransactionIdentity("t", 1, 0))
            if denied is not Operation.WRITE_TRANSACTIONAL_ID:
                assert await error_of(scene.receive()) is GroupAuthorizationFailed
                with pytest.raises(GroupAuthorizationFailed):
                    await scene.settle("release", leases_pb2.RecordLease())
