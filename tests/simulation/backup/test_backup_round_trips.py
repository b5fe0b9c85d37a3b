"""Backups of one simulated cluster, restored into another."""

import asyncio
import random
from unittest import mock

import pytest
from support.sim.backups import EAGER, folder, log_of, logs_of, play, send, until_removed

from logcluster.apps.backup import (
    appending,
    copying,
    create_backup,
    list_backups,
    prune_backups,
    restore_backup,
    verify_backups,
    writing,
)
from logcluster.apps.backup.leaders import PartitionLeader
from logcluster.client.metadata_cache import MetadataCache
from logcluster.model import errors

VALUES = [random.Random(number).randbytes(500) for number in range(30)]


class Interrupted(Exception):
    pass


@pytest.fixture(autouse=True)
def small_pieces(monkeypatch):
    """A few kilobytes make many chunks, indexes and requests."""
    monkeypatch.setattr(copying, "FETCH_SIZE_BYTES", 1_200)
    monkeypatch.setattr(copying, "CHUNK_SIZE_BYTES", 1_500)
    monkeypatch.setattr(writing, "INDEX_CHUNKS_MAX", 8)
    monkeypatch.setattr(appending, "REQUEST_SIZE_BYTES", 1_200)


def restored(path, *, brokers=1, **options):
    async def script(world, client):
        await restore_backup(client, folder(path), **options)
        await world.sleep_ms(200)
        return await logs_of(client)

    return play(script, seed=2, brokers=brokers)


async def first(consumer, count):
    records = aiter(consumer)
    return [await anext(records) for _ in range(count)]


async def fill(client, topics=("a", "b")):
    for topic in topics:
        await client.admin.create_topic(topic, partitions=2)
        await send(client, topic, VALUES)


def backed_up(path):
    async def script(world, client):
        await fill(client)
        await create_backup(client, folder(path))
        return await logs_of(client)

    return play(script)


def test_offsets_markers_and_settings_survive_on_fewer_brokers(tmp_path):
    async def source(world, client):
        await client.admin.create_topic("a", partitions=3, config={"min.insync.replicas": 3, "segment.ms": 999_999})
        async with client.producer(transactional_id="shop") as producer:
            async with producer.transaction() as txn:
                await txn.send("a", b"kept", partition=0)
            with pytest.raises(Interrupted):
                async with producer.transaction() as txn:
                    await txn.send("a", b"aborted", partition=0)
                    raise Interrupted
        async with client.producer(linger_ms=50) as producer:
            await asyncio.gather(*(producer.send("a", value, partition=1) for value in VALUES))
        await send(client, "a", VALUES[:3], partition=2)
        await client.admin.delete_records({("a", 1): 7, ("a", 2): 3})
        await world.sleep_ms(500)
        await create_backup(client, folder(tmp_path))
        return await logs_of(client)

    async def target(world, client):
        result = await restore_backup(client, folder(tmp_path))
        assert "limited to 1" in result.warnings[0]
        config = await client.admin.describe_config("a")
        overrides = {key: entry.value for key, entry in config.items() if not entry.is_default}
        assert overrides == {"min.insync.replicas": "1", "segment.ms": "999999"}
        assert await logs_of(client) == expected
        await send(client, "a", [b"new"])
        async with client.consumer("a", start="earliest", isolation="read_committed") as consumer:
            assert [record.value for record in await first(consumer, 25) if record.partition == 0] == [b"kept", b"new"]

    expected = play(source, brokers=3)
    assert [log[:2] for log in expected.values()] == [(0, 4), (7, 30), (3, 3)]
    play(target, seed=2)


def test_a_producer_with_the_id_of_a_restored_one_loses_nothing(tmp_path):
    async def source(world, client):
        await client.admin.create_topic("a", partitions=1)
        await send(client, "a", [b"old"])
        await create_backup(client, folder(tmp_path))

    async def target(world, client):
        await client.admin.create_topic("busy", partitions=1)
        async with client.producer() as producer:
            await producer.send("busy", b"x")  # the first producer ID of this cluster, too
            await restore_backup(client, folder(tmp_path), topics=["a"])
            await producer.send("a", b"new")
        assert [record[3] for record in (await log_of(client, "a"))[2]] == [b"old", b"new"]

    play(source)
    play(target, seed=2)


