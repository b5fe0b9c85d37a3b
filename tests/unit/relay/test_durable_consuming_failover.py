"""Consuming from durable queues while leaders, listeners and links fail."""

from __future__ import annotations

import asyncio
import random

import pytest
from support.sim.consuming_scene import GRACE_MS, Scene, Worker, play

from logcluster.broker.queues.host import LocalQueues
from logcluster.model.errors import QueueInExclusiveUse, RequestTimedOut


def name(scene: Scene, node_id: int) -> str:
    return scene.world.nodes[node_id].name


def test_holders_keep_their_messages_and_credit_when_the_leader_dies() -> None:
    async def script(scene: Scene) -> None:
        await scene.declare()
        await scene.publish(200)
        doomed = await scene.consume(scene.leader, 2)
        await doomed.expect(2)
        first, second = [await scene.consume(node_id, 3) for node_id in scene.others]
        await second.expect(3)
        await second.settle(second.deliveries[1:2], "requeue")
        await second.do("grant", 1)
        await second.expect(4)
        scene.world.nodes[scene.leader].pause()
        await first.do("settle", first.deliveries[:1], "ack")
        await first.do("grant", 192)
        await scene.kill_leader()

        deliveries = (await first.expect(195, within_ms=900))[3:]
        assert [one.offset for one in deliveries] == [0, 1, *range(8, 198)]
        assert [one.is_redelivered for one in deliveries[:2]] == [True, True]
        assert sum(one.is_redelivered for one in deliveries) < 30
        await first.settle(first.deliveries)
        await second.settle(second.deliveries)
        assert await scene.count(first.node_id) == (2, 0, 2)

    play(script)


def test_a_new_leader_waits_for_a_slow_broker() -> None:
    async def script(scene: Scene) -> None:
        await scene.declare()
        await scene.publish(2)
        workers = [await scene.consume(node_id, 1) for node_id in scene.others]
        await workers[1].expect(1)
        for worker in workers:
            await worker.do("grant", 10)
        for source, target in (scene.others, scene.others[::-1]):
            link = scene.world.network.link(name(scene, source), name(scene, target))
            link.delay_ms_min = link.delay_ms_max = 30
        await scene.kill_leader()
        assert await scene.count(scene.leader) == (0, 2, 2)
        assert [worker.offsets for worker in workers] == [[0], [1]]

    play(script)


def test_a_message_is_sent_only_when_the_next_leader_would_mark_it() -> None:
    async def script(scene: Scene) -> None:
        await scene.declare()
        await scene.publish(1)
        worker, leader = await scene.consume(scene.leader), scene.leader
        await scene.world.sleep_ms(100)
        for other in scene.others:
            scene.world.cut(name(scene, leader), name(scene, other))
        await worker.do("grant", 1)
        await worker.expect(0)
        scene.world.heal_all()
        await worker.expect(1)

    play(script)


def test_a_message_that_was_given_back_and_delivered_again_is_kept_across_a_broken_link() -> None:
    async def script(scene: Scene) -> None:
        await scene.declare()
        await scene.publish(1)
        worker = await scene.consume(scene.others[0], 5)
        await worker.do("give_back", await worker.expect(1))
        await scene.world.wait(lambda: len(worker.deliveries) == 2, timeout_ms=1_000, what="a delivery", poll_ms=1)
        scene.world.network.reset(name(scene, scene.leader), name(scene, worker.node_id))
        await scene.world.sleep_ms(300)
        await worker.expect(2)

    play(script)


def test_a_backlog_is_not_redelivered_after_a_failover_without_consumers() -> None:
    async def script(scene: Scene) -> None:
        await scene.declare()
        await scene.publish(3)
        worker = await scene.consume(scene.leader, 1)
        await worker.settle(await worker.expect(1))
        await worker.close()
        await scene.world.sleep_ms(50)
        await scene.kill_leader()
        worker = await scene.consume(scene.leader, 10)
        assert [one[1:] for one in await worker.expect(2)] == [(1, 1, False), (2, 1, False)]

    play(script)


def test_the_single_active_consumer_stays_active() -> None:
    async def script(scene: Scene) -> None:
        await scene.declare(x_single_active_consumer=True)
        gone, active, waiting = [await scene.consume(scene.others[index], 10) for index in (0, 1, 0)]
        await gone.close()
        for _ in range(10):  # the broker with the highest handle is restored last
            await scene.count(active.node_id)
        await scene.kill_leader()
        await scene.publish(2)
        await active.expect(2)
        await active.close()
        await waiting.expect(2)

    play(script)


def test_an_exclusive_consumer_of_an_auto_delete_queue_survives_a_failover() -> None:
    async def script(scene: Scene) -> None:
        await scene.declare(is_auto_delete=True)
        first_id, second_id = scene.others
        worker = await scene.consume(first_id, 1, is_exclusive=True)
        await scene.kill_leader()
        with pytest.raises(QueueInExclusiveUse):
            await scene.consume(second_id)
        await scene.world.sleep_ms(GRACE_MS + 1_000)
        await scene.publish(1)
        await worker.expect(1)

    play(script)


@pytest.mark.parametrize("has_consumer", [False, True])
def test_a_new_leader_deletes_an_auto_delete_queue_whose_consumer_died(has_consumer: bool) -> None:
    async def script(scene: Scene) -> None:
        await scene.declare(is_auto_delete=True)
        if has_consumer:
            await scene.consume(scene.leader)
        survivor = scene.others[0]
        await scene.kill_leader()
        await scene.world.sleep_ms(GRACE_MS - 500)
        assert scene.exists(survivor)
        await scene.world.sleep_ms(1_500)
        assert scene.exists(survivor) is not has_consumer

    play(script)


