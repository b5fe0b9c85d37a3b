"""A store that has lost all of its objects is told apart from one that has lost some."""

import pytest
from support.sim.tiered_cluster import play_tiered, values

from logcluster.broker.tiering import location
from logcluster.core.tiering.names import object_name
from logcluster.model.errors import RemoteStorageUnavailable


def lose(cluster, topic, kind=None):
    """Remove objects of a topic from the store, and return them."""
    folder = cluster.segment_at(0, topic).rpartition("/")[0]
    return {path: cluster.bucket.objects.pop(path) for path in cluster.objects(kind) if path.startswith(folder)}


async def start_refused_topic(cluster):
    await cluster.create()
    await cluster.send(values(10))
    await cluster.world.sleep_ms(8_000)
    assert not cluster.leader.remote.has_records and cluster.leader.log.log_start_offset == 0


def test_an_emptied_store_is_not_reported_as_a_lost_segment():
    async def script(cluster):
        await cluster.fill()
        assert (await cluster.fetch(24, max_wait_ms=5_000))["t"].batches  # the manifest is in the cache
        real = lose(cluster, "t")
        error = await cluster.fetch_error(0)
        assert isinstance(error, RemoteStorageUnavailable) and "tiering.url" in error.hint
        cluster.bucket.objects.update(real)
        await cluster.world.sleep_ms(2_000)
        assert (await cluster.fetch(0, max_wait_ms=5_000))["t"].batches

    play_tiered(script)


@pytest.mark.parametrize("way_out", ["bring back", "empty", "delete"])
def test_a_first_upload_waits_for_the_store_that_has_the_other_objects(way_out):
    async def script(cluster):
        await cluster.fill(12, topic="old")
        real = lose(cluster, "old")
        # An upload that was running when the store was replaced proves nothing.
        stray = object_name("segment", revision=99, leader_epoch=0, random_id=bytes(8))
        stray = f"{min(real).rpartition('/')[0]}/{stray}"
        cluster.bucket.objects[stray] = b"stray"
        await start_refused_topic(cluster)
        assert cluster.objects() == [stray]
        (problem,) = await cluster.problems()
        assert "old-0" in problem.message and "delete-records old --partition 0 --before 9" in problem.hint
        if way_out == "bring back":
            cluster.bucket.objects.update(real)
        elif way_out == "empty":
            await cluster.client.admin.delete_records({("old", 0): 9})
        else:
            await cluster.client.admin.delete_topic("old")
        await cluster.wait_until_only_the_tail_is_local()

    play_tiered(script)


def test_a_first_upload_is_not_committed_if_the_store_is_replaced_during_it():
    async def script(cluster):
        class Replacer:
            def on_upload(self, *_):
                cluster.bucket.listeners.clear()
                lose(cluster, "old")

        await cluster.fill(12, topic="old")
        await cluster.world.sleep_ms(2_000)
        cluster.bucket.listeners.append(Replacer())
        await start_refused_topic(cluster)

    play_tiered(script)


def test_a_lost_manifest_does_not_stop_other_topics():
    async def script(cluster):
        await cluster.fill(12, topic="old")
        lose(cluster, "old", "manifest")
        await cluster.fill(12)

    play_tiered(script)


def test_lost_topics_do_not_stop_other_topics_while_one_is_intact(monkeypatch):
    monkeypatch.setattr(location, "WITNESSES_MAX", 1)

    async def script(cluster):
        for topic in "abc":
            await cluster.fill(12, topic=topic)
        for lost, new in (("ab", "t"), ("ct", "u")):
            objects = {path: data for topic in lost for path, data in lose(cluster, topic).items()}
            await cluster.fill(12, topic=new)
            cluster.bucket.objects.update(objects)

    play_tiered(script)
