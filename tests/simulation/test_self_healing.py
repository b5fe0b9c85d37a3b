"""P12: one lasting fault for each mechanism, and what operators are told. `scripts/test --full` runs all cases."""

import asyncio
import logging

import grpc
import pytest

from logcluster.apps.overview.cluster_checks import broker_states
from logcluster.broker.coordinators.transactions.host import LocalTransactionHost
from logcluster.broker.coordinators.transactions.marker_sender import MarkerSender
from logcluster.broker.health.isolation import Isolation
from logcluster.broker.queues import waiting
from logcluster.cli.admin.brokers import _health, _what_is_wrong
from logcluster.model.errors import CoordinatorNotAvailable, LogClusterError
from logcluster.model.hashing import partition_of
from logcluster.model.internal_topics import TRANSACTION_TOPIC
from logcluster.model.transactions import TransactionIdentity
from logcluster.node.components.health import Health
from logcluster.protocols.kafka.listener import KafkaListener
from logcluster.testing.pending import loaded_queues
from logcluster.wire.gen.logcluster.internal.v1.controller_pb2 import ProbeRequest
from logcluster.wire.gen.logcluster.internal.v1.controller_pb2_grpc import NodeServiceStub
from logcluster_sim.lasting import faults
from logcluster_sim.lasting.run import run_case
from logcluster_sim.log_capture import captured
from logcluster_sim.scenarios.stage import Stage, StageOptions


def problems(facts):
    return [one.message for one in facts.warnings if not one.is_notice]


def findings(case):
    return [(one.name, one.detail) for one in run_case(case, hold_ms=12_000).findings]


def test_an_unreachable_controller_resigns():
    assert findings("three/inbound-drop/controller") == []


@pytest.mark.medium
def test_a_cut_link_costs_one_broker():
    result = run_case("three/cut/voter-voter", hold_ms=12_000)
    assert result.findings == []
    assert result.gaps_ms["mqtt"] < 7_500, "an isolated broker does not wait for the outcomes of publishes"


@pytest.mark.medium
def test_a_slow_disk_delays_nobody():
    assert findings("three/slow-disk/voter") == []


@pytest.mark.medium
def test_links_that_fail_one_after_the_other_count_from_the_first():
    assert findings("dedicated/node-large/broker") == []


@pytest.mark.medium
def test_a_leader_does_not_wait_for_a_replaced_transaction_coordinator():
    assert findings("five/cut/controller-voter") == []


@pytest.mark.medium
def test_a_rejected_broker_sends_its_clients_away():
    assert findings("three/isolated-reject/voter") == []


@pytest.mark.medium
def test_workers_leave_a_broker_that_cannot_store_their_outcomes():
    assert findings("three/outbound-drop/voter") == []


@pytest.mark.medium
def test_kafka_transactions_leave_a_broker_that_is_cut_off(monkeypatch):
    """Errors alone must suffice, because a broker that may be the last survivor lets clients reconnect."""
    monkeypatch.setattr(Isolation, "_may_be_needed", lambda self: True)
    monkeypatch.setattr(KafkaListener, "close_connections", lambda self: None)
    assert findings("three/isolated-drop/voter") == []


@pytest.mark.medium
def test_a_frozen_cluster_continues_unchanged():
    assert findings("three/all-frozen/all") == []


@pytest.mark.medium
def test_clients_of_a_slow_cluster_make_progress():
    assert run_case("five/all-slow/all").findings == []


def play(script, brokers=3):
    defaults = {"broker.impairment_timeout_ms": 2_500, "broker.replica_lag_time_max_ms": 10_000}
    stage = Stage(1, StageOptions(brokers=brokers, settings=defaults))

    async def main():
        await stage.begin()
        await stage.create_topic("t", range(brokers))
        await stage.sleep(2_000)
        await script(stage)

    try:
        stage.world.run(main)
    finally:
        stage.close()
    assert stage.findings == []


