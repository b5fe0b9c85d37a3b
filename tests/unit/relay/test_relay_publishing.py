"""Publishing to durable queues in a simulated cluster."""

from random import Random

import pytest
from support.sim.relays import Relays, message

from logcluster.broker.metadata.producer_ids import ProducerIds
from logcluster.broker.relay import publishing
from logcluster.broker.relay.carriers import ATTEMPT_TIMEOUT_MS, LaneCarrier
from logcluster.broker.relay.ports import BODY_SIZE_BYTES_MAX
from logcluster.core.relay.outbox import PUBLISH_TIMEOUT_MS
from logcluster.model.errors import (
    Disconnected,
    MessageTooLarge,
    NotController,
    Overloaded,
    QueueFull,
    RequestTimedOut,
    ShuttingDown,
)
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX


def bodies(numbers):
    return [b"%d" % number for number in numbers]


def other_than(broker_id):
    return (broker_id + 1) % 3


@pytest.mark.parametrize(
    ("fault", "seed"),
    [("crash", 1), ("pause", 1)]
    + [pytest.param(fault, seed, marks=pytest.mark.long) for fault in ("crash", "pause") for seed in range(2, 10)],
)
def test_a_failover_keeps_the_order_stores_nothing_twice_and_ends_with_the_election(fault, seed):
    async def scenario(cluster):
        queue = await cluster.declare("jobs")
        leader_id = cluster.leader_of(queue)
        broker_id = other_than(leader_id)
        await cluster.store(broker_id, queue, [0])
        confirmations = []
        for number in range(1, 60):
            confirmations += cluster.publish(broker_id, queue, [number])
            await cluster.world.sleep_ms(1)
            if number == 30:
                getattr(cluster.nodes[leader_id], fault)()
        await cluster.wait(lambda: cluster.leader_of(queue, broker_id) not in (leader_id, None))
        elected_ms = cluster.world.now_ms
        assert set(await cluster.outcomes(confirmations)) == {None}
        assert cluster.world.now_ms - elected_ms < 100
        if fault == "pause":
            cluster.nodes[leader_id].resume()
        await cluster.world.sleep_ms(500)
        assert await cluster.log_of(queue) == bodies(range(60))

    Relays(seed).run(scenario)


def test_queues_share_requests_and_keep_no_state_when_idle(monkeypatch):
    sizes, send = [], LaneCarrier.send
    monkeypatch.setattr(LaneCarrier, "send", lambda *call: (sizes.append(len(call[2])), send(*call)))

    async def scenario(cluster):
        queues = [await cluster.declare(f"jobs-{number}") for number in range(6)]
        await cluster.store(0, queues[0], [0])
        sizes.clear()
        confirmations = [each for queue in queues for each in cluster.publish(0, queue, [1, 2])]
        assert len(set(confirmations)) == 6
        assert set(await cluster.outcomes(confirmations)) == {None}
        assert (sum(sizes), len(sizes)) == (6, len({cluster.leader_of(queue) for queue in queues}))
        publisher = cluster.relay(0).publisher
        await cluster.wait(lambda: not publisher.queue_count)
        assert publisher.pending_bytes == 0
        await cluster.store(0, queues[0], [3])
        assert await cluster.log_of(queues[0]) == bodies(range(4))

    Relays().run(scenario)


def test_a_full_queue_refuses_single_messages_and_may_dead_letter_them():
    async def scenario(cluster):
        letters = await cluster.declare("letters")
        queue = await cluster.declare(
            "jobs",
            max_length=3,
            overflow="reject-publish-dlx",
            dead_letter_exchange="",
            dead_letter_routing_key="letters",
        )
        broker_id = other_than(cluster.leader_of(queue))
        assert await cluster.outcomes(cluster.publish(broker_id, queue, range(8))) == [None] * 3 + [QueueFull] * 5
        await cluster.world.sleep_ms(200)
        assert await cluster.log_of(letters) == bodies(range(3, 8))
        assert await cluster.on(0, cluster.relay(0).purge(queue)) == 3
        await cluster.store(broker_id, queue, [8])

    Relays().run(scenario)


