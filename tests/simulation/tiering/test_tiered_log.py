"""A tiered partition on simulated brokers: uploads, reads, retention and garbage."""

from types import SimpleNamespace

import pytest
from support.sim.backups import log_of
from support.sim.tiered_cluster import play_tiered, values

from logcluster import Timestamp
from logcluster.broker.replication.reads import find_max_timestamp
from logcluster.broker.tiering import upload
from logcluster.cli.admin import topic_tiering
from logcluster.core.tiering import manifest
from logcluster.model import errors
from logcluster.runtime.disk import InlineDisk
from logcluster.wire.status import error_from_detail

RESERVE_BYTES = 1 << 20


async def read_values(cluster):
    return [record[3] for record in (await log_of(cluster.client, "t"))[2]]


async def filled(cluster, count=30, config=None):
    await cluster.create(config)
    await cluster.send(values(count))
    await cluster.wait_until_only_the_tail_is_local()


@pytest.fixture
def small_pages(monkeypatch):
    monkeypatch.setattr(manifest, "PAGE_SEGMENTS", 4)


def test_records_that_left_every_disk_are_read_from_each_new_leader(small_pages):
    async def script(cluster):
        await filled(cluster, 40)
        assert cluster.objects("page")
        await cluster.wait(lambda: all(cluster.partition_on(node).log.segment_count <= 2 for node in cluster.running()))
        for number in range(1, 3):
            assert await read_values(cluster) == values(30 + 10 * number)
            node = cluster.leader_node()
            node.crash()
            await cluster.send(values(10, 30 + 10 * number))
            node.start()
            await cluster.wait(lambda: len(cluster.partition_on(cluster.leader_node()).leader.in_sync_replicas) == 3)
            await cluster.wait_until_only_the_tail_is_local()
        assert await read_values(cluster) == values(60)
        await cluster.wait(lambda: len(cluster.objects("manifest")) == 1, "the deletion of replaced manifests")

    play_tiered(script, brokers=3)


def test_a_large_segment_becomes_several_objects_of_several_blocks(monkeypatch):
    monkeypatch.setattr(upload, "BLOCK_SIZE_BYTES", 3_000)
    monkeypatch.setattr(upload, "OBJECT_SIZE_BYTES", 6_000)

    async def script(cluster):
        await filled(cluster, 20)
        assert len(cluster.objects("segment")) == 3
        assert await read_values(cluster) == values(20)
        for offset in range(15):
            answer = (await cluster.fetch(offset))["t"]
            assert answer.batches[:8] == offset.to_bytes(8, "big")

    play_tiered(script, settings={"data.segment_bytes_max": 20_000})


def test_lookups_by_time_agree_with_a_topic_that_is_not_tiered(small_pages):
    async def script(cluster):
        now_ms = cluster.running()[0].node.replicas.clock.now_ms()
        times = [now_ms - 100_000 + 1_000 * number - 7_000 * (number % 5 == 3) for number in range(30)]
        times[11] = now_ms - 1_000
        await cluster.create()
        await cluster.client.admin.create_topic("plain", partitions=1)
        for topic in ("t", "plain"):
            for value, time_ms in zip(values(30), times, strict=True):
                await cluster.send([value], topic=topic, timestamp_ms=time_ms)
        await cluster.wait_until_only_the_tail_is_local()
        admin = cluster.client.admin
        for start in (0, 13, 28):
            await admin.delete_records({("t", 0): start, ("plain", 0): start})
            for time_ms in [0, *times, *(time_ms + 1 for time_ms in times)]:
                point = Timestamp(time_ms)
                assert await admin.list_offsets("t", point) == await admin.list_offsets("plain", point), (
                    start,
                    time_ms,
                )
            newest = max(range(start, 30), key=times.__getitem__)
            assert await find_max_timestamp(cluster.leader, InlineDisk(), end_offset=30) == (newest, times[newest])

    play_tiered(script)


@pytest.mark.parametrize("limit", ["retention.bytes", "retention.ms"])
def test_retention_deletes_whole_pages_and_parts_of_pages(limit, small_pages):
    async def script(cluster):
        await filled(cluster, 45)
        await cluster.world.sleep_ms(30_000)
        await cluster.send(values(15, 45))
        await cluster.client.admin.alter_topic("t", {limit: 19_000 if limit == "retention.bytes" else 25_000})
        await cluster.wait(lambda: cluster.leader.start_offset == 45, "retention")
        await cluster.wait(lambda: len(cluster.objects("segment")) == cluster.leader.remote.segment_count == 4)
        assert await read_values(cluster) == values(15, 45)
        assert isinstance(error_from_detail((await cluster.fetch(44))["t"].error), errors.OffsetOutOfRange)

    play_tiered(script)


def test_an_idle_partition_leaves_the_disk_and_later_the_store():
    async def script(cluster):
        await cluster.create({"local.retention.bytes": -2, "local.retention.ms": 2_000, "retention.ms": 20_000})
        await cluster.send(values(2))
        await cluster.wait(lambda: cluster.leader.log.size_bytes == 0, "the upload of the active segment")
        assert await read_values(cluster) == values(2)
        await cluster.wait(lambda: not cluster.objects(), "retention")
        assert await log_of(cluster.client, "t") == (2, 2, [])

    play_tiered(script)


