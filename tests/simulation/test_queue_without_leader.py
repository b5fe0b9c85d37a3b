"""Workers of a queue whose only partition has no leader for a while."""

import asyncio
from dataclasses import replace

import pytest

from logcluster_sim.scenarios import actors
from logcluster_sim.scenarios.queues import QueueWorker
from logcluster_sim.scenarios.stage import OffScript, Stage, StageOptions


def play(script, seed=1):
    stage = Stage(seed, StageOptions(brokers=3))

    async def main():
        await stage.begin()
        leader = stage.others(stage.controller())[0]
        await stage.create_topic("jobs", [leader])
        await stage.acked(await stage.send(await stage.writer(), "jobs", 2))
        await script(stage, leader)

    try:
        stage.world.run(main)
    finally:
        stage.close()
    assert stage.findings == []


async def _restart(stage, leader):
    stage.crash(leader)
    await stage.wait_until(lambda: stage.leader_of("jobs") is None, "the partition has no leader")
    await stage.sleep(2_000)
    stage.start(leader)


async def _cut_off_from_the_controllers(stage, leader):
    for other in stage.others(leader):
        stage.cut(leader, other)
        stage.cut(other, leader)
    await stage.wait_until(lambda: stage.leader_of("jobs") is None, "the partition has no leader")
    stage.heal()


@pytest.mark.parametrize("seed", [1, 2])
@pytest.mark.parametrize("interrupt", [_restart, _cut_off_from_the_controllers])
def test_a_running_job_goes_to_no_other_worker(interrupt, seed):
    async def script(stage, leader):
        busy, idle = QueueWorker(stage, "busy", "jobs"), QueueWorker(stage, "idle", "jobs")
        await busy.open()
        job = await busy.take()
        # With its prefetch full, it cannot be the one that receives the job again.
        await stage.wait_until(lambda: busy.has_next, "the worker has prefetched a record")
        await idle.open()

        await interrupt(stage, leader)
        await stage.wait_until(lambda: stage.leader_of("jobs") == leader, "the broker leads again")

        with pytest.raises(OffScript, match="received no record"):
            await idle.take()
        assert await busy.settle(job, "accept")

    play(script, seed)


def test_a_worker_that_starts_without_a_leader_finds_it_soon(monkeypatch):
    # The simulator's frequent periodic refresh would find the leader too.
    monkeypatch.setattr(actors, "CLIENT_OPTIONS", replace(actors.CLIENT_OPTIONS, metadata_age_ms_max=600_000))

    async def script(stage, leader):
        stage.crash(leader)
        await stage.wait_until(lambda: stage.leader_of("jobs") is None, "the partition has no leader")
        await stage.sleep(1_000)
        worker = QueueWorker(stage, "worker", "jobs")
        opening = asyncio.ensure_future(worker.open())
        await stage.sleep(3_000)
        assert not opening.done()
        stage.start(leader)
        await stage.wait_until(lambda: stage.leader_of("jobs") == leader, "the broker leads again")
        await stage.sleep(2_000)
        assert opening.done()
        await opening
        assert (await worker.take()).offset == 0

    play(script)
