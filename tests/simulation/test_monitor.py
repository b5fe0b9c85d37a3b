"""The monitor behind `top` and the console, against a simulated cluster."""

from __future__ import annotations

from collections import Counter
from unittest.mock import AsyncMock

import pytest
from judged_broker import JudgedBroker
from support.sim.secured_cluster import ROOT, allow

from logcluster.apps.overview import monitor as monitors, sampling
from logcluster.apps.overview.cluster_checks import Status
from logcluster.apps.overview.health import problems_of, worst
from logcluster.apps.overview.monitor import Monitor, interval_ms
from logcluster.apps.overview.node_pages import PageDenied
from logcluster.apps.overview.snapshot import Rights
from logcluster.broker.requests.access import Access
from logcluster.client.admin.cluster import Admin
from logcluster.client.admin.groups import GroupAdmin
from logcluster.client.admin.queues import QueueAdmin
from logcluster.client.dead_letters import DeadLetters
from logcluster.model.errors import AuthenticationFailed, LogClusterError
from logcluster.model.rights import AclOperation, ResourceType
from logcluster.runtime.scope import TaskScope
from logcluster_sim.world import World, WorldOptions


class NoPages:
    """Simulated nodes have no HTTP port."""

    def __init__(self):
        self.error = OSError("connection refused")
        self.fetch_count = 0

    async def fetch(self, host, port, path):
        self.fetch_count += 1
        raise self.error


class Scene:
    def __init__(self, world, client, scope):
        self.world, self.client, self.scope = world, client, scope
        self.pages = NoPages()
        self.monitor = Monitor(client, world.driver.clock, pages=self.pages)

    def start(self):
        self.scope.spawn(self.monitor.run(), name="monitor")

    async def watch(self, seconds):
        """Read as an open page does, and return the last observation."""
        for _ in range(seconds):
            await self.monitor.latest()
            await self.world.sleep_ms(1_000)
        return await self.monitor.latest()

    async def write(self, topic, count):
        async with self.client.producer(compression="none") as producer:
            for _ in range(count):
                await producer.send(topic, b"v" * 100)

    def write_ten_a_second(self, topic):
        async def write():
            async with self.client.producer(compression="none") as producer:
                while True:
                    await producer.send(topic, b"v" * 100)
                    await self.world.sleep_ms(100)

        self.scope.spawn(write(), name="writer")

    async def reject(self, count):
        await self.write("orders", count)
        async with self.client.queue("orders", group="workers") as queue:
            async for job in queue:
                await job.reject(reason="bad")
                if not (count := count - 1):
                    return


def play(script, *, brokers=1):
    world = World(1, WorldOptions(brokers=brokers))

    async def main():
        await world.start()
        async with world.connect(world.driver) as client, TaskScope("test") as scope:
            await client.admin.create_topic("orders", partitions=1, replication_factor=brokers)
            await script(Scene(world, client, scope))

    world.run(main)


@pytest.fixture
def calls(monkeypatch):
    """The number of calls of the client's costly methods."""
    counts = Counter()

    def count(owner, name):
        original = getattr(owner, name)

        async def counted(*args, **kwargs):
            counts[name] += 1
            return await original(*args, **kwargs)

        monkeypatch.setattr(owner, name, counted)

    for owner, name in ((Admin, "list_topics"), (Admin, "describe_quorum"), (GroupAdmin, "lag")):
        count(owner, name)
    count(DeadLetters, "groups")
    count(QueueAdmin, "_list")
    return counts


def test_rates_sizes_queues_and_dead_letters_are_observed():
    async def script(scene):
        await scene.reject(3)
        await scene.client.admin.groups.alter_offsets("billing", {("orders", 0): 1})
        scene.write_ten_a_second("orders")
        scene.start()
        seen = await scene.watch(12)

        orders = next(row for row in seen.view.topics if row.topic == "orders")
        assert orders.records_per_second == pytest.approx(10, abs=1)
        assert orders.bytes_per_second > 1_000
        assert orders.size_bytes > 100 * orders.records > 10_000
        (queue,) = seen.view.queues
        assert (queue.group, queue.state, queue.dead_letters, queue.workers) == ("workers", "no-workers", 3, 0)
        assert queue.depth > 100
        assert queue.oldest_seconds > 10
        assert (seen.view.groups[0].group, seen.view.groups[0].trend.direction) == ("billing", "stalled")
        bad = {check.name for check in seen.checks if check.status is not Status.OK}
        assert bad == {"dead-letters", "queues-without-workers"}
        assert problems_of(seen.view) == [], "an application's backlog is not a fault of the cluster"
        points = scene.monitor.history.series("cluster", "", "records_in")
        assert [value for _, value in points] == pytest.approx([10, 10, 10], abs=2)

    play(script)


