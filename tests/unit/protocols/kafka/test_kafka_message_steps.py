"""Messages are encoded as kafka-python encodes them, also in steps, and never keep the event loop for long."""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, strategies as st
from support.kafka_library import library_class

from logcluster.model.caller import NOBODY
from logcluster.model.errors import InvalidRequest
from logcluster.model.steps import run_all
from logcluster.protocols.kafka.codec import descriptions, message_steps, messages
from logcluster.protocols.kafka.codec.frames import FrameError
from logcluster.protocols.kafka.codec.message_steps import has_many_parts, read_in_steps, write_in_steps
from logcluster.protocols.kafka.codec.messages import MessageApi
from logcluster.protocols.kafka.codec.primitives import READ_ERRORS
from logcluster.protocols.kafka.codec.structures import message_class
from logcluster.protocols.kafka.requests import Request
from logcluster.runtime.loop_budget import TURN_COST_MAX, LoopBudget

VERSIONS = {
    "Metadata": (0, 12),
    "ListOffsets": (1, 8),
    "OffsetCommit": (2, 9),
    "OffsetFetch": (1, 9),
    "JoinGroup": (0, 9),
    "SyncGroup": (0, 5),
    "CreateTopics": (2, 7),
    "DescribeConfigs": (1, 4),
    "DescribeGroups": (0, 5),
    "AddPartitionsToTxn": (0, 5),
    "ShareFetch": (1, 2),
}
APIS = {name: MessageApi(name, versions) for name, versions in VERSIONS.items()}
KINDS = [
    (name, kind, version)
    for name, (first, last) in VERSIONS.items()
    for kind in ("request", "response")
    for version in range(first, last + 1)
]
NAMES = sorted(path.stem for path in Path(descriptions.__file__).parent.glob("*.json"))
OFFSETS = APIS["ListOffsets"]


def _filled(field: Any, version: int, size: int) -> Any:
    """Something for a field, the deeper the less."""
    if size == 2 and field.nullable_for_version_q(version):
        return None
    if field.is_struct_array():
        return [_structure(field.array_of, version, size - 1) for _ in range(size)]
    if field.is_array():
        return [_filled(field.array_of, version, size) for _ in range(size)]
    if field.is_struct():
        return _structure(field, version, size - 1)
    texts = {"string": "é" * size, "bytes": b"b" * size, "records": b"r"}
    return {**texts, "bool": True, "uuid": messages.to_uuid(b"u" * 16), "bitfield": {size}}.get(field._type_str, size)


def _fields(struct: Any, version: int, size: int) -> dict[str, Any]:
    return {field.name: _filled(field, version, size) for field in struct._fields if field.for_version_q(version)}


def _structure(struct: Any, version: int, size: int) -> Any:
    return struct.data_class(version=version, **_fields(struct, version, size))


def _plain(value: Any) -> Any:
    if isinstance(value, list):
        return list(map(_plain, value))
    fields = getattr(value, "fields", None)
    return {name: _plain(getattr(value, name)) for name in fields} if isinstance(fields, dict) else value


@pytest.mark.parametrize("name", NAMES)
def test_every_version_is_read_and_written_as_by_kafka_python(name: str) -> None:
    ours, theirs = message_class(name), library_class(name)
    for version in range(ours.version_max + 1):
        for size in (0, 2, 3, 4):
            written = bytes(theirs(**_fields(theirs._struct, version, size)).encode(version=version))
            if name == "ApiVersionsResponse":  # the library reads one with an error as version 0
                written = bytes(2) + written[2:]
            read = ours.decode(written, version)
            assert _plain(read) == _plain(theirs.decode(written, version=version))
            assert run_all(read_in_steps(ours, memoryview(written), version)) == read
            assert read.encode(version) == run_all(write_in_steps(read, version)) == written
            if written:
                with pytest.raises(READ_ERRORS):
                    ours.decode(written[:-1], version)


def test_defaults_are_those_of_kafka_python() -> None:
    def compare(ours: Any, theirs: Any) -> None:
        for name, field in theirs.fields.items():
            assert getattr(ours(), name) == (None if field.is_struct() else field.default)
            if inner := ours.fields[name].data_class:
                compare(inner, field.data_class)

    for name in NAMES:
        compare(message_class(name), library_class(name))


def test_the_steps_reach_every_array_of_a_request() -> None:
    def check(structure: Any, is_reached: bool) -> None:
        for field in structure.fields.values():
            assert not field.is_array or (is_reached and field.tag is None), field
            if field.data_class:
                check(field.data_class, field.is_array)

    for name in NAMES:
        if name.endswith("Request"):
            check(message_class(name), True)


def test_unknown_tags_are_skipped_within_limits() -> None:
    request = message_class("UnregisterBrokerRequest")
    assert request.decode(bytes.fromhex("00000007 01 09 02 aaaa"), 0).broker_id == 7
    for tags in ("01 09 02 aa", "7f" + "0900" * 127):
        with pytest.raises(READ_ERRORS):
            request.decode(bytes.fromhex(f"00000007 {tags}"), 0)


