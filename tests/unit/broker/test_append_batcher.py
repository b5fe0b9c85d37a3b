"""Batches of one turn of the event loop are appended together, and each is answered as if it had come alone."""

from __future__ import annotations

import asyncio
import errno
import weakref
from types import SimpleNamespace
from typing import Any

import pytest
from support.broker.produce_broker import NOW_MS, Broker, batch

from logcluster.broker.requests.access import Access
from logcluster.broker.requests.append_batcher import WRITE_SIZE_BYTES_MAX
from logcluster.broker.requests.batch_checks import BatchChecks
from logcluster.broker.requests.batch_times import TimestampChecks
from logcluster.broker.requests.produce import ProduceHandler
from logcluster.broker.requests.produce_call import IncomingBatch
from logcluster.core.metadata.image import EMPTY
from logcluster.model.caller import NOBODY
from logcluster.model.disk_space_level import DiskSpaceLevel
from logcluster.model.errors import (
    DiskFull,
    LogClusterError,
    NotEnoughReplicas,
    OutOfOrderSequenceNumber,
    StorageFailure,
    TopicAuthorizationFailed,
    UnknownServerError,
)
from logcluster.record.builder import build_batch
from logcluster.runtime.disk import InlineDisk
from logcluster.runtime.turn_end import TurnEnd
from logcluster.testing.simulated_disk import SimulatedFile

ASYNC = {"flush.mode": "async"}
Outcome = int | type[LogClusterError]
"""Base offset, or the error."""


def batch_count(data: bytes) -> int:
    count = position = 0
    while position < len(data):
        position += 12 + int.from_bytes(data[position + 8 : position + 12])
        count += 1
    return count


