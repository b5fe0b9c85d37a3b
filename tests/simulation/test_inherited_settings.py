"""Cluster-wide topic defaults in running clusters, backups and standbys."""

from unittest import mock

import pytest
from support.sim import standby_pair
from support.sim.backups import folder, logs_of, play, send

from logcluster.apps.backup import create_backup, restore_backup, targets
from logcluster.model.errors import ClusterAuthorizationFailed, InvalidConfig

FREQUENT = {"broker.retention_check_interval_ms": 100}


async def overrides(client, topic):
    return {key: one.value for key, one in (await client.admin.describe_config(topic)).items() if not one.is_default}


def test_a_default_deletes_only_from_the_topics_that_inherit_it():
    async def script(world, client):
        topics = {"plain": {}, "own": {"retention.ms": -1}, "jobs": {"queue.group": "g"}, "dlq.g": {}}
        for name, config in topics.items():
            await client.admin.create_topic(name, partitions=1, config=config)
            await send(client, name, [b"1"])
        found = await client.admin.alter_settings({"log.retention.ms": "1_00", **FREQUENT})
        assert [(one.value, one.source) for one in found.settings["log.retention.ms"].nodes.values()] == [
            ("100", "cluster")
        ] * 3
        assert not found.ignored
        await world.sleep_ms(2_000)
        assert [(await client.admin.list_offsets(name, "earliest"))[0] for name in topics] == [1, 0, 0, 0]
        entry = (await client.admin.describe_config("plain"))["retention.ms"]
        assert (entry.value, entry.is_default, entry.has_cluster_default) == ("100", True, True)
        await client.admin.alter_settings({"log.cleanup.policy": "delete"})
        for values, broker_id, text in (
            ({"log.cleanup.policy": "compact"}, None, "unfinished jobs"),
            ({"log.cleanup.policy": "delete,compact"}, None, "unfinished jobs"),
            ({"log.retention.ms": 5}, 1, "same on all nodes"),
            ({"log.retention.ms": "7d"}, None, "7d is 604800000"),
            ({"log.retention.hours": 5}, None, "use log.retention.ms"),
        ):
            with pytest.raises(InvalidConfig) as raised:
                await client.admin.alter_settings(values, broker_id=broker_id)
            assert text in raised.value.message + raised.value.hint

    play(script, brokers=3)


@pytest.mark.parametrize("case", ["whole", "one topic", "hidden defaults"])
def test_a_restore_keeps_its_records_under_other_defaults(tmp_path, monkeypatch, case):
    async def source(world, client):
        await client.admin.alter_settings({"log.retention.ms": -1})
        await client.admin.create_topic("a", partitions=1, config={"flush.ms": 5})
        await send(client, "a", [b"1", b"2"])
        await create_backup(client, folder(tmp_path))
        return await logs_of(client)

    async def target(world, client):
        await client.admin.alter_settings({"log.retention.ms": 1, "log.retention.bytes": 0, **FREQUENT})
        await restore_backup(client, folder(tmp_path), topics=None if case == "whole" else ["a"])
        await world.sleep_ms(2_000)
        assert await logs_of(client) == expected
        kept = {} if case == "whole" else {"retention.ms": "-1"}
        assert await overrides(client, "a") == {"flush.ms": "5", "retention.bytes": "-1", **kept}

    if case == "hidden defaults":
        monkeypatch.setattr(targets, "read_topic_defaults", mock.AsyncMock(side_effect=ClusterAuthorizationFailed()))
    expected = play(source)
    play(target, seed=2)


def test_a_backup_of_dead_letters_omits_the_defaults_that_they_do_not_inherit(tmp_path):
    async def script(world, client):
        await client.admin.alter_settings({"log.retention.ms": 100, **FREQUENT})
        await client.admin.create_topic("failed", partitions=1)
        await client.admin.alter_group_config("g", {"queue.dead.letter.topic": "failed"})
        await send(client, "failed", [b"1"])
        await world.sleep_ms(2_000)
        await create_backup(client, folder(tmp_path))

    async def target(world, client):
        await restore_backup(client, folder(tmp_path), topics=["failed"])
        assert await overrides(client, "failed") == {"retention.ms": "-1"}
        assert (await client.admin.list_offsets("failed", "earliest"))[0] == 0

    play(script)
    play(target, seed=2)


def test_a_standby_follows_the_defaults_and_keeps_its_own_topics():
    async def script(primary, standby):
        await primary.admin.alter_settings({"log.retention.ms": 3_600_000})
        await primary.admin.create_topic("a", partitions=1)
        await standby.admin.alter_settings({"log.retention.ms": -1, "log.retention.bytes": 0})
        await standby.admin.create_topic("own", partitions=1)
        async with standby.following(primary):
            for retention_ms in ("7200000", "60000"):
                await primary.admin.alter_settings({"log.retention.ms": retention_ms})
                for _ in range(2):
                    await standby.caught_up()
                    assert (await standby.admin.describe_config("a"))["retention.ms"].value == retention_ms
                assert await standby.overrides("a") == {"retention.bytes": "-1", "standby.source": "east"}
            assert await standby.overrides("own") == {"retention.ms": "-1"}

    standby_pair.play(script)