def test_the_culprit_is_named_stays_out_of_sync_and_returns():
    async def script(stage):
        culprit = stage.others(stage.controller())[0]
        faults.inject(stage.world, faults.FAULTS["inbound-reject"], [culprit])
        await stage.sleep(7_000)
        evidence = "nodes {}, {} cannot reach it".format(*stage.others(culprit))
        assert f"impaired brokers: {culprit} ({evidence})" in _what_is_wrong(await stage.ask(_health))
        brokers = await stage.ask(lambda client: client.admin.list_brokers())
        assert [evidence in repr(check) for check in broker_states(brokers)] == [one == culprit for one in range(3)]
        for node_id in range(3):
            facts = stage.machine(node_id).node.observer.facts()
            assert (bool(facts.reasons), problems(facts)) == (node_id == culprit, [])

        before = stage.partition("t")
        await stage.sleep(5_000)
        assert stage.partition("t") == before
        faults.repair(stage.world)
        await stage.wait_until(lambda: stage.in_sync("t") == (0, 1, 2), "it is back")

    play(script)


def test_an_impaired_broker_truncates_and_rejoins_when_it_is_needed():
    async def script(stage):
        culprit, other = stage.others(stage.controller())
        await stage.create_topic("u", [culprit, other, stage.controller()])
        writer = await stage.writer(acks=1, idempotent=False)
        await stage.send(writer, "u")
        await stage.sleep(100)
        faults.inject(stage.world, faults.FAULTS["inbound-reject"], [culprit])
        await stage.send(writer, "u")
        await stage.sleep(8_000)
        assert (stage.log_end(culprit, "u"), stage.log_end(other, "u")) == (1, 1)
        assert culprit not in stage.in_sync("u")
        await stage.ask(lambda client: client.admin.alter_topic("u", {"min.insync.replicas": 3}))
        await stage.wait_until(lambda: culprit in stage.in_sync("u"), "it is needed")

    play(script)


def test_a_path_that_drops_large_packets_stays_suspect():
    async def script(stage):
        ends = stage.others(stage.controller())
        await stage.create_topic("u", [*ends, stage.controller()])
        faults.inject(stage.world, faults.FAULTS["link-large"], ends)
        await stage.send(await stage.writer(compression="none"), "u", size_bytes=5_000)
        await stage.delete_topic("u")  # from now on, only probes are large
        for _ in range(30):
            await stage.sleep(1_000)
            assert any(broker.impairment for broker in stage.image.brokers.values())

    play(script)


def test_requests_do_not_wait_on_a_stuck_link_to_a_replaced_broker():
    async def script(stage):
        sender, frozen = map(stage.machine, stage.others(stage.controller()))
        frozen.pause()

        async def call():
            stub = NodeServiceStub(sender.node.context.channels.channel(frozen.lane_endpoint))
            with pytest.raises(grpc.aio.AioRpcError) as failure:
                await stub.Probe(ProbeRequest(), timeout=5)
            return failure.value.code()

        assert await sender.process.spawn(call(), name="call") is grpc.StatusCode.UNAVAILABLE

    play(script)


def test_a_single_broker_reports_its_hanging_disk():
    async def script(stage):
        writer = await stage.writer()
        await stage.send(writer, "t")
        faults.inject(stage.world, faults.FAULTS["hung-disk"], [0])
        writer.send("t")
        await stage.sleep(6_000)
        facts = stage.machine(0).node.observer.facts()
        assert (facts.reasons, problems(facts)) == ((), ["its disk is slow or hangs"])

    play(script, brokers=1)


def test_a_stale_view_is_avoided_or_else_marked():
    async def script(stage):
        stage.isolate(0)
        await stage.sleep(6_000)
        for _ in range(10):
            assert (await stage.ask(lambda client: client.admin.describe_cluster())).brokers[0].state == "fenced"
        stage.crash(1, 2)
        assert "its view may be outdated" in _what_is_wrong(await stage.ask(_health))

    play(script)


@pytest.mark.parametrize("first_to_run", ["timer", "request"])
def test_a_worker_keeps_its_job_through_a_pause_that_outlasts_the_lock(first_to_run):
    async def script(stage):
        await stage.send(await stage.writer(), "t")
        async with stage.world.connect(stage.world.driver) as client, client.queue("t", group="g") as queue:
            delivery = await anext(aiter(queue))
            faults.inject(stage.world, faults.FAULTS["all-frozen"], [])
            await stage.sleep(40_000)
            faults.repair(stage.world)
            if first_to_run == "request":
                (driver,) = loaded_queues(stage.machine(stage.partition("t").leader_id).node)
                await waiting.count(driver, driver._environment, timeout_ms=1_000)
            await stage.sleep(10_000)
            await delivery.ack()

    play(script)


