"""Disks that fill and get room again, under three real data planes: who refuses what, and how it goes on."""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest
from data_plane_world import Broker, World, eventually, raise_for

from logcluster.broker.replication.transactions import TransactionEnd
from logcluster.model.disk_space_level import DiskSpaceLevel
from logcluster.model.errors import DiskFull, LeaderNotAvailable
from logcluster.record.batch import read_header
from logcluster.record.builder import build_batch
from logcluster.testing.simulated_disk import SimulatedDisk


@pytest.fixture
async def world() -> AsyncIterator[World]:
    async with World() as world:
        world.controller.create_topic(min_insync_replicas="2")
        raise_for(await world.produce(1, b"first"))
        yield world


FREE_SHARES = {DiskSpaceLevel.SHORT: 0.2, DiskSpaceLevel.FULL: 0.14, DiskSpaceLevel.NONE: 0.1}


def leave(broker: Broker, room: DiskSpaceLevel) -> None:
    """Let the disk have room for so much; by default an eighth of it is the reserve."""
    disk = broker.disk
    assert isinstance(disk, SimulatedDisk)
    used_bytes = disk.used_bytes()
    disk.capacity_bytes = None if room is DiskSpaceLevel.PLENTY else int(used_bytes / (1 - FREE_SHARES[room]))
    assert broker.manager.log_manager.space.measure() is room


def in_sync(world: World) -> set[int]:
    return set(world.controller.registration().in_sync_replicas)


async def test_a_full_leader_sends_producers_to_its_successor_and_follows_on(world: World) -> None:
    leave(world[1], DiskSpaceLevel.FULL)
    with pytest.raises(LeaderNotAvailable, match="the disk of broker 1 is full"):
        raise_for(await world.produce(1, b"refused"))
    world.controller.change(leader_id=2, in_sync_replicas=(1, 2, 3))
    raise_for(await world.produce(2, b"second"))
    await eventually(lambda: world[1].partition().log.log_end_offset == 2)
    assert in_sync(world) == {1, 2, 3}
    assert not world[1].failures


async def test_when_all_disks_are_full_the_producer_is_told_at_once_and_readers_go_on(world: World) -> None:
    for broker in world.brokers.values():
        leave(broker, DiskSpaceLevel.FULL)
    await eventually(lambda: not world[1].partition().require_leader().state.has_successor_with_space())
    ack = await world.produce(1, b"refused")
    with pytest.raises(DiskFull, match="the disk of broker 1 is full") as caught:
        raise_for(ack)
    assert caught.value.definite
    assert not caught.value.retriable
    assert (await world.fetch(1, 0)).batches
    for broker in world.brokers.values():
        leave(broker, DiskSpaceLevel.PLENTY)
    raise_for(await world.produce(1, b"second"))
    assert in_sync(world) == {1, 2, 3}


async def test_a_follower_without_room_leaves_at_the_next_record_and_comes_back(world: World) -> None:
    leave(world[3], DiskSpaceLevel.NONE)
    await eventually(lambda: world[1].partition().require_leader().state.has_full_member)
    assert in_sync(world) == {1, 2, 3}, "it has everything there is"
    for number in range(5):
        raise_for(await world.produce(1, b"%d" % number, timeout_ms=5_000))
    assert in_sync(world) == {1, 2}
    assert world[3].partition().log.log_end_offset == 1
    leave(world[3], DiskSpaceLevel.PLENTY)
    await eventually(lambda: in_sync(world) == {1, 2, 3})
    assert world[3].partition().log.log_end_offset == 6
    assert not world[3].failures


async def test_records_that_full_followers_could_not_take_are_refused_before_they_are_written(world: World) -> None:
    leave(world[2], DiskSpaceLevel.NONE)
    leave(world[3], DiskSpaceLevel.NONE)
    remotes = world[1].partition().require_leader().state.remotes
    await eventually(lambda: all(remote.disk_space is DiskSpaceLevel.NONE for remote in remotes.values()))
    with pytest.raises(DiskFull, match="the disks of brokers 2, 3 are full"):
        raise_for(await world.produce(1, b"refused"))
    assert world[1].partition().log.log_end_offset == 1
    leave(world[2], DiskSpaceLevel.PLENTY)
    await eventually(lambda: remotes[2].disk_space is DiskSpaceLevel.PLENTY)
    raise_for(await world.produce(1, b"second"))


async def test_markers_are_committed_when_there_is_no_room_for_records(world: World) -> None:
    leadership = world[1].partition().require_leader()
    producer = {"producer_id": 7, "producer_epoch": 0}
    batch = build_batch([(5, b"k", b"v", [])], **producer, base_sequence=0, is_transactional=True)
    header = read_header(batch)
    leadership.transactions.ask(header).grant(0)
    leadership.append(batch, header, acks_all=True)
    replica = leadership.replica
    await eventually(lambda: replica.high_watermark == 2)
    for broker in world.brokers.values():
        leave(broker, DiskSpaceLevel.NONE)
    remotes = leadership.state.remotes
    await eventually(lambda: all(remote.disk_space is DiskSpaceLevel.NONE for remote in remotes.values()))
    assert replica.last_stable_offset == 1
    assert leadership.transactions.end([TransactionEnd(**producer, coordinator_epoch=0, outcome="commit")]) == [None]
    await eventually(lambda: replica.last_stable_offset == 3)
    with pytest.raises(DiskFull):
        raise_for(await world.produce(1, b"refused"))


async def test_deleting_a_topic_makes_room_without_a_restart(world: World) -> None:
    raise_for(await world.produce(1, b"x" * 300_000))
    for broker in world.brokers.values():
        leave(broker, DiskSpaceLevel.FULL)
    world.controller.remove_topic()
    await eventually(
        lambda: all(broker.manager.disk_space_level < DiskSpaceLevel.FULL for broker in world.brokers.values())
    )
