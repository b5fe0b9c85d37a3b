"""Dead letters do not bring the records of a topic to a user who may no longer read it."""

import pytest
from support.sim.backup_scene import MemoryStore
from support.sim.teams import with_teams

from logcluster.apps.backup import create_backup, restore_backup
from logcluster.model.errors import TopicAuthorizationFailed
from logcluster.model.rights import AclOperation

READ = AclOperation.READ
RETENTION_MS = 10_000
WAIT_MS = 4 * RETENTION_MS
SETTINGS = {"broker.retention_check_interval_ms": 1_000}
with_retention = with_teams(brokers=2, **SETTINGS)


async def create_topics(teams):
    config = {"retention.ms": RETENTION_MS, "segment.ms": 1_000}
    await teams.root.admin.create_topic("jobs", partitions=1, config=config)
    await teams.root.admin.create_topic("dlq.g", partitions=1)


async def send(teams, value, partition=0, **options):
    async with teams.root.producer() as producer:
        await producer.send("jobs", value, partition=partition, **options)


async def work(client):
    async with client.queue("jobs", group="g") as queue:
        assert await queue.read(1, timeout_ms=1_000) == []


async def lease(client):
    assert await client.leases("jobs", group="g").receive(1) == []


async def restart(teams):
    for node in teams.nodes.values():
        node.crash()
        await teams.world.sleep_ms(100)
        node.start()
        await teams.world.sleep_ms(12_000)


async def check_that_letters_wait(teams, partition=0):
    async with teams.denied("jobs", READ):
        await send(teams, b"secret", partition)
        assert await teams.values("dlq.g", after_ms=WAIT_MS) == []
        assert await teams.values("jobs") == [b"secret"]
        assert "the queue belongs to 'ann'" in str(await teams.root.admin.queues.describe("g"))
    assert await teams.values("dlq.g", after_ms=WAIT_MS) == [b"secret"]
    assert await teams.values("jobs") == []


@pytest.mark.parametrize("use", [work, lease])
def test_retention_copies_nothing_for_a_revoked_user(use, tmp_path):
    async def script(teams):
        await create_topics(teams)
        await use(teams.ann)
        await check_that_letters_wait(teams)

    with_retention(script)(tmp_path)


async def reset(client):
    await client.admin.queues.reset("g", "jobs", 0, 0)


@pytest.mark.parametrize("use", [work, lease, reset])
def test_a_later_user_is_stored_even_if_it_gets_no_records(use, tmp_path):
    async def script(teams):
        await create_topics(teams)
        await lease(teams.bob)
        await use(teams.ann)
        await teams.world.sleep_ms(2_000)
        await restart(teams)
        await check_that_letters_wait(teams)

    with_retention(script)(tmp_path)


@with_retention
async def test_a_partition_that_is_added_later_has_the_same_user(teams):
    await create_topics(teams)
    await work(teams.ann)
    await restart(teams)
    await teams.root.admin.create_partitions("jobs", 2)
    await check_that_letters_wait(teams, partition=1)


@with_teams(**SETTINGS)
async def test_an_added_partition_does_not_bring_back_an_earlier_user(teams):
    await create_topics(teams)
    await teams.root.admin.create_partitions("jobs", 2)
    await work(teams.bob)
    await restart(teams)
    await reset(teams.ann)
    await teams.root.admin.create_partitions("jobs", 3)
    async with teams.denied("jobs", READ):
        for partition, value in ((2, b"for bob"), (0, b"secret")):
            await send(teams, value, partition)
            assert await teams.values("dlq.g", after_ms=WAIT_MS) == [b"for bob"]


@with_teams(**SETTINGS)
async def test_a_reset_of_one_partition_does_not_release_the_others(teams):
    await create_topics(teams)
    await teams.root.admin.create_partitions("jobs", 2)
    await work(teams.ann)
    await reset(teams.root)
    await check_that_letters_wait(teams, partition=1)


@with_retention
async def test_a_returning_leader_does_not_bring_back_an_earlier_user(teams):
    admin = teams.root.admin
    await create_topics(teams)
    for replicas, user in (([0, 1], teams.bob), ([1, 0], teams.ann), ([0, 1], None)):
        await admin.wait_for_moves(await admin.move_partitions({("jobs", 0): replicas}))
        await admin.elect_leaders([("jobs", 0)])
        await teams.world.sleep_ms(1_000)
        assert (await admin.describe_topic("jobs")).partitions[0].leader_id == replicas[0]
        if user:
            await work(user)
            await teams.world.sleep_ms(2_000)
    await check_that_letters_wait(teams)


@with_retention
async def test_the_user_is_kept_through_a_restore(teams):
    await create_topics(teams)
    await work(teams.ann)
    await create_backup(teams.root, store := MemoryStore())
    await teams.root.admin.delete_topic("jobs")
    await teams.world.sleep_ms(120_000)
    await restore_backup(teams.root, store, topics=["jobs"])
    await check_that_letters_wait(teams)


@with_retention
async def test_a_worker_that_was_already_running_takes_over(teams):
    await create_topics(teams)
    async with teams.bob.queue("jobs", group="g") as queue:
        await work(teams.ann)
        await teams.root.admin.delete_user("ann")
        await send(teams, b"expired", ttl_ms=1)
        assert await queue.read(1, timeout_ms=65_000) == []  # until its next long poll
        assert await teams.values("dlq.g") == [b"expired"]


@with_retention
async def test_the_queue_of_a_topic_does_not_depend_on_its_workers(teams):
    await create_topics(teams)
    await teams.root.admin.alter_topic("jobs", {"queue.group": "g", "queue.message.ttl.ms": 1_000})
    await work(teams.ann)
    await teams.root.admin.delete_user("ann")
    await send(teams, b"expired")
    assert await teams.values("dlq.g", after_ms=5_000) == [b"expired"]


@with_teams()
async def test_a_user_cannot_give_a_queue_to_a_topic_that_it_may_not_read(teams):
    await create_topics(teams)
    async with teams.denied("jobs", READ):
        with pytest.raises(TopicAuthorizationFailed):
            await teams.ann.admin.alter_topic("jobs", {"queue.group": "g"})
        await teams.bob.admin.alter_topic("jobs", {"queue.group": "g"})
        await teams.ann.admin.alter_topic("jobs", {"queue.group": "g", "retention.ms": 1})


@with_retention
async def test_a_user_cannot_redirect_letters_that_it_may_not_read(teams):
    await create_topics(teams)
    await teams.ann.admin.create_topic("mine", partitions=1)
    await teams.ann.admin.alter_group_config("g", {"queue.dead.letter.topic": "mine"})
    async with teams.denied("jobs", READ):
        await send(teams, b"secret")
        await teams.reject("jobs", "g")
        assert await teams.values("mine", after_ms=2_000) == []
        assert "the dead-letter setting belongs to 'ann'" in str(await teams.root.admin.queues.describe("g"))
    assert await teams.values("mine", after_ms=2_000) == [b"secret"]
