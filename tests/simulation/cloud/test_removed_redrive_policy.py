"""Messages that have reached the limit of a redrive policy, and are not in the dead-letter queue when it changes."""

import asyncio
from unittest import mock

from support.sim.backups import folder
from support.sim.cloud_queues import CloudCluster

from logcluster.apps.backup import create_backup, restore_backup
from logcluster.broker.backup.cloud_queues import CloudQueueBackups
from logcluster.broker.queues.dead_letter_topics import DeadLetterTopics
from logcluster.broker.queues.dead_letters import LETTERS_PER_BATCH_MAX
from logcluster.model.cloud.queues import Redrive
from logcluster.model.errors import NotEnoughReplicas
from logcluster.node.components.queues import Queues


def sender_type(cluster):
    return type(cluster.nodes[0].node.components.require(Queues).host.environment.letters.sender)


def unwritable(cluster):
    """The brokers choose and store a batch of dead letters, but cannot append it."""
    return mock.patch.object(sender_type(cluster), "send", side_effect=NotEnoughReplicas)


def unreachable():
    """The brokers choose no batch of dead letters."""
    return mock.patch.object(DeadLetterTopics, "find", side_effect=NotEnoughReplicas)


async def exhaust(cluster, count, *, suffix="", groups=0, **attributes):
    """Create `q` and its dead-letter queue, and let the only visibility timeout of `count` messages end."""
    await cluster.create("dead" + suffix)
    await cluster.create(
        "q" + suffix, redrive=Redrive("dead" + suffix, 1), is_content_deduplicated=bool(suffix), **attributes
    )
    await cluster.send("q" + suffix, range(count), groups=groups)
    assert len(await cluster.receive("q" + suffix, hidden_s=1)) == count
    await cluster.world.sleep_ms(2_000)
    assert await cluster.drain("q" + suffix) == []


async def outcome(cluster, suffix="", via=0):
    """Return the messages of the source and those of the dead-letter queue, which must be all there are."""
    await cluster.world.sleep_ms(3_000)
    topics = cluster.image(via).topic_ids
    assert "dlq.sqs.q" + suffix not in topics
    dead = await cluster.drain("dead" + suffix, via=via) if "sqs.dead" + suffix in topics else []
    return await cluster.drain("q" + suffix, via=via), dead


def test_no_message_is_lost_when_the_policy_is_removed_while_timeouts_end():
    async def scenario(cluster):
        send = sender_type(cluster).send

        async def slow_send(*arguments, **options):
            await asyncio.sleep(0.03)
            return await send(*arguments, **options)

        await cluster.create("dead")
        await cluster.create("q", redrive=Redrive("dead", 1))
        await cluster.send("q", range(100))
        receives = []
        for _ in range(100):
            receives.append(asyncio.ensure_future(cluster.receive("q", count_max=1, hidden_s=1)))
            await cluster.world.sleep_ms(2)
        await asyncio.gather(*receives)
        with mock.patch.object(sender_type(cluster), "send", slow_send):
            await cluster.world.sleep_ms(900)
            await cluster.alter("q", redrive=None)
            kept, dead = await outcome(cluster)
        assert kept and dead
        assert sorted(kept + dead) == list(range(100))

    CloudCluster(brokers=3).run(scenario)


def test_messages_return_while_a_batch_waits_for_the_dead_letter_queue():
    async def scenario(cluster):
        with unwritable(cluster):
            await exhaust(cluster, 700)
            await cluster.alter("q", redrive=None)
            returned = await cluster.receive("q")
            assert [(int(one.body), one.receive_count) for one in returned] == [
                (number, 2) for number in range(LETTERS_PER_BATCH_MAX, 700)
            ]
        assert await outcome(cluster) == ([], list(range(LETTERS_PER_BATCH_MAX)))

    CloudCluster(brokers=1).run(scenario)


def test_a_batch_returns_when_its_dead_letter_queue_is_deleted():
    async def scenario(cluster):
        with unwritable(cluster):
            await exhaust(cluster, 5)
            await cluster.alter("q", redrive=None)
            await cluster.ask("delete", "dead")
        assert await outcome(cluster) == (list(range(5)), [])

    CloudCluster(brokers=1).run(scenario)


def test_a_batch_is_parked_when_the_policy_outlasts_its_dead_letter_queue():
    async def scenario(cluster):
        with unwritable(cluster):
            await exhaust(cluster, 5)
            await cluster.ask("delete", "dead")
        await cluster.world.sleep_ms(3_000)
        async with cluster.world.connect(cluster.world.driver) as client:
            assert [int(one.record.value) async for one in client.dead_letters.read("sqs.q")] == list(range(5))

    CloudCluster(brokers=1).run(scenario)


