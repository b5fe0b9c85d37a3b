"""Backups and consumers of a tiered topic, after elections and outages that take simulated time."""

import pytest
from support.sim.backups import folder, log_of, play
from support.sim.tiered_cluster import play_tiered, values

from logcluster.apps.backup import create_backup, restore_backup, tiered
from logcluster.model.errors import InvalidConfig, RemoteDataDamaged, RemoteStorageUnavailable, RequestTimedOut
from logcluster_sim.tiering.store import StoreClient


@pytest.mark.parametrize("reaches_store", [True, False])
def test_tiered_records_that_an_unclean_election_replaced_are_not_reused(tmp_path, monkeypatch, reaches_store):
    async def source(cluster):
        def open_store(*_, **__):
            if not reaches_store:
                raise InvalidConfig("no credentials")
            return StoreClient(cluster.bucket, 99)

        monkeypatch.setattr(tiered, "open_object_store", open_store)
        client, world = cluster.client, cluster.world
        config = {"min.insync.replicas": 1, "unclean.leader.election.enable": True}
        await client.admin.create_topic("t", assignments=[[0, 1]], config=config)
        await cluster.send([b"both"])
        await world.nodes[1].stop()
        await cluster.send([b"lost"] * 2)
        await create_backup(client, folder(tmp_path))
        await world.nodes[0].stop()
        world.nodes[1].start()
        await world.sleep_ms(10_000)
        await client.admin.alter_topic("t", {"remote.storage.enable": True, "local.retention.bytes": 0})
        await cluster.send(values(12))
        await cluster.wait_until_only_the_tail_is_local()
        assert len((await create_backup(client, folder(tmp_path))).warnings) == (not reaches_store)

    async def restore(_world, client):
        await restore_backup(client, folder(tmp_path), config={"remote.storage.enable": False})
        return [record[3] for record in (await log_of(client, "t"))[2]]

    play_tiered(source, brokers=3)
    assert play(restore) == [b"both", *values(12)]


def test_backups_say_what_to_do_about_a_lost_segment(tmp_path, monkeypatch):
    async def script(cluster):
        monkeypatch.setattr(tiered, "open_object_store", lambda *_, **__: StoreClient(cluster.bucket, 99))
        client = cluster.client
        await cluster.fill(12)
        assert (await create_backup(client, folder(tmp_path))).warnings == ()
        del cluster.bucket.objects[cluster.segment_at(3)]
        with pytest.raises(RemoteDataDamaged, match=r"^cannot back up t-0: offsets 3 to 5 ") as raised:
            await create_backup(client, folder(tmp_path), full=True)
        assert "without --full" in raised.value.hint and "t --partition 0 --before 6`" in raised.value.hint

        (warning,) = (await create_backup(client, folder(tmp_path))).warnings
        assert warning.startswith("t-0: offsets 3 to 5 ") and "--topic t=NEW_NAME" in warning
        await restore_backup(client, folder(tmp_path), topics={"t": "copy"})
        assert [record[3] for record in (await log_of(client, "copy"))[2]] == values(12)

        await client.admin.delete_records({("t", 0): 6})
        await create_backup(client, folder(tmp_path), full=True)

    play_tiered(script)


def test_a_consumer_logs_a_store_that_times_out_although_empty_responses_come_in_between(caplog):
    async def script(cluster):
        await cluster.create()
        await cluster.send(values(12))
        await cluster.wait_until_only_the_tail_is_local()
        async with cluster.client.consumer("t", start="earliest", max_wait_ms=200) as consumer:
            with cluster.outage("down"):
                assert await consumer.read(1, timeout_ms=20_000) == []
                assert isinstance(consumer.last_error, RemoteStorageUnavailable)
                assert caplog.text.count("cannot read t-0") == 1
            assert [record.value for record in await consumer.read(12, timeout_ms=20_000)] == values(12)

    play_tiered(script)


def test_a_backup_that_waits_for_the_store_leaves_no_request_in_doubt(tmp_path, monkeypatch):
    async def script(cluster):
        monkeypatch.setattr(tiered, "open_object_store", lambda *_, **__: StoreClient(cluster.bucket, 99))
        await cluster.fill(12)
        with cluster.outage("denied"), pytest.raises(RequestTimedOut, match="403") as raised:
            await create_backup(cluster.client, folder(tmp_path), timeout_ms=5_000)
        assert "waiting_for" in raised.value.facts

    play_tiered(script)
