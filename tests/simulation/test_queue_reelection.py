"""A worker keeps its running jobs when the same broker becomes the leader again."""

import pytest

from logcluster.sim.scenarios.queues import QueueWorker
from logcluster.sim.scenarios.stage import OffScript, Stage, StageOptions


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
    stage = Stage(seed, StageOptions(brokers=3))

    async def main():
        await stage.begin()
        leader = stage.others(stage.controller())[0]
        await stage.create_topic("jobs", [leader])
        writer = await stage.writer()
        await stage.acked(await stage.send(writer, "jobs", 2))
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

    try:
        stage.world.run(main)
    finally:
        stage.close()
    assert stage.findings == []