def test_records_are_deleted_while_the_store_is_down_and_stay_deleted_after_a_failover():
    async def script(cluster):
        await filled(cluster)
        with cluster.outage("down"):
            assert await cluster.client.admin.delete_records({("t", 0): 10}) == {("t", 0): 10}
            cluster.leader_node().crash()
            assert await cluster.client.admin.list_offsets("t", "earliest") == [10]
        assert await read_values(cluster) == values(20, 10)
        await cluster.client.admin.delete_records({("t", 0): None})
        await cluster.wait(lambda: not cluster.objects(), "the deletion of all objects")

    play_tiered(script, brokers=3)


def test_records_that_expired_during_an_outage_are_not_uploaded(small_pages):
    async def script(cluster):
        await filled(cluster, config={"retention.ms": 30_000})
        uploads = []
        with cluster.outage("denied"):
            await cluster.send(values(30, 30))
            await cluster.world.sleep_ms(40_000)
            cluster.bucket.listeners.append(
                SimpleNamespace(on_upload=lambda _, path, _data: uploads.append(path), on_deleted=lambda *_: None)
            )
        await cluster.wait(lambda: cluster.leader.start_offset == 60 and not cluster.objects(), "retention")
        assert uploads, "pruning rewrites the manifest"
        assert [path for path in uploads if path.endswith(".segment")] == []

    play_tiered(script)


def test_nothing_leaves_the_disk_while_the_store_fails():
    async def script(cluster):
        await cluster.create({"local.retention.bytes": -2})
        await cluster.send(values(10))
        await cluster.wait(lambda: cluster.leader.remote.end_offset == 9)
        with cluster.outage("denied"):
            await cluster.send(values(20, 10))
            await cluster.client.admin.alter_topic("t", {"local.retention.bytes": 0})
            await cluster.world.sleep_ms(20_000)
            assert cluster.leader.log.log_start_offset == 0
            assert await read_values(cluster) == values(30)
        await cluster.wait_until_only_the_tail_is_local()
        assert await read_values(cluster) == values(30)

    play_tiered(script)


@pytest.mark.parametrize("is_during_upload", [False, True])
def test_a_location_that_was_replaced_by_an_empty_one_is_not_used(is_during_upload):
    async def script(cluster):
        await filled(cluster)
        bucket, remote, real = cluster.bucket, cluster.leader.remote, {}

        def swap(*_):
            if not real:
                real.update(bucket.objects)
                bucket.objects.clear()

        await cluster.world.sleep_ms(15_000)  # until the first sweep is over
        bucket.listeners.append(SimpleNamespace(on_upload=swap, on_deleted=lambda *_: None))
        if not is_during_upload:
            swap()
        await cluster.send(values(10, 30))
        await cluster.world.sleep_ms(20_000)
        assert (cluster.leader.remote, cluster.leader.log.log_start_offset) == (remote, 27)
        assert is_during_upload or not bucket.objects
        bucket.objects.clear()
        bucket.objects.update(real)
        await cluster.wait_until_only_the_tail_is_local()
        assert await read_values(cluster) == values(40)

    play_tiered(script)


def test_producers_that_outrun_the_uploads_wait_instead_of_filling_the_disks():
    async def script(cluster):
        await cluster.create({"local.retention.bytes": -2})
        cluster.bucket.latency_ms_max = 600
        for node in cluster.running():
            node.disk.capacity_bytes = node.disk.used_bytes() + 3 * RESERVE_BYTES
        records = [b"%04d" % number + b"x" * 20_000 for number in range(200)]
        await cluster.send(records)
        assert cluster.leader.log.leader_epochs.latest == 0
        assert await read_values(cluster) == records

    play_tiered(script, brokers=3, settings={"data.reserve_bytes": RESERVE_BYTES, "data.segment_bytes_max": 50_000})


def test_a_store_that_hangs_does_not_delay_the_other_partitions_of_a_fetch():
    async def script(cluster):
        await filled(cluster)
        await cluster.client.admin.create_topic("plain", partitions=1)
        await cluster.send([b"tail"], topic="plain")
        cluster.bucket.latency_ms_max = 10**9
        for wait_ms in (0, 5_000):
            began_ms = cluster.world.now_ms
            answers = await cluster.fetch(0, ("plain", 0), max_wait_ms=wait_ms)
            assert answers["plain"].batches and not answers["t"].batches
            assert cluster.world.now_ms - began_ms < 100
        assert isinstance(error_from_detail((await cluster.fetch(0))["t"].error), errors.RemoteStorageUnavailable)

    play_tiered(script)