def test_a_change_is_visible_right_after_invalidate():
    async def script(scene):
        await scene.reject(2)
        scene.start()
        assert (await scene.watch(2)).view.totals.dead_letters == 2
        await scene.client.admin.create_topic("new")
        await scene.client.dead_letters.purge("workers")
        await scene.client.admin.alter_group_config("workers", {"queue.paused": "true"})
        await scene.write("orders", 1)
        scene.monitor.invalidate()
        seen = await scene.monitor.latest()
        assert "new" in seen.snapshot.topics
        assert seen.view.totals.dead_letters == 0
        assert seen.view.queues[0].is_paused

    play(script)


def test_a_hung_broker_delays_nobody_and_is_reported():
    async def script(scene):
        scene.start()
        seen = await scene.watch(2)
        victim = (seen.view.controller_id + 1) % 3
        scene.world.nodes[victim].pause()
        for _ in range(8):
            started_ms = scene.world.now_ms
            scene.monitor.invalidate()
            await scene.monitor.latest()
            assert scene.world.now_ms - started_ms <= monitors.FRESH_WAIT_MS_MAX + 10
            await scene.world.sleep_ms(900)
        seen = await scene.watch(10)
        assert f"broker {victim} is fenced and is not responding" in problems_of(seen.view)
        scene.world.nodes[victim].resume()
        assert worst((await scene.watch(20)).checks) is Status.OK

    play(script, brokers=3)


def test_an_outage_makes_the_observation_stale_and_leaves_a_gap():
    async def script(scene):
        scene.start()
        good = await scene.watch(7)
        scene.world.nodes[0].pause()
        stale = await scene.watch(10)
        assert (stale.time_ms, [check.name for check in stale.checks]) == (good.time_ms, ["cluster-reachable"])
        assert isinstance(stale.error, LogClusterError)
        scene.world.nodes[0].resume()
        assert (await scene.watch(20)).error is None
        values = [value for _, value in scene.monitor.history.series("topic", "orders", "records_in")]
        assert (values[0], None in values, values[-1]) == (0, True, 0)

    play(script)


def test_latest_raises_while_there_has_never_been_a_sample():
    async def script(scene):
        scene.world.nodes[0].pause()
        scene.start()
        with pytest.raises(LogClusterError):
            await scene.monitor.latest()
        started_ms = scene.world.now_ms
        with pytest.raises(LogClusterError):
            await scene.monitor.latest()
        assert scene.world.now_ms == started_ms

    play(script)


def test_a_user_who_is_no_longer_accepted_sees_nothing_and_rarely_retries(monkeypatch):
    attempts = []

    async def refuse(_admin):
        attempts.append(1)
        raise AuthenticationFailed("wrong password")

    async def script(scene):
        scene.start()
        await scene.watch(2)
        monkeypatch.setattr(Admin, "describe_cluster", refuse)
        await scene.world.sleep_ms(5_000)
        attempts.clear()
        await scene.world.sleep_ms(40_000)
        with pytest.raises(AuthenticationFailed):
            await scene.monitor.latest()
        assert not attempts

    play(script)


def test_an_unchanged_cluster_is_not_listed_or_counted_again_and_an_unwatched_one_rarely_sampled(calls):
    async def script(scene):
        await scene.reject(1)
        scene.start()
        await scene.watch(12)
        calls.clear()
        fetch_count = scene.pages.fetch_count
        await scene.watch(30)
        assert calls == {"describe_quorum": 6, "_list": 2}
        assert scene.pages.fetch_count - fetch_count == 2
        await scene.world.sleep_ms(monitors.WATCHED_MS + 5_000)
        calls.clear()
        await scene.world.sleep_ms(60_000)
        assert calls["describe_quorum"] == 2
        await scene.reject(1)
        assert (await scene.watch(12)).view.totals.dead_letters == 2

    play(script)