class Appends:
    """How many batches each write to a log had."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.sizes: list[int] = []
        write_at = SimulatedFile.write_at

        def noted(file: SimulatedFile, position: int, data: bytes) -> None:
            if file.path.endswith(".log"):
                self.sizes.append(batch_count(data))
            write_at(file, position, data)

        monkeypatch.setattr(SimulatedFile, "write_at", noted)


@pytest.fixture
def appends(monkeypatch: pytest.MonkeyPatch) -> Appends:
    return Appends(monkeypatch)


async def produce_together(broker: Broker, *batches: bytes, acks_all: list[bool] | None = None) -> list[Outcome]:
    """Each batch in a request of its own, all in one turn."""
    errors: dict[IncomingBatch, LogClusterError] = {}
    unanswered = asyncio.Semaphore(0)
    incoming = [IncomingBatch("orders", 0, b"", data) for data in batches]
    for number, sent in enumerate(incoming):
        wants_all = True if acks_all is None else acks_all[number]
        call = broker.handler.open(NOBODY, errors.__setitem__, unanswered.release, acks_all=wants_all)
        broker.handler.append(call, [sent])
        call.end()
    for _ in batches:
        await asyncio.wait_for(unanswered.acquire(), 5)
    return [type(errors[one]) if one in errors else one.position[0] for one in incoming]


def sequence(first: int, *, count: int = 1, epoch: int = 0, producer_id: int = 7) -> bytes:
    return batch(*[NOW_MS] * count, producer_id=producer_id, producer_epoch=epoch, base_sequence=first)


async def test_batches_of_one_turn_are_written_at_once(appends: Appends) -> None:
    broker = Broker(orders=ASYNC)
    assert await produce_together(broker, batch(NOW_MS), batch(NOW_MS, NOW_MS), batch(NOW_MS)) == [0, 1, 3]
    assert await produce_together(broker, batch(NOW_MS)) == [4]
    assert appends.sizes == [3, 1]


async def test_a_write_whose_later_batches_find_the_disk_full_stores_none_of_them(appends: Appends) -> None:
    broker, taken = Broker(orders=ASYNC), []
    batches = [sequence(0), sequence(1), sequence(2)]

    def take(size_bytes):
        taken.append(size_bytes)
        return DiskSpaceLevel.FULL if len(taken) == 2 else DiskSpaceLevel.PLENTY

    broker.partitions["orders"].replica.space = SimpleNamespace(take=take, lacks_inodes=False)
    assert await produce_together(broker, *batches) == [DiskFull] * 3
    assert sum(taken) == sum(map(len, batches)) and appends.sizes == []
    assert await produce_together(broker, *batches) == [0, 1, 2]


async def test_all_of_them_are_appended_before_the_turn_sends_anything() -> None:
    written: list[int] = []
    broker, turn_end = Broker(orders=ASYNC, others=ASYNC), TurnEnd()
    handler = ProduceHandler(
        broker, image=lambda: EMPTY, clock=broker.clock, disk=InlineDisk(), turn_end=turn_end, access=Access()
    )
    turn_end.add(lambda: written.append(sum(one.log.log_end_offset for one in broker.partitions.values())))
    for topic in ("orders", "others", "orders"):
        call = handler.open(NOBODY, lambda *_: None, lambda: None, acks_all=True)
        handler.append(call, [IncomingBatch(topic, 0, b"", batch(NOW_MS))])
        call.end()
    await asyncio.sleep(0)
    assert written == [3]


async def test_a_permission_covers_no_other_topic_caller_or_round(monkeypatch) -> None:
    def check(_access, caller, _operation, topic):
        if topic not in allowed or caller is not NOBODY:
            raise TopicAuthorizationFailed

    def append(*topics):
        broker.handler.append(call, [IncomingBatch(topic, 0, b"", batch(NOW_MS)) for topic in topics])

    monkeypatch.setattr(Access, "check", check)
    broker, allowed, refused = Broker(orders=ASYNC, others=ASYNC), {"orders"}, []
    call = broker.handler.open(NOBODY, lambda one, _: refused.append(one.topic), lambda: None, acks_all=True)
    append("orders", "others", "others", "orders")
    stranger = NOBODY._replace(principal="stranger")
    other_call = broker.handler.open(stranger, lambda *_: refused.append("stranger"), lambda: None, acks_all=True)
    broker.handler.append(other_call, [IncomingBatch("orders", 0, b"", batch(NOW_MS))])
    allowed.clear()
    await asyncio.sleep(0)
    append("orders")
    assert refused == ["others", "others", "stranger", "orders"]


async def test_the_permission_of_a_batch_that_waits_for_validation_covers_no_later_round(monkeypatch) -> None:
    def deny(*_):
        raise TopicAuthorizationFailed

    async def never(*_):
        await asyncio.Event().wait()

    monkeypatch.setattr(BatchChecks, "begin", lambda *_: never)
    handler, refused = Broker(orders=ASYNC).handler, []
    call = handler.open(NOBODY, lambda _, error: refused.append(type(error)), lambda: None, acks_all=True)
    handler.append(call, [IncomingBatch("orders", 0, b"", batch(NOW_MS))])
    await asyncio.sleep(0)
    monkeypatch.setattr(Access, "check", deny)
    handler.append(call, [IncomingBatch("orders", 0, b"", batch(NOW_MS))])
    assert refused == [TopicAuthorizationFailed]


async def test_the_batches_of_a_finished_request_hold_neither_their_data_nor_the_response() -> None:
    handler, ended = Broker(orders=ASYNC).handler, asyncio.Event()
    incoming = [IncomingBatch("orders", 0, b"", data) for data in (batch(NOW_MS), b"invalid")]
    call = handler.open(NOBODY, lambda *_: None, ended.set, acks_all=True)
    handler.append(call, incoming)
    call.end()
    await ended.wait()
    response = weakref.ref(ended)
    del ended
    assert (response(), [one.data for one in incoming]) == (None, [b"", b""])


async def test_batches_of_one_producer_are_written_at_once(appends: Appends) -> None:
    broker = Broker(orders=ASYNC)
    sent = [sequence(0, count=2), sequence(2), sequence(0, producer_id=8), sequence(3)]
    assert await produce_together(broker, *sent) == [0, 2, 3, 4]
    assert appends.sizes == [4]


async def test_a_retry_in_the_same_turn_gets_the_place_of_its_original() -> None:
    broker = Broker(orders=ASYNC)
    sent = [sequence(0), sequence(1), sequence(0), sequence(1), sequence(2)]
    assert await produce_together(broker, *sent) == [0, 1, 0, 1, 2]


async def test_a_gap_refuses_its_own_batch_only() -> None:
    broker = Broker(orders=ASYNC)
    sent = [sequence(0), sequence(5), batch(NOW_MS), sequence(1), sequence(0, epoch=1), sequence(2)]
    outcomes = await produce_together(broker, *sent)
    assert outcomes[:5] == [0, OutOfOrderSequenceNumber, 1, 2, 3]
    assert isinstance(outcomes[5], type), "the producer has a newer epoch"


async def test_who_waits_for_the_leader_only_is_not_refused_with_the_others() -> None:
    broker = Broker(orders=ASYNC)
    state = broker.partitions["orders"].require_leader().state
    state.replication_factor, state.min_in_sync_replicas = 2, 2
    sent = [batch(NOW_MS)] * 4
    outcomes = await produce_together(broker, *sent, acks_all=[True, False, False, True])
    assert outcomes == [NotEnoughReplicas, 0, 1, NotEnoughReplicas]


async def test_large_batches_are_written_one_by_one(appends: Appends) -> None:
    broker = Broker(orders=ASYNC)
    large = build_batch([(NOW_MS, None, bytes(WRITE_SIZE_BYTES_MAX * 2 // 3), [])])
    assert await produce_together(broker, large, large, batch(NOW_MS)) == [0, 1, 2]
    assert appends.sizes == [1, 2]


async def test_a_failed_write_is_told_to_all_whose_batches_were_in_it(monkeypatch: pytest.MonkeyPatch) -> None:
    broker = Broker(orders=ASYNC)

    def fail(*_: object) -> None:
        raise OSError(errno.EIO, "the disk is gone")

    monkeypatch.setattr(SimulatedFile, "write_at", fail)
    assert await produce_together(broker, batch(NOW_MS), batch(NOW_MS)) == [StorageFailure, StorageFailure]


async def test_a_bug_that_one_batch_meets_is_told_to_its_client_only(monkeypatch: pytest.MonkeyPatch) -> None:
    broker, seen = Broker(orders=ASYNC), list[object]()

    def fail_once(*arguments: Any) -> None:
        seen.append(arguments)
        if len(seen) == 1:
            raise ZeroDivisionError

    monkeypatch.setattr("logcluster.broker.requests.append_batcher.usual_timestamps", lambda *_: (0, -1))  # check all
    monkeypatch.setattr(TimestampChecks, "check", fail_once)
    assert await produce_together(broker, batch(NOW_MS), batch(NOW_MS)) == [UnknownServerError, 0]
