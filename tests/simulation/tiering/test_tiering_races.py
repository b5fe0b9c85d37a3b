"""Rare situations of tiered partitions, which seeds of the simulator have found."""

from support.sim.tiered_cluster import play_tiered, values

from logcluster.broker.tiering import upload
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
