"""A disk that runs out of inodes is a full disk like any other, and a node starts on it."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import suppress

import pytest
from data_plane_world import World, raise_for

from logcluster.model.disk_space_level import DiskSpaceLevel
from logcluster.model.errors import DiskFull
from logcluster.model.ids import TopicPartition
from logcluster.model.limits import MIB
from logcluster.storage.disk_space import DiskSpace
from logcluster.storage.filesystem import Inodes
from logcluster.storage.log_manager import LogManager
from logcluster.storage.posix_filesystem import PosixFilesystem
from logcluster.testing.simulated_disk import SimulatedDisk

INODES = 320
RESERVE_INODES = INODES // 8


def small_disk() -> SimulatedDisk:
    disk = SimulatedDisk(capacity_bytes=64 * MIB)
    disk.inodes_max = INODES
    return disk


def leave(disk: SimulatedDisk, free_inodes: int) -> None:
    """Other programs take all but these."""
    disk.make_dir("/other")
    while disk.used_inodes() < INODES - free_inodes:
        disk.open(f"/other/{len(disk.list('/other'))}", create=True).close()


def start(disk: SimulatedDisk) -> LogManager:
    manager = LogManager.open(disk, "/data", cluster_id="c", node_id=1, new_directory_id=lambda: b"d" * 16)
    manager.space.set_reserve(MIB // 4)
    return manager


@pytest.mark.parametrize(
    ("free_inodes", "room"),
    [
        (80, DiskSpaceLevel.PLENTY),
        (79, DiskSpaceLevel.SHORT),
        (49, DiskSpaceLevel.FULL),
        (39, DiskSpaceLevel.NONE),
        (19, DiskSpaceLevel.CRITICAL),
        (9, DiskSpaceLevel.EXHAUSTED),
    ],
)
def test_inodes_have_the_same_levels_as_bytes(free_inodes: int, room: DiskSpaceLevel) -> None:
    disk = small_disk()
    space = DiskSpace(disk, "/", reserve_bytes=RESERVE_INODES * MIB // 8)
    leave(disk, free_inodes)
    assert space.measure() is room
    assert space.lacks_inodes == (room is not DiskSpaceLevel.PLENTY)
    disk.remove_tree("/other")
    assert space.measure() is DiskSpaceLevel.PLENTY


class GrowingDisk(SimulatedDisk):
    """Makes inodes out of free blocks, as XFS and ZFS do."""

    def inodes(self, path: str) -> Inodes:
        free = self.free_bytes(path) // 4096
        return Inodes(free, free + 1_000_000)


@pytest.mark.parametrize("reserve_bytes", [0, 1_000, MIB, 32 * MIB])
def test_a_disk_that_allocates_inodes_on_demand_is_judged_by_its_bytes(reserve_bytes: int) -> None:
    for free_bytes in range(0, 80 * MIB, MIB // 4):
        growing, plain = (
            DiskSpace(kind(capacity_bytes=free_bytes), "/", reserve_bytes=reserve_bytes)
            for kind in (GrowingDisk, SimulatedDisk)
        )
        assert growing.measure() is plain.measure()
        assert not growing.lacks_inodes


@pytest.mark.parametrize(("total", "free"), [(0, 0), (999, 1_000_000), (5_000, -1), (5_000, 2**64 - 1)])
def test_meaningless_inode_counts_are_ignored(total: int, free: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "statvfs", lambda _: os.statvfs_result((4096, 4096, 9, 9, 9, total, free, free, 0, 255)))
    assert PosixFilesystem().inodes("/") is None


def test_a_node_starts_repeatedly_although_every_inode_is_taken_after_each_start() -> None:
    disk = small_disk()
    manager = start(disk)
    assert manager.keep_ballast()
    for _ in range(3):
        manager.close(clean=False)
        leave(disk, 0)
        manager = start(disk)
        assert INODES - disk.used_inodes() >= 20, "for the stores"
        assert not manager.keep_ballast()
    disk.remove_tree("/other")
    assert manager.keep_ballast()


def test_the_directories_of_long_names_leave_the_reserve() -> None:
    disk = small_disk()
    manager = start(disk)
    with suppress(DiskFull):
        for index in range(INODES):
            manager.get_or_create(TopicPartition("t" * 249, index), b"t" * 16).make_directory()
    assert manager.space.measure() is DiskSpaceLevel.FULL


@pytest.fixture
async def world() -> AsyncIterator[World]:
    async with World() as world:
        disk = world[1].disk
        assert isinstance(disk, SimulatedDisk)
        disk.inodes_max = INODES
        world[1].manager.log_manager.space.set_reserve(MIB)
        yield world


def free_inodes(world: World) -> int:
    inodes = world[1].disk.inodes("/")
    assert inodes is not None
    return inodes.free


async def test_the_first_records_of_many_partitions_leave_the_reserve(world: World) -> None:
    world.controller.create_topic(replicas=(1,), partitions=200, min_insync_replicas="1")
    with pytest.raises(DiskFull, match="broker 1 is full: too few inodes are free"):
        for index in range(200):
            raise_for(await world.produce(1, b"first", index=index))
    await world[1].stop()
    assert free_inodes(world) >= RESERVE_INODES


async def test_logs_that_are_created_ahead_leave_the_reserve(world: World) -> None:
    world.controller.create_topic(replicas=(1,), partitions=200, min_insync_replicas="1")
    manager = world[1].manager
    logs = [manager.log_manager.get_or_create(TopicPartition("other", index), b"t" * 16) for index in range(200)]
    await asyncio.gather(*map(manager.new_logs.make, logs))
    assert any(log.files.is_there for log in logs)
    assert free_inodes(world) >= RESERVE_INODES