def test_every_one_of_many_groups_becomes_known_and_is_asked_again_in_turn(calls):
    async def script(scene):
        for number in range(130):
            await scene.client.admin.groups.alter_offsets(f"g{number}", {("orders", 0): 0})
        scene.start()
        assert {row.total.records for row in (await scene.watch(3)).view.groups} == {0}
        await scene.write("orders", 1)
        calls.clear()
        await scene.watch(5)
        assert calls["lag"] == 5
        assert sum(row.total.records for row in (await scene.watch(25)).view.groups) > 5

    play(script)


def test_a_user_with_few_rights_gets_rates_and_no_rpc_is_denied(monkeypatch):
    denials = []
    refuse = Access._refuse
    monkeypatch.setattr(Access, "_refuse", lambda *args: denials.append(args[2:]) or refuse(*args))

    async def script(scene):
        await scene.client.admin.create_topic("secret")
        await scene.reject(1)
        rules = [allow(AclOperation.WRITE, "orders"), allow(AclOperation.READ, "workers", ResourceType.GROUP)]
        JudgedBroker(scene.world.nodes[0].node).publish([ROOT, *rules])
        await scene.world.sleep_ms(1_000)
        scene.pages.error = PageDenied("403")
        scene.write_ten_a_second("orders")
        scene.start()
        await scene.watch(10)
        scene.monitor.invalidate()
        seen = await scene.watch(50)

        assert seen.snapshot.rights == (False, False, False)
        assert [row.topic for row in seen.view.topics] == ["orders"]
        assert seen.view.totals.records_per_second == pytest.approx(10, abs=1)
        assert seen.view.brokers[0].reachable
        assert (seen.view.dead_letters, seen.view.queues[0].dead_letters) == (None, None), "hidden is not zero"
        assert "read permission on dlq.workers" in seen.view.dead_letters_error
        assert (len(denials), scene.pages.fetch_count) == (0, 1), denials

    play(script)


def test_moves_of_hidden_topics_are_listed_after_a_change_and_not_in_every_sample(monkeypatch):
    listings = []
    list_moves = Admin.list_moves
    monkeypatch.setattr(Admin, "list_moves", lambda *args: listings.append(args) or list_moves(*args))
    monkeypatch.setattr(sampling, "ask_rights", AsyncMock(return_value=Rights(sees_all=False)))
    monkeypatch.setattr(Admin, "list_topics", AsyncMock(return_value={}))

    async def script(scene):
        admin = scene.client.admin
        (source,) = (await admin.create_topic("big", partitions=1, replication_factor=1)).partitions[0].replicas
        await scene.write("big", 500)
        scene.start()
        assert (await scene.watch(15)).snapshot.moves == ()
        listings.clear()
        await scene.watch(15)
        assert not listings
        await admin.move_partitions({("big", 0): [(source + 1) % 3]}, throttle_bytes_per_second=1_024)
        assert [move.topic for move in (await scene.watch(7)).snapshot.moves] == ["big"]

    play(script, brokers=3)


def test_the_interval_grows_with_the_cost_of_a_sample():
    assert interval_ms(is_watched=True, replica_count=300, work_ms=5) == 5_000
    assert interval_ms(is_watched=True, replica_count=30_000, work_ms=5) == 15_000
    assert interval_ms(is_watched=True, replica_count=300, work_ms=1_000) == 20_000
    assert interval_ms(is_watched=False, replica_count=300, work_ms=100_000) == 60_000


def test_one_long_count_of_dead_letters_does_not_delay_the_next(monkeypatch):
    async def script(scene):
        original, delays_ms = DeadLetters.groups, [20_000]

        async def slow_at_first(*args, **kwargs):
            await scene.world.sleep_ms(delays_ms.pop() if delays_ms else 0)
            return await original(*args, **kwargs)

        monkeypatch.setattr(DeadLetters, "groups", slow_at_first)
        await scene.reject(3)
        scene.start()
        assert (await scene.watch(30)).view.totals.dead_letters == 3
        await scene.client.dead_letters.purge("workers")
        assert (await scene.watch(25)).view.totals.dead_letters == 0

    play(script)


def test_a_bug_in_one_sample_marks_the_observation_as_stale_and_sampling_goes_on(monkeypatch):
    async def script(scene):
        scene.start()
        await scene.watch(2)
        with monkeypatch.context() as patch:
            patch.setattr(monitors, "compare_in_steps", None)
            patch.setattr(monitors.TaskScope, "_finished", lambda scope, task: scope._tasks.pop(task))  # no log
            assert (await scene.watch(5)).error is not None
        assert (await scene.watch(5)).error is None

    play(script)
