"""Cloud queues in simulated clusters: their settings, their protection and their permissions."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace

import pytest
from support.sim.cloud_queues import CALLER, CloudCluster

from logcluster.broker.catalog.topics import QueueTopics
from logcluster.broker.requests import audit
from logcluster.broker.requests.access import Access, Operation
from logcluster.broker.requests.admin.topics import ALTER_GROUP_CONFIG, ALTER_TOPIC_CONFIG
from logcluster.core.controller.requests import AlterGroupConfig, AlterTopicConfig
from logcluster.core.metadata.image import EMPTY
from logcluster.core.metadata.named_queues import catalog_epoch_of
from logcluster.core.metadata.records import AclRecord, UserRecord
from logcluster.model import errors
from logcluster.model.cloud.queues import Redrive
from logcluster.model.rights import Acl, AclOperation, PatternType, Permission, ResourceType, User
from logcluster.node.components.catalog import CatalogComponent
from logcluster.node.components.leases import LeasesComponent
from logcluster.protocols.sqs.queues.queue_requests import CloudQueueRequests

UNLIMITED = str(2**31 - 1)
TTL, LIMIT, TARGET = "queue.message.ttl.ms", "queue.delivery.count.limit", "queue.dead.letter.topic"


def change_metadata(cluster, request):
    return cluster.on(0, cluster.nodes[0].node.components.require(CatalogComponent).change_metadata(request))


def test_concurrent_alterations_reach_every_broker_and_do_not_look_like_deletions():
    async def scenario(cluster):
        events = []
        watcher = SimpleNamespace(queue_added=lambda _: events.append("+"), queue_removed=lambda _: events.append("-"))
        cluster.catalog(2).watch(watcher)
        queue = await cluster.create("q", tags={"a": "1"})
        await asyncio.gather(
            cluster.alter("q", retention_s=60),
            cluster.alter("q", delay_s=7, via=1),
            cluster.ask("tag", "q", {"a": None, "b": "2", "\ud800": None}, via=2),
            cluster.on(1, cluster.definitions(1).enable_priorities(queue)),
        )
        for broker_id in cluster.nodes:
            assert cluster.settings("q", broker_id).items() >= {TTL: "60000", "queue.priority.max": "16"}.items()
            found = await cluster.ask("find", "q", via=broker_id)
            assert (found.attributes.retention_s, found.attributes.delay_s, found.tags) == (60, 7, {"b": "2"})
        assert await cluster.ask("create", "q", {"delay_s": 7}, {}, via=1) == (found, False)
        with pytest.raises(errors.PreconditionFailed):
            await cluster.create("q", delay_s=8)
        await cluster.send("q", [1], delay_s=0)
        assert events == ["+"]

        await cluster.ask("delete", "q", via=1)
        assert cluster.definitions(2).named(queue) is None
        again, is_new = await cluster.ask("create", "q", {}, {}, via=2)
        assert (is_new, again.tags, again.topic_id != queue.topic_id) == (True, {}, True)
        assert (await cluster.counts("q"), events) == ((0, 0, 0), ["+", "-", "+"])

    CloudCluster().run(scenario)


def test_an_alteration_returns_only_when_a_broker_with_late_metadata_has_the_settings():
    async def scenario(cluster):
        await cluster.create("q")
        late_id = next(one for one in cluster.nodes if one != cluster.coordinator_id())
        loader = cluster.nodes[late_id].node.context.loader
        wait_until, released = loader.wait_until, asyncio.Event()
        offset = loader.image.offset

        async def held(condition, *, timeout_ms):
            if not condition(SimpleNamespace(offset=offset)):
                await released.wait()
            return await wait_until(condition, timeout_ms=timeout_ms)

        loader.wait_until = held
        altering = asyncio.ensure_future(cluster.alter("q", retention_s=60, via=cluster.coordinator_id()))
        await cluster.world.sleep_ms(1_000)
        assert not altering.done()
        loader.wait_until = wait_until
        released.set()
        await altering

    CloudCluster().run(scenario)


def test_sources_follow_their_dead_letter_queue_and_never_create_its_topic():
    async def scenario(cluster):
        await cluster.create("dead")
        await cluster.create("q", redrive=Redrive("dead", 1))
        assert [one.name for one in await cluster.ask("dead_letter_sources", "dead")] == ["q"]
        await cluster.ask("delete", "dead")
        await cluster.send("q", [1])
        await cluster.fail("q")
        await cluster.world.sleep_ms(1_000)
        assert "sqs.dead" not in cluster.image().topic_ids and "dlq.sqs.q" in cluster.image().topic_ids
        await cluster.create("dead")
        await cluster.send("q", [2])
        await cluster.fail("q")
        assert await cluster.drain("dead") == [2]

    CloudCluster(brokers=1).run(scenario)


def test_operators_cannot_break_a_cloud_queue_or_reach_it_through_amqp():
    async def scenario(cluster):
        await cluster.create("dead.fifo")
        await cluster.create("q.fifo", redrive=Redrive("dead.fifo", 1), is_content_deduplicated=True)
        await cluster.send("q.fifo", [1], groups=1)
        await cluster.fail("q.fifo")
        async with cluster.world.connect(cluster.world.driver) as client:
            admin, name = client.admin, "sqs.q.fifo"
            for refused in (
                lambda: admin.alter_topic(name, {TTL: 5}),
                lambda: admin.alter_topic(name, {"queue.delete.delay.ms": 0}),
                lambda: admin.alter_topic(name, {"message.deduplication.ms": 1}),
                lambda: admin.alter_group_config(name, {"queue.order.by.key": False}),
                lambda: admin.create_partitions(name, 2),
                lambda: admin.queues.delete(name),
            ):
                with pytest.raises(errors.LogClusterError, match="SQS"):
                    await refused()
            assert (await client.dead_letters.purge("other", topic="sqs.dead.fifo")).count == 0
            await cluster.create("unused")
            assert "sqs.unused" in [queue.group for queue in await admin.queues.list()]
            facts = await admin.queues.describe("sqs.dead.fifo")
            assert (facts.depth, facts.lacks_workers) == (1, True)
            await admin.alter_group_config(name, {"queue.paused": True})
            assert not (await admin.routing.definitions()).queues
            await admin.routing.delete_queue("dead.fifo", virtual_host="")
            with pytest.raises(errors.PreconditionFailed):
                await admin.routing.delete_virtual_host("")
            assert await cluster.drain("dead.fifo") == [1]
            await admin.delete_topic(name)
        assert (await cluster.ask("create", "q.fifo", {"is_fifo": True}, {}))[1]

    CloudCluster(brokers=1).run(scenario)


def test_late_requests_do_not_change_the_settings_of_a_cloud_queue_for_long():
    async def scenario(cluster):
        await cluster.create("q")
        expected, epoch = cluster.settings("q"), catalog_epoch_of(cluster.image())
        for late in (
            AlterTopicConfig(topic="sqs.q", set_values={TTL: "1000"}, catalog_epoch=epoch),
            AlterGroupConfig(group="sqs.q", set_values={TARGET: "sqs.x"}, catalog_epoch=epoch),
        ):
            operation = ALTER_TOPIC_CONFIG if isinstance(late, AlterTopicConfig) else ALTER_GROUP_CONFIG
            assert (Operation.ACT_AS_NODE, "") in list(operation.permission.additional(late, EMPTY))
            with pytest.raises(errors.FencedLeaderEpoch):
                await change_metadata(cluster, replace(late, catalog_epoch=epoch - 1))
            offset = cluster.image().offset
            await change_metadata(cluster, late)
            await cluster.wait(
                lambda offset=offset: cluster.image().offset > offset and cluster.settings("q") == expected
            )

    CloudCluster(brokers=1).run(scenario)


def test_settings_that_the_controller_refuses_fail_the_alteration_and_delay_no_other_queue():
    async def scenario(cluster):
        await cluster.create("q")
        broken = {"cleanup.policy": "compact"}
        epoch = catalog_epoch_of(cluster.image())
        await change_metadata(
            cluster,
            AlterTopicConfig(
                topic="sqs.q", set_values=broken, unset_keys=("queue.delete.finished",), catalog_epoch=epoch
            ),
        )
        with pytest.raises(errors.PreconditionFailed, match="refused"):
            await cluster.alter("q", retention_s=60)
        await cluster.create("other")
        await cluster.ask("delete", "q")

    CloudCluster(brokers=1).run(scenario)


def test_the_next_coordinator_applies_the_settings_of_an_alteration(monkeypatch):
    async def scenario(cluster):
        await cluster.create("q")
        coordinator_id = cluster.coordinator_id()
        other_id = next(one for one in cluster.nodes if one != coordinator_id)
        with monkeypatch.context() as patch:
            patch.setattr(QueueTopics, "_is_outdated", lambda *_: False)
            await cluster.alter("q", retention_s=60)
            cluster.nodes[coordinator_id].crash()
        assert cluster.settings("q", other_id)[TTL] != "60000"
        await cluster.wait(lambda: cluster.settings("q", other_id)[TTL] == "60000")

    CloudCluster().run(scenario)


class Judged:
    """The definitions of a broker, with the ACLs of a test. A grant is `OPERATION topic|group NAME`."""

    def __init__(self, cluster):
        self.cluster, self.mutation_count = cluster, 0

    def changing(self, caller, count):
        self.mutation_count += count

    async def ask(self, grants, method, *arguments):
        records = [UserRecord(user=User(name="root", is_super=True))]
        for operation, kind, name in map(str.split, grants):
            fields = AclOperation[operation.upper()], ResourceType[kind.upper()], PatternType.LITERAL, "sqs." + name
            records.append(AclRecord(acl=Acl("User:ann", "*", Permission.ALLOW, *fields)))
        rights, node = EMPTY.apply(records, offset=1, term=1)[0].rights, self.cluster.nodes[0].node
        definitions = CloudQueueRequests(
            self.cluster.catalog(0),
            node.components.require(LeasesComponent).leases,
            access=Access(rights=lambda: rights),
            quotas=self,
            clock=node.context.clock,
            random_id=node.context.entropy.random_id,
        )
        return await self.cluster.on(0, getattr(definitions, method)(CALLER._replace(principal="ann"), *arguments))

    async def needs(self, grants, *request):
        """Check that a request needs each of the grants, and return its result with all of them."""
        for missing in grants:
            with pytest.raises((errors.TopicAuthorizationFailed, errors.GroupAuthorizationFailed)):
                await self.ask([grant for grant in grants if grant != missing], *request)
        return await self.ask(grants, *request)


def test_each_request_about_cloud_queues_needs_its_permissions_and_is_audited(monkeypatch):
    actions = []
    monkeypatch.setattr(
        audit, "log_change", lambda caller, record, *_: actions.append((caller.principal, record.action))
    )

    async def scenario(cluster):
        ann, policy = Judged(cluster), {"redrive": Redrive("dead", 1)}
        await ann.needs(["create topic dead"], "create", "dead", {}, {})
        await ann.needs(["create topic q", "read topic q", "write topic dead"], "create", "q", policy, {})
        await ann.needs(["describe topic q"], "create", "q", {}, {})
        for operation in ("describe", "read", "write"):
            await ann.needs([f"{operation} topic q"], "find", "q")
        with pytest.raises(errors.QueueNotFound):
            await ann.needs(["describe topic absent"], "find", "absent")
        assert [one.name for one in await ann.ask(["write topic q"], "queues")] == ["q"]
        assert await ann.needs(["describe topic dead"], "dead_letter_sources", "dead") == []
        await ann.needs(["alter_configs topic q", "read topic q", "write topic dead"], "alter", "q", policy)
        await ann.needs(["alter_configs topic q"], "tag", "q", {"a": "b"})

        await cluster.send("q", [1, 2])
        await cluster.fail("q")
        reading = ["read topic dead", "read group dead"]
        await ann.needs(reading, "start_move", "dead", None, None)
        assert ((await cluster.ended_move("dead")).status, await cluster.counts("q")) == ("FAILED", (0, 0, 0))
        task = await ann.needs([*reading, "write topic q"], "start_move", "dead", "q", 1)
        await ann.needs(reading, "cancel_move", task.handle)
        assert len(await ann.needs(["describe topic dead"], "moves", "dead")) == 2
        await ann.needs(["delete topic q"], "delete", "q")
        assert ann.mutation_count == 3

    CloudCluster(brokers=1).run(scenario)
    queue_actions = [f"{verb}_cloud_queue" for verb in ("create", "create", "alter", "tag")]
    task_actions = [f"{verb}_move_task" for verb in ("start", "start", "cancel")]
    assert [action for principal, action in actions if principal == "ann"] == [
        *queue_actions,
        *task_actions,
        "delete_cloud_queue",
    ]
