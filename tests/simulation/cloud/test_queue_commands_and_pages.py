"""The queue commands, the console's queue pages and the metrics, with queues of every protocol."""

import asyncio
import json
import re
from contextlib import asynccontextmanager, nullcontext
from types import SimpleNamespace
from unittest import mock

import httpx
import pytest
from support.console import HttpVisitor, text_of
from support.sim.cloud_queues import CloudCluster

from logcluster.apps.console.app import create_app
from logcluster.apps.console.options import ConsoleOptions
from logcluster.apps.overview import backlog_checks
from logcluster.apps.overview.node_pages import NodePages
from logcluster.cli.admin import dlq, queue
from logcluster.cli.global_options import Settings
from logcluster.model import errors
from logcluster.model.cloud.queues import Redrive
from logcluster.model.routing.entries import NamedQueue, resource_name
from logcluster.node.components.queues import Queues
from logcluster.node.metrics.queue_depths import QueueDepths

AUDIT = "audit <b>log/EU"
AUDIT_GROUP = resource_name("/", AUDIT)
TABLE, JSON = Settings(), Settings(output=type(Settings().output)("json"))


async def fill(cluster, client):
    """Give `AUDIT` and the SQS queue `orders` one dead letter and one waiting message each."""
    routing, to_dead = client.admin.routing, {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "parked"}
    await routing.declare_queue(NamedQueue(name="parked"))
    await routing.declare_queue(NamedQueue(name=AUDIT, arguments=to_dead))
    for body in (b"poison", b"waiting"):
        await routing.publish("", AUDIT, body)
    await routing.get(AUDIT, outcome="reject")
    await cluster.declare("replies", owner_id=0)
    await cluster.create("dead")
    await cluster.create("orders", redrive=Redrive("dead", 1))
    await cluster.send("orders", [41])
    await cluster.fail("orders")
    await cluster.send("orders", [42])
    await cluster.world.sleep_ms(61_000)


@pytest.fixture
def play(monkeypatch):
    def run(script):
        async def main(cluster):
            async with cluster.world.connect(cluster.world.driver) as client:
                for module, name in ((queue, "open_client"), (queue, "client_within"), (dlq, "open_client")):
                    monkeypatch.setattr(module, name, lambda _: nullcontext(client))
                await fill(cluster, client)
                await script(cluster, client)

        CloudCluster(brokers=1).run(main)

    return run


def test_every_queue_is_listed_under_its_own_name(play, capsys):
    async def script(_cluster, client):
        await queue.ls(JSON)
        rows = json.loads(capsys.readouterr().out)
        assert {row["name"]: (row["protocol"], row["state"], row["depth"], row["dead_letters"]) for row in rows} == {
            AUDIT: ("amqp", "no-workers", 1, 1),
            "parked": ("amqp", "no-workers", 1, 0),
            "replies": ("amqp", "idle", 0, 0),
            "orders": ("sqs", "no-workers", 1, 1),
            "dead": ("sqs", "no-workers", 1, 0),
        }
        question = next(one for one in backlog_checks.QUESTIONS if one.name == "queues")
        alone = question.judge(await question.ask(client), 0)[1]
        assert alone.found == f"unfinished records but no workers: {AUDIT} (1 record), orders (1 record)"
        await dlq.ls(TABLE)
        assert re.search(f"{AUDIT} +parked +1 .*\ndead +dead +1 ", capsys.readouterr().out)

    play(script)


@pytest.mark.parametrize(
    ("name", "holder", "failed", "waiting"), [(AUDIT, "parked", "poison", "waiting"), ("orders", "dead", "41", "42")]
)
def test_the_commands_work_alike_for_every_protocol(play, capsys, name, holder, failed, waiting):
    async def values(command):
        await command(JSON, name)
        return [row["value"] for row in json.loads(capsys.readouterr().out)]

    async def said(command):
        await command(TABLE, name)
        return capsys.readouterr().out

    async def script(_cluster, client):
        assert "no consumers" in await said(queue.describe)
        assert name in await said(dlq.show)
        assert (await values(queue.peek), await values(dlq.show)) == ([waiting], [failed])
        assert await said(dlq.redrive) == f"redrove 1 dead letter of {name} in {holder}: 1 to {name}\n"
        assert (await values(queue.peek), await values(dlq.show)) == ([waiting, failed], [])
        await said(queue.pause)
        assert "paused" in await said(queue.lag)
        with pytest.raises(errors.InvalidRequest, match="not empty"):
            await said(queue.delete)
        (found,) = await client.admin.queues.find(name)
        for command in (queue.purge, dlq.purge):  # the script's own queue of this name may have been deleted
            with pytest.raises(errors.InvalidRequest, match="only by the name of its group") as refusal:
                await command(TABLE, name, yes=True)
            assert f"purge {found.group} --yes" in refusal.value.hint
        await queue.purge(TABLE, found.group)
        assert "purged 2 records" in capsys.readouterr().out
        assert await values(queue.peek) == []
        await said(queue.delete)
        assert await client.admin.queues.find(name) == []

    play(script)


