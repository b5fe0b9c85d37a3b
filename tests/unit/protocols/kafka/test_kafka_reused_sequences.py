"""After an abort, librdkafka can reuse sequences, and takes any success as a confirmation of all earlier batches."""

import asyncio
from types import SimpleNamespace
from unittest import mock

import pytest
from support.broker.transaction_broker import CONTEXT, Broker

from logcluster.model.errors import NotEnoughReplicas, OutOfOrderSequenceNumber, Overloaded, UnknownProducerId
from logcluster.protocols.kafka.codec.messages import MessageApi
from logcluster.protocols.kafka.codec.produce import PRODUCE
from logcluster.protocols.kafka.produce import ProduceRequests
from logcluster.protocols.kafka.requests import Request
from logcluster.protocols.kafka.sequence_gaps import SequenceGaps
from logcluster.record.builder import build_batch

MESSAGES, VERSION = MessageApi("Produce", (0, 13)), 7


@pytest.fixture
async def send():
    """Return a function that sends a batch and returns its error code. Sequences 0 and 1 are aborted."""
    broker, connection = Broker(), SimpleNamespace(gaps=SequenceGaps())
    for sequence in range(2):
        await broker.send_announced(b"aborted", (7, 0, sequence))
    await broker.end("abort", producer=(7, 0), number=0)
    broker.coordinator.number = 1
    requests = ProduceRequests(broker.produce_handler, mock.MagicMock())

    async def send_batch(sequence, count=1, over_quota=None):
        records = [(5_000, b"k", b"new", [])] * count
        batch = build_batch(records, producer_id=7, producer_epoch=0, base_sequence=sequence, is_transactional=True)
        topic = MESSAGES.request.TopicProduceData
        data = topic(name="orders", partition_data=[topic.PartitionProduceData(index=0, records=batch)])
        message = MESSAGES.request(transactional_id="t1", acks=-1, timeout_ms=5_000, topic_data=[data])
        frame, answers = bytes(message.encode(version=VERSION)), []
        request = Request(PRODUCE, VERSION, 1, CONTEXT.caller, frame, 0, connection, over_quota=over_quota)
        requests.produce(request, answers.extend)
        while not answers:
            await asyncio.sleep(0)
            broker.replicate()
        return MESSAGES.response.decode(answers[0], version=VERSION).responses[0].partition_responses[0].error_code

    return send_batch


@pytest.mark.fails_without("reuse-fails-later-batches")
@pytest.mark.fails_without("any-reused-sequence-fails")
async def test_reuse_with_other_boundaries_fails_every_batch_in_flight(send):
    assert [await send(0, count=2), await send(2), await send(3)] == [UnknownProducerId.code] * 3


async def test_a_temporary_refusal_does_not_hide_the_reuse(send):
    assert [await send(0, count=2, over_quota=Overloaded()), await send(2)] == [NotEnoughReplicas.code] * 2


async def test_unused_sequences_are_judged_as_usual(send):
    assert await send(9) == OutOfOrderSequenceNumber.code
    assert [await send(2, over_quota=Overloaded()), await send(3)] == [NotEnoughReplicas.code] * 2
    assert [await send(2), await send(3)] == [0, 0]
