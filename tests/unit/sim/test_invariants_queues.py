"""Queues: a leader that hands out what is finished, takes it back, or gives two records of one key, is found."""

from __future__ import annotations

from typing import Any

from invariants_support import Scene, found

from logcluster.client.client import Client
from logcluster.node.components.queues import Queues


async def work(scene: Scene) -> Any:
    """Accept some records, hold another one for as long as the world stands; returns the queue at its leader."""
    is_holding = False

    async def use(client: Client) -> None:
        nonlocal is_holding
        async with client.queue("orders", group="workers", ordered="key", prefetch=1) as queue:
            for _ in range(4):
                await (await queue.read(1))[0].ack()
            await queue.read(1)
            is_holding = True
            await scene.client_process.clock.sleep_ms(600_000)

    async def live() -> None:
        async with scene.world.connect(scene.client_process) as client:
            await use(client)

    scene.client_process.spawn(live(), name="worker")
    await scene.world.wait(lambda: is_holding, timeout_ms=20_000, what="a worker that has a record")
    await scene.world.sleep_ms(500)
    scene.invariants.at_checkpoint()
    assert scene.invariants.findings == []
    queues = scene.node(scene.leader).components.require(Queues)
    group = queues.host.awake("workers")
    assert group is not None
    return next(iter(group.queues.values())).core


def test_a_queue_at_work_is_nothing_to_complain_of() -> None:
    async def act(scene: Scene) -> None:
        core = await work(scene)
        assert core._backlog.window.start_offset == 4 and 4 in core._locks.held

    assert found(act) == []


def test_a_finished_record_is_handed_out() -> None:
    async def act(scene: Scene) -> None:
        locks = (await work(scene))._locks
        locks.held[0] = locks.held[4]
        locks._lock_count += 1
        scene.look(scene.leader)

    assert found(act) == ["queue-went-back"]


def test_two_records_of_one_key_are_handed_out() -> None:
    async def act(scene: Scene) -> None:
        core = await work(scene)
        core._backlog.order._keys.update({4: 7, 5: 7})
        core._locks.held[5] = core._locks.held[4]
        core._locks._lock_count += 1
        scene.look(scene.leader)

    assert found(act) == ["queue-key-order"]


def test_what_was_finished_is_written_as_unfinished() -> None:
    async def act(scene: Scene) -> None:
        core = await work(scene)
        core._backlog.window.start_offset = 2
        core._change += 1
        scene.look(scene.leader)
        core.written_change = core._change
        scene.look(scene.leader)

    assert "queue-went-back" in found(act)


def test_a_queue_that_miscounts_is_found() -> None:
    async def act(scene: Scene) -> None:
        (await work(scene))._backlog.window.open_count += 1
        scene.invariants.at_checkpoint()

    assert found(act) == ["core-check"]
