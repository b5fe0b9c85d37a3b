"""`Transact`: one effect whoever fails, honest outcomes, and progress for slow transactions."""

from __future__ import annotations

import asyncio
import contextlib
from unittest.mock import patch

import grpc
import pytest
from support.sim.teams import PASSWORD, with_teams

from logcluster.model import errors
from logcluster.model.hashing import PARTITIONERS
from logcluster.model.internal_topics import GROUP_TOPIC, TRANSACTION_TOPIC
from logcluster.model.rights import PRODUCER_BYTE_RATE, Acl, AclOperation, QuotaKey, ResourceType
from logcluster.protocols.grpc.messaging.transacting_coordinators import Coordinators
from logcluster.protocols.grpc.messaging.transacting_tokens import Token, decode_token, id_prefix
from logcluster.protocols.grpc.messaging.transacting_writes import Writes
from logcluster.rpc.credentials import PasswordCredentials
from logcluster.wire.gen.logcluster.v1 import messaging_pb2 as pb
from logcluster.wire.gen.logcluster.v1.messaging_pb2 import (
    TRANSACT_OUTCOME_COMMITTED as COMMITTED,
    TRANSACT_OUTCOME_REFUSED as REFUSED,
    TRANSACT_OUTCOME_REPEAT as REPEAT,
    OutgoingRecord as Record,
)
from logcluster.wire.status import error_from_detail, error_from_rpc
from logcluster_sim.workload.messaging.client import MessagingClient, Sender, Transactor
from logcluster_sim.workload.messaging.subscription import Subscription

STEPS = {
    "before writing": (Writes, "prepare"),
    "after one output": (Writes, "_append"),
    "before the commit": (Writes, "write"),
    "after the commit": (Coordinators, "end"),
}


def with_topics(brokers=3, **settings):
    """Call a test with the cluster, and a client of `ann` for each broker. The topics are `in`, `out` and `wide`."""

    def decorate(script):
        async def play(teams):
            for name, partitions in (("in", 1), ("out", 1), ("wide", 3)):
                await teams.root.admin.create_topic(name, partitions=partitions, config={"max.message.bytes": "20000"})
            world, identity = teams.world, PasswordCredentials("ann", PASSWORD)
            await world.sleep_ms(200)
            async with contextlib.AsyncExitStack() as stack:
                clients = [MessagingClient(world, world.driver, brokers=[n], identity=identity) for n in teams.nodes]
                await script(teams, [await stack.enter_async_context(client) for client in clients])

        return with_teams(brokers, **settings)(play)

    return decorate


def records(*numbers, size=0):
    return [Record(value=(b"%d" % number).ljust(size)) for number in numbers]


def request(token, *numbers, topic="out", **fields):
    return pb.TransactRequest(token=token, outputs=[{"topic": topic, "records": records(*numbers)}], **fields)


async def call(client, token, *numbers, **fields):
    return await client.call("Transact", request(token, *numbers, **fields))


async def new_token(client):
    return (await call(client, b"")).token


async def committed(teams, topic="out"):
    await teams.world.sleep_ms(200)
    async with teams.root.consumer(topic, start="earliest", until="end", isolation="read_committed") as consumer:
        return [int(record.value) async for record in consumer]


def leader_of(teams, topic):
    return teams.image().topic_by_name(topic).partitions[0].leader_id


def held_bytes(teams):
    return sum(machine.node.context.pools["messaging"].used_bytes for machine in teams.nodes.values())


async def start_until(teams, step, work, *, stall_s=0.001):
    """Start `work`, and return its task when the entry broker stalls at a step."""
    owner, name = STEPS[step]
    original, reached = getattr(owner, name), asyncio.Event()

    async def stall(*arguments):
        result = await original(*arguments)
        reached.set()
        await asyncio.sleep(stall_s)
        return result

    with patch.object(owner, name, stall):
        task = teams.world.driver.spawn(work, name="transact")
        await reached.wait()
    return task


@with_topics()
async def test_retries_and_duplicates_get_the_same_answer_from_every_broker(teams, via):
    first = await call(via[0], b"", 0)
    assert (first.outcome, first.HasField("error")) == (REPEAT, False)
    aborted = [await call(client, first.token, 0, is_retry=True) for client in via]
    aborted.append(await call(via[0], first.token, 0))
    ((outcome, token),) = {(one.outcome, one.token) for one in aborted}
    assert outcome == REPEAT
    task = await start_until(teams, "before the commit", call(via[0], token, 1, 2, topic="wide"), stall_s=1)
    done = [await call(via[1], token, 1, 2, topic="wide"), await task]
    done += [await call(via[2], token, 1, 2, topic="wide", is_retry=flag) for flag in (True, False)]
    assert {(one.outcome, one.token) for one in done} == {(COMMITTED, done[0].token)}
    assert (await committed(teams), await committed(teams, "wide"), held_bytes(teams)) == ([], [1, 2], 0)


