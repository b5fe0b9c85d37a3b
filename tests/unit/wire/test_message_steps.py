"""Large messages are measured, then parsed in steps: the same result as at once, bounded steps, and damage is told."""

from __future__ import annotations

import pkgutil
from collections.abc import Iterator
from importlib import import_module
from typing import Any

import pytest
from google.protobuf.message import DecodeError, Message
from hypothesis import given, settings, strategies as st

from logcluster.model.errors import InvalidRequest
from logcluster.model.limits import LIST_ENTRIES_MAX, TEXT_SIZE_BYTES_MAX
from logcluster.model.steps import STEP_COST_MAX, run_all
from logcluster.wire import message_steps, request_limits
from logcluster.wire.gen.logcluster import v1
from logcluster.wire.gen.logcluster.v1 import admin_pb2, data_pb2 as pb, messaging_pb2, queues_pb2
from logcluster.wire.message_steps import is_quick, measure, unmeasured_bytes_max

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

    def steps():
        yield from message_steps.parse(message, data, (yield from measure(message.DESCRIPTOR, data)).plan)

    return list(steps())


def encoded_length(size: int) -> bytes:
    out = bytearray()
    while size >= 0x80:
        out.append(size & 0x7F | 0x80)
        size >>= 7
    return bytes((*out, size))


def sized(number: int, content: bytes) -> bytes:
    return encoded_length(number << 3 | 2) + encoded_length(len(content)) + content


def empty_records(count: int) -> bytes:
    """A request with one partition of so many records, none of which has a field."""
    return sized(3, sized(5, b"\x0a\x00" * count))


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
        patch.setattr(message_steps, "_PIECE_SIZE_BYTES", step_cost_max)
        patch.setattr(message_steps, "_UNDIVIDED_SIZE_BYTES_MAX", undivided_size_bytes_max)
        message = pb.ProduceRequest()
        parse(message, data)
    assert message == request


@pytest.mark.parametrize("data", [empty_records(300_000), b"\x1a\x00" * 100_000, b"\x08\x01" * 300_000], ids=range(3))
def test_small_parts_in_great_number_take_bounded_steps(data: bytes) -> None:
    message = pb.ProduceRequest()
    assert not is_quick(message.DESCRIPTOR, data)
    costs = parse(message, data)
    assert len(costs) > 20
    assert max(costs) < 2 * STEP_COST_MAX
    assert message == pb.ProduceRequest.FromString(data)


def test_opaque_contents_are_quick_however_large() -> None:
    request = pb.ProduceRequest()
    for index in range(6):
        request.partitions.add(topic="orders", partition=index, batch=bytes(1024 * 1024))
    assert is_quick(pb.ProduceRequest.DESCRIPTOR, request.SerializeToString())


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


@pytest.fixture
def few_fields(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr(message_steps, "MESSAGE_FIELDS_MAX", 50_000)
    for cached in (message_steps._shape_of, message_steps._request_shape):
        cached.cache_clear()
    yield
    for cached in (message_steps._shape_of, message_steps._request_shape):
        cached.cache_clear()


@pytest.mark.usefixtures("few_fields")
@pytest.mark.parametrize("field", [b"\x1a\x00", b"\x78\x00"], ids=["headers", "unknown"])
def test_the_fields_of_small_nested_messages_count(field: bytes) -> None:
    def request(count: int) -> bytes:
        return sized(3, sized(5, sized(1, field * 1_000) * count))

    parse(pb.ProduceRequest(), request(49))
    message = pb.ProduceRequest()
    with pytest.raises(InvalidRequest, match="more than 50,000 fields"):
        parse(message, request(51))
    assert message.ByteSize() == 0


def request_types() -> Iterator[Any]:
    for module in pkgutil.iter_modules(v1.__path__):
        if module.name.endswith("_pb2"):
            for service in import_module(f"{v1.__name__}.{module.name}").DESCRIPTOR.services_by_name.values():
                yield from (method.input_type for method in service.methods)


def paths_in(descriptor: Any) -> Iterator[tuple[Any, ...]]:
    for field in descriptor.fields:
        yield (field,)
        if field.message_type is not None:
            yield from ((field, *path) for path in paths_in(field.message_type))


def test_the_named_limits_belong_to_fields_of_requests() -> None:
    fields = {path[-1].full_name for request in request_types() for path in paths_in(request)}
    assert {*request_limits.ENTRIES_MAX, *request_limits.LONG_TEXTS} <= fields


def test_every_list_and_every_text_of_every_request_has_its_limit() -> None:
    checked = set()
    for request in request_types():
        for *parents, field in paths_in(request):
            is_sized = field.type in (field.TYPE_MESSAGE, field.TYPE_STRING, field.TYPE_BYTES)
            if field.is_repeated and field.full_name not in request_limits.ENTRIES_MAX:
                count = LIST_ENTRIES_MAX + 1
                data = sized(field.number, b"") * count if is_sized else sized(field.number, bytes(8 * count))
            elif is_sized and field.message_type is None and field.full_name not in request_limits.LONG_TEXTS:
                data = sized(field.number, bytes(TEXT_SIZE_BYTES_MAX + 1))
            else:
                continue
            for parent in reversed(parents):
                data = sized(parent.number, data)
            assert len(data) > unmeasured_bytes_max(request)
            with pytest.raises(InvalidRequest, match=f"{field.containing_type.name}.{field.name}"):
                run_all(measure(request, data))
            checked.add(field.full_name)
    assert len(checked) > 300


def test_a_limit_covers_all_lists_of_its_field() -> None:
    def request(count: int) -> bytes:
        return messaging_pb2.TransactRequest(outputs=[{"records": [{}] * 1_500}] * count).SerializeToString()

    run_all(measure(messaging_pb2.TransactRequest.DESCRIPTOR, request(100)))
    with pytest.raises(InvalidRequest, match=r"more than 150,000 entries in TopicRecords\.records"):
        run_all(measure(messaging_pb2.TransactRequest.DESCRIPTOR, request(101)))


def test_packed_numbers_are_counted_and_not_their_bytes() -> None:
    message = queues_pb2.DecideRecordsRequest(offsets=[2**62] * LIST_ENTRIES_MAX)
    run_all(measure(message.DESCRIPTOR, message.SerializeToString()))
    message.offsets.append(0)
    with pytest.raises(InvalidRequest, match="offsets"):
        run_all(measure(message.DESCRIPTOR, message.SerializeToString()))


@pytest.mark.parametrize("header", [b"\x1a\x00", b"\x9a\x00\x00"], ids=["short tag", "padded tag"])
def test_the_entries_within_small_messages_are_estimated(header: bytes) -> None:
    def entry_count(record: bytes) -> int:
        return run_all(measure(pb.ProduceRequest.DESCRIPTOR, sized(3, sized(5, sized(1, record) * 1_000)))).entry_count

    assert entry_count(header * 50) >= 51_000
    assert entry_count(sized(2, b"ordinary" * 10)) == 1_001


def test_a_vast_list_is_refused_after_its_beginning() -> None:
    steps = []
    with pytest.raises(InvalidRequest, match="100,000 entries"):
        steps.extend(measure(pb.ProduceRequest.DESCRIPTOR, b"\x1a\x00" * 10_000_000))
    assert sum(steps) < 300_000


def test_the_longest_valid_transaction_is_parsed() -> None:
    outputs, message = [{"topic": "t", "records": [{}]}] * 10_000, messaging_pb2.TransactRequest()
    request = messaging_pb2.TransactRequest(outputs=outputs, acknowledgements=[{}] * 100_000, receipts=[{}] * 1_000)
    parse(message, request.SerializeToString())
    assert message == request
