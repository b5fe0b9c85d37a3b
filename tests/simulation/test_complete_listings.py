"""Lists of groups, queues and transactions are complete, or fail, while coordinators change."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from types import SimpleNamespace

import pytest
from support.sim.cloud_queues import CALLER

from logcluster.apps.overview.sampling import Sampler
from logcluster.apps.overview.view import compare_snapshots
from logcluster.broker.coordinators.runtime import CoordinatorRuntime
from logcluster.broker.queues.partition_driver import QueuePartitionDriver
from logcluster.broker.requests.access import Access
from logcluster.broker.requests.fetch import FetchPartition
from logcluster.broker.requests.queues import QueueRequests
from logcluster.cli.admin.queue_text import total_line
from logcluster.client.admin.topic_readers import queued_topics
from logcluster.client.context import ClientOptions
from logcluster.model.errors import CoordinatorNotAvailable, QueueNotFound, RequestTimedOut
from logcluster.model.ids import TopicPartition
from logcluster.node.components.queues import Queues
from logcluster.protocols.kafka.share.group_requests import ShareGroupAdmin
from logcluster.protocols.kafka.share.offset_requests import ShareOffsetAdmin
from logcluster_sim.world import World, WorldOptions

NAMES = [f"name-{number}" for number in range(8)]
SECTIONS = ("groups", "queues", "transactions")
KINDS = (*SECTIONS, "prepared")
NO_MEMBERS = SimpleNamespace(members=lambda group: [])


async def listed(client, kind, **options):
    admin = client.admin
    if kind == "groups":
        return [one.group for one in await admin.groups.list(**options)]
    if kind == "queues":
        return [one.group.removeprefix("queue-") for one in await admin.queues.list(**options)]
    if kind == "prepared":
        return sorted(one.token.partition("#")[0] for one in await admin.transactions.prepared(**options))
    return [one.transactional_id for one in await admin.transactions.list(**options) if one.transactional_id in NAMES]


async def fill(client):
    for name in NAMES:
        await client.admin.create_topic(name, partitions=1)  # a queue's coordinator depends on its partition
        async with client.producer() as producer:
            await producer.send(name, b"one")
        async with client.consumer(name, group=name, start="earliest", max_records=1) as consumer:
            assert [record.offset async for record in consumer] == [0]
        async with client.queue(name, group=f"queue-{name}") as queue:
            await queue.ack(await queue.read(1))
        async with client.producer(transactional_id=name) as producer, producer.transaction(prepare=True) as txn:
            await txn.send(name, b"undecided")
            await txn.prepare(name)


def play(script, *, brokers, replicas):
    settings = {f"{section}.partitions": 4 for section in SECTIONS}
    settings |= {f"{section}.replication_factor": replicas for section in SECTIONS}
    settings["groups.initial_rebalance_delay_ms"] = 0
    world = World(1, WorldOptions(brokers=brokers, settings=settings))

    async def main():
        await world.start()
        async with world.connect(world.driver, options=ClientOptions(request_timeout_ms=6_000)) as client:
            await fill(client)
            await script(world, client)

    world.run(main)


@pytest.mark.parametrize("brokers", [1, 3])
def test_lists_stay_complete_through_restarts(brokers):
    async def script(world, client):
        is_over = False

        async def watch(kind):
            count = 0
            while not is_over:
                assert await listed(client, kind) == NAMES
                count += 1
                await asyncio.sleep(0.05)
            return count

        watchers = asyncio.gather(*map(watch, KINDS))
        for node in world.nodes.values():
            await node.stop()
            node.start()
            await world.wait(lambda node=node: node.is_active, timeout_ms=20_000, what="the restart")
            node.crash()
            node.start()
            await world.wait(lambda node=node: node.is_active, timeout_ms=20_000, what="the restart")
            await asyncio.sleep(0.5)
        await asyncio.sleep(0.5)  # the watchers may still be backing off
        is_over = True
        assert min(await watchers) > 5

    play(script, brokers=brokers, replicas=brokers)


def test_an_offline_partition_fails_a_list_unless_it_may_be_partial():
    async def script(world, client):
        await world.nodes[2].stop()
        for kind in KINDS:
            with pytest.raises(
                CoordinatorNotAvailable, match=r"cannot list all .*: partitions? [\d, ]+ of __"
            ) as raised:
                await listed(client, kind)
            assert "topic describe __" in raised.value.hint
            began_ms = world.now_ms
            assert set() < set(await listed(client, kind, allow_partial=True)) < set(NAMES)
            assert world.now_ms - began_ms < 1_000

        reachable = await listed(client, "queues", allow_partial=True)
        assert (await client.admin.queues.describe(f"queue-{reachable[0]}")).partitions
        with pytest.raises(CoordinatorNotAvailable):
            await client.admin.queues.describe(f"queue-{min(set(NAMES) - set(reachable))}")

        world.nodes[2].start()
        for kind in KINDS:
            assert await listed(client, kind) == NAMES
        with pytest.raises(QueueNotFound):
            await client.admin.queues.describe("absent")

    play(script, brokers=3, replicas=1)


async def spread_queue(client):
    """A queue with an unfinished record in each of eight partitions, whose state is on all brokers."""
    await client.admin.create_topic("wide", partitions=8, replication_factor=3)
    async with client.producer() as producer:
        for partition in range(8):
            await producer.send("wide", b"first", partition=partition)
    async with client.queue("wide", group="wide") as queue:
        finished = 0
        while finished < 8:
            records = await queue.read(8)
            await queue.ack(records)
            finished += len(records)
    async with client.producer() as producer:
        for partition in range(8):
            await producer.send("wide", b"second", partition=partition)


def test_a_queue_with_an_offline_coordinator_is_never_treated_as_whole():
    async def script(world, client):
        queues = client.admin.queues
        await spread_queue(client)
        assert (await queues.describe("wide")).offline_coordinator_count == 0
        await world.nodes[2].stop()

        for operation in (queues.purge, queues.peek, queues.delete):
            with pytest.raises(CoordinatorNotAvailable):
                await operation("wide", "wide")
        with pytest.raises(CoordinatorNotAvailable):
            await queued_topics(client.admin, "wide")
        facts = await queues.describe("wide")
        assert 0 < facts.depth < 8 and facts.offline_coordinator_count
        assert "may be incomplete" in total_line(facts, now_ms=0)

        world.nodes[2].start()
        await world.wait(lambda: world.nodes[2].is_active, timeout_ms=20_000, what="the restart")
        assert await queues.purge("wide") == 8

    play(script, brokers=3, replicas=1)


def all_queues(world):
    return world.nodes[0].node.components.require(Queues).everywhere


@pytest.mark.parametrize("way", ["native", "kafka"])
def test_a_deletion_does_not_skip_a_shard_that_is_moving(monkeypatch, way):
    async def script(world, client):
        await spread_queue(client)
        list_shards, delete, skips = CoordinatorRuntime.list_shards, QueueRequests.delete, [True]

        async def none_served(self, list_shard):
            _, coverage = await list_shards(self, list_shard)
            return [], replace(coverage, listed=())

        async def delete_once_without_shards(self, *arguments, **options):
            with monkeypatch.context() as patch:
                if skips and skips.pop():
                    patch.setattr(CoordinatorRuntime, "list_shards", none_served)
                return await delete(self, *arguments, **options)

        monkeypatch.setattr(QueueRequests, "delete", delete_once_without_shards)
        if way == "native":
            await client.admin.queues.delete("wide")
        else:
            with pytest.raises(CoordinatorNotAvailable):
                await all_queues(world).delete("wide", timeout_ms=5_000)
            await all_queues(world).delete("wide", timeout_ms=5_000)
        assert "wide" not in await listed(client, "queues")

    play(script, brokers=3, replicas=1)


def test_a_share_group_with_an_offline_coordinator_is_not_reported_as_absent():
    async def script(world, client):
        await world.nodes[2].stop()
        await asyncio.sleep(1)
        reachable = await listed(client, "queues", allow_partial=True)
        there, offline = f"queue-{reachable[0]}", f"queue-{min(set(NAMES) - set(reachable))}"
        assert there in await all_queues(world).list_groups(timeout_ms=5_000)
        admin = ShareGroupAdmin(NO_MEMBERS, all_queues(world), access=Access())
        assert (await admin.describe(CALLER, there, timeout_ms=5_000)).workers == []
        with pytest.raises(CoordinatorNotAvailable):
            await admin.describe(CALLER, offline, timeout_ms=5_000)
        with pytest.raises(CoordinatorNotAvailable):
            await all_queues(world).delete(there, timeout_ms=5_000)
        assert await listed(client, "queues", allow_partial=True) == reachable

    play(script, brokers=3, replicas=1)


def test_a_share_group_has_no_progress_in_a_topic_only_if_that_is_certain():
    async def script(world, client):
        async with client.queue(*NAMES, group="many") as queue:
            for _ in NAMES:
                await queue.ack(await queue.read(1))
        await world.nodes[2].stop()
        await asyncio.sleep(1)
        known = {one.topic for one in await client.admin.queues.list(allow_partial=True) if one.group == "many"}
        there, offline = TopicPartition(min(known), 0), TopicPartition(min(set(NAMES) - known), 0)

        admin = ShareGroupAdmin(NO_MEMBERS, all_queues(world), access=Access())
        assert there in await admin.progress(CALLER, "many", [there], timeout_ms=5_000)
        for partitions in (None, [there, offline]):
            with pytest.raises(CoordinatorNotAvailable):
                await admin.progress(CALLER, "many", partitions, timeout_ms=5_000)
        offsets = ShareOffsetAdmin(NO_MEMBERS, all_queues(world), image=None, access=Access())
        with pytest.raises(CoordinatorNotAvailable):
            await offsets.delete(CALLER, "many", [offline.topic], timeout_ms=5_000)

    play(script, brokers=3, replicas=1)


def test_a_deletion_that_may_be_partial_has_an_unknown_outcome(monkeypatch):
    async def script(world, client):
        await spread_queue(client)
        delete = QueueRequests.delete

        async def delete_and_lose_a_broker(self, *arguments, **options):
            count, coverage = await delete(self, *arguments, **options)
            return count, replace(coverage, listed=tuple(index for index in coverage.listed if index))

        monkeypatch.setattr(QueueRequests, "delete", delete_and_lose_a_broker)
        with pytest.raises(RequestTimedOut, match="may have been deleted"):
            await client.admin.queues.delete("wide")

    play(script, brokers=3, replicas=1)


def test_a_reset_that_is_refused_after_a_timeout_has_an_unknown_outcome(monkeypatch):
    async def script(world, client):
        errors = [RequestTimedOut()]

        async def reset(*_, **__):
            raise errors.pop() if errors else CoordinatorNotAvailable()

        monkeypatch.setattr(QueueRequests, "reset", reset)
        with pytest.raises(RequestTimedOut, match="unknown whether the queue was reset"):
            await client.admin.queues.reset(f"queue-{NAMES[0]}", NAMES[0], 0, 0)

    play(script, brokers=1, replicas=1)


def test_a_partition_that_does_not_load_does_not_hide_the_others(monkeypatch):
    async def script(world, client):
        await spread_queue(client)
        require_core = QueuePartitionDriver.require_core

        async def load_slowly(self, *, timeout_ms):
            if self.name.partition == 3:
                await asyncio.sleep(timeout_ms / 1000 + 0.1)
                raise RequestTimedOut("still loading")
            return await require_core(self, timeout_ms=timeout_ms)

        monkeypatch.setattr(QueuePartitionDriver, "require_core", load_slowly)
        facts = await client.admin.queues.describe("wide")
        assert (facts.depth, [*facts.failures]) == (7, [("wide", 3)])

    play(script, brokers=3, replicas=1)


def test_requests_for_a_partition_with_offline_state_are_refused_and_harm_no_other():
    async def script(world, client):
        queues = client.admin.queues
        await spread_queue(client)
        await world.nodes[2].stop()
        before = await queues.describe("wide")
        offline = min(set(range(8)) - {one.partition for one in before.partitions})

        with pytest.raises(CoordinatorNotAvailable, match=r"__queue_state-\d has no leader"):
            await queues.reset("wide", "wide", offline, 0)
        with pytest.raises(CoordinatorNotAvailable, match=r"__queue_state-\d has no leader"):
            await queues.decide("wide", "wide", offline, 1, decision="drop")
        began_ms = world.now_ms
        after = await queues.describe("wide")
        assert after.depth == before.depth and world.now_ms - began_ms < 1_000
        assert ("wide", offline) in after.failures and len(after.failures) + len(after.partitions) == 8

        world.nodes[2].start()
        await world.wait(lambda: world.nodes[2].is_active, timeout_ms=20_000, what="the restart")
        assert await queues.purge("wide") == 8, "the refused requests took no effect later"

    play(script, brokers=3, replicas=1)


def test_a_loaded_queue_with_offline_state_refuses_the_purge_of_any_protocol():
    async def script(world, client):
        await client.admin.create_topic("wide", assignments=[[0]] * 8)
        async with client.producer() as producer:
            for partition in range(8):
                await producer.send("wide", b"waiting", partition=partition)
        leader = world.nodes[0]
        host = leader.node.components.require(Queues).host

        def ask(method, partition):
            return leader.process.spawn(method("wide", FetchPartition("wide", partition, 0)), name="test")

        for partition in range(8):
            await ask(host.counts, partition)
        await asyncio.sleep(1)
        await world.nodes[2].stop()
        [online] = [one for one in await client.admin.queues.list(allow_partial=True) if one.group == "wide"]
        offline = min(set(range(8)) - set(online.partitions))
        with pytest.raises(CoordinatorNotAvailable):
            await ask(host.purge, offline)
        assert (await ask(host.counts, offline)).ready == 1

    play(script, brokers=3, replicas=1)


def test_what_is_online_can_be_administered_during_an_outage():
    async def script(world, client):
        admin = client.admin
        await spread_queue(client)
        await admin.create_topic("kept", partitions=1, replication_factor=3)
        await world.nodes[2].stop()
        topics = await admin.list_topics()
        name = next(
            name
            for name in await listed(client, "queues", allow_partial=True)
            if name in NAMES and topics[name].partitions[0].leader_id is not None
        )
        await admin.queues.peek(f"queue-{name}", name)
        await admin.queues.purge(f"queue-{name}", name)
        assert await queued_topics(admin, f"queue-{name}", allow_partial=True) == {name}
        assert await client.dead_letters.groups(allow_partial=True) == []

        began_ms = world.now_ms
        plan = await admin.empty_topic("kept", dry_run=True)
        assert (plan.groups, plan.queues) == (None, None)
        assert world.now_ms - began_ms < 4_000, "the command line allows one request timeout in all"

    play(script, brokers=3, replicas=1)


class NoPages:
    async def fetch(self, *_):
        raise OSError("simulated nodes have no HTTP server")


def test_an_overview_says_that_it_is_partial():
    async def script(world, client):
        await world.nodes[2].stop()
        async with Sampler(client, world.driver.clock, timeout_ms=2_000, pages=NoPages()) as sampler:
            before = await sampler.sample()
            await asyncio.sleep(2)
            view = compare_snapshots(before, await sampler.sample())
        assert view.groups and "__consumer_offsets-" in view.groups_error
        assert view.queues and "__queue_state-" in view.queues_error
        checks = {check.name: check.found for check in view.checks}
        assert checks["transactions"].startswith("not checked: __transaction_state-")

    play(script, brokers=3, replicas=1)