@with_topics(2)
async def test_a_former_entry_broker_does_not_disturb_the_next_transaction(teams, via):
    token = await new_token(via[0])
    for number, step in enumerate(("before writing", "before the commit")):
        former = await start_until(teams, step, call(via[0], token, -1), stall_s=0.5)
        token = (await call(via[1], token, -1, is_retry=True)).token
        current = await start_until(teams, "before the commit", call(via[1], token, number), stall_s=1)
        assert ((await former).outcome, (await current).outcome) == (REPEAT, COMMITTED)
        token = current.result().token
    assert await committed(teams) == [0, 1]


@pytest.mark.parametrize("fault", ["crash", "pause"])
@pytest.mark.parametrize("victim", ["entry", TRANSACTION_TOPIC, GROUP_TOPIC, "out"])
def test_each_input_has_one_output_whoever_fails_at_each_step(tmp_path, victim, fault):
    async def script(teams, via):
        client, transactor = via[0], Transactor(via[0])
        await Sender(client, "in").send(records(*range(len(STEPS))))
        await transactor.transact({})
        subscription = Subscription(client, "in", group="g")

        async def process():
            while True:
                ((record, acknowledgement),) = await subscription.take(timeout_ms=60_000)
                outputs = dict.fromkeys(("out", "wide"), records(int(record.value)))
                if await transactor.transact(outputs, acknowledgements=[acknowledgement]):
                    return
                subscription.redeliver()

        for step in STEPS:
            task = await start_until(teams, step, process())
            machine = teams.nodes[client.broker_id if victim == "entry" else leader_of(teams, victim)]
            client.brokers = [node for node in teams.nodes if node != machine.node_id]
            machine.keep_down, began_ms = True, teams.world.now_ms
            getattr(machine, fault)()
            await task
            assert teams.world.now_ms - began_ms < (1_000 if fault == "crash" else 7_000), step
            machine.resume()
            machine.start()
            await teams.world.sleep_ms(3_000)
        assert await committed(teams) == sorted(await committed(teams, "wide")) == list(range(len(STEPS)))

    with_topics()(script)(tmp_path)


@with_topics()
async def test_inputs_follow_each_other_without_a_pause_and_none_is_used_twice(teams, via):
    await Sender(via[0], "in").send(records(*range(8)))
    inputs = [one.acknowledgement for one in await Subscription(via[0], "in", group="g").take(8, timeout_ms=9_000)]
    tokens = [await new_token(client) for client in via[:2]]
    began_ms = teams.world.now_ms
    for number, which in enumerate((0, 0, 1, 0)):
        response = await call(via[which], tokens[which], number, acknowledgements=[inputs[number]])
        assert response.outcome == COMMITTED
        tokens[which] = response.token
    assert teams.world.now_ms - began_ms < 300
    pending = call(via[0], tokens[0], 4, acknowledgements=inputs[4:5])
    await start_until(teams, "before the commit", pending, stall_s=0.3)
    assert (await call(via[1], tokens[1], 5, acknowledgements=inputs[5:6])).outcome == COMMITTED
    transact = Transactor(via[2]).transact
    assert not await transact({"out": records(5, 6, 7)}, acknowledgements=inputs[5:])
    assert await transact({"out": records(6, 7)}, acknowledgements=inputs[:5:-1])
    assert not await transact({"out": records(7)}, acknowledgements=inputs[7:])
    assert await committed(teams) == list(range(8))


@with_topics(1)
async def test_the_input_of_a_former_member_is_lost_and_one_without_a_group_is_refused(teams, via):
    async def transact_after_close(group):
        subscription = Subscription(via[0], "in", group=group)
        (message,) = await subscription.take(timeout_ms=9_000)
        await subscription.close()
        return await Transactor(via[0]).transact({"out": records(0)}, acknowledgements=[message.acknowledgement])

    await Sender(via[0], "in").send(records(0))
    assert not await transact_after_close("g")
    with pytest.raises(errors.InvalidRequest, match="no group"):
        await transact_after_close("")
    assert await committed(teams) == []


@with_topics()
async def test_a_receipt_survives_an_abort_and_is_used_once(teams, via):
    await Sender(via[0], "in").send(records(0))
    (lease,) = (await via[0].receive("q", "in", max_wait_ms=5_000)).leases
    receipts, token = [pb.QueueReceipt(group="q", topic="in", receipt=lease.receipt)], await new_token(via[0])
    await start_until(teams, "before the commit", call(via[0], token, 0, receipts=receipts), stall_s=3)
    assert (await call(via[1], token, is_retry=True)).outcome == REPEAT
    results = [await Transactor(via[n]).transact({"out": records(n)}, receipts=receipts) for n in (1, 2)]
    assert (results, await committed(teams)) == ([True, False], [1])


