"""A queue whose records have left the local disk loses none of them, and waits visibly while the store fails."""

from __future__ import annotations

import asyncio

import pytest
from support.broker.coordinator_bench import in_virtual_time
from support.broker.queue_broker import MIB, TOPIC, QueueBroker

from logcluster.broker.leases.leader import LeaseLeader
from logcluster.broker.queues.group_queues import CHECK_INTERVAL_MS
from logcluster.broker.queues.inspection import QueueInspector
from logcluster.broker.queues.retention import HOLD_MS_MAX, RetentionGuard
from logcluster.broker.queues.stalls import CHECKS_MIN
from logcluster.broker.queues.supervision.deletion import INTERVAL_MS
from logcluster.broker.queues.supervision.supervisors import Supervisors
from logcluster.broker.replication.reads import find_recent
from logcluster.broker.replication.sizes import total_size_bytes
from logcluster.broker.requests.fetch import FetchPartition
from logcluster.broker.requests.typed_records import Unpacker
from logcluster.core.metadata.topic_config import TopicConfig
from logcluster.core.queues.deliveries import Settlement
from logcluster.model.errors import RemoteDataDamaged, RemoteStorageUnavailable
from logcluster.model.tiering.remote_log import RemoteLog
from logcluster.node.metrics.batch_times import BatchTimes, Unread
from logcluster.record.batch import iterate_headers
from logcluster.record.builder import build_batch
from logcluster.record.dead_letters import read_history
from logcluster.runtime.scope import TaskScope
from logcluster.storage.batch_scan import LogRead, take_batches
from logcluster.wire.gen.logcluster.internal.v1 import leases_pb2

ITEM = FetchPartition(TOPIC, 0, 0)
REPORT_MS = (CHECKS_MIN + 2) * CHECK_INTERVAL_MS
DOWN = RemoteStorageUnavailable("the store is down")
DAMAGED = RemoteDataDamaged("the object is missing")
HANGS = "hangs"


class Store:
    """Takes all present records off the bench's disk. `fault` is None, an error to raise, or `HANGS`."""

    def __init__(self, bench, fault=None):
        self.fault = fault
        replica = bench.partition.replica
        end_offset = replica.log.log_end_offset
        self._data = replica.log.read(0, size_bytes_max=MIB, end_offset=end_offset).data
        replica.set_remote(RemoteLog(revision=1, end_offset=end_offset, size_bytes=len(self._data)))
        replica.remote_reads = self
        replica.log.advance_log_start(end_offset)
        for machine in bench.partition.require_leader().machines:
            if hasattr(machine, "reader"):
                machine.reader.window.clear()

    def read_cached(self, _replica, offset, *, size_bytes_max, end_offset, finds_aborted):
        if self.fault == HANGS:
            return None
        if self.fault is not None:
            raise self.fault
        return LogRead(
            *take_batches(self._data, offset, size_bytes_max=size_bytes_max, end_offset=end_offset), False
        ), ()

    async def wait_for(self, attempt):
        while (value := attempt()) is None:
            await asyncio.sleep(0.1)
        return value

    async def find_timestamp(self, *_):
        raise self.fault


async def stall_messages(bench):
    await bench.pass_time(REPORT_MS)
    return [(stall.reason, stall.message) for stall in bench.queues.stalls()]


def reported(fault):
    return [] if fault == HANGS else [("read-failed", f"records cannot be read: {fault.message}")]


def letters(bench):
    return [(read_history(record.headers).reason, record.value) for record in bench.letters.read()]


def supervise(bench, config):
    bench.partition.set_config(TopicConfig.from_overrides({"flush.mode": "async", "queue.group": "g", **config}))
    supervisors = Supervisors(bench.queues, on_deleted=lambda _: None)
    supervisors.on_leadership(bench.partition.require_leader())
    return supervisors


def produce_at(bench, timestamp_ms):
    batch = build_batch([(timestamp_ms, None, b"x", [])])
    bench.partition.require_leader().append(batch, next(iterate_headers(batch))[1], acks_all=True)
    bench.roles.commit()


