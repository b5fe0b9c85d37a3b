"""A cluster starts from a copy of all its disks, after the original has gone on using the store."""

import pytest
from support.sim.restored_copies import (
    delete_below,
    keeps_a_single_later_upload,
    keeps_what_only_its_disks_have,
    readable,
    write,
)
from support.sim.tiered_cluster import play_tiered, values

from logcluster.broker.tiering import upload, writer
from logcluster.core.tiering import manifest
from logcluster_sim import ablations


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    monkeypatch.setattr(writer, "SWEEP_DELAY_MS", 500)
    for module in (manifest, upload):
        monkeypatch.setattr(module, "PAGE_SEGMENTS", 4)


@pytest.mark.fails_without("tiering-manifest-salvaged", raises="RemoteStorageUnavailable: offsets")
@pytest.mark.parametrize(("brokers", "later_count"), [(1, 3), pytest.param(3, 15, marks=pytest.mark.medium)])
def test_a_copy_reads_its_records_goes_on_uploading_and_leaves_the_original_intact(brokers, later_count):
    async def script(cluster):
        await cluster.fill(19)
        copy = await cluster.copy_disks()
        await write(cluster, values(later_count, 19))
        original, objects = await cluster.copy_disks(), dict(cluster.bucket.objects)
        await cluster.restore_disks(copy)
        assert await readable(cluster) == values(19)
        await write(cluster, values(12, 100))
        await cluster.copy_disks()  # the next leader sweeps too
        assert await readable(cluster) == values(19) + values(12, 100)
        assert objects.items() <= cluster.bucket.objects.items() and await cluster.problems() == ()

        objects = dict(cluster.bucket.objects)
        await cluster.restore_disks(original)
        assert await readable(cluster) == values(19 + later_count)
        assert objects.items() <= cluster.bucket.objects.items()

    play_tiered(script, brokers=brokers)


@pytest.mark.parametrize(("deleted_offset", "first"), [(6, 6), (27, 18)])
def test_a_copy_starts_after_the_records_that_are_gone_from_the_store(deleted_offset, first):
    async def script(cluster):
        await cluster.fill(25 if deleted_offset < 18 else 19)
        await cluster.wait_until_only_the_tail_is_local()
        count, copy = cluster.leader.high_watermark, await cluster.copy_disks()
        await write(cluster, values(15, count))
        await delete_below(cluster, deleted_offset)
        await cluster.restore_disks(copy)
        assert await readable(cluster) == values(count - first, first)

    play_tiered(script)


def test_a_copy_uploads_again_what_only_its_disks_still_have():
    assert play_tiered(keeps_what_only_its_disks_have)


def test_a_copy_without_a_manifest_keeps_a_single_later_upload():
    assert play_tiered(keeps_a_single_later_upload)


def test_a_copy_finds_the_manifest_of_a_release_that_wrote_the_very_next_revision():
    async def script(cluster):
        await cluster.fill(10)
        with ablations.disabled("tiering-revision-before-objects"):
            copy = await cluster.copy_disks()
            await write(cluster, values(3, 10))
        objects = set(cluster.objects())
        await cluster.restore_disks(copy)
        assert await readable(cluster) == values(10) and objects <= set(cluster.objects())

    play_tiered(script)


def test_no_error_suggests_deleting_records_that_a_newer_manifest_lists():
    async def script(cluster):
        await cluster.fill(10)
        copy = await cluster.copy_disks()
        await write(cluster, values(3, 10))
        with cluster.outage("late"):  # writes fail, so the leader cannot recover yet
            await cluster.restore_disks(copy)
            error = await cluster.fetch_error(0)
        assert "newer manifest" in error.hint and "delete" not in error.hint

    play_tiered(script)


def test_an_error_names_the_records_that_can_be_saved_before_a_deletion():
    async def script(cluster):
        await cluster.create({"local.retention.bytes": 8_000})
        await write(cluster, values(19))
        cluster.bucket.objects.clear()
        error = await cluster.fetch_error(0)
        assert f"copy the records from offset {cluster.leader.log.log_start_offset} on" in error.hint

    play_tiered(script)
