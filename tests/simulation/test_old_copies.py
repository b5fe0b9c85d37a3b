"""One of three nodes returns with an old copy of its data, in any role and order, and no record is lost."""

from __future__ import annotations

import random
from dataclasses import replace
from functools import partial

import pytest

from logcluster_sim.run import RunOptions, run_seed
from logcluster_sim.scenarios import SCENARIOS
from logcluster_sim.scenarios.stage import Stage, StageOptions

pytestmark = pytest.mark.medium


def findings(script, seed: int = 1, **settings: int) -> list[str]:
    options = StageOptions(settings={name.replace("__", "."): value for name, value in settings.items()})
    scenario = replace(SCENARIOS["old-copy-returns-first"], play=script, options=options)
    return [str(finding) for finding in scenario.run(ablated=False, seed=seed)]


async def all_in_sync(stage: Stage) -> None:
    await stage.wait_until(lambda: stage.in_sync("orders") == (0, 1, 2), "all replicas are in sync")


def only_the_partition(stage: Stage, node: int, copy):
    """A copy of the disk as it is, except for the partition's folder."""
    mixed = stage.machine(node).copy_disk()
    (name,) = [name for name in mixed.disk.list("/data") if name.startswith("orders-0")]
    for file in mixed.disk.list(f"/data/{name}"):
        mixed.disk.remove(f"/data/{name}/{file}")
    for file in copy.disk.list(f"/data/{name}"):
        mixed.disk.open(f"/data/{name}/{file}", create=True).write_at(0, copy.disk.content(f"/data/{name}/{file}"))
    mixed.disk.sync_dir(f"/data/{name}")
    return mixed._replace(disk=mixed.disk.snapshot())


async def outage(stage: Stage, *, copied: str, seed: int) -> None:
    rng = random.Random(seed)
    await stage.create_topic("orders", rng.sample(range(3), 3))
    writer, old = await stage.writer(), rng.randrange(3)
    await stage.send(writer, "orders", 3)
    if copied == "stopped":
        await stage.machine(old).stop()
    copy = stage.machine(old).copy_disk()
    await stage.running(old)
    await all_in_sync(stage)
    await stage.send(writer, "orders", 3)
    await stage.sleep(rng.choice((0, 6_000)))  # with or without a checkpoint
    down = rng.sample(range(3), 3) if rng.random() < 0.8 else [old]
    for node in down:
        stage.power_off(node)
        await stage.sleep(rng.choice((0, 500)))
    stage.machine(old).restore_disk(only_the_partition(stage, old, copy) if copied == "folder" else copy)
    for node in rng.sample(down, len(down)):
        stage.start(node)
        await stage.sleep(rng.choice((0, 100, 8_000)))


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("copied", ["running", "stopped", "folder"])
def test_no_record_is_lost_in_any_order_of_return(copied: str, seed: int) -> None:
    assert findings(partial(outage, copied=copied, seed=seed), seed) == []


def test_a_clean_restart_does_not_wait_for_the_other_replica() -> None:
    async def script(stage: Stage) -> None:
        first, second = stage.others(stage.controller())
        await stage.create_topic("orders", [first, second])
        await stage.machine(first).stop()
        await stage.machine(second).stop()
        await stage.running(first)
        await stage.wait_until(lambda: stage.leader_of("orders") == first, "it leads", timeout_ms=100)

    assert findings(script) == []


def test_a_power_loss_of_all_nodes_is_followed_by_no_wait() -> None:
    async def script(stage: Stage) -> None:
        await stage.create_placed_topic("orders", 110, 3)
        stage.power_off(0, 1, 2)
        await stage.running(0, 1, 2)
        partitions = lambda: stage.image.topic_by_name("orders").partitions.values()  # noqa: E731
        await stage.wait_until(lambda: all(one.leader_id is not None for one in partitions()), "led", timeout_ms=500)

    assert findings(script) == []


def test_a_fork_is_kept_until_an_operator_decides() -> None:
    async def script(stage: Stage) -> None:
        old, intact = stage.others(stage.controller())
        await stage.create_topic("orders", [old, intact], min_insync_replicas=1)
        stage.excuse_leaders("orders")
        writer = await stage.writer(idempotent=False)
        copy = stage.machine(old).copy_disk()
        await stage.send(writer, "orders", 3)
        await stage.sleep(400)
        stage.crash(intact)
        await stage.wait_until(lambda: stage.in_sync("orders") == (old,), "one replica is in sync")
        stage.crash(old)
        stage.machine(old).restore_disk(copy)
        await stage.running(old)
        await stage.send(writer, "orders")
        await stage.running(intact)
        await stage.sleep(3_000)
        reporter = stage.machine(intact).node.replicas.reporter
        assert (stage.leader_of("orders"), stage.log_end(intact, "orders"), reporter.refusing_count()) == (old, 3, 1)
        await stage.ask(lambda client: client.admin.elect_leaders([("orders", 0)], unclean=True))
        await stage.wait_until(lambda: len(stage.in_sync("orders")) == 2, "the replica has given up its records")
        assert (stage.log_end(intact, "orders"), reporter.refusing_count()) == (1, 0)

    found = findings(script, data__checkpoint_interval_ms=100)
    assert any("lost-write" in finding for finding in found)
    assert not any("off-script" in finding or "no-convergence" in finding for finding in found)


@pytest.mark.timeout(300)
def test_a_seed_with_old_copies_passes() -> None:
    result = run_seed(RunOptions(seed=6, old_copies=True))
    assert [str(finding) for finding in result.findings] == []
    assert any(entry.kind == "old_copy" for entry in result.timeline)
