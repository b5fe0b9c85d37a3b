"""SQS dead-letter queues in the counts behind `dlq ls`, `doctor`, `top` and the console."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from support.sim.cloud_queues import CloudCluster

from logcluster.apps.overview import backlog_checks
from logcluster.apps.overview.dead_letter_counting import RECHECK_MS, DeadLetterCounter
from logcluster.apps.overview.monitor import Monitor
from logcluster.client.admin.calls import TOPIC_SPREAD_MS
from logcluster.client.admin.queue_descriptions import QueueFacts
from logcluster.model import errors
from logcluster.model.cloud.queues import Redrive
from logcluster.model.rights import ResourceType
from logcluster.runtime.scope import TaskScope


async def share_a_dead_letter_queue(cluster):
    await cluster.create("dead")
    await cluster.create("other")
    await cluster.send("other", [9])
    for name, numbers in (("a", [1, 2]), ("b", [3])):
        await cluster.create(name, redrive=Redrive("dead", 1))
        await cluster.send(name, numbers)
        await cluster.fail(name)


def test_a_dead_letter_queue_is_listed_once_until_its_messages_are_deleted():
    async def scenario(cluster):
        await share_a_dead_letter_queue(cluster)
        async with cluster.world.connect(cluster.world.driver) as client:
            (listing,) = await client.dead_letters.groups()
            assert (listing.group, listing.topic, listing.undecided_count) == ("sqs.dead", "sqs.dead", 3)
            (check,) = backlog_checks.dead_letters([listing], listing.oldest_ms)
            assert ": dead (3" in check.found
            await cluster.drain("dead")
            assert await client.dead_letters.groups() == []

    CloudCluster(brokers=1).run(scenario)


def test_the_monitor_counts_a_dead_letter_queue_for_its_sources_and_notices_changes():
    async def scenario(cluster):
        world = cluster.world
        async with world.connect(world.driver) as client, TaskScope("test") as scope:
            monitor = Monitor(client, world.driver.clock, pages=SimpleNamespace(fetch=AsyncMock(side_effect=OSError)))
            sampling = scope.spawn(monitor.run(), name="monitor")

            async def counts():
                for _ in range(RECHECK_MS // 4_000):
                    await monitor.latest()
                    await world.sleep_ms(1_000)
                view = (await monitor.latest()).view
                return view.totals.dead_letters, {row.group: row.dead_letters for row in view.queues}

            assert await counts() == (0, {})
            await share_a_dead_letter_queue(cluster)
            assert await counts() == (3, {"sqs.a": 3, "sqs.b": 3, "sqs.dead": 0, "sqs.other": 0})
            await cluster.drain("dead")
            assert await counts() == (0, {"sqs.a": 0, "sqs.b": 0, "sqs.dead": 0, "sqs.other": 0})
            sampling.cancel()

    CloudCluster(brokers=1).run(scenario)


def test_a_dead_letter_queue_that_cannot_be_counted_is_not_reported_as_empty():
    async def scenario(cluster):
        await share_a_dead_letter_queue(cluster)
        async with cluster.world.connect(cluster.world.driver) as client:

            async def deny_the_group(_operation, resource_type, name):
                return SimpleNamespace(is_allowed=(resource_type, name) != (ResourceType.GROUP, "sqs.dead"))

            client.admin.check_acl = deny_the_group
            counter, directory = (
                DeadLetterCounter(client, cluster.world.driver.clock),
                await client.admin.queues.directory(),
            )
            counts = await counter.count({}, ["sqs.a"], sees_all=False, directory=directory)
            assert (counts.listings, counts.hidden_groups) == ((), {"sqs.a"})

            failures = {("sqs.dead", 0): errors.LeaderNotAvailable("no leader")}
            facts = QueueFacts(group="sqs.dead", partitions=(), sessions=(), failures=failures)
            client.admin.queues.describe = AsyncMock(return_value=facts)
            with pytest.raises(errors.LeaderNotAvailable):
                await client.dead_letters.groups(topics=["sqs.dead"])

    CloudCluster(brokers=1).run(scenario)


def test_counting_does_not_wait_for_the_dead_letter_topics_that_were_never_created():
    async def scenario(cluster):
        for number in range(8):
            await cluster.create(f"q{number}")
        clock = cluster.world.driver.clock
        async with cluster.world.connect(cluster.world.driver) as client:
            started_ms = clock.monotonic_ms()
            assert await client.dead_letters.groups() == []
            assert clock.monotonic_ms() - started_ms < TOPIC_SPREAD_MS

    CloudCluster(brokers=1).run(scenario)


def test_doctor_checks_the_other_queues_when_one_is_deleted_meanwhile():
    async def scenario(cluster):
        for name in ("gone", "kept"):
            await cluster.create(name)
        async with cluster.world.connect(cluster.world.driver) as client:
            listings = await client.admin.queues.list()
            await client.admin.delete_topic("sqs.gone")
            await cluster.world.sleep_ms(1_000)
            current = client.admin.queues.list

            async def outdated(*args, **options):
                client.admin.queues.list = current
                return listings

            client.admin.queues.list = outdated
            question = next(one for one in backlog_checks.QUESTIONS if one.name == "queues")
            assert [facts.group for facts in await question.ask(client)] == ["sqs.kept"]

    CloudCluster(brokers=1).run(scenario)
