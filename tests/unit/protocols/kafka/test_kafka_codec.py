"""Produce and Fetch as we read and write them, with kafka-python's classes as the second opinion."""

from __future__ import annotations

import contextlib
import importlib
from itertools import cycle
from typing import Any
from uuid import UUID

import pytest
from hypothesis import given, strategies as st

from logcluster.model.caller import NOBODY
from logcluster.model.steps import run_all
from logcluster.protocols.kafka.codec import fetch, frames, produce
from logcluster.protocols.kafka.codec.frames import FrameError, FrameReader
from logcluster.protocols.kafka.codec.partitions import Leader
from logcluster.protocols.kafka.codec.primitives import Reader, after_tags, read_unsigned, size, text, unsigned
from logcluster.protocols.kafka.requests import Request
from logcluster.rpc.receive_buffers import GROWTH_SIZE_BYTES

PRODUCER: Any = importlib.import_module("kafka.protocol.producer")
CONSUMER: Any = importlib.import_module("kafka.protocol.consumer")
INT32 = st.integers(-(2**31), 2**31 - 1)
INT64 = st.integers(-(2**63), 2**63 - 1)
COUNTS = st.integers(-1, 2**31 - 1)
NAMES = st.text(st.characters(codec="utf-8"), min_size=1, max_size=12)
TOPIC_IDS = st.binary(min_size=16, max_size=16).filter(any)
RECORDS = st.one_of(st.none(), st.binary(max_size=80))
ENDPOINTS = [(3, "broker-3", 9092, None), (4, "broker-4", 9093, "b")]


def request(api: Any, version: int, message: Any) -> Request:
    """As a connection hands it on; something stands before the body."""
    return Request(api, version, 1, NOBODY, b"header" + bytes(message.encode(version=version)), 6)


def names_of(topics: list[Any]) -> dict[bytes, str]:
    return {topic_id: name for name, topic_id, _ in topics}


topics_of_records = st.lists(
    st.tuples(NAMES, TOPIC_IDS, st.lists(st.tuples(INT32, RECORDS), max_size=4)),
    max_size=4,
    unique_by=(lambda topic: topic[0], lambda topic: topic[1]),
)


@given(
    st.integers(3, produce.PRODUCE.version_max),
    st.one_of(st.none(), NAMES),
    st.integers(-1, 1),
    INT32,
    topics_of_records,
)
def test_produce_requests_are_read_as_clients_write_them(
    version: int, transactional_id: str | None, acks: int, timeout_ms: int, topics: list[Any]
) -> None:
    message_class = PRODUCER.ProduceRequest
    topic_class = message_class.TopicProduceData
    has_ids = version >= 13
    message = message_class(
        transactional_id=transactional_id,
        acks=acks,
        timeout_ms=timeout_ms,
        topic_data=[
            topic_class(
                partition_data=[topic_class.PartitionProduceData(index=index, records=data) for index, data in parts],
                **({"topic_id": UUID(bytes=topic_id)} if has_ids else {"name": name}),
            )
            for name, topic_id, parts in topics
        ],
    )
    read = run_all(produce.read_produce(request(produce.PRODUCE, version, message), names_of(topics).get))
    assert (read.transactional_id, read.acks, read.timeout_ms) == (transactional_id or "", acks, timeout_ms)
    assert [(one.topic, one.partition, one.data, one.topic_id) for one in read.batches] == [
        (name, index, data or b"", topic_id if has_ids else b"")
        for name, topic_id, parts in topics
        for index, data in parts
    ]


def produce_request(version: int, topics: list[Any]) -> Request:
    """Takes the name of each topic, and the index and records of its partitions."""
    topic_class = PRODUCER.ProduceRequest.TopicProduceData
    topic_data = [
        topic_class(
            partition_data=[topic_class.PartitionProduceData(index=index, records=data) for index, data in parts],
            **({"topic_id": id_of(name)} if version >= 13 else {"name": name}),
        )
        for name, parts in topics
    ]
    return request(produce.PRODUCE, version, PRODUCER.ProduceRequest(acks=1, timeout_ms=1, topic_data=topic_data))


