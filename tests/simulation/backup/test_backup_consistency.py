"""Backups that are taken under load and faults restore to clusters in which the applications simply continue."""

from __future__ import annotations

from collections import Counter
from functools import cache
from typing import NamedTuple

import pytest
from support.sim.backup_scene import (
    TOPICS,
    Applications,
    MemoryStore,
    read,
    settings,
    values,
)

from logcluster.apps.backup import create_backup, restore_backup
from logcluster.apps.backup.state.outcomes import Outcomes
from logcluster.apps.backup.state.translation import Translation
from logcluster_sim.standby.book import LETTERS, is_rejected
from logcluster_sim.world import World, WorldOptions


class Taken(NamedTuple):
    store: MemoryStore
    backup_id: str
    time_ms: int
    acknowledged: dict
    aborted_pairs: set


async def disturb(world, generator):
    while True:
        await world.sleep_ms(generator.randrange(600))
        node = generator.choice(list(world.nodes.values()))
        if generator.random() < 0.3:
            node.pause()
            await world.sleep_ms(generator.randrange(4_000))
            node.resume()
        else:
            node.crash(power_loss=generator.random() < 0.3)
            await world.sleep_ms(generator.randrange(1_000))
            node.start()
        await world.wait(lambda: all(node.is_active for node in world.nodes.values()), timeout_ms=60_000, what="nodes")
        await world.sleep_ms(generator.randrange(1_000))


def take_backups(seed, *, count, has_faults):
    """Slow links make the steps of a cut long, so that much happens between them."""
    world = World(seed, WorldOptions(settings=settings(3), serves_kafka=True, link_delay_ms=(0.5, 15.0)))
    store, taken = MemoryStore(), []

    async def main():
        await world.start()
        generator, applications = world.stream("scene"), Applications(world)
        async with world.connect(world.driver) as client:
            for topic, partitions in {**TOPICS, LETTERS: 1}.items():
                await client.admin.create_topic(topic, partitions=partitions)
            applications.start_sources()
            applications.start_pipelines()
            async with (
                client.producer(transactional_id="slow", transaction_timeout_ms=600_000) as producer,
                producer.transaction() as txn,
            ):
                await txn.send("pairs", b"-1", partition=2)
                applications.aborted_pairs.add(b"-1")
                await world.sleep_ms(1_000)
                if has_faults:
                    world.process("faults").spawn(disturb(world, generator), name="faults")
                for _ in range(count):
                    await world.sleep_ms(generator.randrange(400))
                    acknowledged = applications.snapshot()
                    facts = await create_backup(client, store)
                    taken.append(Taken(store, facts.backup_id, facts.time_ms, acknowledged, applications.aborted_pairs))
                await txn.abort()

    world.run(main)
    return taken


def restore_and_check(taken, *, brokers, has_faults=False, until_ms=None):
    world = World(7, WorldOptions(brokers=brokers, settings=settings(2)))

    async def main():
        await world.start()
        async with world.connect(world.driver) as client:
            faults = world.process("faults")
            if has_faults:
                faults.spawn(crash_at_first_import(world), name="faults")
            await restore_backup(client, taken.store, backup_id=taken.backup_id, until_ms=until_ms)
            await check_transactions(client, taken, is_complete=until_ms is None)
            if until_ms is None:
                await check_continuation(world, client, taken)
            else:
                await check_nothing_new_is_skipped(world, client, until_ms)

    world.run(main)


async def crash_at_first_import(world):
    nodes = list(world.nodes.values())

    def has_offsets():
        return "__consumer_offsets" in nodes[0].node.image.topic_ids

    await world.wait(has_offsets, timeout_ms=60_000, what="the import", poll_ms=1)
    nodes[1].crash()
    await world.sleep_ms(500)
    nodes[1].start()