def test_a_new_leader_postpones_the_expiry() -> None:
    async def script(scene: Scene) -> None:
        await scene.declare(x_expires=6_000)
        await scene.world.sleep_ms(2_000)
        survivor = scene.others[0]
        scene.world.nodes[scene.leader].keep_down = True
        await scene.kill_leader()
        await scene.world.sleep_ms(GRACE_MS - 500)
        assert scene.exists(survivor)
        await scene.world.sleep_ms(1_000)
        assert not scene.exists(survivor)

    play(script)


def test_a_broken_link_neither_loses_nor_repeats_a_delivery() -> None:
    async def script(scene: Scene) -> None:
        await scene.declare(is_auto_delete=True)
        await scene.publish(6)
        worker = await scene.consume(scene.others[0], 2)
        await worker.expect(2)
        names = name(scene, scene.leader), name(scene, worker.node_id)
        scene.world.cut(*names)
        await worker.do("settle", worker.deliveries[:1], "ack")
        await worker.do("grant", 2)
        await scene.world.sleep_ms(50)
        scene.world.network.reset(*names)
        scene.world.heal(*names)
        assert [one[1:] for one in await worker.expect(4)] == [(offset, 1, False) for offset in range(4)]
        await scene.world.sleep_ms(1_500)
        assert await scene.count(worker.node_id) == (2, 3, 1)

    play(script)


@pytest.mark.parametrize("is_silent", [False, True])
def test_the_messages_of_a_lost_broker_are_requeued(is_silent: bool) -> None:
    async def script(scene: Scene) -> None:
        await scene.declare()
        await scene.publish(2)
        lost = await scene.consume(scene.others[0], 2)
        await lost.expect(2)
        heir, node = await scene.consume(scene.leader, 10), scene.world.nodes[lost.node_id]
        node.pause() if is_silent else node.crash()
        assert [one[1:] for one in await heir.expect(2, within_ms=6_000)] == [(0, 2, True), (1, 2, True)]
        if is_silent:
            node.resume()
            await lost.settle(lost.deliveries)
            assert await scene.count(lost.node_id) == (0, 2, 2)

    play(script)


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 13))])
def test_random_faults_lose_nothing_and_mark_every_repeat(seed: int) -> None:
    rng = random.Random(seed)
    seen: set[int] = set()
    acknowledged: set[int] = set()

    async def work(worker: Worker, *, is_draining: bool) -> None:
        deliveries, worker.deliveries = worker.deliveries, []
        for delivery in deliveries:
            assert delivery.is_redelivered or delivery.offset not in seen
            outcome = "ack" if is_draining else rng.choice(["ack", "ack", "requeue", "give_back"])
            if outcome == "give_back" and not delivery.is_redelivered:
                await worker.do("give_back", [delivery])
                continue
            seen.add(delivery.offset)
            acknowledged.update([delivery.offset] if outcome == "ack" else [])
            await worker.do("settle", [delivery], "ack" if outcome == "ack" else "requeue")
        await worker.do("grant", len(deliveries))

    async def script(scene: Scene) -> None:
        world = scene.world
        await scene.declare()
        await scene.publish(400)
        workers = {node_id: await scene.consume(node_id, 4) for node_id in world.nodes}
        for step in range(30):
            for worker in workers.values():
                await work(worker, is_draining=False)
            await world.sleep_ms(rng.choice([0, 1, 2, 20]))
            victim, other = rng.sample(range(3), 2)
            if step % 10 == 5:
                victim = rng.choice([victim, scene.leader])
                await world.nodes[victim].stop() if rng.random() < 0.3 else world.nodes[victim].crash()
                await world.sleep_ms(rng.choice([10, 3_000]))
                world.nodes[victim].start()
                await world.wait(
                    lambda: all(one.is_active for one in world.nodes.values()), timeout_ms=30_000, what="up"
                )
                await scene.on(victim, scene.catalog(victim).ready)
                workers[victim] = await scene.consume(victim, 4)
            elif rng.random() < 0.3:
                world.network.reset(name(scene, victim), name(scene, other))
        deadline_ms = world.now_ms + 10_000
        while (counts := await scene.count(0)) != (0, 0, 3):
            assert world.now_ms < deadline_ms, counts
            await world.sleep_ms(20)
            for worker in workers.values():
                await work(worker, is_draining=True)
        assert acknowledged == set(range(400))

    play(script, seed=seed)


def test_an_unanswered_purge_is_not_repeated(monkeypatch: pytest.MonkeyPatch) -> None:
    async def script(scene: Scene) -> None:
        await scene.declare()
        await scene.publish(3)
        caller, purge, counts = scene.others[0], LocalQueues.purge, []

        async def purge_and_stall(*arguments):
            counts.append(await purge(*arguments))
            if len(counts) == 1:
                await asyncio.Event().wait()
            return counts[-1]

        monkeypatch.setattr(LocalQueues, "purge", purge_and_stall)
        purging = asyncio.ensure_future(scene.on(caller, lambda: scene.consuming(caller).purge(scene.queue)))
        await scene.world.wait(lambda: counts == [3], timeout_ms=5_000, what="the purge")
        await scene.publish(2)
        await scene.kill_leader()
        with pytest.raises(RequestTimedOut, match="may have taken effect"):
            await purging
        assert not scene.consuming(caller)._attachments
        assert await scene.count(caller) == (2, 0, 0)

    play(script)
