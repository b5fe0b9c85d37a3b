"""Generators that yield a cost, run at once or one step per turn of the event loop."""

import asyncio

from logcluster.model.steps import collect, group_steps, run_all, run_one
from logcluster.runtime.loop_budget import TURN_COST_MAX, LoopBudget
from logcluster.runtime.step_runner import run_in_turns


def work(done, *costs):
    for cost in costs:
        done.append(cost)
        yield cost
    return "result"


def test_work_can_be_started_and_finished_later():
    assert run_one(work([])) == "result"
    done = []
    steps = work(done, 1, 2, 3)
    assert (run_one(steps), done) == (None, [1])
    assert (run_all(steps), done) == ("result", [1, 2, 3])


def test_a_list_is_collected_in_steps():
    assert list(collect(range(7), items_per_step=3)) == [3, 3]
    assert run_all(collect(range(7), items_per_step=3)) == list(range(7))


def test_grouped_steps_end_at_their_own_limit_and_cost_nothing():
    done = []
    assert [(cost, len(done)) for cost in group_steps(work(done, 4, 6, 25, 9, 1, 3), work_max=10)] == [
        (0, 2),
        (0, 3),
        (0, 5),
    ]
    assert run_all(group_steps(work([], 4, 6, 3), work_max=10)) == "result"


async def test_the_runner_charges_each_step_and_lets_other_tasks_run():
    budget, done = LoopBudget(), []
    task = asyncio.ensure_future(run_in_turns(work(done, TURN_COST_MAX, 1, 2), budget))
    await asyncio.sleep(0)
    assert done == [TURN_COST_MAX]
    assert budget.is_full
    seen = set()
    while not task.done():
        seen.add(len(done))
        await asyncio.sleep(0)
    assert seen == {1, 2, 3}
    assert task.result() == "result"
