"""Scenarios in which a restore or a switch back reports success, and messages are then missing (P1, P11)."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Final

from logcluster.apps.backup import create_backup, restore_backup
from logcluster.apps.standby import ClusterSource, follow, promote
from logcluster.client.client import Client
from logcluster.core.metadata.topic_config import STANDBY_SOURCE_KEY
from logcluster.model.errors import BackupRefused, StandbyDiverged
from logcluster.model.internal_topics import STANDBY_JOURNAL_TOPIC
from logcluster.model.routing.entries import Binding, Exchange, NamedQueue, Table
from logcluster_sim.scenarios.copies import scenario_of
from logcluster_sim.scenarios.stage import Stage
from logcluster_sim.standby.store import MemoryStore

ORDERS: Final = "orders"
MAIL: Final = "amqp.mail"
DEAD: Final = "amqp.dead"
LIFETIME_MS: Final = 3_000
"""Of queues and messages. It is far shorter than the grace period after a failure."""


@asynccontextmanager
async def _two_clusters(stage: Stage) -> AsyncIterator[tuple[Client, Client]]:
    world, other = stage.world, await stage.second_cluster()
    async with world.connect(world.driver) as east, other.connect(world.driver) as west:
        yield east, west


async def _send(client: Client, topic: str, *values: bytes) -> None:
    async with client.producer() as producer:
        for value in values:
            await producer.send(topic, value)


async def _values(client: Client, topic: str) -> list[bytes | None]:
    if topic not in await client.admin.list_topics():
        return []
    async with client.consumer(topic, start="earliest", until="end") as records:
        return [record.value async for record in records]


async def _create_again(client: Client, *values: bytes) -> None:
    await client.admin.delete_topic(ORDERS)
    await client.admin.create_topic(ORDERS, partitions=1)
    await _send(client, ORDERS, *values)


async def _switch_back(stage: Stage, *, has_journal: bool) -> None:
    async with _two_clusters(stage) as (east, west):
        await east.admin.create_topic(ORDERS, partitions=1)
        await _send(east, ORDERS, b"old")
        await east.admin.delete_records({(ORDERS, 0): None})
        await follow(west, ClusterSource(east), once=True)
        await promote(west, ClusterSource(east))
        await _create_again(west, b"first", b"second")
        if not has_journal:
            await west.admin.delete_topic(STANDBY_JOURNAL_TOPIC)
        try:
            await follow(east, ClusterSource(west), once=True)
        except StandbyDiverged as error:
            stage.expect(not has_journal, "standby-false-divergence", error.message)
            await follow(east, ClusterSource(west), once=True, recopy=[ORDERS])
        await promote(east, ClusterSource(west))
        values = await _values(east, ORDERS)
        stage.expect(values == [b"first", b"second"], "standby-record-lost", f"the switch back has left {values}")


async def _follow_after_forced_switch(stage: Stage) -> None:
    async with _two_clusters(stage) as (east, west):
        await east.admin.create_topic(ORDERS, partitions=1)
        await follow(west, ClusterSource(east), once=True)
        await _send(east, ORDERS, b"only here")
        await east.admin.alter_topic(ORDERS, {STANDBY_SOURCE_KEY: "west"})  # as an abandoned planned switch leaves it
        await promote(west, None)
        await _create_again(west, b"new")
        with suppress(StandbyDiverged):
            await follow(east, ClusterSource(west), once=True)
        is_kept = await _values(east, ORDERS) == [b"only here"]
        stage.expect(is_kept, "standby-record-lost", "the follower has deleted the only copy of a record")


async def _queue_with_message(client: Client, arguments: Table) -> None:
    await client.admin.routing.declare_queue(NamedQueue(name="mail", arguments=arguments))
    await _send(client, MAIL, b"confirmed")


async def _backup(client: Client) -> MemoryStore:
    await create_backup(client, store := MemoryStore())
    return store


async def _consumers_return_late(stage: Stage, *, is_restore: bool) -> None:
    async with _two_clusters(stage) as (east, west):
        await _queue_with_message(east, {"x-expires": LIFETIME_MS})
        if is_restore:
            await restore_backup(west, await _backup(east))
        else:
            await follow(west, ClusterSource(east), once=True)
            await promote(west, None)
        await stage.sleep(2 * LIFETIME_MS)
        is_kept = await _values(west, MAIL) == [b"confirmed"]
        stage.expect(is_kept, "routing-deleted-in-use", "a queue has expired before its consumers could return")


async def _queue_is_restored_alone(stage: Stage) -> None:
    async with _two_clusters(stage) as (east, west):
        routing = east.admin.routing
        await routing.declare_exchange(Exchange(name="letters", type="fanout"))
        await routing.declare_queue(NamedQueue(name="dead"))
        await routing.bind(Binding(source="letters", destination="dead"))
        await _queue_with_message(east, {"x-message-ttl": LIFETIME_MS, "x-dead-letter-exchange": "letters"})
        store = await _backup(east)
        try:
            await restore_backup(west, store, topics=[MAIL])
        except BackupRefused:
            await restore_backup(west, store, topics=[MAIL, DEAD])
        await stage.sleep(2 * LIFETIME_MS)
        is_kept = await _values(west, DEAD) == [b"confirmed"]
        stage.expect(is_kept, "backup-message-lost", "an expired message has not become a dead letter")


async def _old_backup_is_restored(stage: Stage) -> None:
    async with _two_clusters(stage) as (east, west):
        await _queue_with_message(east, {"x-message-ttl": LIFETIME_MS})
        async with east.producer() as producer:
            await producer.send(MAIL, b"has its own time to live", ttl_ms=LIFETIME_MS)
        store = await _backup(east)
        await stage.sleep(2 * LIFETIME_MS)
        await restore_backup(west, store)
        async with west.queue(MAIL, group=MAIL) as queue:
            is_kept = len(await queue.read(2, timeout_ms=LIFETIME_MS)) == 2
        stage.expect(is_kept, "backup-message-lost", "a message has expired while it was in a backup")


SCENARIOS: Final = (
    scenario_of(
        "topic-is-created-again-before-the-switch-back",
        "The old primary takes a topic that was created again for its own, and cannot continue it",
        "standby-way-back-ids",
        partial(_switch_back, has_journal=True),
    ),
    scenario_of(
        "switch-back-skips-records",
        "The old primary continues an emptied log at its old end, in a topic that was created again",
        "standby-empty-log-diverges",
        partial(_switch_back, has_journal=False),
    ),
    scenario_of(
        "way-back-deletes-the-only-copy",
        "After a forced promotion, the old primary follows the deletion of a topic whose records were never copied",
        "standby-ids-of-planned-switch",
        _follow_after_forced_switch,
    ),
    scenario_of(
        "queue-expires-after-a-restore",
        "A restored queue with x-expires is deleted before the applications have been started",
        "restore-queue-grace",
        partial(_consumers_return_late, is_restore=True),
    ),
    scenario_of(
        "queue-expires-after-a-promotion",
        "A queue with x-expires is deleted before the applications have moved to the promoted cluster",
        "standby-queue-grace",
        partial(_consumers_return_late, is_restore=False),
    ),
    scenario_of(
        "queue-is-restored-without-its-letter-route",
        "A queue is restored without its dead-letter exchange, and drops its messages when they expire",
        "restore-needs-letter-route",
        _queue_is_restored_alone,
    ),
    scenario_of(
        "messages-expire-in-a-backup",
        "The messages of an old backup expire as soon as they are restored",
        "restore-restarts-ttl",
        _old_backup_is_restored,
    ),
)