@pytest.mark.parametrize("harm", ["missing", "flipped", "short", "swapped"])
def test_a_harmed_segment_is_an_error_that_says_where_to_continue(harm):
    async def script(cluster):
        await filled(cluster)
        objects = cluster.bucket.objects
        by_offset = {int.from_bytes(objects[path][:8], "big"): path for path in cluster.objects("segment")}
        path, data = by_offset[0], objects[by_offset[0]]
        harmed = {"flipped": data[:7] + b"\1" + data[8:], "short": data[:-1], "swapped": objects[by_offset[3]]}
        del objects[path]
        if harm != "missing":
            objects[path] = harmed[harm]
        error = error_from_detail((await cluster.fetch(1))["t"].error)
        assert isinstance(error, errors.RemoteDataDamaged)
        assert "continue at offset 3" in error.hint
        assert (await cluster.fetch(3))["t"].next_offset == 6
        objects[path] = data
        await cluster.world.sleep_ms(2_000)
        assert await read_values(cluster) == values(30)

    play_tiered(script)


def test_a_queue_that_waits_at_a_lost_segment_continues_after_a_reset():
    async def script(cluster):
        async def work(count):
            async with cluster.client.queue("t", group="workers") as queue:
                offsets = []
                async for delivery in queue:
                    await delivery.ack()
                    offsets.append(delivery.offset)
                    if len(offsets) == count:
                        return offsets
            return None

        await filled(cluster)
        objects = cluster.bucket.objects
        del objects[next(path for path in cluster.objects("segment") if objects[path][:8] == (3).to_bytes(8, "big"))]
        assert await work(3) == [0, 1, 2]
        with pytest.raises(errors.QueueNotFound):
            await cluster.client.admin.queues.reset("misspelled", "t", 0, 6)
        await cluster.client.admin.queues.reset("workers", "t", 0, 6)
        assert await work(24) == list(range(6, 30))

    play_tiered(script)


def test_deleting_the_uploaded_records_gets_rid_of_a_lost_manifest():
    async def script(cluster):
        await filled(cluster)
        del cluster.bucket.objects[cluster.objects("manifest")[0]]
        node = cluster.leader_node()
        await node.stop()
        node.start()
        await cluster.send(values(10, 30))
        await cluster.world.sleep_ms(30_000)
        assert len(cluster.objects("segment")) == 9, "nothing is swept without the manifest"
        await cluster.client.admin.delete_records({("t", 0): 27})
        await cluster.wait_until_only_the_tail_is_local()
        await cluster.wait(lambda: len(cluster.objects("segment")) == 4, "the sweep")
        assert await read_values(cluster) == values(13, 27)

    play_tiered(script)


def test_failed_uploads_are_swept_even_after_tiering_is_turned_off_and_other_files_stay():
    async def script(cluster):
        await cluster.create()
        with cluster.outage("late"):
            await cluster.send(values(10))
            await cluster.wait(lambda: len(cluster.objects()) >= 2, "garbage")
            await cluster.client.admin.alter_topic("t", {"remote.storage.enable": False})
            await cluster.wait(lambda: not cluster.leader.config.remote_storage_enable)
        foreign = cluster.objects()[0].rpartition("/")[0] + "/notes.txt"
        cluster.bucket.objects[foreign] = b"keep"
        await cluster.wait(lambda: list(cluster.bucket.objects) == [foreign], "the sweep")
        assert await read_values(cluster) == values(10)

    play_tiered(script)


def test_turning_tiering_off_keeps_the_uploaded_records_until_retention():
    async def script(cluster):
        admin = cluster.client.admin
        await filled(cluster)
        await admin.alter_topic("t", {"remote.storage.enable": False})
        await cluster.wait(lambda: not cluster.leader.config.remote_storage_enable)
        await cluster.send(values(12, 30))
        await cluster.world.sleep_ms(5_000)
        assert (cluster.leader.remote.end_offset, cluster.leader.log.log_start_offset) == (27, 27)
        assert await read_values(cluster) == values(42)
        await admin.alter_topic("t", {"retention.bytes": 7_000})
        await cluster.wait(lambda: not cluster.objects() and cluster.leader.start_offset == 36, "retention")
        await admin.alter_topic("t", {"remote.storage.enable": True, "retention.bytes": -1})
        await cluster.wait_until_only_the_tail_is_local()
        assert await read_values(cluster) == values(6, 36)

    play_tiered(script)


def test_an_unclean_leader_continues_after_the_uploaded_records():
    async def script(cluster):
        await cluster.create({"unclean.leader.election.enable": True, "min.insync.replicas": 1})
        await cluster.send(values(2))
        *holders, stale = cluster.replica_nodes()
        await stale.stop()
        await cluster.send(values(28, 2))
        await cluster.wait_until_only_the_tail_is_local()
        for node in holders:
            node.crash()
        stale.start()
        await cluster.send([b"after"])
        assert await read_values(cluster) == [*values(27), b"after"]

    play_tiered(script, brokers=5)


def test_commands_ask_only_the_leaders_of_topics_that_are_or_were_tiered():
    async def script(cluster):
        admin = cluster.client.admin

        async def described(name):
            topics = [await admin.describe_topic(name)]
            return len(await topic_tiering.ask_leaders(SimpleNamespace(timeout_ms=30_000), cluster.client, topics))

        await admin.create_topic("plain", partitions=1)
        await filled(cluster)
        assert (await described("plain"), await described("t")) == (0, 1)
        await admin.alter_topic("t", {"remote.storage.enable": False})
        assert await described("t") == 1

    play_tiered(script)