@pytest.mark.parametrize("fault", [DOWN, DAMAGED, HANGS])
@in_virtual_time
async def test_a_backlog_waits_for_the_store_and_is_then_delivered_in_order(fault):
    async with QueueBroker() as bench:
        bench.produce(b"a", b"b")
        store = Store(bench, fault)
        bench.produce(b"local")
        await bench.join()
        assert await bench.values(wait_ms=1_000) == []
        assert await stall_messages(bench) == reported(fault)
        assert (await bench.queues.counts("g", ITEM)).ready == 3
        store.fault = None
        await bench.pass_time(2_000)
        assert await bench.values() == [b"a", b"b", b"local"]
        assert await stall_messages(bench) == []


@pytest.mark.parametrize("fault", [DOWN, DAMAGED, HANGS])
@in_virtual_time
async def test_a_retry_that_waits_for_the_store_neither_fails_nor_delays_other_partitions(fault):
    async with QueueBroker(partitions=2, lock_duration_ms=1_000) as bench:
        bench.produce(b"retried")
        await bench.join()
        await bench.take()
        await bench.settle("w1", 0, kind="release", is_returned=True)
        store = Store(bench, fault)
        for number in range(20):
            bench.produce(b"other", partition=1)
            await bench.pass_time(500)
            began_ms = bench.clock.monotonic_ms()
            [part] = await bench.take()
            assert bench.clock.monotonic_ms() - began_ms <= (0 if number else 300)
            part.queue.settle_now("w1", [Settlement([number], 1, "accept")])
        assert await stall_messages(bench) == reported(fault)
        store.fault = None
        [part] = await bench.take(wait_ms=2_000)
        assert (list(part.acquired.offsets), part.deliveries[0].failure_count) == ([0], 0)
        assert await stall_messages(bench) == []


@in_virtual_time
async def test_records_after_one_that_waits_for_the_store_do_not_overtake_it():
    async with QueueBroker() as bench:
        bench.produce(b"a")
        await bench.join()
        store = Store(bench, HANGS)
        bench.produce(b"b")
        await bench.pass_time()
        assert await bench.values() == []
        store.fault = None
        assert await bench.values(wait_ms=2_000) == [b"a", b"b"]


@in_virtual_time
async def test_dropping_a_damaged_record_lets_its_queue_continue():
    async with QueueBroker() as bench:
        bench.produce(b"damaged")
        await bench.join()
        Store(bench, DAMAGED)
        bench.produce(b"b")
        assert await bench.values() == []
        [queue] = bench.queues.awake("g").queues.values()
        queue.decide([0], "drop", lambda *_: None)
        assert await bench.values(wait_ms=3_000) == [b"b"]


@pytest.mark.parametrize("fault", [DOWN, HANGS])
@in_virtual_time
async def test_a_lease_that_waits_for_the_store_does_not_count_as_a_receive(fault):
    async with QueueBroker() as bench:
        bench.produce(b"a")
        await bench.join()
        store = Store(bench, fault)
        leader = LeaseLeader(bench.queues, new_key=lambda: b"k" * 32)

        async def start(attempt):
            request = leases_pb2.StartLeasesRequest(
                queue={"group": "g", "topic": TOPIC}, count_max=1, lease_ms=1_000, attempt=attempt
            )
            return (await leader.start(request, 5_000)).records

        for attempt in range(1, 5):
            began_ms = bench.clock.monotonic_ms()
            assert not (await start(attempt)).receipts
            assert attempt == 1 or bench.clock.monotonic_ms() == began_ms
            await bench.pass_time(2_000)
        store.fault = None
        await bench.pass_time(2_000)
        assert list((await start(5)).delivery_counts) == [1]


@in_virtual_time
async def test_a_dead_letter_waits_for_its_record():
    async with QueueBroker() as bench:
        bench.produce(b"bad")
        await bench.join()
        await bench.take()
        store = Store(bench, DOWN)
        await bench.settle("w1", 0, kind="reject")
        assert await stall_messages(bench) == [("dead-letters", "dead letters cannot be written: the store is down")]
        store.fault = None
        await bench.pass_time(2_000)
        assert letters(bench) == [("rejected", b"bad")]


@pytest.mark.parametrize("fault", [DOWN, HANGS])
@in_virtual_time
async def test_describe_does_not_depend_on_the_store(fault):
    async with QueueBroker() as bench:
        bench.produce(b"a")
        await bench.join()
        Store(bench, fault)
        inspection = QueueInspector(bench.queues, Unpacker(disk=bench.disk, turns=bench.turns))
        async with asyncio.timeout(1):
            [described], _ = await inspection.describe("g", [TOPIC], timeout_ms=5_000)
        assert (described.error, described.queue.depth) == (None, 1)


