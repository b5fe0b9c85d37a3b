"""While a thread changes a log, nothing relies on the change, and nothing else touches the log."""

import asyncio
import errno

import pytest
from support.broker.moving_host import KEY, MovingHost
from support.broker.partitions import TOPIC_ID, replicated

from logcluster.broker.replication import log_changes
from logcluster.core.metadata.records import PartitionChangeRecord, RemoveTopicRecord
from logcluster.model.errors import CorruptLog
from logcluster.storage.checkpoints import QUARANTINE_FILE


class HeldDisk:
    """Runs work while `may_start` is set, and returns its result while `may_return` is."""

    def __init__(self):
        self.may_start, self.may_return = asyncio.Event(), asyncio.Event()
        self.release()

    def release(self):
        self.may_start.set()
        self.may_return.set()

    async def run(self, work):
        await self.may_start.wait()
        result = work()
        await self.may_return.wait()
        return result


@pytest.fixture(params=["may_start", "may_return"])
async def host(request):
    """A follower with ten committed and two more records, whose disk threads are held before or after their work."""
    host = MovingHost()
    host.executor = HeldDisk()
    await host.start()
    host.add()
    host.copy(10)
    host.complete()
    partition(host).role.append(replicated(b"lost", b"lost", base_offset=10))
    await host.settle()
    getattr(host.executor, request.param).clear()
    yield host
    if host.manager is not None:
        await host.crash()


def partition(host):
    return host.manager.hosted.by_id[KEY]


async def release(host):
    host.executor.release()
    await host.settle()


def elect(host):
    before = host.images[-1].partition(*KEY)
    host.commit(
        PartitionChangeRecord(
            topic_id=TOPIC_ID, partition=0, in_sync_replicas=(1,), eligible_leader_replicas=(), last_known_leaders=(),
            leader_id=1, leader_epoch=before.leader_epoch + 1, partition_epoch=before.partition_epoch + 1,
            recovering=False,
        )
    )  # fmt: skip


@pytest.mark.fails_without("role-after-truncation", raises="must not change during its truncation")
async def test_an_elected_replica_leads_only_after_its_truncation(host):
    partition(host).role.truncate_to(10)
    await host.settle()
    elect(host)
    await host.settle()
    assert (partition(host).leadership, host.end_offset) == (None, 12)
    await release(host)
    assert partition(host).leadership is not None
    assert partition(host).log.leader_epochs.latest_entry.start_offset == host.end_offset == 10


@pytest.mark.fails_without("subscription-after-truncation")
async def test_a_new_stream_subscribes_only_after_the_truncation(host):
    following = partition(host).role
    stream = following._stream
    following.truncate_to(10)
    await host.settle()
    stream._reset()
    assert not stream._build_request([], 0).subscribe
    await release(host)
    assert [one.fetch_offset for one in stream._build_request([], 0).subscribe] == [10]


@pytest.mark.fails_without("deletion-after-truncation")
async def test_a_deleted_topic_leaves_nothing_of_a_restarting_log(host):
    log = partition(host).log
    partition(host).role.discard_log(50)
    await host.settle()
    host.commit(RemoveTopicRecord(topic_id=TOPIC_ID))
    await host.settle()
    assert (host.end_offset, host.disk.exists(log.directory)) == (None, True)
    await release(host)
    logs = host.manager.log_manager
    logs.remove_paths(logs.collect_trash())
    assert (host.directories, logs.failure) == ([], None)


async def test_a_replica_that_moves_away_and_back_meanwhile_keeps_its_truncated_log(host):
    partition(host).role.truncate_to(10)
    await host.settle()
    host.remove()
    host.add()
    await release(host)
    assert host.end_offset == 10
    assert partition(host).leader_epoch == host.images[-1].partition(*KEY).leader_epoch


@pytest.mark.fails_without("close-after-truncation")
async def test_a_shutdown_completes_the_truncation_first(host):
    partition(host).role.truncate_to(10)
    await host.settle()
    closing = asyncio.create_task(host.manager.close(clean=True))
    await host.settle()
    await release(host)
    assert await closing
    await host.crash(power_loss=True)
    await host.start()
    assert (host.end_offset, host.manager.log_manager.quarantined) == (10, {})


async def test_a_shutdown_drops_a_truncation_that_has_not_reached_a_thread(host):
    host.executor.release()
    partition(host).role.truncate_to(10)
    assert await host.manager.close(clean=True)
    await host.crash(power_loss=True)
    await host.start()
    assert (host.end_offset, host.manager.log_manager.quarantined) == (12, {})


async def test_records_are_flushed_after_a_refused_truncation(host):
    following, log = partition(host).role, partition(host).log
    following.append(replicated(b"unflushed", base_offset=12))
    host.disk.fail_next("open", errno.ENOSPC, path_contains="checkpoint")
    following.discard_log(50)
    await host.settle()
    await release(host)
    assert (log.flushed_offset, log.log_end_offset, log.failure) == (13, 13, None)


async def test_a_truncation_waits_for_a_descriptor(host, monkeypatch):
    monkeypatch.setattr(log_changes, "RETRY_MS", 0)
    host.disk.fail_next("open", errno.EMFILE, path_contains="leader-epochs", count=2)
    partition(host).role.truncate_to(10)
    await release(host)
    assert (host.end_offset, host.manager.log_manager.failure) == (10, None)


async def test_a_shutdown_after_half_a_truncation_is_not_clean(host, monkeypatch):
    monkeypatch.setattr(log_changes, "RETRY_MS", 0)
    host.disk.fail_next("open", errno.EMFILE, path_contains="leader-epochs", count=1_000)
    partition(host).role.truncate_to(10)
    await release(host)
    assert not await host.manager.close(clean=True)
    await host.crash(power_loss=True)
    await host.start()
    assert (host.end_offset, host.manager.log_manager.quarantined) == (10, {})


async def test_damage_during_a_truncation_is_reported_once_its_mark_is_durable(host):
    log = partition(host).log
    partition(host).role.truncate_to(10)
    await host.settle()
    log.fail(CorruptLog("damaged"))
    await host.settle()
    assert not host.manager.failed_replicas
    await release(host)
    assert list(host.manager.failed_replicas) == [KEY]
    await host.crash(power_loss=True)
    assert host.disk.exists(f"{log.directory}/{QUARANTINE_FILE}")