def test_a_name_that_several_queues_have_never_selects_one_by_chance(play, capsys):
    async def script(cluster, client):
        await cluster.declare("orders")
        with pytest.raises(errors.InvalidRequest) as caught:
            await queue.purge(TABLE, "orders")
        assert "amqp.orders" in caught.value.hint and "sqs.orders" in caught.value.hint
        await queue.purge(TABLE, "amqp.orders")
        await client.admin.create_topic("jobs", partitions=1)
        await client.leases("jobs", group="orders").receive()
        await queue.delete(TABLE, "orders")
        assert "using the group 'orders'" in capsys.readouterr().err
        assert await cluster.drain("orders") == [42]
        with pytest.raises(errors.InvalidRequest, match="exclusive"):
            await queue.purge(TABLE, "replies")

    play(script)


def test_a_redrive_warns_that_mqtt_subscribers_would_receive_its_copies(play, capsys):
    async def script(_cluster, client):
        await client.admin.create_topic("telemetry", partitions=1)
        async with client.producer() as producer:
            await producer.send("telemetry", b"21,5", key=b"sensors/1", headers={"mqtt.qos": b"1"})
        async with client.queue("telemetry", group="readings") as worker:
            await (await worker.read(1))[0].reject()
        await asyncio.sleep(2)
        await dlq.redrive(TABLE, "readings", dry_run=True)
        assert "MQTT subscribers of telemetry" in capsys.readouterr().err
        await dlq.redrive(TABLE, "readings", dry_run=True, only_group=True)
        assert "MQTT" not in capsys.readouterr().err

    play(script)


def test_the_metrics_name_the_queues_and_count_their_consumers(play):
    async def script(cluster, _client):
        for _ in range(2):
            await cluster.consume(0, cluster.catalog(0).view.queue("/", AUDIT))
        await cluster.receive("orders")
        node = cluster.nodes[0].node
        host, context = node.components.require(Queues).host, node.context
        depths = QueueDepths(host, has_queues=lambda: True, clock=context.clock, disk=context.disk, series_max=9)
        await cluster.on(0, depths.look())
        found = []
        depths.collect(SimpleNamespace(put=lambda *sample: found.append(sample)))
        assert {
            ("logcluster_queue_info", 1, AUDIT_GROUP, AUDIT_GROUP, AUDIT, "amqp", "/"),
            ("logcluster_queue_info", 1, "sqs.orders", "sqs.orders", "orders", "sqs", ""),
            ("logcluster_queue_workers", 2, AUDIT_GROUP, AUDIT_GROUP),
            ("logcluster_queue_has_receivers", True, "sqs.orders", "sqs.orders"),
            ("logcluster_queue_has_receivers", False, "sqs.dead", "sqs.dead"),
        } <= set(found)

    play(script)


@asynccontextmanager
async def console(cluster):
    world = cluster.world
    app = create_app(lambda _: (world.connect(world.driver), None), ConsoleOptions(), clock=world.driver.clock)
    inbox, outbox = asyncio.Queue(), asyncio.Queue()
    with mock.patch.object(NodePages, "fetch", side_effect=OSError):
        lifespan = asyncio.create_task(app({"type": "lifespan"}, inbox.get, outbox.put))
        await inbox.put({"type": "lifespan.startup"})
        await outbox.get()
        try:
            yield HttpVisitor("http://localhost", transport=httpx.ASGITransport(app))
        finally:
            await inbox.put({"type": "lifespan.shutdown"})
            await lifespan


@pytest.mark.parametrize(("name", "group", "failed"), [(AUDIT, AUDIT_GROUP, "poison"), ("orders", "sqs.orders", "41")])
def test_the_console_works_alike_for_every_protocol(play, name, group, failed):
    async def script(cluster, client):
        async with console(cluster) as visitor:

            async def read(path):
                page = await visitor.get(path)
                assert page.status_code == 200 and "<b>log" not in page.text, text_of(page)
                return text_of(page)

            for _ in range(10):
                await read("/")
                await cluster.world.sleep_ms(3_000)
            listed = await read("/queues")
            assert f"{name} {group[:4].strip('.').upper()} No consumers 1" in listed and "Working" not in listed
            assert "parked AMQP Holds dead letters 1" in listed and "No consumers" not in await read("/queues/parked")
            assert AUDIT in await read("/dead-letters") and AUDIT in await read("/")
            assert f"queue {name}" in await read("/topics") and f"queue {name}" in await read(f"/topics/{group}")
            assert "exclusive" in await read("/amqp-queues/%2F/replies")
            assert f"{name} No consumers" in await read("/queues/" + name.replace("/", "%2F"))

            letters = f"/queues/{group}/dead-letters"
            assert failed in await read(letters) and failed in await read(f"{letters}/0/0")
            assert "from " + name in await read(f"{letters}/send-back?partition=0&offset=0")
            assert f"Produced to {name}" in await read(f"{letters}/0/0")
            preview = await visitor.get(f"{letters}/send-back")
            assert "The queue that they came from" in preview.text
            action = re.search(r'action="(/dead-letters/jobs/\w+)"', preview.text)[1]
            await visitor.submit(action, {"way": "everyone"}, form_page=f"{letters}/send-back")
            await cluster.world.sleep_ms(1_000)
            assert "1 dead letter sent back" in await read(action)
            assert "No dead letters" in await read(letters)

            assert (await visitor.submit(f"/queues/{group}/purge", {"name": "other"})).status_code == 400
            assert "Purged 2 records" in text_of(await visitor.submit(f"/queues/{group}/purge", {"name": name}))
            assert "Deleted" in text_of(await visitor.submit(f"/queues/{group}/delete", {"name": name}))
            assert await client.admin.queues.find(name) == []

    play(script)
