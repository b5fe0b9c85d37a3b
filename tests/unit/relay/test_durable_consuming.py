"""Consuming from durable queues while no broker fails."""

from __future__ import annotations

import asyncio

import pytest
from support.sim.consuming_scene import Scene, play

from logcluster.broker.relay.consuming import stock
from logcluster.broker.relay.consuming.link import GATHER_INTERVALS_MAX, GATHER_MS, GATHERED_COUNT_MAX
from logcluster.core.queues.relayed import PASSED_COUNT_MAX
from logcluster.model.errors import QueueInExclusiveUse, QueueNotFound
from logcluster.model.limits import MIB
from logcluster.model.probes import counting


def test_consumers_on_different_brokers_alternate_within_their_credit() -> None:
    async def script(scene: Scene) -> None:
        await scene.declare()
        local, remote = await scene.consume(scene.leader, 3), await scene.consume(scene.others[0], 4)
        await scene.publish(10)
        await local.expect(3)
        await remote.expect(4)
        assert (local.offsets, remote.offsets) == ([0, 2, 4], [1, 3, 5, 6])
        assert [(one.message.value, *one[2:]) for one in remote.deliveries[:1]] == [(b"1", 1, False)]
        assert await scene.count(scene.others[1]) == (3, 7, 2)

        await remote.do("settle", remote.deliveries, "ack")
        assert await scene.count(remote.node_id) == (3, 3, 2)
        await remote.do("cancel")
        await local.do("cancel")
        assert await scene.count(scene.leader) == (3, 3, 0)
        await local.close()
        last = await scene.consume(scene.others[1], 100)
        assert [(one.offset, one.is_redelivered) for one in await last.expect(6)] == [
            *[(offset, True) for offset in (0, 2, 4)],
            *[(offset, False) for offset in (7, 8, 9)],
        ]

    play(script)