@pytest.mark.parametrize("changes_broker", [False, True])
def test_a_transaction_that_outlasts_its_calls_and_its_timeout_commits(tmp_path, changes_broker):
    async def script(teams, via):
        client, recover = via[0], via[0].recover

        async def move_on(*arguments):
            client.brokers = [1 - client.broker_id]
            client.reconnect()
            await recover(*arguments)

        if changes_broker:
            client.recover = move_on
        await teams.root.admin.set_quotas({QuotaKey(user="ann"): {PRODUCER_BYTE_RATE: 10_000}})
        await teams.world.sleep_ms(200)
        assert await Transactor(client).transact({"out": records(*range(45), size=10_000)})
        assert await committed(teams) == list(range(45))

    with_topics(2)(script)(tmp_path)


@with_topics(1)
async def test_a_quota_delays_the_response_but_no_reader(teams, via):
    await teams.root.admin.set_quotas({QuotaKey(user="ann"): {PRODUCER_BYTE_RATE: 10_000}})
    await teams.world.sleep_ms(200)
    began_ms, outputs = teams.world.now_ms, {"wide": records(*range(9), size=10_000)}
    task = await start_until(teams, "after the commit", Transactor(via[0]).transact(outputs))
    assert await committed(teams, "wide") == list(range(9)) and teams.world.now_ms - began_ms < 1_000
    assert await task and 7_000 < teams.world.now_ms - began_ms < 10_000
    assert len({record.partition for record in await teams.records("wide")}) == 1


@with_topics(2)
async def test_a_transaction_is_aborted_soon_after_its_client_has_gone(teams, via):
    async def call_once(token):
        with contextlib.suppress(grpc.aio.AioRpcError):
            await via[0].stub.Transact(request(token, -1), timeout=1)

    for number, (leave, wait_ms) in enumerate([(via[0].reconnect, 300), (lambda: None, 3_000)]):
        await start_until(teams, "before the commit", call_once(await new_token(via[0])), stall_s=60)
        leave()
        await Sender(via[1], "out").send(records(number))
        await teams.world.sleep_ms(wait_ms)
        assert (await committed(teams), held_bytes(teams)) == (list(range(number + 1)), 0)


@with_topics()
async def test_an_entry_broker_that_cannot_reach_a_leader_sends_the_client_on(teams, via):
    def duties(node):
        return teams.nodes[node].node.controller._active is not None, node == leader_of(teams, TRANSACTION_TOPIC)

    token = await new_token(via[0])
    entry, leader, controller = sorted(teams.nodes, key=duties)
    await teams.root.admin.create_topic("far", assignments=[[leader]])
    token = (await call(via[entry], token, 0, topic="far")).token
    await teams.world.sleep_ms(100)
    teams.world.cut(f"node-{entry}", f"node-{leader}")
    with pytest.raises(grpc.aio.AioRpcError) as failure:
        await via[entry].stub.Transact(request(token, 1, topic="far"), timeout=5)
    assert isinstance(error_from_rpc(failure.value), errors.Disconnected)
    token = (await call(via[controller], token, 1, topic="far", is_retry=True)).token
    assert (await call(via[controller], token, 1, topic="far")).outcome == COMMITTED
    teams.world.heal_all()
    await teams.world.sleep_ms(2_000)
    assert await committed(teams, "far") == [0, 1]


@with_topics()
async def test_an_offline_partition_is_named_and_does_not_keep_the_transaction_open(teams, via):
    await teams.root.admin.create_topic("offline", assignments=[[2]])
    both = request(await new_token(via[0]), -1)
    both.outputs.add(topic="offline", records=records(-1))
    await teams.nodes[2].stop()
    response = await via[0].stub.Transact(both, timeout=5)
    assert response.outcome == REPEAT and response.error.facts["topic"] == "offline"
    assert (await call(via[0], response.token, 1)).outcome == COMMITTED
    assert await committed(teams) == [1]


