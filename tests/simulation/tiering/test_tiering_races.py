"""Rare situations of tiered partitions, which few seeds of the simulator reach."""

from support.sim.tiered_cluster import play_tiered, values

from logcluster.broker.tiering import led_partition, upload
from logcluster.core.tiering.manifest import PAGE_SEGMENTS


def test_the_smallest_cache_holds_a_manifest_and_a_page_together(monkeypatch):
    monkeypatch.setattr(upload, "BLOCK_SIZE_BYTES", 1)
    monkeypatch.setattr(upload, "OBJECT_SIZE_BYTES", 1)

    async def script(cluster):
        await cluster.create()
        await cluster.send(values(PAGE_SEGMENTS + 10))
        await cluster.wait(lambda: cluster.objects("page") and cluster.leader.log.log_start_offset > PAGE_SEGMENTS)
        assert values(1)[0] in (await cluster.fetch(0, max_wait_ms=10_000))["t"].batches

    play_tiered(script, settings={"tiering.cache_bytes_max": 1 << 20, "data.segment_bytes_max": 8_000})


def test_an_upload_that_skips_hidden_records_commits_their_deletion(monkeypatch):
    monkeypatch.setattr(led_partition, "START_COMMIT_PAUSE_MS", 600_000)

    async def script(cluster):
        await cluster.create()
        await cluster.send(values(10))
        await cluster.wait_until_only_the_tail_is_local()
        await cluster.client.admin.delete_records({("t", 0): 1})
        with cluster.outage("down"):
            await cluster.send(values(20, 10))
            cluster.partition_on(cluster.leader_node()).leadership.delete_records(20)
        await cluster.wait(lambda: cluster.leader.remote.end_offset > 20)
        # Otherwise, the next leader would serve a log that lacks the offsets up to 20.
        assert cluster.leader.remote.start_offset == 20

    play_tiered(script)


def test_retention_deletes_from_the_store_in_a_cluster_with_queues():
    async def script(cluster):
        await cluster.client.admin.create_topic("jobs", partitions=1)
        await cluster.send([b"job"], topic="jobs")
        async with cluster.client.queue("jobs", group="workers") as queue:
            await anext(aiter(queue))
        await cluster.create()
        await cluster.send(values(20))
        await cluster.wait_until_only_the_tail_is_local()
        await cluster.client.admin.alter_topic("t", {"retention.ms": "1000"})
        await cluster.wait(lambda: not cluster.objects("segment"), "retention", timeout_ms=20_000)

    play_tiered(script)
