"""The objects of deleted topics, and of topics that the metadata does not know."""

import logging

from support.sim.tiered_cluster import play_tiered, values

from logcluster.broker.tiering import deleted_topics
from logcluster.broker.tiering.deleted_topics import FOLLOW_UP_MS, INTERVAL_MS
from logcluster.broker.tiering.status import TieringStatus
from logcluster.core.metadata.image import EMPTY, MetadataDelta
from logcluster.core.metadata.records import ClusterRecord
from logcluster.core.tiering.names import cluster_folder
from logcluster.runtime.event_log import Event
from logcluster.runtime.scope import TaskScope
from logcluster_sim.tiering.store import StoreClient

NAME = "000000000009-0-0123456789abcdef.segment"
PROMPTLY_MS = 3_000


async def filled(cluster, topic="t"):
    """Return the topic's folder. The sweeps that follow the start of a broker are over by then."""
    await cluster.create(topic=topic)
    before = set(cluster.bucket.objects)
    await cluster.send(values(10), topic=topic)
    await cluster.world.sleep_ms(FOLLOW_UP_MS + 1_000)
    return min(cluster.bucket.objects.keys() - before).rsplit("/", 2)[0]


async def emptied(cluster, folder, timeout_ms):
    await cluster.wait(lambda: not any(path.startswith(folder) for path in cluster.bucket.objects), "sweep", timeout_ms)


def test_a_deleted_topic_is_swept_at_once_and_again_for_late_uploads(monkeypatch):
    monkeypatch.setattr(deleted_topics, "NAMES_PER_DELETION", 2)
    monkeypatch.setattr(deleted_topics, "FOLLOW_UP_MS", 5_000)
    monkeypatch.setattr(deleted_topics, "INTERVAL_MS", 60_000)

    async def script(cluster):
        await cluster.create(topic="kept")
        await cluster.send(values(10), topic="kept")
        await cluster.wait(lambda: cluster.partition_on(cluster.leader_node("kept"), "kept").log.log_start_offset == 9)
        await cluster.world.sleep_ms(1_000)
        kept = dict(cluster.bucket.objects)
        folder = await filled(cluster)
        await cluster.client.admin.alter_topic("t", {"remote.storage.enable": False})
        await cluster.client.admin.delete_topic("t")
        for timeout_ms in (PROMPTLY_MS, 5_000 + PROMPTLY_MS, 60_000 + PROMPTLY_MS):
            await emptied(cluster, folder, timeout_ms)
            assert cluster.bucket.objects == kept
            await cluster.world.sleep_ms(1_000)
            cluster.bucket.objects[f"{folder}/0/{NAME}"] = b"a deposed leader's upload"

    play_tiered(script, brokers=2)


def test_a_deletion_outlasts_a_store_outage_and_a_restart():
    async def script(cluster):
        for topic, restarts in (("t", False), ("second", True)):
            folder = await filled(cluster, topic)
            with cluster.outage("down"):
                await cluster.client.admin.delete_topic(topic)
                await cluster.world.sleep_ms(FOLLOW_UP_MS + 5_000)
                if restarts:
                    cluster.world.nodes[0].crash()
                    cluster.world.nodes[0].start()
                    await cluster.wait(cluster.running)
                assert cluster.objects()
            await emptied(cluster, folder, INTERVAL_MS // 10)

    play_tiered(script)


def test_a_sweep_keeps_what_brokers_did_not_write():
    async def script(cluster):
        folder = await filled(cluster)
        other_cluster = cluster_folder("other") + "/" + folder.partition("/")[2]
        paths = (
            f"{folder}/0/notes.txt",
            f"{folder}/0/copy/{NAME}",
            f"{folder}/old/{NAME}",
            f"{other_cluster}/0/{NAME}",
        )
        foreign = dict.fromkeys(paths, b"")
        cluster.bucket.objects.update(foreign)
        await cluster.client.admin.delete_topic("t")
        await cluster.wait(lambda: cluster.bucket.objects == foreign, "the sweep", PROMPTLY_MS)

    play_tiered(script)


def test_a_topic_that_is_merely_unknown_is_reported_once_and_kept(caplog):
    async def script(cluster):
        unknown = [f"{cluster_folder('c')}/{'ab' * 16}", f"{cluster_folder('c')}/backup"]
        objects = {f"{folder}/0/{NAME}": b"" for folder in unknown}
        cluster.bucket.objects.update(objects)
        clock = cluster.running()[0].node.replicas.clock
        sweeper = deleted_topics.DeletedTopics(
            StoreClient(cluster.bucket, 0), TieringStatus(), broker_id=0, clock=clock
        )
        sweeper.on_metadata(EMPTY.apply([ClusterRecord(cluster_id="c")], offset=1, term=1)[0], MetadataDelta())
        async with TaskScope("test") as scope:
            scope.spawn(sweeper.run(), name="sweeper")
            await cluster.world.sleep_ms(PROMPTLY_MS)
            assert reported() == []
            await cluster.world.sleep_ms(2 * FOLLOW_UP_MS)
            sweeper._schedule(0)
            await cluster.world.sleep_ms(PROMPTLY_MS)
        assert (reported(), cluster.bucket.objects) == ([unknown], objects)

    def reported():
        events = (record.msg for record in caplog.records if isinstance(record.msg, Event))
        return [event.fields["first"] for event in events if event.name == "tiering_folders_unknown"]

    caplog.set_level(logging.WARNING)
    play_tiered(script)