def test_later_backups_copy_only_what_is_new_and_outlive_pruning(tmp_path):
    async def source(world, client):
        await fill(client, ("grown", "trimmed", "recreated", "deleted"))
        oldest = await create_backup(client, folder(tmp_path))
        before = await logs_of(client)
        await world.nodes[0].stop()
        world.nodes[0].start()
        assert (await create_backup(client, folder(tmp_path))).written_bytes < 2_000 < oldest.written_bytes / 20
        await client.admin.create_partitions("grown", 3)
        await send(client, "grown", VALUES[:12])
        await send(client, "grown", VALUES[:1], partition=2)
        await client.admin.delete_records({("trimmed", 0): 21})
        await client.admin.delete_topic("deleted")
        await client.admin.delete_topic("recreated")
        await client.admin.create_topic("recreated", partitions=1)
        await send(client, "recreated", [b"other"] * 31)
        assert (await create_backup(client, folder(tmp_path))).written_bytes < oldest.written_bytes / 3
        return oldest, before, await logs_of(client)

    oldest, before, after = play(source)
    assert restored(tmp_path, backup_id=oldest.backup_id) == before
    assert restored(tmp_path, topics=["deleted"])["deleted", 0] == before["deleted", 0]
    pruned = asyncio.run(prune_backups(tmp_path, keep=1))
    assert len(pruned.deleted) == 2
    assert pruned.freed_bytes > oldest.written_bytes / 2
    assert restored(tmp_path) == after


def test_a_key_whose_tombstone_came_and_went_between_backups_stays_deleted(tmp_path):
    async def source(world, client):
        config = {"cleanup.policy": "compact", "delete.retention.ms": 0, "segment.ms": 100}
        await client.admin.create_topic("a", partitions=1, config={**config, "min.cleanable.dirty.ratio": 0})
        await send(client, "a", [b"secret"], key=b"gone")
        await create_backup(client, folder(tmp_path))
        await send(client, "a", [None], key=b"gone")
        for number in range(4):
            await world.sleep_ms(6_000)
            await send(client, "a", [b"x"], key=b"%d" % number)
        await create_backup(client, folder(tmp_path))
        return await logs_of(client)

    expected = play(source, settings=EAGER)
    assert b"gone" not in [record[2] for record in expected["a", 0][2]]
    assert restored(tmp_path) == expected


def test_records_that_an_unclean_election_replaced_are_not_reused(tmp_path):
    async def source(world, client):
        config = {"min.insync.replicas": 1, "unclean.leader.election.enable": True}
        await client.admin.create_topic("a", assignments=[[0, 1]], config=config)
        await send(client, "a", [b"both"])
        await world.nodes[1].stop()
        await send(client, "a", [b"lost"] * 2)
        await create_backup(client, folder(tmp_path))
        await world.nodes[0].stop()
        world.nodes[1].start()
        await world.sleep_ms(10_000)
        await send(client, "a", [b"instead"] * 2)
        await create_backup(client, folder(tmp_path))

    play(source, brokers=3)
    assert [record[3] for record in restored(tmp_path)["a", 0][2]] == [b"both", b"instead", b"instead"]


@pytest.mark.parametrize("count", [2, 3], ids=["same-end", "later-end"])
def test_records_that_a_rollback_to_a_cold_copy_replaced_are_not_reused(tmp_path, count):
    async def source(world, client):
        node = world.nodes[0]
        await client.admin.create_topic("a", partitions=1)
        await send(client, "a", [b"both"])
        await node.stop()
        for copy, values in [(node.copy_disk(), [b"lost"] * 2), (node.copy_disk(), [b"instead"] * count)]:
            node.restore_disk(copy, with_quorum=True)
            node.start()
            await world.sleep_ms(5_000)
            await send(client, "a", values)
            await create_backup(client, folder(tmp_path))
            await node.stop()

    play(source)
    assert [record[3] for record in restored(tmp_path)["a", 0][2]] == [b"both"] + [b"instead"] * count


@pytest.mark.parametrize("removal", ["compacted", "deleted"])
def test_a_rollback_is_harmless_if_the_last_batch_of_the_earlier_backup_is_gone(tmp_path, removal):
    async def source(world, client):
        node = world.nodes[0]
        config = {"cleanup.policy": "compact", "segment.ms": 1_000, "min.cleanable.dirty.ratio": 0.01}
        await client.admin.create_topic("a", partitions=1, config=config if removal == "compacted" else {})
        await node.stop()
        for copy, keys in [(node.copy_disk(), "ok"), (node.copy_disk(), "nkkz")]:
            node.restore_disk(copy, with_quorum=True)
            node.start()
            await world.sleep_ms(5_000)
            for key in keys:
                await send(client, "a", [keys.encode()], key=key.encode())
                await world.sleep_ms(1_500)
            if removal == "deleted":
                await client.admin.delete_records({("a", 0): len(keys) - 2})
            if keys != "ok":
                await until_removed(world, client, "a", 1)
            await create_backup(client, folder(tmp_path))
            logs = await logs_of(client)
            await node.stop()
        return logs

    assert play(source, settings=EAGER) == restored(tmp_path)