def test_a_leader_with_a_slow_disk_is_patient_with_its_followers():
    async def script(stage):
        writer, before = await stage.writer(), stage.partition("t")
        await stage.send(writer, "t")
        for node_id, delay_ms in enumerate((1_500, 1_500, 6_000)):
            stage.slow_disk(node_id, delay_ms)
        for _ in range(40):
            writer.send("t")
            await stage.sleep(500)
        assert stage.partition("t") == before

    play(script)


def test_a_node_that_takes_long_to_stop_is_not_blamed(monkeypatch):
    async def close_late(self, close=Health.close):  # as if another listener were still draining
        await asyncio.sleep(5)
        await close(self)

    async def script(stage):
        await stage.machine(stage.others(stage.controller())[0]).stop()
        assert not any(broker.impairment for broker in stage.image.brokers.values())

    monkeypatch.setattr(Health, "close", close_late)
    play(script)


def test_a_commit_finishes_although_it_takes_longer_than_the_first_attempts():
    async def script(stage):
        await stage.send(await stage.writer(), "t")
        async with (
            stage.world.connect(stage.world.driver) as client,
            client.consumer("t", group="g", start="earliest") as consumer,
        ):
            await consumer.read(1, timeout_ms=10_000)
            stage.slow_disk(0, 3_500)
            await consumer.commit()
            stage.slow_disk(0, 0)

    play(script, brokers=1)


def test_nobody_waits_long_for_markers_that_do_not_arrive(monkeypatch):
    added = []

    async def add(self, identity, add=LocalTransactionHost.add, **options):
        added.append((self, identity, options))
        return await add(self, identity, **options)

    async def script(stage):
        async def time_to_fail(call, error):
            began_ms = stage.world.now_ms
            with pytest.raises(error):
                await call
            return stage.world.now_ms - began_ms

        async with (
            stage.world.connect(stage.world.driver) as client,
            client.producer(transactional_id="x") as producer,
            producer.transaction() as transaction,
        ):
            await transaction.send("t", b"")
        host, identity, options = added[0]
        following = TransactionIdentity("x", identity.producer_id, identity.producer_epoch + 1)
        adding = host.add(following, **options | {"timeout_ms": 30_000})
        assert await time_to_fail(adding, LogClusterError) < 3_000

        shards = stage.image.topic_by_name(TRANSACTION_TOPIC).partitions
        stage.isolate(shards[partition_of("x", len(shards))].leader_id)
        waiting = host._wait_for_markers("x", host._clock.monotonic_ms() + 30_000)
        assert await time_to_fail(waiting, CoordinatorNotAvailable) < 10_000

    monkeypatch.setattr(LocalTransactionHost, "add", add)
    monkeypatch.setattr(MarkerSender, "_send", lambda *_: None)
    play(script)


def test_a_request_sent_just_before_the_election_leaves_the_frozen_leader():
    async def script(stage):
        async with stage.world.connect(stage.world.driver) as client, client.producer() as producer:
            await producer.send("t", b"")
            faults.inject(stage.world, faults.FAULTS["frozen"], [0])
            async with asyncio.timeout(7), asyncio.TaskGroup() as sends:
                for _ in range(5):
                    sends.create_task(producer.send("t", b""))
                    await stage.sleep(600)
            faults.repair(stage.world)

    play(script)


def test_a_new_controller_logs_the_impairment_that_it_inherits():
    async def script(stage):
        faults.inject(stage.world, faults.FAULTS["hung-disk"], [4])
        writer = await stage.writer()
        writer.send("t")
        await stage.wait_until(lambda: stage.image.brokers[4].impairment, "it is impaired")
        await stage.sleep(500)
        with captured(stage.world, level=logging.WARNING, lines_max=None) as log:
            stage.crash(stage.controller())
            await stage.sleep(3_000)
        assert any("broker_impaired" in line for line in log.lines)

    play(script, brokers=5)


def test_a_broker_that_was_directed_to_the_former_controller_is_not_fenced():
    async def script(stage):
        former = stage.controller()
        client = stage.machine(4).node.context.lifecycle._client

        async def find_too_early():  # as if the voters had responded just before the election
            del client.find
            while client.controller_id in (None, former):
                await client.discover()
            client._controller_id = former
            return await client.find()

        stage.isolate(former)
        client.find = find_too_early
        with captured(stage.world, level=logging.WARNING, lines_max=None) as log:
            await stage.sleep(8_000)
        assert "find" not in vars(client)
        assert not [line for line in log.lines if "broker_fenced broker_id=4" in line]

    play(script, brokers=5)
