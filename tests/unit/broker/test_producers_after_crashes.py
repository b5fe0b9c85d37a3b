"""Producer state that no batch can rebuild survives a crash at every disk operation."""

from __future__ import annotations

import copy
import random
from types import SimpleNamespace

import pytest
from support.broker.partitions import SETTINGS, FakeStream, flush, make_log, make_partition, registration

from logcluster.broker.replication.maintenance import MaintenanceSettings, ReplicaMaintenance
from logcluster.broker.replication.producer_recovery import load_producers
from logcluster.core.replication.producer_state import ProducerStates
from logcluster.model.disk_space_level import DiskSpaceLevel
from logcluster.record.batch import stamp
from logcluster.record.builder import build_batch
from logcluster.storage.log_config import LogConfig
from logcluster.testing.simulated_disk import SimulatedDisk

PRODUCER_ID = 7


def batch(offset, producer_id, count=1):
    records = [(5, None, b"v" * 900, [])] * count
    built = build_batch(records, producer_id=producer_id, producer_epoch=0, base_sequence=0)
    return stamp(built, base_offset=offset, leader_epoch=0)


def follower(disk, *batches):
    partition, _ = make_partition(make_log(disk, segment_bytes=1_024))
    partition.follow(registration(2), FakeStream())
    for data in batches:
        partition.role.append(data)
    flush(partition)
    partition.role.learn_high_watermark(len(batches))
    return partition


def states_of(disk):
    """The disk itself, and a copy from before each of its coming changes."""
    states = [disk]
    disk.before_change = lambda *_: states.append(copy.deepcopy(disk))
    return states


def assert_retry_is_recognized(states, offset):
    """Unless the log ends before the producer's batch at `offset`, which the replica then fetches again."""
    checked = 0
    for state in states:
        for seed in range(8):
            disk = copy.deepcopy(state)
            disk.before_change = lambda *_: None
            disk.sync_dir("/")
            disk.crash(power_loss=seed > 0, rng=random.Random(seed))
            log, producers = make_log(disk), ProducerStates()
            load_producers(log, producers, now_ms=0)
            if log.log_end_offset > offset:
                checked += 1
                assert producers.check_append(PRODUCER_ID, 0, 0, 1) is not None, log
    assert checked


async def apply_retention(partition):
    async def run(work):
        return work()

    maintenance = ReplicaMaintenance(
        SimpleNamespace(by_id={partition.topic_id_partition: partition}),
        MaintenanceSettings(),
        log_manager=SimpleNamespace(space=SimpleNamespace(room=DiskSpaceLevel.PLENTY)),
        flusher=None,
        isr_updates=None,
        clock=partition.replica.clock,
        disk=SimpleNamespace(run=run),
    )
    maintenance.apply_retention_to(partition, wall_ms=10)
    await maintenance._delete_trimmed()
    assert not maintenance._trimmed


@pytest.mark.parametrize("start_offset", [1, 2], ids=["a closed segment", "all segments"])
@pytest.mark.parametrize("cause", ["retention", "delete_records"])
async def test_producers_outlive_their_deleted_segments(cause, start_offset):
    disk = SimulatedDisk()
    partition = follower(disk, batch(0, PRODUCER_ID), batch(1, 8))
    states = states_of(disk)
    if cause == "retention":
        partition.lead(registration(1, leader_epoch=1), SETTINGS)
        partition.log.config = LogConfig(retention_ms=None, retention_bytes=2 - start_offset)
    else:
        partition.log.config = LogConfig(retention_ms=None)
        partition.log.advance_log_start(start_offset)
    await apply_retention(partition)
    assert partition.log.files.segments.segments[0].base_offset == start_offset
    partition.replica.close(clean=True)
    assert_retry_is_recognized(states, 0)


@pytest.mark.parametrize("old", [(), (batch(0, 8),)], ids=["a new log", "an old log"])
@pytest.mark.parametrize("start_offset", [10, 11], ids=["at a batch", "inside a batch"])
async def test_a_restarted_log_never_exists_without_the_leaders_producers(old, start_offset):
    leaders = ProducerStates()
    leaders.record(PRODUCER_ID, 0, 0, base_offset=5, last_offset=5, timestamp_ms=5, now_ms=0)
    disk = SimulatedDisk()
    partition = follower(disk, *old)
    states = states_of(disk)
    partition.role.discard_log(start_offset, leaders.encode_snapshot(start_offset))
    partition.role.append(batch(10, 9, count=3))
    flush(partition)
    assert_retry_is_recognized(states, 5)