@pytest.mark.fails_without("producer-ids-skipped")
def test_a_producer_that_outlives_a_rollback_keeps_its_id_to_itself():
    async def script(world, client):
        node = world.nodes[0]
        for topic in "ab":
            await client.admin.create_topic(topic, partitions=1)
        await node.stop()
        copy = node.copy_disk()
        node.start()
        await world.sleep_ms(5_000)
        async with client.producer() as old:
            await old.send("b", b"rolled back")
            await node.stop()
            node.restore_disk(copy, with_quorum=True)
            node.start()
            await world.sleep_ms(5_000)
            await old.send("a", b"old")
            await send(client, "a", [b"new"])
        assert [record[3] for record in (await logs_of(client))["a", 0][2]] == [b"old", b"new"]

    play(script)


class Meddling:
    """Runs `action` in the middle of the files that a store writes or reads."""

    def __init__(self, store, method, count, action):
        original, self.calls = getattr(store, method), 0

        async def meddle(*arguments, **options):
            self.calls += 1
            if self.calls == count:
                await action()
            return await original(*arguments, **options)

        setattr(store, method, meddle)
        self.store = store


def test_backup_and_restore_survive_the_loss_of_a_leader(tmp_path):
    async def crash_leader(world, client):
        node = world.nodes[(await client.admin.describe_topic("a")).partitions[0].leader_id]
        node.crash(power_loss=True)

    async def source(world, client):
        await fill(client, ["a"])
        store = folder(tmp_path)
        plain = store.disk.run

        async def slow(work):
            await world.sleep_ms(5)
            return await plain(work)

        store.disk.run = slow
        await create_backup(client, Meddling(store, "put", 8, lambda: crash_leader(world, client)).store)
        return await logs_of(client)

    async def target(world, client):
        leader, crashed = None, []

        def on_progress(step):
            nonlocal leader
            leader = client._open().cache.leader("a", 0)
            if step.stage == "restore" and step.fraction > 0.5 and leader and not crashed:
                crashed.append(world.nodes[leader.broker_id].crash(power_loss=True))

        store = folder(tmp_path)
        plain = store.disk.run

        async def slow(work):
            await world.sleep_ms(1)
            return await plain(work)

        store.disk.run = slow
        await restore_backup(client, store, on_progress=on_progress)
        await world.sleep_ms(200)
        assert crashed
        assert await logs_of(client) == expected

    expected = play(source, brokers=3)
    play(target, seed=2, brokers=3)


def test_an_interrupted_restore_can_be_run_again_but_a_complete_one_cannot(tmp_path):
    expected = backed_up(tmp_path)

    def interrupt(step):
        if step.stage == "restore" and step.fraction > 0.7:
            raise Interrupted

    async def target(world, client):
        await client.admin.create_topic("a", partitions=5)
        with pytest.raises(Interrupted):
            await restore_backup(client, folder(tmp_path), on_progress=interrupt)
        with pytest.raises(errors.TopicBeingRestored):
            await client.admin.delete_records({("a", 0): 0})
        partial = await create_backup(client, folder(tmp_path / "other"))
        assert "'a' is not in the backup" in partial.warnings[0]
        assert partial.left_out_topics == ("a", "b")
        with pytest.raises(errors.BackupRefused, match="unfinished restore"):
            await restore_backup(client, folder(tmp_path), until_ms=5)
        alter_topic = client.admin.alter_topic

        async def fail_at_the_last_topic(name, config=None, **options):
            if name == "b" and options:
                raise Interrupted
            await alter_topic(name, config, **options)

        client.admin.alter_topic = fail_at_the_last_topic
        with pytest.raises(Interrupted):
            await restore_backup(client, folder(tmp_path), config={"retention.ms": -1})
        client.admin.alter_topic = alter_topic
        await restore_backup(client, folder(tmp_path), config={"retention.bytes": 1 << 40})
        for name in "ab":
            config = await client.admin.describe_config(name)
            assert (config["retention.ms"].value, config["retention.bytes"].value) == ("-1", str(1 << 40))
        assert await logs_of(client) == expected
        with pytest.raises(errors.BackupRefused, match="not empty"):
            await restore_backup(client, folder(tmp_path))

    async def from_partial(world, client):
        with pytest.raises(errors.BackupRefused, match="being restored when it was taken"):
            await restore_backup(client, folder(tmp_path / "other"))
        return (await restore_backup(client, folder(tmp_path / "other"), allow_loss=True)).warnings

    play(target, seed=2)
    assert "being restored when it was taken: a, b" in play(from_partial, seed=3)[0]


