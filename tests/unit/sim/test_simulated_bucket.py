"""The faults of the simulated object store."""

from __future__ import annotations

import pytest

from logcluster.model.errors import RemoteStorageUnavailable
from logcluster_sim.tiering.store import LATE_MS_MAX, Bucket, Outage, StoreClient
from logcluster_sim.world import World

DATA = b"0123456789"
NAMES = [f"a/b/{number}" for number in range(10)]


async def parts():
    yield DATA


def play(script):
    world = World(1)
    bucket = Bucket(world)
    world.run(lambda: script(world, bucket, StoreClient(bucket, 0)))


@pytest.mark.parametrize("kind", ["down", "denied"])
def test_an_outage_of_one_node_spares_the_others(kind):
    async def script(world, bucket, store):
        with bucket.suffering(Outage(kind, 0)):
            with pytest.raises(RemoteStorageUnavailable):
                await store.put("a/lost", parts())
            await StoreClient(bucket, 1).put("a/b/kept", parts())
        assert [name async for name in store.names("a")] == ["a/b/kept"]
        assert [name async for name in store.folders("a")] == ["b"]

    play(script)


def test_failed_changes_take_effect_later():
    async def script(world, bucket, store):
        await store.put("a/old", parts())
        with bucket.suffering(Outage("late")):
            for change in (store.put("a/new", parts()), store.delete(["a/old"])):
                with pytest.raises(RemoteStorageUnavailable):
                    await change
        await world.sleep_ms(LATE_MS_MAX)
        assert bucket.objects == {"a/new": DATA}

    play(script)


def test_a_write_outlives_its_sender():
    async def script(world, bucket, store):
        process = world.process("sender")
        with bucket.suffering(Outage("slow")):
            process.spawn(store.put("a/new", parts()), name="put")
            await world.wait(lambda: bucket.pending_count == 1, timeout_ms=100, what="the request", poll_ms=1)
        process.kill()
        await world.wait(lambda: "a/new" in bucket.objects, timeout_ms=LATE_MS_MAX, what="the object")

    play(script)


@pytest.mark.parametrize("kind", ["missing", "damaged"])
def test_some_objects_are_unreadable_for_a_while(kind):
    async def script(world, bucket, store):
        bucket.objects.update(dict.fromkeys(NAMES, DATA))
        with bucket.suffering(Outage(kind, salt=1)):
            assert {await store.get(name) == DATA for name in NAMES} == {True, False}
        assert {await store.get_range(name, 8, 5) for name in NAMES} == {b"89"}

    play(script)
