"""The markers of one request share a write and a wait, and leave the same log as separate requests."""

import asyncio
import random
from types import SimpleNamespace

import pytest
from support.broker.transaction_broker import OUTCOMES, TOPIC_ID, Broker

from logcluster.broker.replication import transactions
from logcluster.broker.replication.transactions import TransactionEnd
from logcluster.model.errors import DiskFull, RequestTimedOut, TransactionCoordinatorFenced, UnknownTopicId
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.record.header import iterate_headers
from logcluster.rpc.lane.context import DirectCall
from logcluster.storage.log import PartitionLog
from logcluster.wire.gen.logcluster.internal.v1.transactions_pb2 import WriteMarkersRequest

HERE = TopicIdPartition(TOPIC_ID, 0)


def record_writes(monkeypatch):
    writes, append = [], PartitionLog.append

    def recorded(log, data, *arguments, **options):
        writes.append(bytes(data))
        return append(log, data, *arguments, **options)

    monkeypatch.setattr(PartitionLog, "append", recorded)
    return writes


async def start(broker, markers):
    task = asyncio.create_task(broker.participant._markers.write(markers))
    await asyncio.sleep(0)
    return task


@pytest.mark.parametrize("seed", range(20))
async def test_the_log_is_the_same_as_after_single_markers(seed, monkeypatch):
    pick = random.Random(seed).choice
    ends = [
        TransactionEnd(pick(range(8)), pick((0, 1)), pick((1, 2)), pick(("commit", "abort")), number=pick((None, 0, 1)))
        for _ in range(16)
    ]
    writes, found = record_writes(monkeypatch), []
    for requests in ([ends], [[end] for end in ends]):
        broker = Broker()
        for producer_id in range(6):
            await broker.send(b"a", producer=(producer_id, 0, 0))
        writes.clear()
        led = broker.partition.require_leader().transactions
        errors = [type(error) for request in requests for error in led.end(request)]
        found.append((errors, b"".join(writes), broker.partition.producers.encode_snapshot(0)))
    assert found[0] == found[1]


async def test_markers_share_bounded_writes_and_one_wait(monkeypatch):
    monkeypatch.setattr(transactions, "MARKERS_PER_WRITE_MAX", 4)
    broker, writes = Broker(), record_writes(monkeypatch)
    task = await start(broker, [(TransactionEnd(producer_id, 0, 0, "commit"), HERE) for producer_id in range(6)])
    assert [len(list(iterate_headers(data))) for data in writes] == [4, 2]
    assert len(broker.partition.require_leader().waiters) == 1
    assert not task.done()
    broker.replicate()
    assert await task == [None] * 6


async def test_each_marker_keeps_its_own_error():
    broker = Broker()
    await broker.end("commit", producer=(1, 0), coordinator_epoch=3)
    stale, new = TransactionEnd(1, 1, 2, "commit"), TransactionEnd(2, 0, 0, "commit")
    task = await start(broker, [(new, HERE), (new, TopicIdPartition(TopicId(b"?" * 16), 0)), (stale, HERE)])
    broker.partition.require_leader().expire_waiters(1 << 60)
    assert list(map(type, await task)) == [RequestTimedOut, UnknownTopicId, TransactionCoordinatorFenced]


async def test_a_failed_write_fails_all_its_markers_and_continues_nothing(monkeypatch):
    def refuse(*_arguments, **_options):
        raise DiskFull

    broker = Broker()
    with monkeypatch.context() as patch:
        patch.setattr(type(broker.partition.require_leader()), "write_all", refuse)
        task = await start(broker, [(TransactionEnd(one, 0, 0, "commit", continues=True), HERE) for one in (1, 2)])
        assert list(map(type, await task)) == [DiskFull] * 2
    await broker.send(b"a", producer=(1, 1, 0))
    assert broker.coordinator.asked


async def test_a_direct_call_writes_at_once_and_responds_before_its_deadline():
    broker, responses, loop = Broker(), [], SimpleNamespace(time=lambda: 100.0)

    class Call(DirectCall):
        def answer(self, response):
            responses.append(response)

    request = WriteMarkersRequest()
    request.markers.add(producer_id=1, outcome=OUTCOMES["commit"]).partitions.add(topic_id=TOPIC_ID)
    broker.participant.write_markers_directly(request, None, Call(SimpleNamespace(loop=loop), 1, None, 105.0).answer)
    assert broker.partition.log.log_end_offset == 1
    leadership, now_ms = broker.partition.require_leader(), broker.clock.monotonic_ms()
    leadership.expire_waiters(now_ms + 4_000)
    assert not responses
    leadership.expire_waiters(now_ms + 4_900)
    assert responses[0].markers[0].errors[0].name == "RequestTimedOut"
