"""Transactions in one partition, from the first batch to what readers of committed records get."""

from __future__ import annotations

import asyncio

import pytest
from support.broker.transaction_broker import CONTEXT, OUTCOMES, TOPIC_ID, Broker

from logcluster.broker.replication.transactions import TransactionEnd
from logcluster.broker.requests import produce, unverified_transactions
from logcluster.broker.requests.produce_call import IncomingBatch
from logcluster.model.errors import (
    CoordinatorNotAvailable,
    Disconnected,
    FencedLeaderEpoch,
    InvalidProducerEpoch,
    InvalidRecord,
    InvalidRequest,
    InvalidRequiredAcks,
    InvalidTransactionState,
    OutOfOrderSequenceNumber,
    Overloaded,
    TransactionAborted,
    TransactionCoordinatorFenced,
    UnknownTopicId,
)
from logcluster.model.transactions import TransactionIdentity
from logcluster.record.builder import build_batch
from logcluster.runtime.loop_budget import TURN_COST_MAX
from logcluster.wire.gen.logcluster.internal.v1 import transactions_pb2 as internal_pb
from logcluster.wire.gen.logcluster.v1 import data_pb2 as pb, transactions_pb2 as transactions_pb


async def test_only_the_first_batch_asks_the_coordinator() -> None:
    broker = Broker()
    assert await broker.send(b"a", producer=(7, 0, 0)) == 0
    assert await broker.send(b"b", producer=(7, 0, 1)) == 1
    assert [transaction for transaction, _ in broker.coordinator.asked] == [TransactionIdentity("t1", 7, 0)]
    assert await broker.read() == []
    await broker.end("commit", producer=(7, 0))
    assert await broker.read() == [b"a", b"b"]
    assert await broker.send(b"c", producer=(7, 1, 0)) == 3
    assert len(broker.coordinator.asked) == 2


@pytest.mark.parametrize(("event", "refusal"), [("abort", InvalidProducerEpoch), ("new epoch", FencedLeaderEpoch)])
async def test_an_enrolment_can_end_between_the_arrival_of_a_batch_and_its_round(event, refusal) -> None:
    def end(epoch):
        marker = TransactionEnd(
            producer_id=7, producer_epoch=epoch, coordinator_epoch=0, outcome="abort", continues=True
        )
        broker.partition.require_leader().transactions.end([marker])

    broker, errors = Broker(), {}
    end(0)
    data = build_batch(
        [(5_000, None, b"a", [])], producer_id=7, producer_epoch=1, base_sequence=0, is_transactional=True
    )
    call = broker.produce_handler.open(CONTEXT.caller, errors.__setitem__, list, acks_all=True, transactional_id="t1")
    broker.produce_handler.append(call, [batch := IncomingBatch("orders", 0, b"", data)])
    if event == "abort":
        end(1)
    else:
        broker.lead()
    await asyncio.sleep(0)
    assert type(errors[batch]) is refusal


async def test_others_are_not_held_up_while_a_coordinator_is_asked() -> None:
    broker = Broker()
    broker.coordinator.gate.clear()
    first = asyncio.ensure_future(broker.produce(b"a", producer=(7, 0, 0), is_transactional=True))
    second = asyncio.ensure_future(broker.produce(b"b", producer=(7, 0, 1), is_transactional=True))
    while not broker.coordinator.asked:
        await asyncio.sleep(0)
    plain = asyncio.ensure_future(broker.produce(b"x", producer=(8, 0, 0)))
    while not broker.partition.log.log_end_offset:
        await asyncio.sleep(0)
    assert not first.done() and not second.done()
    broker.coordinator.gate.set()
    while not (first.done() and second.done()):
        await asyncio.sleep(0)
        broker.replicate()
    assert [(await sent).base_offset for sent in (plain, first, second)] == [0, 1, 2]
    assert len(broker.coordinator.asked) == 1