def test_a_damaged_backup_is_refused_before_anything_is_written(tmp_path):
    backed_up(tmp_path)
    files = sorted(path for path in tmp_path.rglob("*") if path.is_file())
    assert {path.stat().st_mode & 0o077 for path in tmp_path.rglob("*")} == {0}

    async def target(world, client):
        for number, path in enumerate(files):
            data = path.read_bytes()
            flipped = data[:-2] + bytes([data[-2] ^ 1]) + data[-1:]
            damaged = (flipped, None, data[:-1], data + b"\n")[number % 4]
            path.unlink() if damaged is None else path.write_bytes(damaged)
            with pytest.raises(errors.BackupDamaged, match=path.name):
                await restore_backup(client, folder(tmp_path))
            assert path.name in (await verify_backups(folder(tmp_path)))[0].problems[0]
            path.write_bytes(data)
        assert await client.admin.list_topics() == {}

    play(target, seed=2)


def test_records_in_the_target_are_never_replaced(tmp_path):
    expected = backed_up(tmp_path)

    async def target(world, client):
        await client.admin.create_topic("unrelated", partitions=1)
        await send(client, "unrelated", [b"mine"])
        with pytest.raises(errors.BackupRefused, match="not empty: topic 'unrelated'"):
            await restore_backup(client, folder(tmp_path))
        await client.admin.create_topic("a", partitions=1)
        late = Meddling(folder(tmp_path), "get", 15, lambda: send(client, "a", [b"late"]))
        with pytest.raises(errors.BackupRefused, match="since the restore began"):
            await restore_backup(client, late.store, topics=["a"])
        with pytest.raises(errors.BackupRefused, match="'a' has records"):
            await restore_backup(client, folder(tmp_path), topics=["a"])
        await restore_backup(client, folder(tmp_path), topics={"a": "copy"})
        assert [record[3] for record in (await log_of(client, "a"))[2]] == [b"late"]
        assert await log_of(client, "copy") == expected["a", 0]

    play(target, seed=2)


def test_a_topic_with_a_recurring_schedule_is_not_replaced(tmp_path):
    backed_up(tmp_path)

    async def target(world, client):
        await client.admin.create_topic("a", partitions=1)
        await client.admin.schedules.create("nightly", cron="@yearly", topic="a", value=b"tick")
        with pytest.raises(errors.BackupRefused, match="'a' has records or schedules"):
            await restore_backup(client, folder(tmp_path), topics=["a"])

    play(target, seed=2)


def test_a_hidden_topic_is_not_reported_as_leaderless():
    async def script(world, client):
        topic = await client.admin.create_topic("a", partitions=1)
        async with world.connect(world.driver) as other:
            context = other._open()
            with (
                mock.patch.object(MetadataCache, "leader", return_value=None),
                mock.patch.object(MetadataCache, "refusal", return_value=errors.TopicAuthorizationFailed()),
                pytest.raises(errors.TopicAuthorizationFailed),
            ):
                await PartitionLeader(context, "a", topic.topic_id, 0, timeout_ms=5_000).ask(None)

    play(script)


def test_failed_and_concurrent_backups_leave_the_others_intact(tmp_path):
    async def full_disk():
        raise errors.BackupStoreFailed("no space")

    async def prune_meanwhile():
        with pytest.raises(errors.BackupRefused, match="is running"):
            await prune_backups(folder(tmp_path), keep=1, clock=clock[0])

    async def source(world, client):
        clock.append(client._open().clock)
        await fill(client)
        await asyncio.gather(*(create_backup(client, folder(tmp_path)) for _ in range(2)))
        files = set(tmp_path.rglob("*"))
        await send(client, "a", VALUES)
        with pytest.raises(errors.BackupStoreFailed):
            await create_backup(client, Meddling(folder(tmp_path), "put", 9, full_disk).store)
        assert set(tmp_path.rglob("*")) == files
        await create_backup(client, Meddling(folder(tmp_path), "put", 9, prune_meanwhile).store)
        assert [status.problems for status in await verify_backups(folder(tmp_path))] == [()] * 3

        for path in tmp_path.glob("data/*/00000012"):
            path.unlink()
        with pytest.raises(errors.BackupDamaged, match="nothing was pruned"):
            await prune_backups(folder(tmp_path), keep=1)
        assert "copied again" in (await create_backup(client, folder(tmp_path))).warnings[0]
        return await logs_of(client)

    clock = []
    expected = play(source)
    assert restored(tmp_path) == expected