def id_of(name: str) -> UUID:
    return UUID(bytes=name.encode().ljust(16, b"_")[:16])


@pytest.mark.parametrize("version", [8, 9])
@pytest.mark.parametrize("size_bytes", [126, 127, 16_382, 16_383, 70_000])
def test_records_are_read_whole_or_not_at_all(version: int, size_bytes: int) -> None:
    data = b"<" + bytes(size_bytes - 2) + b">"
    sent = produce_request(version, [("t", [(0, data), (1, data)])])
    batches = run_all(produce.read_produce(sent, {}.get)).batches
    assert [one.data for one in batches] == [data, data]
    if size_bytes == 70_000:
        assert batches[1].data.obj is sent.frame
        assert batches[1].origin == sent.frame.rindex(data)
    with pytest.raises(FrameError):
        run_all(produce.read_produce(sent._replace(frame=sent.frame[:-4]), {}.get))


@pytest.mark.parametrize(("topic_count", "partition_count"), [(1, 600), (600, 0), (300, 1), (2, 255), (2, 256)])
def test_long_produce_requests_are_read_in_steps_up_to_a_limit(topic_count, partition_count, monkeypatch) -> None:
    sent = produce_request(9, [("t", [(index, b"x") for index in range(partition_count)])] * topic_count)
    assert len(list(produce.read_produce(sent, {}.get))) == 2
    batches = run_all(produce.read_produce(sent, {}.get)).batches
    assert [one.partition for one in batches] == list(range(partition_count)) * topic_count
    monkeypatch.setattr("logcluster.protocols.kafka.codec.partitions.PARTITIONS_PER_REQUEST_MAX", 200)
    with pytest.raises(FrameError, match="more than 200"):
        run_all(produce.read_produce(sent, {}.get))


acks_of_partitions = st.lists(st.tuples(NAMES, INT32, st.integers(-1, 130), INT64, COUNTS, st.booleans()), max_size=6)


@given(st.integers(3, produce.PRODUCE.version_max), acks_of_partitions)
def test_produce_answers_are_written_as_clients_read_them(version: int, wanted: list[Any]) -> None:
    asked = run_all(
        produce.read_produce(produce_request(version, [(one[0], [(one[1], b"")]) for one in wanted]), {}.get)
    )
    by_topic: dict[Any, list[Any]] = {}
    for batch, (topic, _, error_code, offset, start, has_leader) in zip(asked.batches, wanted, strict=True):
        batch.position = offset, 5, start
        batch.part = produce.Failure(error_code, topic, Leader(3, 8) if has_leader else None) if error_code else None
        by_topic.setdefault(id_of(topic) if version >= 13 else topic, []).append(batch)
    written = run_all(produce.write_produced(asked.topics, version, ENDPOINTS))
    answer = PRODUCER.ProduceResponse.decode(written, version=version)
    assert [topic.topic_id if version >= 13 else topic.name for topic in answer.responses] == list(by_topic)
    for topic, expected in zip(answer.responses, by_topic.values(), strict=True):
        for part, batch in zip(topic.partition_responses, expected, strict=True):
            failure = batch.part or produce.Failure(0, None)
            offset, time_ms, start = (-1, -1, -1) if batch.part else batch.position
            assert (part.index, part.error_code, part.base_offset) == (batch.partition, failure.error_code, offset)
            assert part.log_append_time_ms == time_ms
            assert part.log_start_offset == (start if version >= 5 else -1)
            assert part.error_message == (failure.message if version >= 8 else None)
            leader = part.current_leader
            assert (leader and (leader.leader_id, leader.leader_epoch)) == (failure.leader if version >= 10 else None)
    named = [(node.node_id, node.host, node.port, node.rack) for node in answer.node_endpoints or ()]
    assert named == (ENDPOINTS if version >= 10 else [])


topics_of_positions = st.lists(
    st.tuples(NAMES, TOPIC_IDS, st.lists(st.tuples(INT32, INT32, INT64, INT32, INT32), max_size=4)),
    max_size=4,
    unique_by=(lambda topic: topic[0], lambda topic: topic[1]),
)