@given(st.sampled_from(KINDS), st.binary(max_size=120))
def test_bytes_that_are_no_message_are_refused_or_read(kind: tuple[str, str, int], data: bytes) -> None:
    name, part, version = kind
    with contextlib.suppress(*READ_ERRORS):
        run_all(read_in_steps(getattr(APIS[name], part), memoryview(data), version))


def offsets_request(count: int) -> bytes:
    topic = OFFSETS.request.ListOffsetsTopic
    part = topic.ListOffsetsPartition
    parts = [part(partition_index=index, current_leader_epoch=-1, timestamp=-1) for index in range(count)]
    message = OFFSETS.request(replica_id=-1, isolation_level=0, topics=[topic(name="t", partitions=parts)])
    return bytes(message.encode(version=7))


class NotedTurns(LoopBudget):
    def __init__(self) -> None:
        super().__init__()
        self.costs: list[int] = []

    def spend(self, cost: int) -> None:
        self.costs.append(cost)
        super().spend(cost)


async def test_a_large_request_and_its_answer_leave_turns_to_others() -> None:
    turns, count = NotedTurns(), 20_000
    response = OFFSETS.response

    async def answer(request: Any, caller: Any) -> Any:
        topic, part = response.ListOffsetsTopicResponse, response.ListOffsetsTopicResponse.ListOffsetsPartitionResponse
        parts = [part(partition_index=one.partition_index, offset=5) for one in request.topics[0].partitions]
        return response(topics=[topic(name="t", partitions=parts)])

    handler = OFFSETS.served(answer).handler
    assert handler is not None
    written = await handler(Request(OFFSETS.api, 7, 1, NOBODY, offsets_request(count), 0, turns=turns))
    assert isinstance(written, tuple)
    (topic,) = response.decode(b"".join(written), version=7).topics
    assert [part.partition_index for part in topic.partitions] == list(range(count))
    assert len(turns.costs) > 2 * count // 300
    assert max(turns.costs) < TURN_COST_MAX


async def test_a_request_of_too_many_parts_is_refused_before_they_are_read(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(message_steps, "PARTS_MAX", 1_000)
    turns = NotedTurns()
    with pytest.raises(InvalidRequest, match="more than 1,000 elements"):
        await OFFSETS.read(Request(OFFSETS.api, 7, 1, NOBODY, offsets_request(2_000), 0, turns=turns))
    assert turns.costs == []


async def test_a_long_list_gets_an_error_code_if_the_response_has_one() -> None:
    async def unanswered(request: Any, caller: Any) -> Any:
        raise AssertionError

    join, describe = APIS["JoinGroup"], APIS["DescribeGroups"]
    data = join.request(protocols=[join.request.JoinGroupRequestProtocol()] * 10_001).encode(version=9)
    refusal = await join.served(unanswered).handler(Request(join.api, 9, 1, NOBODY, data, 0))
    assert join.response.decode(b"".join(refusal), 9).error_code == InvalidRequest.code
    data = describe.request(groups=[""] * 10_001).encode(version=5)
    with pytest.raises(InvalidRequest, match="more than 10,000 elements in groups"):
        await describe.served(unanswered).handler(Request(describe.api, 5, 1, NOBODY, data, 0))


async def test_a_string_has_kafkas_limit_in_flexible_versions() -> None:
    api = APIS["DescribeGroups"]

    def request(size_bytes: int) -> Request:
        return Request(api.api, 5, 1, NOBODY, api.request(groups=["g" * size_bytes]).encode(version=5), 0)

    await api.read(request(32_767))
    with pytest.raises(FrameError, match="the limit is 32,767"):
        await api.read(request(32_768))


@pytest.mark.parametrize("count", [1, 2_000])
async def test_a_request_that_is_cut_off_is_refused(count: int) -> None:
    group = APIS["JoinGroup"]
    protocol = group.request.JoinGroupRequestProtocol(name="range", metadata=b"m" * 100)
    data = bytes(
        group.request(
            group_id="g", session_timeout_ms=1, member_id="", protocol_type="consumer", protocols=[protocol] * count
        ).encode(version=0)
    )
    for missing in (1, 50):
        with pytest.raises(FrameError, match="JoinGroup"):
            await group.read(Request(group.api, 0, 1, NOBODY, data[:-missing], 0))


def test_short_answers_are_written_in_one_go() -> None:
    topic = APIS["Metadata"].response.MetadataResponseTopic
    few = topic(name="t", partitions=[topic.MetadataResponsePartition()] * 10)
    many = topic(name="t", partitions=[topic.MetadataResponsePartition()] * 1_000)
    assert not has_many_parts(APIS["Metadata"].response(topics=[few]))
    assert has_many_parts(APIS["Metadata"].response(topics=[few, many]))
    assert has_many_parts(APIS["Metadata"].response(topics=[few] * 1_000))