def test_deletions_during_a_backup_lead_to_a_later_cut(tmp_path):
    async def source(world, client):
        await fill(client, ["a"])

        def meddling(action):
            store = folder(tmp_path)
            plain, sizes = store.disk.run, []

            async def run(work):
                if len(sizes) == 3:
                    sizes.append(None)
                    await action()
                return await plain(work)

            store.disk.run = run
            return {"location": store, "on_progress": sizes.append, "full": True}

        facts = await create_backup(client, **meddling(lambda: client.admin.delete_records({("a", 0): 25})))
        assert facts.warnings == ()
        expected = await logs_of(client)
        await send(client, "a", VALUES)
        with pytest.raises(errors.BackupRefused, match="was deleted"):
            await create_backup(client, topics=["a"], **meddling(lambda: client.admin.delete_topic("a")))
        with pytest.raises(errors.UnknownTopicOrPartition):
            await create_backup(client, folder(tmp_path), topics=["a"])
        assert len(await list_backups(folder(tmp_path))) == 1
        return expected

    expected = play(source)
    assert restored(tmp_path) == expected


def test_a_time_selects_the_oldest_backup_that_reaches_it(tmp_path):
    async def source(world, client):
        await client.admin.create_topic("a", partitions=1)
        await send(client, "a", [b"early"])
        await world.sleep_ms(1_000)
        until_ms = client._open().clock.now_ms()
        await world.sleep_ms(1_000)
        await send(client, "a", [b"late"])
        await create_backup(client, folder(tmp_path))
        await client.admin.delete_records({("a", 0): 2})
        await create_backup(client, folder(tmp_path))
        await client.admin.create_topic("b", partitions=1)
        await create_backup(client, folder(tmp_path), topics=["b"])
        return until_ms

    until_ms = play(source)
    assert [record[3] for record in restored(tmp_path, until_ms=until_ms)["a", 0][2]] == [b"early"]
    assert restored(tmp_path) == {("a", 0): (2, 2, [])}


def test_a_time_limit_names_the_partitions_that_lose_earlier_records(tmp_path):
    async def script(world, client):
        await client.admin.create_topic("a", partitions=4)
        until_ms = client._open().clock.now_ms() - 1_000
        # Partition 0 has a batch that spans the limit, and 1 has an early batch behind a late one.
        for partition, batches in enumerate([[(-1, 1)], [(1,), (0,)], [(-1, 0), (1, 2)], [(-1,)]]):
            async with client.producer(linger_ms=50) as producer:
                for batch in batches:
                    await asyncio.gather(
                        *(producer.send("a", b"x", partition=partition, timestamp_ms=until_ms + ms) for ms in batch)
                    )
        await create_backup(client, folder(tmp_path))
        result = await restore_backup(client, folder(tmp_path), topics={"a": "b"}, until_ms=until_ms)
        assert await client.admin.list_offsets("b", "latest") == [0, 0, 2, 1]
        return result.warnings

    (warning,) = play(script)
    assert "missing from b-0, b-1:" in warning


def test_restoring_an_empty_topic_names_an_older_backup_with_its_records(tmp_path):
    async def script(world, client):
        await fill(client, ["a"])
        older = await create_backup(client, folder(tmp_path))
        await client.admin.delete_topic("a")
        await client.admin.create_topic("a", partitions=1)
        for _ in range(2):
            await create_backup(client, folder(tmp_path))
        result = await restore_backup(client, folder(tmp_path), topics=["a"])
        assert f"--backup {older.backup_id}" in result.warnings[-1]
        result = await restore_backup(client, folder(tmp_path), topics=["a"], backup_id=older.backup_id)
        assert result.warnings == ("the empty topic 'a' was replaced",)
        assert await client.admin.list_offsets("a", "latest") == [30, 0]

    play(script)
