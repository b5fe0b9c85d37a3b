"""What a damaged or lost manifest or page stops, and how that is reported and ended."""

import pytest
from support.sim.tiered_cluster import play_tiered, values

from logcluster.core.tiering import manifest
from logcluster.model.errors import RemoteDataDamaged, RemoteStorageUnavailable


@pytest.mark.parametrize("is_lost", [False, True])
@pytest.mark.parametrize(
    ("kind", "number", "first", "after", "stops_uploads"),
    [("manifest", 0, 0, 27, True), ("page", 0, 0, 12, True), ("page", 1, 12, 24, False)],
)
def test_an_unreadable_listing_is_reported_once_with_its_offsets_and_a_way_out(
    kind, number, first, after, stops_uploads, is_lost, monkeypatch
):
    monkeypatch.setattr(manifest, "PAGE_SEGMENTS", 4)

    async def script(cluster):
        await cluster.fill()
        await cluster.world.sleep_ms(2_000)
        objects, node = cluster.bucket.objects, cluster.leader_node()
        paths = cluster.objects(kind)
        path = sorted(paths, key=lambda path: manifest.decode_listing(path, objects[path])[0].base_offset)[number]
        await node.stop()
        objects[path] = b"?" + objects[path][1:]
        if is_lost:
            del objects[path]
        node.start()
        await cluster.send(values(10, 30))
        await cluster.world.sleep_ms(30_000)
        assert (cluster.leader.remote.end_offset == 27) == stops_uploads

        error = await cluster.fetch_error(first + 1)
        assert isinstance(error, RemoteStorageUnavailable if is_lost else RemoteDataDamaged)
        (problem,) = await cluster.problems()
        (warning,) = (one for one in node.node.component_warnings() if one.check.startswith("tiering-"))
        for report in (error, problem, warning):
            assert f"offsets {first} to {after - 1} " in report.message
            assert f"delete-records t --partition 0 --before {after}`" in report.hint
        assert ("uploads have stopped" in problem.message) == stops_uploads

        await cluster.client.admin.delete_records({("t", 0): after})
        await cluster.wait_until_only_the_tail_is_local()
        await cluster.world.sleep_ms(15_000)
        assert await cluster.problems() == ()

    play_tiered(script)


def test_a_restored_manifest_ends_the_report_without_a_read():
    async def script(cluster):
        await cluster.fill()
        await cluster.world.sleep_ms(2_000)
        (path,) = cluster.objects("manifest")
        content, cluster.bucket.objects[path] = cluster.bucket.objects[path], b"?"
        await cluster.send(values(10, 30))
        await cluster.fetch_error(0)
        await cluster.world.sleep_ms(2_000)
        cluster.bucket.objects[path] = content
        await cluster.wait_until_only_the_tail_is_local()
        assert await cluster.problems() == ()

    play_tiered(script)
