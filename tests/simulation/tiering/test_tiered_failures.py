"""What readers and operators are told when objects are missing, or the store is down."""

import asyncio
from dataclasses import replace

import pytest
from support.sim.tiered_cluster import play_tiered, values

from logcluster import Timestamp
from logcluster.broker.replication.reads import find_by_timestamp, read_batches
from logcluster.broker.tiering import problems
from logcluster.model.errors import LogClusterError, RemoteDataDamaged, RemoteStorageUnavailable
from logcluster.runtime.disk import InlineDisk
from logcluster_sim.tiering import store


def damage_warnings(node):
    return [one for one in node.node.component_warnings() if one.check == "tiering-damaged"]


@pytest.mark.parametrize("is_by_time", [False, True])
def test_a_deposed_leader_does_not_take_an_expired_segment_for_damage(is_by_time):
    async def script(cluster):
        world = cluster.world
        await cluster.fill()
        old, replica = cluster.leader_node(), cluster.leader
        await cluster.fetch(12, max_wait_ms=5_000)  # it has the manifest in its cache
        manifests = {path: cluster.bucket.objects[path] for path in cluster.objects("manifest")}
        first = cluster.segment_at(0)
        for other in (world.driver, *(node for node in cluster.running() if node is not old)):
            world.cut(old.name, other.name)
            world.cut(other.name, old.name)
        await cluster.wait(lambda: sum(bool(cluster.partition_on(node).leadership) for node in cluster.running()) == 2)
        new = next(node for node in cluster.running() if node is not old and cluster.partition_on(node).leadership)
        cluster.partition_on(new).leadership.delete_records(6)
        await cluster.wait(lambda: first not in cluster.bucket.objects)
        cluster.bucket.objects.update(manifests)  # the deletion of the manifest may come last

        async def read():
            if is_by_time:
                await find_by_timestamp(replica, 1, InlineDisk(), end_offset=30)
            else:
                await read_batches(replica, 0, InlineDisk(), size_bytes_max=1, end_offset=30)

        with pytest.raises(LogClusterError) as raised:
            await old.process.spawn(read(), name="read")
        assert raised.value.retriable, raised.value
        assert not damage_warnings(old)

    play_tiered(script, brokers=3)


def test_a_local_start_beyond_the_known_uploads_is_damage_only_if_the_controller_agrees():
    async def script(cluster):
        await cluster.fill()
        replica = cluster.leader
        committed = replica.remote
        replica.remote = replace(committed, revision=committed.revision - 1, end_offset=3)
        assert (await cluster.fetch(6, max_wait_ms=5_000))["t"].batches
        assert not damage_warnings(cluster.leader_node())
        replica.remote = replace(committed, end_offset=3)
        assert "never uploaded" in (await cluster.fetch_error(6)).message

    play_tiered(script)


def test_damage_names_its_partition_and_stays_known_until_it_is_repaired_or_deleted():
    async def script(cluster):
        async def known(topic):
            (replica,) = await cluster.client.admin.describe_replicas([topic])
            return [(problem.kind, problem.message[:14]) for problem in replica.remote.problems]

        await cluster.fill()
        paths = [cluster.segment_at(offset) for offset in (3, 9)]
        lost = {path: cluster.bucket.objects.pop(path) for path in paths}
        error = await cluster.fetch_error(4)
        assert isinstance(error, RemoteDataDamaged) and error.message.startswith("t-0: offsets 3 to 5 ")
        assert (error.facts["topic"], error.facts["partition"]) == ("t", "0")
        await cluster.fetch_error(9)
        assert (await cluster.fetch(0, max_wait_ms=5_000))["t"].batches
        both = [("damaged", "offsets 3 to 5"), ("damaged", "offsets 9 to 1")]
        assert await known("t") == both and len(damage_warnings(cluster.leader_node())) == 2

        await cluster.world.sleep_ms(310_000)
        assert await known("t") == both and not damage_warnings(cluster.leader_node())
        cluster.bucket.objects[paths[1]] = lost[paths[1]]
        assert (await cluster.fetch(9, max_wait_ms=5_000))["t"].batches
        assert await known("t") == both[:1]
        await cluster.client.admin.delete_records({("t", 0): 6})
        await cluster.world.sleep_ms(2_000)
        assert await known("t") == []

    play_tiered(script)