@given(
    st.integers(4, fetch.FETCH.version_max),
    st.tuples(INT32, INT32, INT32, st.booleans(), INT32, INT32),
    topics_of_positions,
)
def test_fetch_requests_are_read_as_clients_write_them(version: int, head: Any, topics: list[Any]) -> None:
    message_class = CONSUMER.FetchRequest
    topic_class = message_class.FetchTopic
    has_ids = version >= 13
    names = ("max_wait_ms", "min_bytes", "max_bytes", "isolation_level", "session_id", "session_epoch")
    part_names = ("partition", "current_leader_epoch", "fetch_offset", "last_fetched_epoch", "partition_max_bytes")
    message = message_class(
        replica_id=-1,
        topics=[
            topic_class(
                partitions=[
                    topic_class.FetchPartition(log_start_offset=-1, **dict(zip(part_names, part, strict=True)))
                    for part in parts
                ],
                **({"topic_id": UUID(bytes=topic_id)} if has_ids else {"topic": name}),
            )
            for name, topic_id, parts in topics
        ],
        forgotten_topics_data=[],
        rack_id="a",
        **dict(zip(names, head, strict=True)),
    )
    read = run_all(fetch.read_fetch(request(fetch.FETCH, version, message), names_of(topics).get))
    assert read[:4] == head[:4]
    assert read[4:6] == (head[4:] if version >= 7 else (0, -1))
    assert read.partitions == [
        (
            name,
            topic_id if has_ids else b"",
            partition,
            leader_epoch if version >= 9 else -1,
            offset,
            last_epoch if version >= 12 else -1,
            size_bytes_max,
        )
        for name, topic_id, parts in topics
        for partition, leader_epoch, offset, last_epoch, size_bytes_max in parts
    ]


@given(
    st.integers(4, fetch.FETCH.version_max),
    st.lists(
        st.tuples(
            NAMES,
            INT32,
            st.integers(-1, 130),
            st.tuples(INT64, INT64, INT64),
            st.one_of(st.none(), st.lists(st.tuples(INT64, INT64), max_size=3)),
            st.binary(max_size=300),
            st.one_of(st.none(), st.tuples(INT32, INT64)),
            st.one_of(st.none(), st.builds(Leader, INT32, INT32)),
        ),
        max_size=5,
    ),
)
def test_fetch_answers_are_written_as_clients_read_them(version: int, wanted: list[Any]) -> None:
    parts = [
        fetch.PartitionRecords(
            topic,
            partition,
            error_code,
            *offsets,
            aborted,
            records,
            diverging,
            topic.encode().ljust(16, b"_")[:16] if version >= 13 else b"",
            leader,
        )
        for topic, partition, error_code, offsets, aborted, records, diverging, leader in wanted
    ]
    written = b"".join(run_all(fetch.write_fetched(parts, version, endpoints=ENDPOINTS, error_code=70)))
    answer = CONSUMER.FetchResponse.decode(written, version=version)
    assert (answer.throttle_time_ms, answer.session_id) == (0, 0)
    assert answer.error_code == (70 if version >= 7 else 0)
    by_topic: dict[Any, list[Any]] = {}
    for part in parts:
        by_topic.setdefault(UUID(bytes=part.topic_id) if version >= 13 else part.topic, []).append(part)
    assert [topic.topic_id if version >= 13 else topic.topic for topic in answer.responses] == list(by_topic)
    for topic, expected in zip(answer.responses, by_topic.values(), strict=True):
        for got, part in zip(topic.partitions, expected, strict=True):
            assert (got.partition_index, got.error_code) == (part.partition, part.error_code)
            assert (got.high_watermark, got.last_stable_offset) == (part.high_watermark, part.last_stable_offset)
            assert got.log_start_offset == (part.log_start_offset if version >= 5 else -1)
            aborted = got.aborted_transactions
            assert (None if aborted is None else [(one.producer_id, one.first_offset) for one in aborted]) == (
                part.aborted
            )
            assert got.preferred_read_replica == -1
            assert got.records == part.records
            epoch, leader = got.diverging_epoch, got.current_leader
            assert (epoch and (epoch.epoch, epoch.end_offset)) == (part.diverging_epoch if version >= 12 else None)
            assert (leader and (leader.leader_id, leader.leader_epoch)) == (part.leader if version >= 16 else None)
    named = [(node.node_id, node.host, node.port, node.rack) for node in answer.node_endpoints or ()]
    assert named == (ENDPOINTS if version >= 16 else [])


