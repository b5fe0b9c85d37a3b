"""One user cannot take all the pending requests of a coordinator's partition."""

import asyncio
from contextlib import suppress

import pytest
from support.sim.teams import ANN, with_teams

from logcluster.broker.coordinators import shard_leader
from logcluster.broker.coordinators.shares import RequestShares, charge_to, current_user
from logcluster.model.errors import LogClusterError
from logcluster.runtime.scope import TaskScope

LEADERS = []


@pytest.fixture(autouse=True)
def _short_queue(monkeypatch):
    submit = shard_leader.ShardLeader.submit

    def spy(leader, request):
        LEADERS.append(leader)
        submit(leader, request)

    monkeypatch.setattr(shard_leader, "COORDINATOR_QUEUE_LENGTH_MAX", 16)
    monkeypatch.setattr(shard_leader.ShardLeader, "submit", spy)
    yield
    LEADERS.clear()


@with_teams()
async def test_a_user_leaves_room_for_others_even_if_it_cancels_its_requests(teams):
    async def describe(client, group):
        with suppress(LogClusterError):
            await client.admin.groups.describe(group)

    await describe(teams.root, "first")
    leader = LEADERS[-1]
    for _ in range(2):
        leader.pause()
        for user, count in (("ann", 20), ("ann", 20), ("bob", 2)):
            async with TaskScope("requests") as scope:
                for _ in range(count):
                    scope.spawn(describe(getattr(teams, user), user), name=user)
                await asyncio.sleep(0.1)
        assert [request.key for request in leader._ready] == ["ann"] * 12 + ["bob"] * 2
        leader.resume()
        await asyncio.sleep(0.1)
    assert teams.nodes[0].node.context.pools.refusals["coordinator_pending_requests"]


async def test_background_work_that_a_request_starts_is_not_charged_to_its_user():
    async def background():
        return current_user()

    charge_to(ANN)
    assert (current_user(), await asyncio.create_task(background())) == ("ann", "")


@pytest.mark.parametrize(("error", "is_free"), [(TimeoutError(), False), (LogClusterError("refused"), True)])
async def test_a_request_that_times_out_in_the_queue_keeps_its_place(error, is_free):
    charge_to(ANN)
    shares, future = RequestShares(), asyncio.get_running_loop().create_future()
    assert shares.take(future, used=2, total=4)
    future.set_exception(error)
    await asyncio.sleep(0)
    assert shares.take(None, used=3, total=4) == is_free