def test_each_damaged_partition_has_its_own_hint(monkeypatch):
    async def script(cluster):
        for topic, offset in (("t", 3), ("u", 9)):
            await cluster.fill(topic=topic)
            del cluster.bucket.objects[cluster.segment_at(offset, topic)]
            await cluster.fetch_error(offset, topic)
        first, second = damage_warnings(cluster.leader_node())
        assert "t-0" in first.message and "u-0" not in first.message and "continue at offset 6" in first.hint
        assert "u-0" in second.message and "continue at offset 12" in second.hint
        monkeypatch.setattr(problems, "_DAMAGED_SHOWN_MAX", 1)
        assert "partition ls --unhealthy" in damage_warnings(cluster.leader_node())[1].hint

    play_tiered(script)


async def open_consumer(client, **options):
    async with client.consumer("t", **options):
        pass


LOOKUPS = {
    "start": lambda client: open_consumer(client, start=Timestamp(1)),
    "until": lambda client: open_consumer(client, until=Timestamp(1)),
    "list": lambda client: client.admin.list_offsets("t", Timestamp(1)),
    "reset": lambda client: client.admin.groups.reset("g", topics=["t"], to=Timestamp(1)),
}


@pytest.mark.parametrize("is_hanging", [False, True])
def test_lookups_by_time_explain_an_outage(is_hanging, caplog, monkeypatch):
    if is_hanging:
        monkeypatch.setattr(store, "TIMEOUT_MS", 60_000)
        monkeypatch.setattr(store, "SLOW_MS_MAX", 10**9)

    async def script(cluster):
        await cluster.fill(12)
        with cluster.outage("slow" if is_hanging else "down"):
            for name, look_up in LOOKUPS.items():
                caplog.clear()
                task = asyncio.ensure_future(look_up(cluster.client))
                await cluster.wait(lambda: "RemoteStorageUnavailable" in caplog.text, name, timeout_ms=20_000)
                with pytest.raises(RemoteStorageUnavailable):
                    await task
                assert caplog.text.count("cannot look up offsets") == 1

            caplog.clear()
            with pytest.raises(TimeoutError):  # as the --timeout of a command does
                await asyncio.wait_for(LOOKUPS["reset"](cluster.client), 6)
            assert "RemoteStorageUnavailable" in caplog.text
        assert await LOOKUPS["list"](cluster.client) == [0]
        assert not [one for one in cluster.leader_node().node.component_warnings() if one.check == "tiering-read"]

    play_tiered(script)


def test_a_time_after_all_uploaded_records_is_found_without_the_store():
    async def script(cluster):
        async def look_up(timestamp_ms):
            replica = cluster.leader
            search = find_by_timestamp(replica, timestamp_ms, InlineDisk(), end_offset=replica.high_watermark)
            return (await cluster.leader_node().process.spawn(search, name="read")).offset

        await cluster.create()
        now_ms = cluster.leader.clock.now_ms()
        await cluster.send(values(1), timestamp_ms=now_ms - 10)  # the newest is not in the last segment
        await cluster.send(values(8, 1), timestamp_ms=now_ms - 1_000)
        await cluster.send(values(1, 9), timestamp_ms=now_ms)
        await cluster.wait(lambda: cluster.leader.log.log_start_offset == 9)
        node = cluster.leader_node()
        await node.stop()
        node.start()
        await cluster.wait(lambda: cluster.leader.high_watermark == 10)
        with cluster.outage("down"):
            assert await look_up(now_ms - 9) == 9
            with pytest.raises(RemoteStorageUnavailable):
                await look_up(now_ms - 10)
        assert await look_up(now_ms - 10) == 0
        cluster.leader.remote = replace(cluster.leader.remote, max_timestamp_ms=None)
        assert await look_up(now_ms - 10) == 0

    play_tiered(script)