@pytest.mark.parametrize("read", [produce.read_produce, fetch.read_fetch])
@given(data=st.data())
def test_bytes_that_are_no_request_are_refused_or_read(read: Any, data: Any) -> None:
    """Nothing but `FrameError` comes out, whatever the bytes are."""
    api = produce.PRODUCE if read is produce.read_produce else fetch.FETCH
    version = data.draw(st.integers(max(3, api.version_min), api.version_max))
    with contextlib.suppress(FrameError):
        run_all(read(Request(api, version, 1, NOBODY, data.draw(st.binary(max_size=200)), 0), {}.get))


@given(st.integers(0, 2**35 - 1))
def test_numbers_come_back(value: int) -> None:
    written = unsigned(value)
    assert read_unsigned(b"?" + written, 1) == (value, 1 + len(written))


def test_a_number_without_end_is_refused() -> None:
    with pytest.raises(ValueError, match="too long"):
        read_unsigned(b"\xff" * 20, 0)


@given(st.one_of(st.none(), NAMES), st.booleans())
def test_texts_come_back(value: str | None, is_flexible: bool) -> None:
    written = text(value, is_flexible=is_flexible)
    reader = Reader(written, 0, is_flexible=is_flexible)
    assert reader.text() == value
    assert reader.position == len(written)


@pytest.mark.parametrize("is_flexible", [False, True])
def test_a_list_longer_than_its_message_is_refused(is_flexible: bool) -> None:
    with pytest.raises(ValueError, match="exceeds the size of the message"):
        Reader(size(2**31 - 2, is_flexible=is_flexible) + b"ab", 0, is_flexible=is_flexible).size()


def test_tags_without_end_are_refused() -> None:
    with pytest.raises(ValueError, match="tagged fields"):
        after_tags(unsigned(1_000_000) + bytes(2_000_000), 0)


@given(
    st.lists(st.one_of(st.integers(1, 40), st.integers(60_000, 70_000), st.just(300_000)), min_size=1, max_size=6),
    st.lists(st.tuples(st.integers(0, 1), st.sampled_from([1, 5, 1_000, 65_000, 10**6])), max_size=20),
)
def test_frames_come_out_whole_however_they_arrive(sizes: list[int], pieces: list[tuple[int, int]]) -> None:
    """Two connections share the space that is read into."""
    space = memoryview(bytearray(frames.SPACE_SIZE_BYTES))
    wanted = [bytes([number]) * length for number, length in enumerate(sizes, 1)]
    sent = b"".join(frames.SIZE.pack(len(one)) + one for one in wanted)
    readers: list[tuple[FrameReader, list[bytes]]] = [(FrameReader(space), []), (FrameReader(space), [])]
    positions = [0, 0]
    for index, size_bytes in cycle([*pieces, (0, 10**6), (1, 10**6)]):
        reader, got = readers[index]
        buffer = reader.buffer()
        piece = sent[positions[index] :][: min(size_bytes, len(buffer))]
        buffer[: len(piece)] = piece
        del buffer
        got += reader.received(len(piece)) if piece else []
        positions[index] += len(piece)
        if min(positions) == len(sent):
            break
    assert [got for _, got in readers] == [wanted, wanted]


def test_a_large_frame_that_is_only_announced_takes_no_room() -> None:
    reader = FrameReader(memoryview(bytearray(frames.SPACE_SIZE_BYTES)))
    buffer = reader.buffer()
    buffer[:4] = frames.SIZE.pack(frames.FRAME_SIZE_BYTES_MAX)
    del buffer
    assert reader.received(4) == []
    assert len(reader.buffer()) <= GROWTH_SIZE_BYTES
