"""Runs with tiered topics notice the loss of each safeguard, in a seed that passes with it."""

from __future__ import annotations

from functools import partial
from types import SimpleNamespace

import pytest
from support.sim import ablations_support
from support.sim.ablated_seeds import proves_in_seeds
from support.sim.restored_copies import keeps_a_single_later_upload, keeps_what_only_its_disks_have
from support.sim.tiered_cluster import play_tiered, values

from logcluster.broker.replication.reads import read_batches
from logcluster.broker.tiering import garbage
from logcluster.broker.tiering.writer import RemoteWriter
from logcluster.model.errors import OffsetOutOfRange
from logcluster.model.tiering.remote_log import RemoteLog

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

proves = partial(proves_in_seeds, workload="tiering")


def test_an_early_local_deletion_leaves_records_in_no_committed_place() -> None:
    proves("tiering-commit-before-trim")


def test_an_early_deletion_of_objects_breaks_the_committed_manifest() -> None:
    proves("tiering-commit-before-prune")


def test_an_upload_up_to_the_high_watermark_has_open_transactions() -> None:
    proves("tiering-stable-offset")


def test_a_block_needs_its_aborted_transactions() -> None:
    proves("tiering-aborted-in-blocks")


def test_a_new_leader_that_uploads_whole_segments_overlaps() -> None:
    proves("tiering-upload-continues")


def test_a_deposed_leader_commits_unless_it_is_fenced() -> None:
    proves("tiering-leader-epoch")


def test_a_sweep_of_everything_unlisted_deletes_needed_objects(monkeypatch) -> None:
    """A deposed leader may sweep between its successor's upload and commit. Few seeds reach that moment."""
    commit = RemoteWriter.commit

    async def commit_after_a_sweep(writer, proposed):
        replica = writer._replica
        await garbage.sweep(writer._services.folder_of(replica), replica.remote, leader_epoch=0)
        return await commit(writer, proposed)

    async def script(cluster) -> bool:
        await cluster.create()
        await cluster.send(values(4))
        await cluster.wait(lambda: cluster.leader.remote.has_records)
        return bool(cluster.objects("segment") and cluster.objects("manifest"))

    monkeypatch.setattr(RemoteWriter, "commit", commit_after_a_sweep)
    ablations_support.proves("tiering-sweep-spares-uploads", lambda: play_tiered(script))


def test_failed_uploads_remain_without_a_sweep() -> None:
    proves("tiering-sweep")


def test_a_deleted_topic_leaves_objects_unless_they_are_swept() -> None:
    proves("tiering-deleted-topics")


def test_a_restored_cluster_that_ignores_markers_sweeps_the_later_uploads() -> None:
    ablations_support.proves("tiering-other-history-kept", lambda: play_tiered(keeps_a_single_later_upload))


def test_an_upload_for_the_very_next_revision_looks_like_garbage_to_a_copy() -> None:
    ablations_support.proves("tiering-revision-before-objects", lambda: play_tiered(keeps_a_single_later_upload))


def test_a_restored_cluster_that_trims_at_once_deletes_the_last_copy_of_records() -> None:
    ablations_support.proves("tiering-manifest-before-trim", lambda: play_tiered(keeps_what_only_its_disks_have))


def test_a_leader_that_does_not_ask_trims_for_replicas_without_the_store() -> None:
    proves("tiering-shared-store")


def test_the_local_start_hides_uploaded_records() -> None:
    proves("tiering-readable-start")


def test_a_late_manifest_brings_deleted_records_back() -> None:
    deleted, late = RemoteLog(start_offset=5, revision=1), RemoteLog(revision=2)
    ablations_support.proves("tiering-start-merged", lambda: deleted.merge(late).start_offset == 5)


def test_an_early_acknowledgement_precedes_the_committed_start() -> None:
    proves("tiering-deletion-committed")


def test_a_read_that_a_local_deletion_overtakes_goes_wrong() -> None:
    async def script(cluster) -> bool:
        await cluster.create({"local.retention.bytes": -1})
        await cluster.send(values(10))
        await cluster.wait(lambda: cluster.leader.remote.has_records)
        replica = cluster.leader

        async def run(work):
            replica.log.advance_log_start(replica.remote.end_offset)
            return work()

        try:
            read, _ = await read_batches(replica, 0, SimpleNamespace(run=run), size_bytes_max=1, end_offset=10)
        except OffsetOutOfRange:
            return False
        return values(1)[0] in read.data

    settings = {"data.tail_cache_bytes_max": 0}
    ablations_support.proves("tiering-read-overtaken", lambda: play_tiered(script, settings=settings))


def test_a_local_lookup_by_time_skips_uploaded_records() -> None:
    proves("tiering-time-in-store")


def test_an_unverified_block_is_served_with_its_damage() -> None:
    proves("tiering-block-checksum")
