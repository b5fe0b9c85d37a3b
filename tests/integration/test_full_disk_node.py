"""A whole node on a small disk of its own: full is a state that it leaves by itself, and what is there can be read."""

from __future__ import annotations

import random
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path

import msgspec
import pytest
from data_plane_world import eventually

import logcluster
from chaos.targets.base import FILLER_FILE, SmallFilesystems, take_space, why_no_mounts
from logcluster.component_list import COMPONENTS
from logcluster.config import load
from logcluster.config.node import NodeConfig
from logcluster.model.disk_space_level import DiskSpaceLevel
from logcluster.model.limits import MIB
from logcluster.node.node import Node
from logcluster.testing.devcluster.layout import free_ports

VALUE = random.Random(1).randbytes(500_000)


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    if why := why_no_mounts():
        pytest.skip(why)
    filesystems = SmallFilesystems()
    filesystems.mount(tmp_path, size_bytes=96 * MIB)
    yield tmp_path
    filesystems.unmount_all()


@pytest.fixture
def config(disk: Path) -> NodeConfig:
    (ports,) = free_ports(1, random.Random())
    settings = {
        "cluster.id": "full",
        "node.id": 0,
        "data.dir": str(disk / "data"),
        "listeners.grpc_port": ports.grpc,
        "listeners.lane_port": ports.lane,
        "listeners.http_port": ports.http,
        "quorum.voters": f"['0@127.0.0.1:{ports.lane}']",
        "groups.partitions": 1,
    }
    return load(None, [f"{key}={value}" for key, value in settings.items()])


@asynccontextmanager
async def running(config: NodeConfig) -> AsyncIterator[tuple[Node, logcluster.Client]]:
    async with Node(config, COMPONENTS) as node:
        assert await node.lifecycle.wait_active(timeout_ms=30_000)
        async with logcluster.connect(f"127.0.0.1:{config.listeners.grpc_port}") as client:
            yield node, client
        await node.shut_down()


async def fill(client: logcluster.Client, topic: str) -> int:
    """Write until there is no room; returns how many records were acknowledged."""
    async with client.producer(compression="none") as producer:
        for count in range(1_000):
            try:
                await producer.send(topic, VALUE, partition=0)
            except logcluster.DiskFull as error:
                assert error.message == "the disk of broker 0 is full"  # the count is wanted, too
                return count
    raise AssertionError("the disk has no end")


async def count_of(client: logcluster.Client, topic: str) -> int:
    async with client.consumer(topic, start="earliest", until="end") as consumer:
        return len([record async for record in consumer])


@pytest.mark.timeout(180)
async def test_a_full_node_goes_on_and_takes_records_again_when_there_is_room(config: NodeConfig, disk: Path) -> None:
    async with running(config) as (node, client):
        room = node.logs.space
        for name in ("first", "second"):
            await client.admin.create_topic(name, partitions=1, config={"segment.bytes": str(2 * MIB)})
        written = await fill(client, "first")
        assert written > 50
        assert room.free_bytes >= room.reserve_bytes
        await eventually(lambda: node.loader.full_brokers == {0})
        assert [broker.is_disk_full for broker in await client.admin.list_brokers()] == [True]

        # Everything else goes on: readers come to the end, groups commit, topics are made and deleted.
        assert await count_of(client, "first") == written
        async with client.consumer("first", group="billing", start="earliest") as consumer:
            await consumer.read(1, timeout_ms=20_000)
            await consumer.commit()
        await client.admin.create_topic("third", partitions=1)
        await client.admin.delete_topic("first")
        await eventually(lambda: room.room < DiskSpaceLevel.FULL, timeout_ms=20_000)

        # Shorter retention makes room as well, and at once.
        again = await fill(client, "second")
        assert again > 50
        await client.admin.alter_topic("second", {"retention.bytes": str(4 * MIB)})
        await eventually(lambda: room.room < DiskSpaceLevel.FULL, timeout_ms=20_000)
        async with client.producer() as producer:
            await producer.send("second", b"after")
        assert node.fatal is None
        assert node.logs.failure is None
        await eventually((disk / "data" / "ballast").exists, timeout_ms=20_000)

    take_space(disk, leave_bytes=0)
    async with running(config) as (node, client):
        assert await count_of(client, "second") > 0
        with pytest.raises(logcluster.DiskFull):
            async with client.producer() as producer:
                await producer.send("second", b"refused")
        (disk / FILLER_FILE).unlink()
        await eventually(lambda: node.logs.space.room < DiskSpaceLevel.FULL, timeout_ms=20_000)
        async with client.producer() as producer:
            await producer.send("second", b"taken")


@pytest.mark.timeout(180)
async def test_a_compacted_topic_that_has_filled_the_disk_makes_room_by_itself(config: NodeConfig) -> None:
    """Its latest values need more than the reserve, and with the default `segment.bytes` they would share a segment."""
    async with running(config) as (node, client):
        settings = {"cleanup.policy": "compact", "min.compaction.lag.ms": "3600000"}
        await client.admin.create_topic("state", partitions=1, config=settings)
        newest: dict[bytes | None, int] = {}
        with pytest.raises(logcluster.DiskFull):
            async with client.producer(compression="none") as producer:
                for number in range(1_000):
                    key = b"%d" % (number % 50)
                    newest[key] = (await producer.send("state", VALUE, key=key)).offset
        assert len(newest) * len(VALUE) > node.logs.space.free_bytes
        await client.admin.alter_topic("state", {"min.compaction.lag.ms": "0"})
        await eventually(lambda: node.logs.space.room is DiskSpaceLevel.PLENTY, timeout_ms=60_000)
        async with client.consumer("state", start="earliest", until="end") as consumer:
            assert {record.key: record.offset async for record in consumer} == newest
        async with client.producer() as producer:
            await producer.send("state", b"after", key=b"0")


@pytest.mark.long
async def test_a_controller_without_broker_keeps_room_for_its_next_start(config: NodeConfig, disk: Path) -> None:
    controller = msgspec.structs.replace(config, node=msgspec.structs.replace(config.node, roles=["controller"]))
    async with Node(controller, COMPONENTS):
        assert (disk / "data" / "ballast").stat().st_size > MIB