@pytest.mark.fails_without("relay-names-leader-epoch")
def test_a_leader_in_an_older_epoch_cannot_refuse_what_may_be_stored(monkeypatch):
    find, send = publishing.find_destination, LaneCarrier.send

    def find_reelected(image, queue):
        destination = find(image, queue)
        return destination._replace(epoch=destination.epoch + 2)

    def lose_one_response(carrier, broker, parcels, results):
        monkeypatch.setattr(LaneCarrier, "send", send)
        monkeypatch.setattr(publishing, "find_destination", find_reelected)
        results([Disconnected("no response")])

    async def scenario(cluster):
        queue = await cluster.declare("jobs", max_length=1, overflow="reject-publish")
        broker_id = other_than(cluster.leader_of(queue))
        await cluster.store(broker_id, queue, [0])
        monkeypatch.setattr(LaneCarrier, "send", lose_one_response)
        (confirmation,) = cluster.publish(broker_id, queue, [1])
        await cluster.world.sleep_ms(500)
        assert not confirmation.done()
        monkeypatch.setattr(publishing, "find_destination", find)
        assert await cluster.outcomes([confirmation]) == [QueueFull]

    Relays().run(scenario)


def test_the_largest_message_is_stored_and_a_larger_one_fails_alone():
    async def scenario(cluster):
        queue = await cluster.declare("jobs")
        sizes = [1, BODY_SIZE_BYTES_MAX, BATCH_SIZE_BYTES_MAX, 2]
        confirmations = cluster.publish(other_than(cluster.leader_of(queue)), queue, map(Random(0).randbytes, sizes))
        assert await cluster.outcomes(confirmations) == [None, None, MessageTooLarge, None]
        assert list(map(len, await cluster.log_of(queue))) == [1, BODY_SIZE_BYTES_MAX, 2]

    Relays().run(scenario)


def test_a_message_for_a_deleted_queue_is_confirmed_and_does_not_reach_its_successor():
    async def scenario(cluster):
        old = await cluster.declare("jobs")
        await cluster.on(0, cluster.catalog(0).delete_queue(old, None))
        new = await cluster.declare("jobs")
        await cluster.store(1, old, [1])
        await cluster.store(1, new, [2])
        assert await cluster.log_of(new) == [b"2"]

    Relays().run(scenario)


def test_an_unreachable_queue_congests_only_itself_and_fails_after_the_timeout(monkeypatch):
    monkeypatch.setattr(publishing, "CONGESTED_QUEUE_BYTES", 100_000)
    unreachable, send = {"stuck"}, LaneCarrier.send

    def send_some(carrier, broker, parcels, results):
        if parcels[0].queue.name in unreachable:
            results([Disconnected("no route")] * len(parcels))
        else:
            send(carrier, broker, parcels, results)

    monkeypatch.setattr(LaneCarrier, "send", send_some)

    async def scenario(cluster):
        stuck, healthy = await cluster.declare("stuck"), await cluster.declare("healthy")
        relay, started_ms = cluster.relay(0), cluster.world.now_ms
        confirmations = cluster.publish(0, stuck, [bytes(150_000)] * 3)
        await cluster.world.sleep_ms(1_000)
        others = cluster.publish(0, healthy, [1])
        assert (relay.is_congested(stuck), relay.is_congested(healthy)) == (True, False)
        assert await cluster.outcomes(others) == [None]
        await cluster.on(0, relay.room(stuck))
        assert 0 <= cluster.world.now_ms - started_ms - PUBLISH_TIMEOUT_MS < ATTEMPT_TIMEOUT_MS
        assert await cluster.outcomes(confirmations) == [RequestTimedOut, RequestTimedOut, Overloaded]
        assert "no route" in confirmations[0].result().message
        assert relay.pending_bytes == 0
        unreachable.clear()
        await cluster.store(0, stuck, [2])

    Relays(brokers=1, settings={"pools.unconfirmed_messages_bytes_max": 400_000}).run(scenario)