async def check_transactions(client, taken, *, is_complete):
    pairs = await values(client, "pairs")
    assert {value: count for value, count in pairs.items() if count != 2} == {}, "a transaction shows in part"
    assert not pairs.keys() & taken.aborted_pairs, "an aborted transaction shows"
    assert not is_complete or taken.acknowledged["pairs"] <= pairs.keys(), "a committed transaction is missing"
    for topic in ("pairs", "billed", "shipped"):
        ends = [
            await client.admin.list_offsets(topic, "latest", isolation=isolation)
            for isolation in ("read_committed", "read_uncommitted")
        ]
        assert ends[0] == ends[1], "a transaction is open"


async def run_pipelines(world):
    applications = Applications(world)
    applications.start_pipelines()
    # This cluster's clock starts again, so its schedules are due later.
    await world.sleep_ms(4_000)
    return applications


async def check_continuation(world, client, taken):
    await run_pipelines(world)
    orders, jobs = await values(client, "orders"), await values(client, "jobs")
    assert taken.acknowledged["orders"] <= orders.keys() and taken.acknowledged["jobs"] <= jobs.keys()
    assert await values(client, "billed") == orders, "the group's pipeline lost or repeated records"
    assert await values(client, "shipped") == orders, "the queue's pipeline lost or repeated records"
    assert orders.keys() <= (await values(client, "copies")).keys(), "offsets ran ahead of the output"
    rejected = Counter(filter(is_rejected, jobs))
    assert await values(client, LETTERS) == rejected, "dead letters are lost or doubled"
    assert jobs.keys() - rejected.keys() <= (await values(client, "done")).keys(), "the queue ran ahead of the output"
    pending = None
    while pending != (pending := [listing.value async for listing in client.admin.schedules.list("later")]):
        later = await values(client, "later")  # again if a record was delivered between the two reads
    later.update(pending)
    assert taken.acknowledged["later"] <= later.keys(), "schedules are lost"
    assert set(later.values()) == {1}, "schedules are doubled"


async def check_nothing_new_is_skipped(world, client, until_ms):
    for topic in TOPICS:
        assert all(record.timestamp_ms <= until_ms for record in await read(client, topic, "read_uncommitted"))
    new = {b"%d" % number for number in range(1_000_000, 1_000_012)}
    async with client.producer() as producer:
        for value in sorted(new):
            for topic in ("orders", "jobs"):
                await producer.send(topic, value, partition=int(value) % 2)
    await run_pipelines(world)
    for topic in ("shipped", "copies"):
        assert new <= (await values(client, topic)).keys()
    assert new <= (await values(client, "done") + await values(client, LETTERS)).keys()


@cache
def calm_backups():
    return take_backups(1, count=2, has_faults=False)


def test_applications_continue_after_a_restore_into_a_smaller_cluster():
    for taken in calm_backups():
        restore_and_check(taken, brokers=1)


def test_backup_and_restore_survive_crashes():
    restore_and_check(take_backups(2, count=2, has_faults=True)[-1], brokers=4, has_faults=True)


def test_a_restore_up_to_a_time_shows_whole_transactions_and_skips_no_new_record():
    taken = calm_backups()[-1]
    restore_and_check(taken, brokers=1, until_ms=taken.time_ms - 400)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3, 13))
def test_every_backup_under_faults_is_consistent(seed):
    backups = take_backups(seed, count=5, has_faults=True)
    for taken in backups:
        restore_and_check(taken, brokers=1)
    for before_ms in (150, 500, 900):
        restore_and_check(backups[-1], brokers=1, until_ms=backups[-1].time_ms - before_ms)


SAFEGUARDS = {
    "completing commits": (Outcomes, "is_committed", lambda self, producer_id, producer_epoch: False),
    "batches in flight": (Translation, "_has_arrived", lambda self, record: False),
}


@pytest.mark.long
@pytest.mark.parametrize("safeguard", SAFEGUARDS)
def test_the_checks_notice_a_missing_safeguard(safeguard, monkeypatch):
    monkeypatch.setattr(*SAFEGUARDS[safeguard])
    with pytest.raises(AssertionError):
        for taken in take_backups(1, count=10, has_faults=False):
            restore_and_check(taken, brokers=1)
