"""A restore that would leave something out is refused, unless the operator allows that."""

import pytest
from support.sim.backup_scene import MemoryStore
from support.sim.backups import play, send, values_of

from logcluster.apps.backup import create_backup, restore_backup
from logcluster.model.errors import BackupRefused, TopicBeingRestored
from logcluster.model.routing.entries import Binding, Exchange, NamedQueue


async def check_refused_until_allowed(client, store, topic, problem):
    for dry_run in (True, False):
        with pytest.raises(BackupRefused, match=f"nothing was restored.*{problem}") as refusal:
            await restore_backup(client, store, topics=[topic], dry_run=dry_run)
        assert "--allow-loss" in refusal.value.hint
    assert topic not in await client.admin.list_topics()
    result = await restore_backup(client, store, topics=[topic], allow_loss=True)
    assert sum(problem in warning for warning in result.warnings) == 1
    assert await values_of(client, topic) == [b"job"]


def test_dead_letters_are_not_left_out():
    async def script(world, client):
        await client.admin.create_topic("jobs", partitions=1)
        await send(client, "jobs", [b"job"])
        async with client.queue("jobs", group="g") as queue:
            await (await queue.read(1))[0].reject()
        await world.sleep_ms(2_000)
        await create_backup(client, store := MemoryStore())
        await client.admin.delete_topic("jobs")
        await check_refused_until_allowed(client, store, "jobs", "dead letters are not restored")

    play(script)


def test_a_recurring_schedule_is_not_left_out():
    async def script(world, client):
        for topic in ("jobs", "other"):
            await client.admin.create_topic(topic, partitions=1)
        await send(client, "jobs", [b"job"])
        await client.admin.schedules.create("report", cron="@yearly", topic="jobs", value=b"tick")
        await create_backup(client, store := MemoryStore())
        await client.admin.schedules.delete("report")
        await client.admin.delete_topic("jobs")
        await client.admin.schedules.create("report", cron="@yearly", topic="other", value=b"tick")
        await check_refused_until_allowed(client, store, "jobs", "recurring schedule 'report'")

    play(script)


def test_a_queue_is_not_opened_behind_an_exchange_that_routes_differently():
    store = MemoryStore()

    async def source(world, client):
        await client.admin.routing.declare_exchange(Exchange(name="orders", type="fanout"))
        await client.admin.routing.declare_queue(NamedQueue(name="q"))
        await client.admin.routing.bind(Binding(source="orders", destination="q"))
        await send(client, "amqp.q", [b"job"])
        await create_backup(client, store)

    async def target(world, client):
        await client.admin.routing.declare_exchange(Exchange(name="orders", type="direct"))
        with pytest.raises(BackupRefused, match=r"topics stay closed.*exchange 'orders'"):
            await restore_backup(client, store)
        with pytest.raises(TopicBeingRestored):
            await client.admin.delete_records({("amqp.q", 0): 0})
        await client.admin.routing.delete_exchange("orders")
        assert (await restore_backup(client, store)).warnings == ()
        assert await values_of(client, "amqp.q") == [b"job"]

    play(source)
    play(target, seed=2)
