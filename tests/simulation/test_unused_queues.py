"""A queue that only looks unused or empty is not deleted."""

import pytest
from support.sim.consuming_scene import GRACE_MS, play
from support.sim.firewall import reject_peers

from logcluster.model.errors import CoordinatorNotAvailable, PreconditionFailed
from logcluster.model.internal_topics import CATALOG_TOPIC
from logcluster.model.routing.entries import Binding
from logcluster.node.components.routing import Routing
from logcluster.protocols.sqs.queues.component import CloudQueues
from logcluster_sim.workload.routing.workload import CALLER, Unlisted

LETTERS = {"x_dead_letter_exchange": "", "x_dead_letter_routing_key": "target"}


async def pause(scene, node_id):
    scene.world.nodes[node_id].pause()
    others = [one.node.context.image for one in scene.world.nodes.values() if one.node_id != node_id]
    await scene.world.wait(
        lambda: all(image().brokers[node_id].is_fenced for image in others), timeout_ms=10_000, what="fencing"
    )


async def until_deleted(scene, node_id, timeout_ms):
    await scene.world.wait(lambda: not scene.exists(node_id), timeout_ms=timeout_ms, what="the deletion")


async def connect(scene, node_id):
    return await scene.on(node_id, lambda: scene.part(node_id, Routing).requests.open(CALLER, "/", Unlisted()))


async def declare_full_target(scene):
    await scene.declare("target", x_max_length=1, x_overflow="reject-publish")
    await scene.publish(1)
    return scene.queue


def test_a_consumer_that_leaves_does_not_delete_the_queue_of_one_on_a_paused_broker():
    async def script(scene):
        await scene.declare(is_auto_delete=True)
        leader = scene.leader
        absent, leaving = await scene.consume(scene.others[0]), await scene.consume(leader)
        await pause(scene, absent.node_id)
        await leaving.close()
        assert scene.exists(leader)
        session = await connect(scene, leader)
        with pytest.raises(PreconditionFailed, match="may be in use"):
            await scene.on(leader, lambda: session.delete_queue("jobs", if_unused=True))
        scene.world.nodes[absent.node_id].resume()
        await scene.world.sleep_ms(1_500)
        await absent.do("cancel")
        assert not scene.exists(absent.node_id), "a cancellation ends the doubt"

    play(script)


def test_a_broker_behind_a_rejecting_firewall_may_still_have_consumers():
    async def script(scene):
        await scene.declare(is_auto_delete=True)
        leader = scene.leader
        absent, leaving = await scene.consume(scene.others[0]), await scene.consume(leader)
        await reject_peers(scene.world, absent.node_id)
        await scene.world.sleep_ms(3_000)
        await leaving.close()
        assert scene.exists(leader)

    play(script)


def test_a_publisher_learns_that_an_exclusive_queue_behind_a_firewall_counts_as_lost():
    async def script(scene):
        await scene.declare()
        owner_id, leader = scene.others[0], scene.leader
        owner, publisher = await connect(scene, owner_id), await connect(scene, leader)
        queue, _ = await scene.on(owner_id, lambda: owner.declare_queue("own", is_exclusive=True, arguments={}))
        assert not publisher.may_have_dropped(queue)
        await reject_peers(scene.world, owner_id)
        assert publisher.may_have_dropped(queue)

    play(script)


def test_the_loss_of_a_broker_does_not_count_against_the_delivery_limit():
    async def script(scene):
        await scene.declare(x_delivery_limit=0)
        await scene.publish(1)
        lost = await scene.consume(scene.others[0], 1)
        await lost.expect(1)
        heir = await scene.consume(scene.leader, 1)
        scene.world.nodes[lost.node_id].crash()
        assert (await heir.expect(1))[0].is_redelivered

    play(script)


@pytest.mark.medium
def test_a_queue_does_not_expire_while_a_broker_is_newly_fenced():
    async def script(scene):
        await scene.declare(x_expires=6_000)
        leader = scene.leader
        await pause(scene, scene.others[0])
        await scene.world.sleep_ms(GRACE_MS - 1_000)
        assert scene.exists(leader)
        await until_deleted(scene, leader, 10_000)

    play(script)