def test_acknowledgements_are_gathered_but_other_outcomes_and_needed_credit_are_not() -> None:
    async def script(scene: Scene) -> None:
        await scene.declare()
        await scene.publish(6)
        worker = await scene.consume(0, 4)
        deliveries = list(await worker.expect(4))

        def held_count() -> int:
            return scene.core.held_count(scene.core.relayed.session_id)

        await worker.do("settle", deliveries[:1], "ack")
        await worker.do("grant", 1)
        await scene.world.sleep_ms(GATHER_MS // 2)
        assert (len(worker.deliveries), held_count()) == (5, 5)
        await scene.world.sleep_ms(GATHER_MS)
        assert held_count() == 4

        await worker.do("settle", deliveries[1:2], "ack")
        await worker.do("settle", deliveries[2:3], "requeue")
        await scene.world.sleep_ms(GATHER_MS // 2)
        assert held_count() == 2

    play(script, brokers=1)


def test_the_few_acknowledgements_of_many_queues_wait_longer_but_not_those_of_a_busy_one() -> None:
    async def script(scene: Scene) -> None:
        workers, cores = [], []
        for number, count in enumerate([GATHERED_COUNT_MAX, *[1] * 2 * GATHER_INTERVALS_MAX]):
            await scene.declare(f"jobs-{number}")
            await scene.publish(count)
            workers.append(await scene.consume(0, 2 * count))
            await workers[-1].expect(count)
            cores.append(scene.core)

        def held_counts() -> list[int]:
            return [core.held_count(core.relayed.session_id) for core in cores]

        for worker in workers:
            await worker.do("settle", worker.deliveries, "ack")
        await scene.world.sleep_ms(GATHER_MS * 3 // 2)
        assert held_counts() == [0, *[1] * 2 * GATHER_INTERVALS_MAX]
        await workers[1].do("flush")
        assert held_counts()[1:3] == [0, 1]
        await scene.world.sleep_ms(GATHER_MS * (GATHER_INTERVALS_MAX - 1))
        assert not any(held_counts())

    play(script, brokers=1)


def test_a_shutdown_stores_the_waiting_acknowledgements(monkeypatch) -> None:
    monkeypatch.setattr("logcluster.broker.relay.consuming.link.GATHER_MS", 60_000)

    async def script(scene: Scene) -> None:
        await scene.declare()
        await scene.publish(2)
        node_id = scene.others[0]
        worker = await scene.consume(node_id, 4)
        first, second = await worker.expect(2)
        await worker.do("settle", [first], "ack")
        node = scene.world.nodes[node_id]
        leaving = node.process.spawn(node.node.shut_down(), name="test")
        await worker.do("settle", [second], "ack")
        await leaving
        await scene.world.sleep_ms(1_000)
        assert (await scene.count(scene.leader))[:2] == (0, 0)

    play(script)


def test_credit_that_the_leader_does_not_need_yet_still_reaches_it() -> None:
    async def script(scene: Scene) -> None:
        await scene.declare()
        worker = await scene.consume(scene.others[0], 10)
        await worker.do("grant", 2)
        await scene.publish(20)
        await worker.expect(12)

    play(script)


def test_each_outcome_and_get_take_effect_in_order() -> None:
    async def script(scene: Scene) -> None:
        await scene.declare()
        fetcher = await scene.fetcher(scene.others[0])
        assert await fetcher.do("get") == (None, 0)
        await scene.publish([None, b"b", b"c"], compression="gzip")
        first, ready_count = await fetcher.do("get")
        assert (first.message.value, ready_count) == (b"", 2)
        await fetcher.do("settle", [first], "requeue")
        again, _ = await fetcher.do("get")
        assert again[1:] == (0, 2, True)
        await fetcher.do("settle", [first], "ack")  # an outdated delivery settles nothing
        assert await scene.count(fetcher.node_id) == (2, 1, 0)
        await fetcher.settle([again], "reject")

        worker = await scene.consume(fetcher.node_id, 1)
        await worker.do("give_back", await worker.expect(1))
        assert (await fetcher.do("get"))[0][1:] == (1, 1, False)
        assert await scene.on(0, lambda: scene.consuming(0).purge(scene.queue)) == 1
        assert await scene.count(0) == (0, 1, 1)

    play(script)


@pytest.mark.parametrize(("arguments", "delivery_count"), [({}, 20), ({"x_delivery_limit": 2}, 3)])
def test_requeueing_counts_only_against_a_delivery_limit(arguments: dict[str, int], delivery_count: int) -> None:
    async def script(scene: Scene) -> None:
        await scene.declare(**arguments)
        await scene.publish(1)
        counts = []
        for _ in range(20):
            fetcher = await scene.fetcher(0)
            delivered, _ = await fetcher.do("get")
            counts += [delivered.delivery_count] if delivered else []
            await fetcher.close()
        assert counts == list(range(1, delivery_count + 1))

    play(script, brokers=1)


def test_held_messages_neither_expire_nor_hold_back_the_start_offset() -> None:
    async def script(scene: Scene) -> None:
        await scene.declare()
        await scene.client.admin.alter_group_config(scene.queue.topic, {"queue.record.lock.duration.ms": "1000"})
        await scene.publish(PASSED_COUNT_MAX + 200)
        slow = await scene.consume(0, 10)
        await slow.expect(10)
        fast = await scene.consume(0, PASSED_COUNT_MAX + 100)
        await fast.settle(await fast.expect(PASSED_COUNT_MAX + 100))
        await scene.world.sleep_ms(3_000)
        await fast.do("grant", 1_000)
        await fast.expect(PASSED_COUNT_MAX + 190)
        assert scene.core.describe().start_offset > PASSED_COUNT_MAX
        await slow.settle(slow.deliveries)
        assert await scene.count(0) == (0, 90, 2)

    play(script, brokers=1)


def test_priorities_apply_to_get_and_to_consumers() -> None:
    async def script(scene: Scene) -> None:
        await scene.declare(x_max_priority=5)
        worker, fetcher = await scene.consume(0), await scene.fetcher(0)
        async with scene.client.producer() as producer:
            for priority in (1, 0, 5, 3, 1):
                await producer.send(scene.queue.topic, b"", priority=priority)
        assert (await fetcher.do("get"))[0].offset == 2
        await worker.do("grant", 10)
        await worker.expect(4)
        assert worker.offsets == [3, 0, 4, 1]

    play(script, brokers=1)


def test_a_message_without_time_to_live_reaches_only_a_consumer_with_credit() -> None:
    async def script(scene: Scene) -> None:
        await scene.declare(x_message_ttl=0)
        worker = await scene.consume(0, 1)
        await scene.publish(2)
        await worker.expect(1)
        assert await scene.count(0) == (0, 1, 1)

    play(script, brokers=1)


def test_get_returns_the_oldest_message_that_a_length_limit_leaves() -> None:
    async def script(scene: Scene) -> None:
        await scene.declare(x_max_length=2)
        await scene.publish(5)
        delivered, ready_count = await (await scene.fetcher(0)).do("get")
        assert (delivered.offset, ready_count) == (3, 1)

    play(script, brokers=1)


def test_a_get_that_is_abandoned_returns_its_message() -> None:
    async def script(scene: Scene) -> None:
        await scene.declare()
        await scene.publish(1)
        fetcher = await scene.fetcher(0)

        async def give_up() -> None:
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0):
                    await fetcher.holder.get()

        await scene.on(0, give_up)
        await scene.world.sleep_ms(500)
        assert (await fetcher.do("get"))[0][1:] == (0, 1, False)

    play(script, brokers=1)


def test_a_round_of_unexpectedly_large_messages_is_split(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stock, "BATCH_SIZE_BYTES_MAX", 250)

    async def script(scene: Scene) -> None:
        await scene.declare()
        await scene.publish([bytes(100)] * 5)
        worker = await scene.consume(0, 5)
        assert [one[1:] for one in await worker.expect(5)] == [(offset, 1, False) for offset in range(5)]

    with counting() as probes:
        play(script, brokers=1)
    assert probes["relay.consume.round_too_large"] == 1


def test_withdrawn_credit_is_not_used() -> None:
    async def script(scene: Scene) -> None:
        await scene.declare()
        worker = await scene.consume(0, 5)
        await worker.do("withdraw")
        await scene.publish(5)
        await worker.expect(0)
        await worker.do("grant", 2)
        await worker.expect(2)

    play(script, brokers=1)


def test_a_deleted_queue_cancels_its_consumers_and_drops_their_settlements() -> None:
    async def script(scene: Scene) -> None:
        await scene.declare()
        await scene.publish(1)
        worker = await scene.consume(scene.others[0], 1, is_exclusive=True)
        await worker.expect(1)
        with pytest.raises(QueueInExclusiveUse):
            await scene.consume(scene.others[1])
        await scene.on(0, lambda: scene.catalog(0).delete_queue(scene.queue, None))
        assert isinstance(worker.error, QueueNotFound)
        await worker.settle(worker.deliveries)
        await worker.close()
        with pytest.raises(QueueNotFound):
            await scene.count(0)
        await scene.world.sleep_ms(100)
        assert not any(scene.consuming(one)._attachments or scene.consuming(one).leader._queues for one in range(3))

    play(script)


def test_counting_an_empty_queue_loads_no_state() -> None:
    async def script(scene: Scene) -> None:
        await scene.declare()
        assert await scene.count(0) == (0, 0, 0)
        await scene.world.sleep_ms(10)
        assert scene.core is None
        assert not scene.consuming(0).leader._queues

    play(script, brokers=1)


def test_a_native_worker_shares_the_queue() -> None:
    async def script(scene: Scene) -> None:
        await scene.declare()
        await scene.publish(3)
        worker = await scene.consume(0, 2)
        await worker.expect(2)
        async with scene.client.queue(scene.queue.topic, group=scene.queue.topic) as queue:
            job = await anext(aiter(queue))
            assert job.offset == 2
            assert await scene.count(0) == (0, 3, 2)
            await job.ack()

    play(script, brokers=1)


@pytest.mark.long
def test_large_messages_wait_for_a_congested_link_without_delaying_others() -> None:
    async def script(scene: Scene) -> None:
        await scene.declare()
        leader, (slow_id, _) = scene.leader, scene.others
        slow = await scene.consume(slow_id)
        await scene.publish([bytes([number]) * (MIB // 2) for number in range(80)])
        names = scene.world.nodes[leader].name, scene.world.nodes[slow_id].name
        scene.world.cut(*names)
        await slow.do("grant", 1_000)
        await scene.world.sleep_ms(200)
        assert scene.core.ready_count > 0
        fast = await scene.consume(leader, 1)
        await fast.expect(1)
        scene.world.heal(*names)
        assert all(one.message.value == bytes([one.offset]) * (MIB // 2) for one in await slow.expect(79))

    play(script)


def test_an_auto_delete_queue_is_gone_when_its_last_consumer_has_left() -> None:
    async def script(scene: Scene) -> None:
        await scene.declare(is_auto_delete=True)
        await (await scene.fetcher(0)).close()
        first, second = [await scene.consume(node_id) for node_id in scene.others]
        await first.close()
        assert scene.exists(first.node_id)
        await second.do("cancel")
        assert not scene.exists(second.node_id)
        assert second.error is None

    play(script)


def test_a_queue_expires_only_while_it_is_unused() -> None:
    async def script(scene: Scene) -> None:
        await scene.declare(x_expires=1_000)
        worker, fetcher = await scene.consume(0), await scene.fetcher(0)
        await scene.world.sleep_ms(2_900)
        await worker.close()
        await scene.world.sleep_ms(700)
        await fetcher.do("get")
        await scene.world.sleep_ms(700)
        await scene.count(0, is_use=True)
        await scene.world.sleep_ms(700)
        await scene.count(0)
        await scene.world.sleep_ms(600)
        assert not scene.exists(0)

    play(script, brokers=1)