@in_virtual_time
async def test_a_length_limit_counts_the_records_in_the_store_and_reports_why_it_cannot():
    async with QueueBroker() as bench:
        bench.produce(b"a", b"b", b"c")
        await bench.join()
        store = Store(bench, DOWN)
        supervise(bench, {"queue.bytes.max": "2"})
        assert await stall_messages(bench) == reported(DOWN)
        with pytest.raises(RemoteStorageUnavailable):
            await bench.queues.counts("g", ITEM)
        store.fault = None
        assert await bench.values(wait_ms=3_000) == [b"b", b"c"]
        await bench.pass_time(1_000)
        assert letters(bench) == [("overflow", b"a")]


@in_virtual_time
async def test_records_in_the_store_expire_without_workers():
    async with QueueBroker() as bench:
        bench.produce(b"a")
        Store(bench)
        supervise(bench, {"queue.message.ttl.ms": "1000"})
        await bench.pass_time(20_000)
        assert letters(bench) == [("expired", b"a")]


@in_virtual_time
async def test_finished_records_are_deleted_from_the_store():
    async with QueueBroker() as bench:
        bench.produce(b"a", b"b")
        Store(bench)
        supervise(bench, {"queue.delete.finished": "true"})
        await bench.join()
        await bench.take(count_max=1)
        await bench.settle("w1", 0)
        await bench.pass_time(60_000 + 4 * INTERVAL_MS)
        assert bench.partition.replica.start_offset == 1


@pytest.mark.parametrize(("fault", "is_held"), [(DOWN, True), (DAMAGED, False)])
@in_virtual_time
async def test_retention_outwaits_a_store_that_is_down_but_not_a_damaged_object(fault, is_held):
    async with QueueBroker() as bench, TaskScope("test") as scope:
        await bench.join()
        bench.queues.end_session("g", "w1")
        bench.produce(b"a")
        store = Store(bench, fault)
        guard = RetentionGuard(bench.queues, has_queues=lambda: True, clock=bench.clock, scope=scope)
        released = []
        guard.on_release = lambda partition: released.append(guard.release(partition, 1))
        assert guard.release(bench.partition, 1) == 0
        await bench.pass_time(HOLD_MS_MAX + 60_000)
        assert released == ([] if is_held else [1])
        store.fault = None
        await bench.pass_time(5_000)
        assert (released, letters(bench)) == ([1], [("expired", b"a")] if is_held else [])


@in_virtual_time
async def test_recent_records_are_found_without_the_store_if_an_older_one_is_local():
    async with QueueBroker() as bench:
        produce_at(bench, 1_000)
        Store(bench, DOWN)
        produce_at(bench, 2_000)
        produce_at(bench, 3_000)
        replica = bench.partition.replica
        assert await find_recent(replica, 2_500, bench.disk, end_offset=3) == 2
        with pytest.raises(RemoteStorageUnavailable):
            await find_recent(replica, 1_500, bench.disk, end_offset=3)


@pytest.mark.parametrize("fault", [DOWN, HANGS])
@in_virtual_time
async def test_the_age_of_a_backlog_is_at_least_that_of_the_local_log_while_the_store_fails(fault):
    async with QueueBroker() as bench:
        produce_at(bench, 1_000)
        store = Store(bench, fault)
        produce_at(bench, 2_000)
        times, unread = BatchTimes(bench.disk), [Unread("key", bench.partition.replica, 0)]
        assert await times.look(unread) == {"key": 2_000}
        store.fault = None
        assert await times.look(unread) == {"key": 1_000}


@in_virtual_time
async def test_the_total_size_counts_each_record_once():
    async with QueueBroker() as bench:
        produce_at(bench, 1_000)
        replica = bench.partition.replica
        batch_size_bytes = total_size_bytes(replica)
        produce_at(bench, 2_000)
        replica.set_remote(RemoteLog(revision=1, end_offset=1, size_bytes=10 * batch_size_bytes))
        assert total_size_bytes(replica) == 11 * batch_size_bytes
