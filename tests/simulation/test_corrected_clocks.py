"""The times that were stored while a clock was wrong cost no message after its correction."""

from unittest.mock import Mock

import pytest
from support.sim.consuming_scene import play

from logcluster.broker.relay.consuming import removal
from logcluster.model.header_names import MESSAGE_ID_HEADER
from logcluster.model.routing.messages import Message
from logcluster.node.components.leases import LeasesComponent

HOUR_MS = 3_600_000
DELAY_QUEUE = {"x_dead_letter_exchange": "", "x_dead_letter_routing_key": "target", "x_expires": 2_000}


async def restart(scene, skew_ms=0):
    node = scene.world.nodes[0]
    await node.stop()
    node.clock.skew_ms = skew_ms
    node.start()
    await scene.world.sleep_ms(3_000)


async def send(scene, **options):
    async with scene.client.producer() as producer:
        await producer.send(scene.queue.topic, b"message", **options)


@pytest.mark.parametrize(
    ("ahead_ms", "ttl_ms", "letter_count"), [(5_000, 1_500, 1), (1_000, 1_500, 1), (0, HOUR_MS, 0)]
)
def test_a_delay_queue_outlives_a_message_that_was_stamped_ahead(ahead_ms, ttl_ms, letter_count):
    async def script(scene):
        await scene.declare("target")
        target = scene.queue
        await scene.declare(x_message_ttl=ttl_ms, **DELAY_QUEUE)
        await send(scene, timestamp_ms=scene.world.driver.clock.now_ms() + ahead_ms)
        await scene.world.sleep_ms(ahead_ms + 3_500)
        assert not scene.exists(0)
        scene.queue = target
        assert await scene.count(0) == (letter_count, 0, 0)

    play(script, brokers=1)


def test_publishers_alone_do_not_keep_a_delay_queue():
    async def script(scene):
        await scene.declare("target")
        await scene.declare(x_message_ttl=HOUR_MS, **DELAY_QUEUE)
        for _ in range(8):
            if scene.exists(0):
                await send(scene)
                await scene.world.sleep_ms(700)
        assert not scene.exists(0)

    play(script, brokers=1)


@pytest.mark.parametrize("restarts", [False, True])
def test_a_message_id_that_was_stamped_ahead_is_forgotten_in_time(restarts):
    async def script(scene):
        topic = await scene.client.admin.create_topic("t", partitions=1, config={"message.deduplication.ms": "2000"})
        message = Message(None, b"a", [(MESSAGE_ID_HEADER, b"id")])

        async def is_duplicate():
            leases = scene.part(0, LeasesComponent).leases
            return (await scene.on(0, lambda: leases.append_once("t", topic.topic_id, 0, [message])))[0].is_duplicate

        scene.world.nodes[0].clock.skew_ms = HOUR_MS
        assert [await is_duplicate(), await is_duplicate()] == [False, True]
        scene.world.nodes[0].clock.skew_ms = 0
        await (restart(scene) if restarts else scene.world.sleep_ms(3_500))
        assert not await is_duplicate()

    play(script, brokers=1)


@pytest.mark.medium
def test_a_delayed_message_that_was_read_by_a_clock_that_was_behind_is_delivered():
    async def script(scene):
        await scene.declare()
        await send(scene, headers=[("logcluster.not_before_ms", b"%d" % scene.world.driver.clock.now_ms())])
        await restart(scene, -HOUR_MS)
        worker = await scene.consume(0, 1)
        await scene.world.sleep_ms(1_000)
        assert await scene.count(0) == (1, 0, 1)
        scene.world.nodes[0].clock.skew_ms = 0
        await scene.world.sleep_ms(65_000)
        assert len(worker.deliveries) == 1

    play(script, brokers=1, settings={"node.clock_jump_grace_ms": 1_000})


def test_an_expired_queue_that_waits_searches_its_log_once(monkeypatch):
    async def script(scene):
        await scene.declare(x_message_ttl=HOUR_MS, **DELAY_QUEUE)
        await send(scene, timestamp_ms=scene.world.driver.clock.now_ms() + 10_000)
        await scene.world.sleep_ms(5_000)
        assert scene.exists(0) and search.call_count == 1

    monkeypatch.setattr(removal, "find_max_timestamp", search := Mock(wraps=removal.find_max_timestamp))
    play(script, brokers=1)


@pytest.mark.parametrize("is_certain_at_once", [True, False])
def test_a_message_that_was_stamped_far_ahead_does_not_block_a_delay_queue(monkeypatch, is_certain_at_once):
    async def script(scene):
        await scene.declare("target")
        target = scene.queue
        await scene.declare(x_message_ttl=1_000, x_dead_letter_exchange="", x_dead_letter_routing_key="target")
        monkeypatch.setattr("logcluster.broker.queues.expiry.is_certain", lambda _: is_certain_at_once)
        await send(scene, timestamp_ms=scene.world.driver.clock.now_ms() + HOUR_MS)
        scene.queue = target
        await scene.world.sleep_ms(3_000)
        assert await scene.count(0) == (int(is_certain_at_once), 0, 0)
        monkeypatch.setattr("logcluster.broker.queues.expiry.is_certain", lambda _: True)
        await scene.world.sleep_ms(3_000)
        assert await scene.count(0) == (1, 0, 0)

    play(script, brokers=1)