def test_the_memory_of_a_broker_is_bounded_and_a_shutdown_resolves_every_confirmation():
    async def scenario(cluster):
        queue, relay = await cluster.declare("jobs"), cluster.relay(0)
        confirmations = cluster.publish(0, queue, [1, 2])
        cluster.call(0, relay.close)
        confirmations.append(cluster.call(0, relay.publish, queue, message(3)))
        assert await cluster.outcomes(confirmations) == [Disconnected, Overloaded, ShuttingDown]

    Relays(brokers=1, settings={"pools.unconfirmed_messages_bytes_max": 1_024}).run(scenario)


def test_the_work_of_a_turn_and_the_size_of_a_request_are_bounded(monkeypatch):
    sizes, send = [], LaneCarrier.send
    monkeypatch.setattr(LaneCarrier, "send", lambda *call: (sizes.append(len(call[2])), send(*call)))

    async def scenario(cluster):
        queues = [await cluster.declare(f"jobs-{number}") for number in range(3)]
        await cluster.store(0, queues[0], [0])
        limits = {"PARTITIONS_PER_TURN": 2, "TURN_BYTES_MAX": 200, "REQUEST_BYTES_MAX": 200, "REQUEST_MESSAGES_MAX": 2}
        for name, limit in limits.items():
            sizes.clear()
            with monkeypatch.context() as patch:
                patch.setattr(publishing, name, limit)
                confirmations = [cluster.publish(0, queue, [bytes(32)])[0] for queue in queues]
                assert (await cluster.outcomes(confirmations), sizes) == ([None] * 3, [2, 1]), name

    Relays(brokers=1).run(scenario)


def test_publishing_waits_for_a_producer_id(monkeypatch):
    failures, take = [NotController()] * 3, ProducerIds.take

    async def take_later(ids):
        if failures:
            raise failures.pop()
        return await take(ids)

    monkeypatch.setattr(ProducerIds, "take", take_later)

    async def scenario(cluster):
        await cluster.store(0, await cluster.declare("jobs"), [1])
        assert not failures

    Relays(brokers=1).run(scenario)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(2))
def test_a_consumer_sees_every_message_in_order_while_leaders_die_and_finished_records_are_deleted(seed):
    async def scenario(cluster):
        queue = await cluster.declare("jobs")
        broker_id = other_than(cluster.leader_of(queue))
        consumer, inbox = await cluster.consume(broker_id, queue)
        confirmations, settled_count = [], 0
        for lap in range(4):
            victim_id = cluster.leader_of(queue, broker_id)
            victim = cluster.nodes[victim_id if victim_id != broker_id else (broker_id + 1 + lap % 2) % 3]
            for step in range(40):
                confirmations += cluster.publish(broker_id, queue, [b"%-20000d" % len(confirmations)])
                await cluster.world.sleep_ms(1)
                cluster.call(broker_id, consumer.settle, inbox.deliveries[settled_count:], "ack")
                settled_count = len(inbox.deliveries)
                if step == 20:
                    victim.crash()
            assert set(await cluster.outcomes(confirmations)) == {None}
            # Once, the broker stays down until the records that it lacks are deleted.
            await cluster.world.sleep_ms(80_000 if lap == 1 else 500)
            victim.start()
            await cluster.world.sleep_ms(3_000)
        assert [(each.offset, int(each.message.value[:9])) for each in inbox.deliveries] == [(n, n) for n in range(160)]
        assert cluster.nodes[broker_id].node.context.replicas.partition(queue.topic, 0).log.log_start_offset > 0

    Relays(seed).run(scenario)


def test_messages_of_the_same_millisecond_share_one_reading_of_the_cluster_time(monkeypatch):
    stamps, stamp_ms = [], publishing.stamp_ms
    monkeypatch.setattr(publishing, "stamp_ms", lambda clock: stamps.append(stamp_ms(clock)) or stamps[-1])

    async def scenario(cluster):
        queue = await cluster.declare("jobs")
        cluster.publish(0, queue, range(5))
        await cluster.world.sleep_ms(2)
        await cluster.store(0, queue, range(5))
        first_ms, second_ms = stamps
        assert first_ms < second_ms

    Relays(1).run(scenario)
