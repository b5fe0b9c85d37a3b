"""What operators see of a wrong clock, and which time the brokers use meanwhile."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest
from support.sim import backups

from logcluster.broker.cluster_clock import stamp_ms
from logcluster.node.components import cluster_time
from logcluster_sim.clock import EPOCH_MS
from logcluster_sim.scenarios import SCENARIOS
from logcluster_sim.scenarios.stage import StageOptions

HOUR_MS = 3_600_000


def play(script, **options):
    scenario = replace(SCENARIOS["leader-clock-jumps"], play=script, options=StageOptions(**options))
    assert scenario.run(ablated=False) == []


def warnings_of(stage, node):
    """Without the notice of every simulated node, that it is open."""
    return [one for one in stage.machine(node).node.component_warnings() if one.check != "anonymous-access"]


def error_ms(stage, node):
    return stage.machine(node).node.context.clock.now_ms() - EPOCH_MS - stage.world.now_ms


@pytest.mark.parametrize(("skew_ms", "words"), [(HOUR_MS, "3600.0 s ahead of"), (-HOUR_MS, "3600.0 s behind")])
def test_a_wrong_clock_is_ignored_and_reported_by_its_broker(skew_ms, words):
    async def script(stage):
        stage.machine(1).clock.skew_ms = skew_ms
        assert abs(error_ms(stage, 1)) < 10
        await stage.sleep(2_500)
        assert all(abs(error_ms(stage, node)) < 10 for node in stage.others())
        warnings = {node: warnings_of(stage, node) for node in stage.others()}
        assert [(node, one.check, one.message) for node, found in warnings.items() for one in found] == [
            (1, "clock", f"its clock is {words} the cluster time")
        ]
        stage.machine(1).clock.skew_ms = 0
        assert not warnings_of(stage, 1)

    play(script)


def test_a_correction_of_all_clocks_is_followed_within_seconds():
    async def script(stage):
        for node in stage.others():
            stage.machine(node).clock.skew_ms = HOUR_MS
        await stage.sleep(1_500)
        assert all(abs(error_ms(stage, node) - HOUR_MS) < 10 for node in stage.others())

    play(script)


def test_a_suspension_of_the_only_machine_is_no_jump():
    async def script(stage):
        keeper = stage.machine(0).node.components.require(cluster_time.ClusterTimeKeeper)
        keeper._comparison._suspended_ms = lambda: HOUR_MS
        stage.machine(0).clock.skew_ms = HOUR_MS
        await stage.sleep(1_500)
        assert abs(error_ms(stage, 0) - HOUR_MS) < 10

    play(script, brokers=1)


@pytest.mark.parametrize("crashes", [False, True])
@pytest.mark.parametrize("timestamp_ms", [5, EPOCH_MS + HOUR_MS // 2])
def test_a_segment_ages_by_the_cluster_time(timestamp_ms, crashes):
    async def script(stage):
        await stage.create_topic("orders", [0], retention_ms=HOUR_MS)
        stage.machine(0).clock.skew_ms = -12 * HOUR_MS
        writer = await stage.writer()
        await stage.acked([writer.send("orders", timestamp_ms=timestamp_ms)])
        if crashes:
            await restart_all(stage, stage.others(), {0: 0})
        await stage.sleep(5_000)
        assert stage.replica(0, "orders").log.log_start_offset == 0

    play(script, settings={"broker.retention_check_interval_ms": 100})


def stamp_error_ms(stage, node):
    return stamp_ms(stage.machine(node).node.context.clock) - EPOCH_MS - stage.world.now_ms


async def restart_all(stage, nodes, skews_ms):
    stage.crash(*stage.others())
    for node, skew_ms in skews_ms.items():
        stage.machine(node).clock.skew_ms = skew_ms
    await stage.running(*nodes)


@pytest.mark.parametrize("wait_ms", [0, 2_000])
def test_what_is_written_after_the_only_clock_is_corrected_has_the_right_time(wait_ms):
    async def script(stage):
        await restart_all(stage, [0], {0: -720 * HOUR_MS})
        await stage.create_topic("orders", [0], retention_ms=HOUR_MS, message_timestamp_type="LogAppendTime")
        writer = await stage.writer()
        stage.machine(0).clock.skew_ms = 0
        await stage.sleep(wait_ms)
        await stage.send(writer, "orders")
        assert error_ms(stage, 0) < -HOUR_MS, "the jump is not accepted yet"
        await stage.sleep(4_500)
        assert abs(error_ms(stage, 0)) < 10
        assert stage.replica(0, "orders").log.log_start_offset == 0

    play(script, brokers=1, settings={"broker.retention_check_interval_ms": 100, "node.clock_jump_grace_ms": 3_000})


@pytest.mark.parametrize("skew_ms", [HOUR_MS, -HOUR_MS])
def test_two_starting_brokers_judge_by_the_earlier_clock_and_stamp_by_the_later(skew_ms):
    async def script(stage):
        await restart_all(stage, [0, 1], {0: skew_ms})
        await stage.wait_until(lambda: all(stage.machine(node).is_active for node in (0, 1)), "both are active")
        for node in (0, 1):
            assert abs(error_ms(stage, node) - min(skew_ms, 0)) < 10
            assert abs(stamp_error_ms(stage, node) - max(skew_ms, 0)) < 10
        await stage.running(2)
        await stage.sleep(2_500)
        assert all(abs(error(stage, node)) < 10 for error in (error_ms, stamp_error_ms) for node in stage.others())

    play(script)


def test_a_follower_with_a_slow_clock_keeps_records_without_timestamps_when_it_leads():
    async def script(stage):
        await restart_all(stage, [0, 1], {0: -12 * HOUR_MS})
        await stage.sleep(3_000)
        await stage.create_topic("orders", [1, 0], retention_ms=HOUR_MS)
        assert stage.replica(1, "orders").leadership
        await stage.acked([(await stage.writer()).send("orders", timestamp_ms=5)])
        await stage.running(2)
        await stage.sleep(2_500)
        stage.crash(1)
        await stage.sleep(5_000)
        assert stage.replica(0, "orders").leadership
        assert stage.replica(0, "orders").log.log_start_offset == 0

    play(script, settings={"broker.retention_check_interval_ms": 100})


def test_the_only_broker_keeps_what_expired_during_its_absence_until_the_grace_period_ends():
    async def script(world, client):
        for topic in ("read", "unread"):
            await client.admin.create_topic(topic, partitions=1, config={"queue.group": topic})
            await backups.send(client, topic, [b"short"], ttl_ms=60_000)
            await backups.send(client, topic, [b"long"], ttl_ms=HOUR_MS)
        async with client.queue("read", group="read") as queue:
            await queue.nack(await queue.read(2, timeout_ms=1_000), delay_ms=0)  # stores their expiry times
        await asyncio.sleep(1)
        node = world.nodes[0]
        node.crash()
        node.clock.skew_ms = 12 * HOUR_MS
        node.start()
        await asyncio.sleep(5)
        async with client.queue("read", group="read") as queue:
            assert [one.value for one in await queue.read(2, timeout_ms=2_000)] == [b"long"]
        assert [record[3] for record in (await backups.log_of(client, "dlq.unread"))[2]] == [b"short"]
        await asyncio.sleep(20)
        assert [record[3] for record in (await backups.log_of(client, "dlq.unread"))[2]] == [b"short", b"long"]

    backups.play(script, settings={"node.clock_jump_grace_ms": 15_000})


@pytest.mark.parametrize(("producer_ms", "consumer_ms"), [(-2 * HOUR_MS, 0), (0, 2 * HOUR_MS)])
def test_the_clock_of_a_client_does_not_expire_records(producer_ms, consumer_ms):
    async def script(world, client):
        await client.admin.create_topic("t", partitions=1)
        world.driver.clock.skew_ms = producer_ms
        async with world.connect(world.driver) as writer:
            await backups.send(writer, "t", [b"expired"], ttl_ms=1_000)
            await backups.send(writer, "t", [b"live"], ttl_ms=HOUR_MS)
        await asyncio.sleep(2)
        world.driver.clock.skew_ms = consumer_ms
        async with (
            world.connect(world.driver) as reader,
            reader.consumer("t", start="earliest", until="end") as records,
        ):
            assert [record.value async for record in records] == [b"live"]

    backups.play(script)


@pytest.mark.parametrize("jump_ms", [-2 * HOUR_MS, 2 * HOUR_MS])
def test_a_jump_of_the_clock_of_a_running_client_expires_no_record(jump_ms):
    async def script(world, client):
        await client.admin.create_topic("t", partitions=1)
        async with client.producer() as producer, client.consumer("t", start="earliest") as consumer:
            began_ms = world.driver.clock.now_ms()
            await producer.send("t", b"before", ttl_ms=HOUR_MS)
            world.driver.clock.skew_ms = jump_ms
            await producer.send("t", b"plain")
            await producer.send("t", b"after", ttl_ms=HOUR_MS)
            records = await consumer.read(3, timeout_ms=100)
        assert [record.value for record in records] == [b"before", b"plain", b"after"]
        assert min(record.timestamp_ms for record in records) >= began_ms - 1_000

    backups.play(script)


def test_a_producer_whose_clock_is_behind_does_not_shorten_retention():
    async def script(world, client):
        await client.admin.create_topic("t", partitions=1, config={"retention.ms": HOUR_MS})
        world.driver.clock.skew_ms = -2 * HOUR_MS
        async with world.connect(world.driver) as writer:
            await backups.send(writer, "t", [b"kept"])
        await asyncio.sleep(5)
        assert await backups.start_of(client, "t") == 0

    backups.play(script, settings=backups.EAGER)


@pytest.mark.parametrize("restarts", [False, True])
def test_one_wrong_clock_does_not_stamp_while_the_third_machine_is_down(restarts):
    async def script(stage):
        await stage.sleep(1_500)
        stage.crash(2, *[1] * restarts)
        stage.machine(1).clock.skew_ms = 720 * HOUR_MS
        await stage.running(1)
        await stage.wait_until(lambda: stage.machine(1).is_active, "the broker is active")
        await stage.sleep(11_000)
        assert all(abs(stamp_error_ms(stage, node)) < 10 for node in (0, 1))

    play(script)


@pytest.mark.parametrize("restarts", [False, True])
def test_postponed_expiry_is_reported_while_it_lasts(restarts):
    async def script(stage):
        def notices():
            return [one.check for one in warnings_of(stage, 0) if one.is_notice]

        assert not notices()
        await stage.sleep(100)
        stage.machine(0).clock.skew_ms = HOUR_MS
        if restarts:
            await restart_all(stage, [0], {})
        await stage.wait_until(lambda: notices() == ["expiry"], "expiry is postponed")
        await stage.sleep(7_000)
        assert not notices()

    play(script, brokers=1, settings={"node.clock_jump_grace_ms": 5_000})