@with_topics(1, **{"transactions.id_expiration_ms": 2_000, "transactions.id_expiration_check_interval_ms": 500})
async def test_an_outcome_that_cannot_be_known_is_not_reported_as_an_abort(teams, via):
    async def check_unknown(token):
        with pytest.raises(errors.UnknownServerError, match="cannot be determined"):
            await call(via[0], token, 0, is_retry=True)

    tokens = [await new_token(via[0])]
    for number in range(2):
        tokens.append((await call(via[0], tokens[-1], number)).token)
    await check_unknown(tokens[0])
    await teams.world.sleep_ms(6_000)
    await check_unknown(tokens[1])
    expired = await call(via[0], tokens[2], 2)
    renewed = await call(via[0], expired.token, 2)
    done = await call(via[0], renewed.token, 2)
    assert (expired.outcome, renewed.outcome, done.outcome) == (REPEAT, REPEAT, COMMITTED)
    async with teams.denied("out"):
        assert await call(via[0], renewed.token, 2, is_retry=True) == done
    await teams.root.admin.create_acls([Acl.deny("User:ann", AclOperation.WRITE, ResourceType.TRANSACTIONAL_ID, "*")])
    await teams.world.sleep_ms(100)
    await check_unknown(renewed.token)
    for token in (b"", done.token):
        denied = await call(via[0], token, 3)
        assert denied.outcome == REFUSED
        assert "`logcluster acl add ann --operation write --transactional-id ann. --prefix`" in denied.error.hint
    assert await committed(teams) == [0, 1, 2]


@with_topics(1, **{"transactions.timeout_max_ms": 3_000, "transactions.timeout_default_ms": 3_000})
async def test_outcomes_are_kept_when_the_epochs_run_out(teams, via):
    with (
        patch("logcluster.core.coordinators.transactions.coordinator.TRANSACTION_EPOCH_MAX", 1),
        patch("logcluster.broker.coordinators.transactions.host.TRANSACTION_EPOCH_MAX", 1),
    ):
        token = first = await new_token(via[0])
        for number, is_retry in enumerate((False, False, True, True, False)):
            response = await call(via[0], token, number, is_retry=is_retry)
            assert await call(via[0], token, number, is_retry=True) == response
            token = response.token
    assert decode_token(token).producer_id != decode_token(first).producer_id
    assert await committed(teams) == [0, 1, 4]


@with_topics(1)
async def test_a_refused_request_writes_nothing_and_costs_no_id(teams, via):
    token = await new_token(via[0])
    for topic, invalid, error_type in [
        ("absent", records(0), errors.UnknownTopicOrPartition),
        ("wide", [Record(partition=3)], errors.UnknownTopicOrPartition),
        ("wide", records(0, size=30_000), errors.MessageTooLarge),
        ("wide", records(0, size=17_000) * 1_000, errors.MessageTooLarge),
        ("wide", [Record(deliver_at_ms=1)], errors.InvalidRequest),
        ("wide", [Record()] * 10_000, errors.InvalidRequest),
        (TRANSACTION_TOPIC, records(0), errors.InvalidTopic),
    ]:
        for sent in (request(b"", 0), request(token, 0)):
            sent.outputs.add(topic=topic, records=invalid)
            response = await via[0].call("Transact", sent)
            assert (response.outcome, type(error_from_detail(response.error))) == (REFUSED, error_type)
        token = response.token
    assert (await teams.records("out"), len(await teams.root.admin.transactions.list())) == ([], 1)


@with_topics(1)
async def test_a_transaction_waits_while_its_user_s_share_of_the_pool_is_taken(teams, via):
    pool = teams.nodes[0].node.context.pools["messaging"]
    pool.add("ann", pool.share_bytes)
    response = await call(via[0], await new_token(via[0]), 0)
    assert response.outcome == REPEAT and "pools.messaging_bytes_max" in response.error.message
    pool.add("ann", -pool.share_bytes)
    assert (await call(via[0], response.token, 0)).outcome == COMMITTED


def test_invalid_tokens_and_prefixes_are_refused():
    forged = Token("a\n"), Token("a", -1), Token("a", 0, 2**15), Token("a", setbacks=4), Token("a" * 600)
    for data in (b"\xff", b"\x08\x02", *(token.encode() for token in forged)):
        with pytest.raises(errors.InvalidRequest):
            decode_token(data)
    for prefix in ("a\n", "a" * 224):
        with pytest.raises(errors.InvalidRequest):
            id_prefix(prefix, "ann")


def test_every_principal_has_a_valid_default_prefix():
    prefixes = [id_prefix("", name) for name in ("anonymous", "CN=a\tb,O=c", "a" + "é" * 200)]
    assert prefixes == ["anonymous.", "CN=ab,O=c.", "a" + "é" * 110 + "."]


@with_topics()
async def test_a_transaction_that_meets_added_partitions_is_repeated_with_the_new_ones(teams, via):
    transactor, outputs = Transactor(via[0]), [Record(key=b"%d" % number, value=b"%d" % number) for number in range(24)]
    await transactor.transact({})
    task = await start_until(teams, "before writing", transactor.transact({"wide": outputs}), stall_s=1)
    await teams.root.admin.create_partitions("wide", 5)
    assert await task
    async with teams.root.consumer("wide", start="earliest", until="end") as consumer:
        places = [(record.key, record.partition) async for record in consumer]
    assert sorted(places) == sorted((one.key, PARTITIONERS["murmur2"](one.key) % 5) for one in outputs)