def test_a_fifo_queue_keeps_its_order_behind_a_batch_that_returns_later():
    async def scenario(cluster):
        with unwritable(cluster):
            await exhaust(cluster, 600, suffix=".fifo", groups=2)
            await cluster.send("q.fifo", range(600, 610), groups=2)
            await cluster.alter("q.fifo", redrive=None)
            assert await cluster.drain("q.fifo") == []
            await cluster.ask("delete", "dead.fifo")
        kept, _ = await outcome(cluster, ".fifo")
        for group in range(2):
            assert [number for number in kept if number % 2 == group] == list(range(group, 610, 2))

    CloudCluster(brokers=1).run(scenario)


def test_a_new_leader_returns_what_its_predecessor_had_ended():
    async def scenario(cluster):
        with unreachable():
            await exhaust(cluster, 5)
            leader_id = cluster.leader_of(await cluster.ask("find", "q"))
            via = (leader_id + 1) % 3
            with mock.patch("logcluster.broker.queues.partition_driver.QueuePartitionDriver.set_policy"):
                await cluster.alter("q", redrive=None)  # the former leader does not act on it
            cluster.nodes[leader_id].crash()
        await cluster.world.sleep_ms(15_000)
        assert await outcome(cluster, via=via) == (list(range(5)), [])

    CloudCluster(brokers=3).run(scenario)


def test_a_message_whose_retention_period_has_ended_does_not_return():
    async def scenario(cluster):
        with unreachable():
            await exhaust(cluster, 5, retention_s=60)
            await cluster.world.sleep_ms(61_000)
            await cluster.alter("q", redrive=None)
        assert await cluster.drain("q") == []
        assert await outcome(cluster) == ([], [])

    CloudCluster(brokers=1).run(scenario)


def test_a_message_that_the_log_has_lost_does_not_return():
    async def scenario(cluster):
        with unwritable(cluster):
            await exhaust(cluster, 5)
            async with cluster.world.connect(cluster.world.driver) as client:
                await client.admin.delete_records({("sqs.q", 0): 3})
            await cluster.world.sleep_ms(2_000)
            await cluster.alter("q", redrive=None)
            await cluster.ask("delete", "dead")
        assert await outcome(cluster) == ([3, 4], [])
        assert await cluster.counts("q") == (0, 0, 0)

    CloudCluster(brokers=1).run(scenario)


def test_a_queue_that_is_restored_without_its_policy_delivers_what_had_ended(tmp_path):
    async def source(cluster):
        page = CloudQueueBackups.page

        async def page_after_removal(self, after_name):
            await cluster.alter("q", redrive=None)
            return await page(self, after_name)

        with unwritable(cluster), mock.patch.object(CloudQueueBackups, "page", page_after_removal):
            await exhaust(cluster, 5)
            async with cluster.world.connect(cluster.world.driver) as client:
                await create_backup(client, folder(tmp_path))

    async def target(cluster):
        async with cluster.world.connect(cluster.world.driver) as client:
            await restore_backup(client, folder(tmp_path))
        assert (await cluster.ask("find", "q")).attributes.redrive is None
        assert await outcome(cluster) == (list(range(5)), [])

    CloudCluster(brokers=1).run(source)
    CloudCluster(brokers=1).run(target)


def test_an_operators_dead_letter_takes_no_message_of_a_new_policy_to_the_default_topic():
    async def scenario(cluster):
        find, gate = DeadLetterTopics.find, asyncio.Event()

        async def slow_find(*arguments):
            await gate.wait()
            return await find(*arguments)

        await cluster.create("dead")
        await cluster.create("q")
        await cluster.send("q", range(3))
        assert await cluster.counts("q") == (3, 0, 0)
        async with cluster.world.connect(cluster.world.driver) as client:
            await client.admin.queues.decide("sqs.q", "sqs.q", 0, 0, decision="dead-letter")
            await cluster.world.sleep_ms(2_000)
            with mock.patch.object(DeadLetterTopics, "find", slow_find):
                await client.admin.queues.decide("sqs.q", "sqs.q", 0, 1, decision="dead-letter")
                await cluster.alter("q", redrive=Redrive("dead", 1))
                await cluster.fail("q")
                gate.set()
            await cluster.world.sleep_ms(2_000)
            assert await cluster.drain("dead") == [1, 2]
            async with client.consumer("dlq.sqs.q", start="earliest", until="end") as consumer:
                assert [record.value async for record in consumer] == [b"0"]

    CloudCluster(brokers=1).run(scenario)


def test_a_native_queue_with_a_similar_name_keeps_its_default_topic():
    async def scenario(cluster):
        async with cluster.world.connect(cluster.world.driver) as client:
            await client.admin.create_topic("sqs.own", partitions=1)
            await client.admin.alter_group_config(
                "sqs.own", {"queue.redelivery": "plain", "queue.delivery.count.limit": "1"}
            )
            async with client.producer() as producer:
                await producer.send("sqs.own", b"0")
            async with client.queue("sqs.own", group="sqs.own") as queue:
                async for delivery in queue:
                    await delivery.nack()
                    break
                await cluster.world.sleep_ms(2_000)
            assert [listing.topic for listing in await client.dead_letters.groups()] == ["dlq.sqs.own"]

    CloudCluster(brokers=1).run(scenario)
