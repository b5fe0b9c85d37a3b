"""Hosting of state that changes before its commit."""

import asyncio

import pytest
from support.broker.coordinator_bench import Bench, Note, batches, in_virtual_time

from logcluster.broker.coordinators.journaled import LOAD_WAIT_MS, Committer, JournaledHost
from logcluster.model.errors import (
    CoordinatorLoadInProgress,
    CoordinatorNotAvailable,
    NotCoordinator,
    NotEnoughReplicas,
)

RECORDS = (Note("a", "x", "1"),)


class Host(JournaledHost):
    """Its state is the leader epoch in which loading began."""

    def __init__(self, bench, *, load_ms):
        super().__init__(bench.scope)
        self.bench, self.load_ms, self.epoch = bench, load_ms, None
        bench.environment.listeners.add(self)

    async def _lead(self, name):
        epoch = self.bench.shard.epoch
        await self.bench.pass_time(self.load_ms)
        self.epoch = epoch
        self._changed.notify()

    def _unload(self, name):
        self.epoch = None

    async def request(self):
        return await self._loaded(self.bench.partition.topic_partition, lambda: self.epoch)


@in_virtual_time
async def test_a_request_waits_briefly_for_the_load_and_is_refused_after_the_leadership():
    async with Bench() as bench:
        host = Host(bench, load_ms=LOAD_WAIT_MS + 500)
        await bench.serve(1)
        with pytest.raises(CoordinatorLoadInProgress):
            await host.request()
        assert await host.request() == 1
        bench.follow(2)
        with pytest.raises(NotCoordinator):
            await host.request()


@in_virtual_time
async def test_the_load_of_an_earlier_leadership_is_never_served():
    async with Bench() as bench:
        host = Host(bench, load_ms=500)
        await bench.serve(1)
        await bench.serve(2)
        assert await host.request() == 2


@in_virtual_time
async def test_a_stopped_host_ends_waiting_requests_and_loads_nothing():
    async with Bench() as bench:
        host = Host(bench, load_ms=500)
        await bench.serve(1)
        asyncio.get_running_loop().call_soon(host.stop)
        with pytest.raises(NotCoordinator):
            await asyncio.wait_for(host.request(), 0.01)
        await bench.serve(2)
        await bench.pass_time(1_000)
        assert host.epoch is None


@in_virtual_time
async def test_a_batch_is_retried_until_it_is_committed_and_its_delay_is_reported_once():
    async with Bench() as bench:
        await bench.serve(1)
        bench.lead(1, in_sync=1)
        delays = []
        committer = Committer(bench.shard, "a", bench.clock, on_delay=delays.append)
        task = bench.scope.spawn(committer.commit(RECORDS), name="commit")
        await bench.pass_time(1_000)
        assert isinstance(committer.problem, NotEnoughReplicas)
        bench.lead(1)
        await bench.pass_time(1_000)
        assert not task.done()
        bench.commit()
        await task
        assert (batches(bench.partition), len(delays), committer.problem) == ([[(b"a/x", b"1")]], 1, None)


@pytest.mark.parametrize("obstacle", ["later leadership", "failed check"])
@in_virtual_time
async def test_nothing_is_appended_after(obstacle):
    def check():
        if obstacle == "failed check":
            raise CoordinatorNotAvailable

    async with Bench() as bench:
        await bench.serve(1)
        committer = Committer(bench.shard, "a", bench.clock, on_delay=lambda _: None, check=check)
        if obstacle == "later leadership":
            await bench.serve(2)
        task = bench.scope.spawn(committer.commit(RECORDS), name="commit")
        await bench.pass_time(1_000)
        assert not task.done()
        assert not batches(bench.partition)
