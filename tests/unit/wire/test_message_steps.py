"""Large messages are parsed in steps: the same result as at once, bounded steps, and damage is told."""

from __future__ import annotations

import pytest
from google.protobuf.message import DecodeError, Message
from hypothesis import given, settings, strategies as st

from logcluster.model.errors import InvalidRequest
from logcluster.model.steps import STEP_COST_MAX
from logcluster.wire import message_steps
from logcluster.wire.gen.logcluster.v1 import admin_pb2, data_pb2 as pb, messaging_pb2
from logcluster.wire.message_steps import MessageSteps, is_quick

RECORD = st.builds(
    lambda key, value, headers, timestamp_ms: (key, value, headers, timestamp_ms),
    st.none() | st.binary(max_size=20),
    st.none() | st.binary(max_size=200),
    st.lists(st.tuples(st.text(max_size=5), st.none() | st.binary(max_size=5)), max_size=3),
    st.none() | st.integers(0, 2**62),
)


def request_of(partitions: list[tuple[str, int, bytes, list[tuple]]]) -> pb.ProduceRequest:
    request = pb.ProduceRequest(acks=pb.ACKS_ALL, timeout_ms=5)
    for topic, index, batch, records in partitions:
        item = request.partitions.add(topic=topic, partition=index, batch=batch, topic_id=b"i" * 16)
        for key, value, headers, timestamp_ms in records:
            record = item.records.records.add(key=key, value=value, timestamp_ms=timestamp_ms)
            for name, content in headers:
                record.headers.add(key=name, value=content)
    return request


def parse(message: Message, data: bytes) -> list[int]:
    """Parse into `message`; the cost of every step but the last."""
    return list(MessageSteps(message, data))


def encoded_length(size: int) -> bytes:
    out = bytearray()
    while size >= 0x80:
        out.append(size & 0x7F | 0x80)
        size >>= 7
    return bytes((*out, size))


def empty_records(count: int) -> bytes:
    """A request with one partition of so many records, none of which has a field."""
    records = b"\x0a\x00" * count
    partition = b"\x2a" + encoded_length(len(records)) + records
    return b"\x1a" + encoded_length(len(partition)) + partition


@settings(max_examples=60)
@given(
    partitions=st.lists(
        st.tuples(st.text(max_size=9), st.integers(0, 2**31 - 1), st.binary(max_size=99), st.lists(RECORD, max_size=9)),
        max_size=5,
    ),
    step_cost_max=st.sampled_from([1, 7, 50]),
    undivided_size_bytes_max=st.sampled_from([0, 10, 100]),
)
def test_steps_lead_to_the_same_message(partitions, step_cost_max, undivided_size_bytes_max) -> None:
    request = request_of(partitions)
    data = request.SerializeToString()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(message_steps, "STEP_COST_MAX", step_cost_max)
        patch.setattr(message_steps, "_UNDIVIDED_SIZE_BYTES_MAX", undivided_size_bytes_max)
        message = pb.ProduceRequest()
        parse(message, data)
    assert message == request


@pytest.mark.parametrize("data", [empty_records(300_000), b"\x1a\x00" * 300_000, b"\x08\x01" * 300_000])
def test_small_parts_in_great_number_take_bounded_steps(data: bytes) -> None:
    message = pb.ProduceRequest()
    assert not is_quick(message, data)
    costs = parse(message, data)
    assert len(costs) > 50
    assert max(costs) < 2 * STEP_COST_MAX
    assert message == pb.ProduceRequest.FromString(data)


def test_opaque_contents_are_quick_however_large() -> None:
    request = pb.ProduceRequest()
    for index in range(6):
        request.partitions.add(topic="orders", partition=index, batch=bytes(1024 * 1024))
    assert is_quick(pb.ProduceRequest(), request.SerializeToString())


def test_maps_are_kept_whole() -> None:
    request = admin_pb2.AlterTopicConfigRequest(topic="orders")
    request.set["retention.ms"] = "1" * 100_000
    request.set["cleanup.policy"] = "delete"
    message = admin_pb2.AlterTopicConfigRequest()
    parse(message, request.SerializeToString())
    assert message == request


@pytest.mark.parametrize(
    "damage",
    [
        lambda data: data[:-1],
        lambda data: data + b"\x1a",
        lambda data: data + b"\x1a\xff",
        lambda data: data + b"\x1a\x05",
        lambda data: data + b"\x08" + b"\xff" * 11,
        lambda data: data + b"\x0b",
        lambda data: data.replace(b"\x0a\x00", b"\x0a\x05", 1),
    ],
)
def test_damage_is_told(damage) -> None:
    data = damage(empty_records(100_000))
    with pytest.raises(DecodeError):
        pb.ProduceRequest.FromString(data)
    with pytest.raises(DecodeError):
        parse(pb.ProduceRequest(), data)


def test_a_request_with_more_fields_than_anybody_needs_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(message_steps, "MESSAGE_FIELDS_MAX", 100_000)
    parse(pb.ProduceRequest(), empty_records(99_000))
    with pytest.raises(InvalidRequest, match="more than 100000 fields"):
        parse(pb.ProduceRequest(), empty_records(100_001))


@pytest.mark.parametrize(
    "piece",
    [
        messaging_pb2.SendRequest(records=[{}] * 1_000),
        messaging_pb2.TransactRequest(outputs=[{"records": [{}] * 1_000}]),
        messaging_pb2.TransactRequest(receipts=[{}] * 1_000),
        messaging_pb2.SubscribeRequest(acknowledgements=[{}] * 1_000),
        messaging_pb2.SettleRequest(actions=[{}] * 1_000),
    ],
)
def test_a_messaging_request_with_too_many_entries_is_refused_early(piece: Message) -> None:
    message = type(piece)()
    with pytest.raises(InvalidRequest, match="entries"):
        parse(message, piece.SerializeToString() * 300)
    assert message.ByteSize() < 160 * piece.ByteSize()


def test_the_longest_valid_transaction_is_parsed() -> None:
    outputs, message = [{"topic": "t", "records": [{}]}] * 10_000, messaging_pb2.TransactRequest()
    request = messaging_pb2.TransactRequest(outputs=outputs, acknowledgements=[{}] * 100_000, receipts=[{}] * 1_000)
    parse(message, request.SerializeToString())
    assert message == request