@pytest.mark.parametrize("is_exclusive", [False, True])
def test_a_queue_does_not_expire_during_a_pause_of_the_only_broker(is_exclusive):
    async def script(scene):
        session = await connect(scene, 0)
        arguments = {"x-expires": 500}
        scene.queue, _ = await scene.on(
            0, lambda: session.declare_queue("jobs", is_exclusive=is_exclusive, arguments=arguments)
        )
        scene.world.nodes[0].pause()
        await scene.world.sleep_ms(1_600)
        scene.world.nodes[0].resume()
        await scene.world.sleep_ms(400)
        assert scene.exists(0)
        await until_deleted(scene, 0, GRACE_MS)

    play(script, brokers=1, settings={"broker.session_timeout_ms": 60_000})


def test_a_pause_of_the_whole_cluster_does_not_count_as_the_absence_of_one_broker():
    async def script(scene):
        await scene.declare()
        image = scene.world.nodes[0].node.context.image()
        coordinator = image.topic_by_name(CATALOG_TOPIC).partitions[0].leader_id
        owner = (coordinator + 1) % 3
        session = await connect(scene, owner)
        scene.queue, _ = await scene.on(owner, lambda: session.declare_queue("own", is_exclusive=True, arguments={}))
        await pause(scene, owner)
        for node in scene.world.nodes.values():
            node.pause()
        await scene.world.sleep_ms(2 * GRACE_MS)
        for node in scene.world.nodes.values():
            node.resume()
        await scene.world.sleep_ms(4_000)
        assert scene.exists(coordinator)

    play(script)


def test_consumers_have_time_to_return_after_an_outage():
    async def script(scene):
        await scene.declare(is_auto_delete=True, x_expires=1_000)
        await scene.consume(0)
        await scene.publish(1)
        scene.world.nodes[0].crash()
        scene.world.nodes[0].start()
        await scene.world.sleep_ms(GRACE_MS - 1_000)
        worker = await scene.consume(0, 1)
        await worker.expect(1)
        await worker.close()
        assert not scene.exists(0)

    play(script, brokers=1)


def test_a_broker_that_shuts_down_does_not_delete_the_queues_of_its_consumers():
    async def script(scene):
        await scene.declare(is_auto_delete=True)
        worker = await scene.consume(scene.others[0])
        await scene.on(worker.node_id, scene.consuming(worker.node_id).leader.end)
        await worker.close()
        assert scene.exists(worker.node_id)

    play(script)


def test_a_native_worker_that_is_lost_keeps_an_expiring_queue():
    async def script(scene):
        await scene.declare(x_expires=3_000)
        process = scene.world.process("client-worker")

        async def work():
            async with scene.world.connect(process) as client, client.queue("amqp.jobs", group="amqp.jobs") as queue:
                await queue.read(1)

        process.spawn(work(), name="work")
        await scene.world.sleep_ms(1_000)
        process.kill()
        await scene.world.sleep_ms(GRACE_MS - 500)
        assert scene.exists(0)
        await until_deleted(scene, 0, GRACE_MS)

    play(script, brokers=1)


def test_a_former_leader_cannot_delete_a_queue():
    async def script(scene):
        await scene.declare()
        survivor = scene.others[0]
        await scene.kill_leader()
        with pytest.raises(PreconditionFailed, match="newer leader"):
            await scene.on(survivor, lambda: scene.catalog(survivor).delete_queue(scene.queue, None, leader_epoch=0))
        assert scene.exists(survivor)

    play(script)


