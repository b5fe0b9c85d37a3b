"""Transactions of one producer epoch in one partition: Kafka's older clients never get another epoch."""

from __future__ import annotations

import asyncio

import pytest
from support.broker.transaction_broker import Broker

from logcluster.model.errors import (
    CoordinatorNotAvailable,
    Disconnected,
    InvalidProducerEpoch,
    InvalidTransactionState,
    LogClusterError,
    OutOfOrderSequenceNumber,
    UnknownProducerId,
)

PRODUCER = 7, 0


async def send(broker: Broker, value: bytes, sequence: int) -> int | type[LogClusterError]:
    """The offset of a batch, or why there is none."""
    position, error = await broker.send_announced(value, (*PRODUCER, sequence))
    if error is not None:
        return type(error)
    return position[0]


async def test_sequences_go_on_and_every_transaction_is_asked_about_once() -> None:
    broker = Broker()
    for number in range(3):
        broker.coordinator.number = number
        assert await send(broker, b"%d" % number, 2 * number) == 3 * number
        assert await send(broker, b"%d" % number, 2 * number + 1) == 3 * number + 1
        assert len(broker.coordinator.asked) == number + 1
        await broker.end("abort" if number == 1 else "commit", producer=PRODUCER, number=number)
    assert await broker.read() == [b"0", b"0", b"2", b"2"]
    assert await send(broker, b"again", 4) == 6, "a retry of what a marker has followed"
    assert len(broker.coordinator.asked) == 3


@pytest.mark.parametrize("change", ["none", "leader", "process", "process without snapshots"])
async def test_a_marker_that_comes_again_does_not_end_the_next_transaction(change: str) -> None:
    broker = Broker()
    await send(broker, b"a", 0)
    await broker.end("commit", producer=PRODUCER, number=0)
    broker.coordinator.number = 1
    await send(broker, b"b", 1)
    if change == "leader":
        broker.follow()
        broker.lead()
    elif change != "none":
        if change == "process":
            end = broker.partition.log.log_end_offset
            broker.partition.log.write_producer_snapshot(end, broker.partition.producers.encode_snapshot(end))
        broker.restart()
        broker.lead()
    for coordinator_epoch in (3, 4):
        assert not (await broker.end("commit", producer=PRODUCER, number=0, coordinator_epoch=coordinator_epoch)).code
    assert await broker.read() == [b"a"]
    await broker.end("abort", producer=PRODUCER, number=1, coordinator_epoch=4)
    assert await broker.read() == [b"a"]


async def test_a_late_marker_ends_nothing_also_when_its_producer_was_forgotten() -> None:
    broker = Broker()
    await send(broker, b"a", 0)
    await broker.end("commit", producer=PRODUCER, number=0)
    assert broker.partition.producers.expire(10**9, expiration_ms=1)
    broker.coordinator.number = 1
    assert await send(broker, b"b", 1) == 2, "its sequences are forgotten, too"
    await broker.end("commit", producer=PRODUCER, number=0)
    assert await broker.read() == [b"a"]


async def test_an_answer_that_comes_after_the_marker_opens_nothing() -> None:
    broker = Broker()
    broker.coordinator.gate.clear()
    late = asyncio.ensure_future(broker.send_announced(b"late", (*PRODUCER, 0)))
    while not broker.coordinator.asked:
        await asyncio.sleep(0)
    await broker.end("abort", producer=PRODUCER, number=0)
    broker.coordinator.gate.set()
    assert isinstance((await late)[1], InvalidTransactionState)
    assert not broker.partition.producers.transactions.open


async def test_the_next_transaction_is_not_refused_because_a_marker_comes_again() -> None:
    broker = Broker()
    await send(broker, b"a", 0)
    await broker.end("commit", producer=PRODUCER, number=0)
    broker.partition.producers.expire(10**9, expiration_ms=1)  # so it is written once more
    broker.coordinator.gate.clear()
    broker.coordinator.number = 1
    following = asyncio.ensure_future(broker.send_announced(b"b", (*PRODUCER, 1)))
    while len(broker.coordinator.asked) < 2:
        await asyncio.sleep(0)
    await broker.end("commit", producer=PRODUCER, number=0)
    assert broker.partition.log.log_end_offset == 3
    broker.coordinator.gate.set()
    assert (await following)[1] is None


async def test_what_was_not_announced_is_refused() -> None:
    broker = Broker()
    broker.coordinator.refusal = InvalidTransactionState("not announced")
    assert await send(broker, b"late", 0) is InvalidTransactionState
    assert broker.partition.log.log_end_offset == 0


async def test_a_batch_does_not_overtake_one_that_the_coordinator_gave_no_answer_for() -> None:
    broker = Broker()
    broker.coordinator.refusal = Disconnected()
    assert await send(broker, b"a", 5) is CoordinatorNotAvailable
    broker.coordinator.refusal = None
    assert await send(broker, b"b", 6) is OutOfOrderSequenceNumber
    assert await send(broker, b"a", 5) == 0
    assert await send(broker, b"b", 6) == 1


async def test_a_transaction_that_never_began_leaves_no_first_sequence_behind() -> None:
    broker = Broker()
    broker.coordinator.refusal = Disconnected()
    assert await send(broker, b"a", 5) is CoordinatorNotAvailable
    await broker.end("abort", producer=PRODUCER, number=0)
    broker.coordinator.refusal = None
    broker.coordinator.number = 1
    assert await send(broker, b"b", 6) == 1


async def test_an_epoch_that_is_used_up_writes_nothing_any_more() -> None:
    broker = Broker()
    await send(broker, b"a", 0)
    await broker.end("commit", producer=PRODUCER, number=0)
    broker.coordinator.number = 1
    await send(broker, b"b", 1)
    await broker.end("abort", producer=PRODUCER)  # by its coordinator
    assert await send(broker, b"c", 2) is InvalidProducerEpoch
    assert not (await broker.end("commit", producer=PRODUCER, number=1)).code
    assert await broker.read() == [b"a"]


@pytest.mark.fails_without("aborted-batch-is-no-original")
@pytest.mark.parametrize("then", ["nothing", "empty commit", "restart"])
async def test_a_record_with_the_sequence_of_an_aborted_one_is_not_confirmed(then: str) -> None:
    broker = Broker()
    await send(broker, b"aborted", 0)
    await broker.end("abort", producer=PRODUCER, number=0)
    if then == "empty commit":
        await broker.end("commit", producer=PRODUCER, number=1)
    elif then == "restart":
        end = broker.partition.log.log_end_offset
        broker.partition.log.write_producer_snapshot(end, broker.partition.producers.encode_snapshot(end))
        broker.restart()
        broker.lead()
    broker.coordinator.number = 2
    assert await send(broker, b"new", 0) is UnknownProducerId