async def test_a_silent_coordinator_leaves_room_for_batches_that_wait_for_nobody(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    broker = Broker()
    monkeypatch.setattr(produce, "WAITING_SIZE_BYTES_MAX", 250)
    broker.coordinator.gate.clear()
    waiting = [asyncio.ensure_future(broker.produce(b"a" * 100, producer=(7, 0, 0), is_transactional=True))]
    while not broker.coordinator.asked:
        await asyncio.sleep(0)
    ack = await broker.produce(b"a" * 100, producer=(8, 0, 0), is_transactional=True)
    assert (ack.error.name, ack.error.retriable) == (Overloaded.__name__, True)
    broker.data._turns.spend(TURN_COST_MAX)
    waiting.append(asyncio.ensure_future(broker.produce(b"plain" * 50)))
    while not broker.partition.log.log_end_offset:
        await asyncio.sleep(0)
    broker.coordinator.gate.set()
    while not all(task.done() for task in waiting):
        await asyncio.sleep(0)
        broker.replicate()
    assert [(await task).error.code for task in waiting] == [0, 0]


@pytest.mark.parametrize(
    ("refusal", "expected"),
    [(TransactionAborted(), TransactionAborted), (Disconnected("gone"), CoordinatorNotAvailable)],
)
async def test_a_refused_transaction_leaves_nothing(refusal: Exception, expected: type[Exception]) -> None:
    broker = Broker()
    broker.coordinator.refusal = refusal  # type: ignore[assignment]
    ack = await broker.produce(b"a", producer=(7, 0, 0), is_transactional=True)
    assert (ack.error.name, ack.error.definite) == (expected.__name__, True)
    assert broker.partition.log.log_end_offset == 0
    ack = await broker.produce(b"b", producer=(7, 0, 1), is_transactional=True)
    assert ack.error.name == OutOfOrderSequenceNumber.__name__, "its first batch is missing"
    broker.coordinator.refusal = None
    assert await broker.send(b"a", producer=(7, 0, 0)) == 0


@pytest.mark.parametrize("is_forgotten", [False, True])
async def test_an_answer_that_comes_after_the_marker_opens_nothing(is_forgotten: bool) -> None:
    broker = Broker()
    broker.coordinator.gate.clear()
    late = asyncio.ensure_future(broker.produce(b"late", producer=(7, 0, 0), is_transactional=True))
    while not broker.coordinator.asked:
        await asyncio.sleep(0)
    assert not (await broker.end("abort", producer=(7, 0))).code
    if is_forgotten:  # the epoch that the marker brought does not help then
        broker.partition.producers.expire(10_000_000, expiration_ms=0)
    broker.coordinator.gate.set()
    error = (await late).error
    expected = InvalidTransactionState if is_forgotten else InvalidProducerEpoch
    assert (error.name, error.definite) == (expected.__name__, True)
    assert not broker.partition.producers.transactions.open


async def test_a_transaction_that_asks_before_the_marker_of_the_one_before_begins_when_it_is_answered() -> None:
    broker = Broker()
    await broker.send(b"first", producer=(7, 0, 0))
    broker.coordinator.gate.clear()
    next_one = asyncio.ensure_future(broker.produce(b"second", producer=(7, 1, 0), is_transactional=True))
    while len(broker.coordinator.asked) < 2:
        await asyncio.sleep(0)
    assert not (await broker.end("commit", producer=(7, 0))).code
    broker.coordinator.gate.set()  # the coordinator waits for the marker, too
    while not next_one.done():
        await asyncio.sleep(0)
        broker.replicate()
    assert not (await next_one).error.code
    assert not (await broker.end("commit", producer=(7, 1))).code
    assert await broker.read() == [b"first", b"second"]


async def test_what_a_request_demands_of_its_batches() -> None:
    broker = Broker()
    producer = (7, 0, 0)
    acks = [
        await broker.produce(b"a", producer=producer, is_transactional=True, transactional_id=""),
        await broker.produce(b"a", producer=producer, transactional_id="t1"),
        await broker.produce(b"a", is_transactional=True),
        await broker.produce(b"a", producer=producer, is_transactional=True, acks=pb.ACKS_LEADER),
    ]
    assert [ack.error.name for ack in acks] == [
        InvalidRequest.__name__,
        InvalidRequest.__name__,
        InvalidRecord.__name__,
        InvalidRequiredAcks.__name__,
    ]
    assert all(ack.error.definite and ack.error.message for ack in acks)
    assert not broker.coordinator.asked and not broker.partition.log.log_end_offset


async def test_a_plain_batch_cannot_slip_into_an_open_transaction() -> None:
    broker = Broker()
    await broker.send(b"a", producer=(7, 0, 0))
    ack = await broker.produce(b"b", producer=(7, 0, 1))
    assert ack.error.name == InvalidTransactionState.__name__
    assert not (await broker.produce(b"other", producer=(8, 0, 0))).error.code


async def test_a_transaction_waits_for_the_end_of_the_one_before() -> None:
    """The coordinator sees to that; the partition does not take its word for it."""
    broker = Broker()
    await broker.send(b"a", producer=(7, 0, 0))
    ack = await broker.produce(b"b", producer=(7, 1, 0), is_transactional=True)
    assert ack.error.name == InvalidTransactionState.__name__


async def test_a_retry_is_answered_with_its_first_place() -> None:
    broker = Broker()
    assert await broker.send(b"a", producer=(7, 0, 0)) == 0
    assert await broker.send(b"b", producer=(7, 0, 1)) == 1
    assert await broker.send(b"a", producer=(7, 0, 0)) == 0
    assert broker.partition.log.log_end_offset == 2


# -- markers -----------------------------------------------------------------------------------------------------------


async def test_a_marker_is_written_once_and_also_where_nothing_is() -> None:
    broker = Broker()
    for _ in range(3):
        assert not (await broker.end("abort", producer=(7, 4))).code
    assert broker.partition.log.log_end_offset == 1
    ack = await broker.produce(b"late", producer=(7, 4, 0), is_transactional=True)
    assert ack.error.name == InvalidProducerEpoch.__name__


async def test_a_late_marker_does_not_end_the_next_transaction() -> None:
    broker = Broker()
    await broker.send(b"a", producer=(7, 0, 0))
    await broker.end("commit", producer=(7, 0))
    await broker.send(b"b", producer=(7, 1, 0))
    for epoch in (0, 0):
        assert not (await broker.end("commit", producer=(7, epoch))).code
    assert await broker.read() == [b"a"]
    await broker.end("abort", producer=(7, 1))
    assert await broker.read() == [b"a"]


async def test_an_old_coordinator_writes_no_markers() -> None:
    broker = Broker()
    await broker.send(b"a", producer=(7, 0, 0))
    await broker.end("commit", producer=(7, 0), coordinator_epoch=5)
    await broker.send(b"b", producer=(7, 1, 0))
    error = await broker.end("abort", producer=(7, 1), coordinator_epoch=4)
    assert (error.name, error.definite) == (TransactionCoordinatorFenced.__name__, True)
    assert 7 in broker.partition.producers.transactions.open


async def test_a_marker_counts_when_it_is_committed() -> None:
    broker = Broker()
    await broker.send(b"a", producer=(7, 0, 0))
    broker.is_replicated = False
    asked = [asyncio.ensure_future(broker.end("commit", producer=(7, 0))) for _ in range(2)]
    for _ in range(10):
        await asyncio.sleep(0)
    assert broker.partition.log.log_end_offset == 2 and not any(task.done() for task in asked)
    assert (await broker.fetch()).last_stable_offset == 0, "the marker may still be lost"
    assert await broker.read() == []
    broker.replicate()
    assert [(await task).code for task in asked] == [0, 0]
    assert await broker.read() == [b"a"]


async def test_errors_of_markers_stand_where_their_partitions_do() -> None:
    broker = Broker()
    partitions = [
        transactions_pb.TransactionPartition(topic_id=topic_id, partition=0) for topic_id in (b"x" * 16, TOPIC_ID)
    ]
    marker = internal_pb.TransactionMarker(producer_id=7, outcome=OUTCOMES["commit"], partitions=partitions)
    asked = asyncio.ensure_future(
        broker.participant.WriteMarkers(internal_pb.WriteMarkersRequest(markers=[marker, marker]), CONTEXT)
    )
    await asyncio.sleep(0)
    broker.replicate()
    for result in (await asked).markers:
        assert [error.name for error in result.errors] == [UnknownTopicId.__name__, ""]
    marker.outcome = transactions_pb.TRANSACTION_OUTCOME_UNSPECIFIED
    with pytest.raises(InvalidRequest):
        await broker.participant.WriteMarkers(internal_pb.WriteMarkersRequest(markers=[marker]), CONTEXT)


# -- reading -----------------------------------------------------------------------------------------------------------


async def mix(broker: Broker) -> list[bytes]:
    """Committed, aborted and plain records of several producers, also of one producer in both ways."""
    await broker.send(b"c1", producer=(1, 0, 0))
    await broker.send(b"a1", producer=(2, 0, 0))
    await broker.produce(b"p1")
    await broker.send(b"a2", producer=(2, 0, 1))
    await broker.end("abort", producer=(2, 0))
    await broker.send(b"c2", producer=(2, 1, 0))
    await broker.end("commit", producer=(1, 0))
    await broker.end("commit", producer=(2, 1))
    await broker.send(b"a3", producer=(2, 2, 0))
    await broker.send(b"a4", producer=(1, 1, 0))
    await broker.end("abort", producer=(2, 2))
    await broker.send(b"c3", b"c4", producer=(2, 3, 0))
    await broker.end("commit", producer=(2, 3))
    await broker.end("abort", producer=(1, 1))
    await broker.produce(b"p2")
    return [b"c1", b"p1", b"c2", b"c3", b"c4", b"p2"]


@pytest.mark.parametrize("as_records", [False, True])
@pytest.mark.parametrize("size_bytes_max", [1, 250, 1 << 20])
@pytest.mark.parametrize("segment_bytes", [200, 500, 1 << 20])
async def test_aborted_records_are_left_out_wherever_an_answer_begins(
    segment_bytes: int, size_bytes_max: int, as_records: bool
) -> None:
    broker = Broker(segment_bytes=segment_bytes)
    expected = await mix(broker)
    assert await broker.read(size_bytes_max=size_bytes_max, as_records=as_records) == expected
    broker.restart()
    broker.lead()
    assert await broker.read(size_bytes_max=size_bytes_max, as_records=as_records) == expected


async def test_reading_ends_where_the_oldest_open_transaction_begins() -> None:
    broker = Broker()
    await broker.produce(b"p1")
    await broker.send(b"a", producer=(7, 0, 0))
    await broker.produce(b"p2")
    answer = await broker.fetch()
    assert (answer.next_offset, answer.last_stable_offset, answer.high_watermark) == (1, 1, 3)
    everything = await broker.fetch(isolation=pb.ISOLATION_UNSPECIFIED)
    assert (everything.next_offset, everything.last_stable_offset) == (3, 1)
    assert await broker.latest() == 1
    assert await broker.latest(isolation=pb.ISOLATION_READ_UNCOMMITTED) == 3
    assert await broker.latest(timestamp_ms=5_000) == 0
    await broker.end("commit", producer=(7, 0))
    assert await broker.latest() == 4


async def test_look_ups_by_time_stay_below_open_transactions() -> None:
    broker = Broker()
    await broker.send(b"a", producer=(7, 0, 0))
    assert await broker.latest(timestamp_ms=5_000) is None
    assert await broker.latest(timestamp_ms=5_000, isolation=pb.ISOLATION_READ_UNCOMMITTED) == 0


async def test_a_deleted_beginning_of_an_open_transaction_is_not_where_reading_ends() -> None:
    broker = Broker()
    await broker.send(b"a", producer=(7, 0, 0))
    await broker.produce(b"p")
    broker.partition.log.advance_log_start(1)  # as release 0.2.0 could
    assert await broker.latest() == 1
    assert (await broker.fetch(1)).last_stable_offset == 1


async def test_a_long_poll_wakes_when_a_transaction_ends_and_not_before() -> None:
    broker = Broker()
    await broker.send(b"a", producer=(7, 0, 0))
    waiting = asyncio.ensure_future(broker.fetch(wait_ms=60_000))
    while not broker.partition.replica.stable_readers:
        await asyncio.sleep(0)
    (before,) = broker.partition.replica.stable_readers
    await broker.produce(b"p")
    assert not before.done(), "there is nothing new below the last stable offset"
    await broker.end("commit", producer=(7, 0))
    assert (await waiting).next_offset == 3


# -- other replicas, other processes -----------------------------------------------------------------------------------


async def test_replicas_without_readers_forget_transactions_whose_markers_are_committed() -> None:
    broker, other = Broker(), Broker()
    following, log = other.follow(), broker.partition.log
    for epoch in range(3):
        offset = await broker.send(b"a", producer=(7, epoch, 0))
        await broker.end("commit", producer=(7, epoch))
        following.append(log.read(offset, size_bytes_max=1 << 20, end_offset=log.log_end_offset).data)
        following.learn_high_watermark(offset + 1)
        assert other.partition.producers.transactions.ended == ((offset, offset + 1),)
    following.learn_high_watermark(log.log_end_offset)
    assert broker.partition.producers.transactions.ended == other.partition.producers.transactions.ended == ()


async def test_a_follower_and_a_new_process_know_the_same() -> None:
    broker, other = Broker(segment_bytes=300), Broker(segment_bytes=300)
    await mix(broker)
    await broker.send(b"open", producer=(3, 5, 0))
    log = broker.partition.log
    following = other.follow()
    offset = 0
    while offset < log.log_end_offset:
        read = log.read(offset, size_bytes_max=1, end_offset=log.log_end_offset)
        following.append(read.data)
        offset = read.next_offset
    following.learn_high_watermark(offset)
    known = broker.partition.producers.encode_snapshot(offset)
    assert broker.partition.producers.transactions.open
    assert other.partition.producers.encode_snapshot(offset) == known
    for _ in range(2):
        other.restart()
        assert other.partition.producers.transactions.open == broker.partition.producers.transactions.open
        for snapshot in other.partition.log.producer_snapshot_offsets():
            other.disk.remove(f"{other.partition.log.directory}/{snapshot:020d}.snapshot")
    other.lead()
    ack = await other.produce(b"more", producer=(3, 5, 1), is_transactional=True)
    assert not ack.error.code and not other.coordinator.asked, "the transaction is open here"


async def test_a_cut_off_marker_has_ended_nothing() -> None:
    broker = Broker()
    await broker.send(b"a", producer=(7, 0, 0))
    await broker.end("commit", producer=(7, 0))
    broker.follow().truncate_to(1)
    transactions = broker.partition.producers.transactions
    assert list(transactions.open) == [7]
    broker.lead()
    assert await broker.read() == []
    assert not (await broker.end("abort", producer=(7, 0))).code
    assert await broker.read() == []
    assert await broker.latest() == 2


async def test_what_was_asked_under_one_leadership_counts_for_no_other() -> None:
    broker = Broker()
    broker.coordinator.gate.clear()
    late = asyncio.ensure_future(broker.produce(b"late", producer=(7, 0, 0), is_transactional=True))
    while not broker.coordinator.asked:
        await asyncio.sleep(0)
    broker.follow()
    broker.lead()
    broker.coordinator.gate.set()
    error = (await late).error
    assert error.retriable and error.definite, error
    assert broker.partition.log.log_end_offset == 0


async def test_a_transaction_that_continues_another_asks_nobody() -> None:
    broker = Broker()
    await broker.send(b"a", producer=(7, 0, 0))
    await broker.end("commit", producer=(7, 0), continues=True)
    await broker.send(b"b", producer=(7, 1, 0))
    assert len(broker.coordinator.asked) == 1
    assert await broker.read() == [b"a"]
    await broker.end("commit", producer=(7, 1))
    await broker.send(b"c", producer=(7, 2, 0))
    assert len(broker.coordinator.asked) == 2, "it continues nothing"
    await broker.end("commit", producer=(7, 2), continues=True)
    await broker.end("abort", producer=(7, 3))
    late = await broker.produce(b"late", producer=(7, 3, 0), is_transactional=True)
    assert late.error.code == InvalidProducerEpoch.code
    broker.lead()
    await broker.end("commit", producer=(7, 2), continues=True)
    await broker.send(b"d", producer=(7, 4, 0))
    assert len(broker.coordinator.asked) == 3, "a new leader knows nothing of it"


async def test_a_coordinator_hears_of_a_transaction_that_began_without_it_and_lasts(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(unverified_transactions, "PAUSE_MS", 5)
    broker = Broker()
    await broker.send(b"a", producer=(7, 0, 0))
    await broker.send(b"a", producer=(8, 0, 0))
    for producer_id in (7, 8):
        await broker.end("commit", producer=(producer_id, 0), continues=True)
        await broker.send(b"b", producer=(producer_id, 1, 0))
    await broker.end("commit", producer=(8, 1))
    broker.coordinator.refusal = Disconnected()  # at first
    while len(broker.coordinator.asked) < 4:
        await asyncio.sleep(0.001)
    broker.coordinator.refusal = None
    count = len(broker.coordinator.asked)
    while len(broker.coordinator.asked) <= count:
        await asyncio.sleep(0.001)
    await asyncio.sleep(0.05)
    assert len(broker.coordinator.asked) == count + 1, "once it knows, that is enough"
    assert {transaction for transaction, _ in broker.coordinator.asked[2:]} == {TransactionIdentity("t1", 7, 1)}
    await broker.produce_handler.close()