def test_a_removal_that_has_waited_out_a_pause_spares_the_next_queue_of_that_name():
    async def script(scene):
        await scene.declare()
        old, new = await connect(scene, 2), await connect(scene, 0)
        await pause(scene, 2)
        await scene.on(0, lambda: new.delete_queue("jobs"))
        await scene.declare()
        await scene.publish(1)
        await scene.world.sleep_ms(4_000)
        scene.world.nodes[2].resume()
        for removal in (
            lambda: old.delete_queue("jobs"),
            lambda: old.purge("jobs"),
            lambda: old.delete_exchange("events"),
            lambda: old.unbind(Binding(source="amq.fanout", destination="jobs")),
        ):
            with pytest.raises(PreconditionFailed, match="out of contact"):
                await scene.on(2, removal)
        cloud = scene.part(2, CloudQueues).definitions
        await scene.on(2, lambda: cloud.create(CALLER, "mail", {}, {}))
        with pytest.raises(CoordinatorNotAvailable, match="out of contact"):
            await scene.on(2, lambda: cloud.delete(CALLER, "mail"))
        fresh = await connect(scene, 2)
        assert await scene.on(2, lambda: fresh.purge("jobs")) == 1

    play(script)


def test_an_auto_delete_queue_goes_only_after_its_dead_letters():
    async def script(scene):
        target = await declare_full_target(scene)
        await scene.declare(is_auto_delete=True, **LETTERS)
        await scene.publish([b"letter"])
        worker = await scene.consume(0, 1)
        await worker.settle(await worker.expect(1), "reject")
        await worker.close()
        assert scene.exists(0)
        await scene.client.admin.routing.purge_queue("target")
        await until_deleted(scene, 0, 8_000)
        scene.queue = target
        assert (await (await scene.consume(0, 1)).expect(1))[0].message.value == b"letter"

    play(script, brokers=1)


@pytest.mark.parametrize("message", ["unacknowledged", "dead letters", "delayed"])
def test_a_queue_with_a_message_that_is_not_ready_is_not_empty(message):
    async def script(scene):
        await declare_full_target(scene)
        await scene.declare(**LETTERS)
        if message == "delayed":
            async with scene.client.producer() as producer:
                await producer.send(scene.queue.topic, b"later", delay_ms=60_000)
        else:
            await scene.publish(1)
            worker = await scene.consume(0, 1)
            await worker.settle(await worker.expect(1) if message == "dead letters" else [], "reject")
            await worker.expect(1)
        for node_id in scene.world.nodes:
            session = await connect(scene, node_id)
            with pytest.raises(PreconditionFailed, match="not empty") as raised:
                await scene.on(node_id, lambda session=session: session.delete_queue("jobs", if_empty=True))
            assert message in raised.value.hint

    play(script, brokers=2 if message == "delayed" else 1)


@pytest.mark.parametrize("kind", [{"x_expires": 1_000}, {"is_auto_delete": True}], ids=["expiring", "auto-delete"])
def test_a_queue_is_kept_while_it_is_read_only_and_for_the_grace_period_afterwards(kind):
    async def script(scene):
        await scene.declare(**kind)
        consumer = await scene.consume(scene.others[0])
        await scene.client.admin.alter_topic(scene.queue.topic, {"standby.source": "west"})
        scene.world.nodes[consumer.node_id].crash()
        await scene.world.sleep_ms(GRACE_MS + 3_000)
        await scene.client.admin.alter_topic(scene.queue.topic, unset=["standby.source"])
        await scene.world.sleep_ms(GRACE_MS - 500)
        assert scene.exists(scene.leader)
        await until_deleted(scene, scene.leader, 2_000)

    play(script)


def test_a_letter_that_a_full_target_passes_on_stays_in_its_source_until_it_is_stored():
    async def script(scene):
        target = await declare_full_target(scene)
        await scene.declare("middle", x_max_length=0, x_overflow="reject-publish-dlx", **LETTERS)
        await scene.declare(x_message_ttl=1, x_dead_letter_exchange="", x_dead_letter_routing_key="middle")
        await scene.publish([b"letter"])
        await scene.world.sleep_ms(2_000)
        scene.queue = target
        worker = await scene.consume(0, 10)
        await scene.world.sleep_ms(10_000)
        assert [delivery.message.value for delivery in worker.deliveries] == [b"0", b"letter"]

    play(script, brokers=1)
