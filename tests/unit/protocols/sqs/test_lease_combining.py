"""Combining the calls of one event loop turn."""

import asyncio

import pytest

from logcluster.broker.leases.combining import CALLS_MAX, Combiner
from logcluster.model.errors import Disconnected
from logcluster.runtime.scope import TaskScope


class Doubler:
    def __init__(self):
        self.batches, self.unclaimed = [], []
        self.may_respond = asyncio.Event()
        self.scope = TaskScope("test")
        self.combiner = Combiner(self.send, scope=self.scope, on_unclaimed=lambda _, one: self.unclaimed.append(one))

    async def send(self, key, items):
        self.batches.append((key, list(items)))
        await self.may_respond.wait()
        return [2 * item for item in items]

    def start(self, *items, key="k"):
        return [asyncio.ensure_future(self.combiner.call(key, item)) for item in items]


async def turns(count):
    for _ in range(count):
        await asyncio.sleep(0)


async def test_a_batch_has_one_key_one_turn_and_a_limited_size():
    doubler = Doubler()
    calls = doubler.start(*range(CALLS_MAX + 1)) + doubler.start(7, key="other")
    await turns(2)
    calls += doubler.start(8)
    await turns(2)
    assert doubler.batches == [("k", list(range(CALLS_MAX))), ("k", [CALLS_MAX]), ("other", [7]), ("k", [8])]
    doubler.may_respond.set()
    assert await asyncio.gather(*calls) == [2 * item for item in (*range(CALLS_MAX + 1), 7, 8)]


async def test_an_unexpected_error_reaches_the_callers_and_not_the_scope():
    doubler = Doubler()
    doubler.may_respond.set()
    errors = await asyncio.gather(*doubler.start(1, None), return_exceptions=True)
    assert [type(error) for error in errors] == [TypeError, TypeError]
    assert doubler.scope.failure is None


@pytest.mark.parametrize("turn_count", [1, 2])
async def test_a_request_ends_only_when_all_its_callers_are_cancelled(turn_count):
    doubler = Doubler()
    gone, kept = doubler.start(1, 2)
    abandoned = doubler.start(3, 4, key="other")
    await turns(turn_count)
    for call in (gone, *abandoned):
        call.cancel()
    await turns(4)
    assert doubler.scope.task_count == 1
    doubler.may_respond.set()
    assert (await kept, doubler.unclaimed) == (4, [2])
    assert await doubler.combiner.call("other", 5) == 10


@pytest.mark.parametrize("turn_count", [1, 2])
async def test_callers_are_told_when_the_scope_closes(turn_count):
    doubler = Doubler()
    (call,) = doubler.start(1)
    await turns(turn_count)
    await doubler.scope.close()
    for late in (call, doubler.combiner.call("k", 2)):
        with pytest.raises(Disconnected):
            await asyncio.wait_for(late, 30)
