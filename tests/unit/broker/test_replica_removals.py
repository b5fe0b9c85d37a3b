"""A broker deletes the replicas that moved away, and only those. tests/unit/sim/ablations has further cases."""

from __future__ import annotations

import pytest

from logcluster.model.errors import CorruptLog, NotLeaderOrFollower, ShuttingDown
from tests.support.broker.moving_host import KEY, host_with_replica


async def test_a_removed_replica_leaves_nothing_and_names_the_leader() -> None:
    host = await host_with_replica()
    host.remove()
    with pytest.raises(NotLeaderOrFollower) as refused:
        host.manager.partition("orders", 0)
    assert refused.value.facts["leader_id"] == 2
    host.manager.log_manager.collect_trash()  # the periodic collection must not delay the deletion
    await host.settle()
    assert host.directories == []
    assert not host.manager.log_manager.remembers("orders", KEY)
    await host.crash()


async def test_a_read_that_a_removal_overtakes_can_be_retried() -> None:
    host = await host_with_replica()
    reader = host.manager.partition("orders", 0).log._reader
    host.remove()
    with pytest.raises(ShuttingDown):
        reader.read(0, size_bytes_max=100, end_offset=10)
    await host.crash()


async def test_a_removed_damaged_replica_is_deleted_and_no_longer_reported() -> None:
    host = await host_with_replica()
    host.manager.partition("orders", 0).log.fail(CorruptLog("damaged"))
    await host.settle()
    assert KEY in host.manager.failed_replicas
    host.remove()
    await host.settle()
    assert (host.directories, host.manager.failed_replicas) == ([], {})
    await host.crash()


@pytest.mark.parametrize("power_loss", [False, True])
@pytest.mark.parametrize("from_snapshot", [False, True])
async def test_a_deletion_continues_after_a_crash(power_loss: bool, from_snapshot: bool) -> None:
    host = await host_with_replica()
    host.remove()
    await host.crash(power_loss=power_loss)
    assert host.directories
    await host.start(from_snapshot=from_snapshot)
    await host.settle()
    assert host.directories == []
    await host.crash()


async def test_an_immediate_move_back_waits_for_the_deletion_and_starts_from_nothing() -> None:
    host = await host_with_replica()
    host.remove()
    host.add()
    assert host.end_offset is None
    await host.settle()
    assert (host.end_offset, host.directories) == (0, [])
    await host.crash()


@pytest.mark.parametrize(("policy", "end_offset"), [("delete", 10), ("compact", 0)])
async def test_a_move_back_during_downtime_reuses_the_log_unless_it_is_compacted(policy: str, end_offset: int) -> None:
    host = await host_with_replica(cleanup_policy=policy)
    await host.crash()
    host.remove()
    host.add()
    await host.start(from_snapshot=True)
    await host.settle()
    assert host.end_offset == end_offset
    await host.crash()


@pytest.mark.parametrize("epochs", [0, 1_000_000], ids=["older", "rebuilt-quorum"])
async def test_metadata_that_has_lost_the_move_deletes_nothing(epochs: int) -> None:
    host = await host_with_replica()
    host.copy(5)
    await host.crash()
    del host.images[2:]
    host.remove(epochs=epochs)
    await host.start()
    await host.settle()
    assert host.end_offset is None
    assert host.manager.log_manager.get(KEY).log_end_offset == 15
    await host.crash()
