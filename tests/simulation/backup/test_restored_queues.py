"""A restore says so when it would cost a queue its messages."""

import pytest
from support.sim.backup_scene import MemoryStore
from support.sim.backups import play, send, values_of

from logcluster.apps.backup import create_backup, restore_backup
from logcluster.model.errors import BackupRefused
from logcluster.model.routing.entries import Binding, Exchange, NamedQueue

TTL_MS = 3_000


async def declare_route(routing):
    await routing.declare_exchange(Exchange(name="dlx", type="fanout"))
    await routing.declare_queue(NamedQueue(name="dead"))
    await routing.bind(Binding(source="dlx", destination="dead"))


@pytest.fixture(scope="module")
def stores():
    """A backup of the cluster, and one of only the queue `retry`."""
    whole, single = MemoryStore(), MemoryStore()

    async def source(world, client):
        await declare_route(client.admin.routing)
        arguments = {"x-message-ttl": TTL_MS, "x-dead-letter-exchange": "dlx"}
        await client.admin.routing.declare_queue(NamedQueue(name="retry", arguments=arguments))
        await send(client, "amqp.retry", [b"job"])
        await create_backup(client, whole)
        await create_backup(client, single, topics=["amqp.retry"])

    play(source)
    return whole, single


@pytest.mark.parametrize("remedy", ["restore", "declare"])
def test_a_queue_is_not_restored_without_the_route_of_its_overdue_messages(stores, remedy):
    async def target(world, client):
        await world.sleep_ms(2 * TTL_MS)
        with pytest.raises(BackupRefused, match="exchange 'dlx'") as refusal:
            await restore_backup(client, stores[0], topics=["amqp.retry"])
        assert "`--topic amqp.dead`" in refusal.value.hint
        assert await client.admin.list_topics() == {}
        if remedy == "declare":
            await declare_route(client.admin.routing)
        topics = ["amqp.retry"] if remedy == "declare" else ["amqp.retry", "amqp.dead"]
        (warning,) = (await restore_backup(client, stores[0], topics=topics)).warnings
        assert "time to live" in warning and "`--topic amqp.retry=NEW_NAME" in warning
        await world.sleep_ms(3_000)
        assert len(await values_of(client, "amqp.dead")) == 1

    play(target)


def test_a_route_that_the_backup_lacks_is_a_warning_and_a_renamed_copy_does_not_expire(stores):
    async def target(world, client):
        await world.sleep_ms(2 * TTL_MS)
        assert "exchange 'dlx'" in str((await restore_backup(client, stores[1])).warnings)
        result = await restore_backup(client, stores[1], topics={"amqp.retry": "saved"}, config={"retention.ms": -1})
        assert "time to live" not in str(result.warnings)
        await world.sleep_ms(3_000)
        assert await values_of(client, "saved") == [b"job"]

    play(target)
