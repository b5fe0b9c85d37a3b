"""Messages that kafka-python lacks, against what Apache Kafka 4.4 and its Java client said to each other."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any
from uuid import UUID

import pytest
from support.kafka_library import built_in_class

from logcluster.protocols.kafka.codec import descriptions
from logcluster.protocols.kafka.codec.messages import MessageApi

APIS = {
    api.api.key: api
    for api in (
        MessageApi("DeleteGroups", (0, 3)),
        MessageApi("ConsumerGroupHeartbeat", (0, 1)),
        MessageApi("ConsumerGroupDescribe", (0, 1)),
        MessageApi("ShareGroupHeartbeat", (1, 1)),
        MessageApi("ShareGroupDescribe", (1, 1)),
        MessageApi("ShareFetch", (1, 2)),
        MessageApi("ShareAcknowledge", (1, 2)),
        MessageApi("DescribeShareGroupOffsets", (0, 1)),
        MessageApi("AlterShareGroupOffsets", (0, 0)),
        MessageApi("DeleteShareGroupOffsets", (0, 0)),
        MessageApi("UnregisterBroker", (0, 0)),
    )
}
FRAMES = [
    json.loads(line) for line in Path(__file__).with_name("described_frames.jsonl").read_text("utf-8").splitlines()
]
ANSWER_HEADER_SIZE_BYTES = 5


def _again(message: Any) -> bytes:
    """Written from the fields alone, not from what was read."""
    fields = {name: getattr(message, name) for name in message.fields}
    return bytes(type(message)(**fields).encode(version=message.version))


@pytest.mark.parametrize("frame", FRAMES, ids=lambda frame: f"{frame['api']}-{frame['v']}")
def test_recorded_messages_are_read_and_written_byte_for_byte(frame: dict[str, Any]) -> None:
    api, version = APIS[frame["api"]], frame["v"]
    data = bytes.fromhex(frame["request"])
    header_size_bytes = 11 + int.from_bytes(data[8:10])  # with the client's id, and no tags
    request = api.request.decode(data, version, header_size_bytes)
    assert bytes.fromhex(frame["request"]).endswith(_again(request))
    assert len(_again(request)) >= 20  # as much as the name of a group takes
    answer = bytes.fromhex(frame["response"])[ANSWER_HEADER_SIZE_BYTES:]
    assert _again(api.response.decode(answer, version=version)) == answer


def test_a_description_of_a_share_group_is_laid_out_as_the_protocol_says() -> None:
    api = APIS[77]
    group = api.response.DescribedGroup
    member = group.Member(
        member_id="m",
        member_epoch=3,
        client_id="c",
        client_host="h",
        subscribed_topic_names=["t"],
        assignment=group.Member.Assignment(
            topic_partitions=[
                group.Member.Assignment.TopicPartitions(topic_id=UUID(int=7), topic_name="t", partitions=[1])
            ]
        ),
    )
    described = group(
        group_id="g", group_state="Stable", group_epoch=4, assignment_epoch=4, assignor_name="a", members=[member]
    )
    expected = (
        "00000000 02"  # not throttled, one group
        "0000 00 0267 07537461626c65 00000004 00000004 0261"
        "02 026d 00 00000003 0263 0268 02 0274"  # its only member
        f"02 {7:032x} 0274 02 00000001 00 00 00"  # that member's only partition
        "80000000 00 00"  # nobody has asked for rights
    )
    assert api.response(groups=[described]).encode(version=1) == bytes.fromhex(expected)


def test_a_description_of_a_consumer_group_is_laid_out_as_the_protocol_says() -> None:
    group = APIS[69].response.DescribedGroup
    partitions = group.Member.Assignment.TopicPartitions(topic_id=UUID(int=7), topic_name="t", partitions=[1])
    member = group.Member(
        member_id="m",
        instance_id="i",
        member_epoch=3,
        client_id="c",
        client_host="h",
        subscribed_topic_names=["t"],
        subscribed_topic_regex="r",
        assignment=group.Member.Assignment(topic_partitions=[partitions]),
        target_assignment=group.Member.Assignment(topic_partitions=[]),
        member_type=1,
    )
    encoded = group(
        group_id="g", group_state="Stable", group_epoch=5, assignment_epoch=4, assignor_name="a", members=[member]
    )
    expected = (
        "00000000 02"  # not throttled, one group
        "0000 00 0267 07537461626c65 00000005 00000004 0261"
        "02 026d 0269 00 00000003 0263 0268 02 0274 0272"  # its only member, without a rack
        f"02 {7:032x} 0274 02 00000001 00 00"  # that member's only partition
        "01 00 01 00"  # it is to have none, and is a member of this protocol
        "80000000 00 00"
    )
    assert APIS[69].response(groups=[encoded]).encode(version=1) == bytes.fromhex(expected)


def test_unregister_broker_follows_the_protocol_guide():
    api = APIS[64]
    assert api.request.decode(bytes.fromhex("00000007 00"), version=0).broker_id == 7
    response = api.response(throttle_time_ms=1, error_code=102, error_message="x")
    assert response.encode(version=0) == bytes.fromhex("00000001 0066 0278 00")


def test_every_description_is_checked() -> None:
    described = {
        path.stem for path in Path(descriptions.__file__).parent.glob("*.json") if not built_in_class(path.stem)
    }
    assert described == {f"{api.api.name}{kind}" for api in APIS.values() for kind in ("Request", "Response")}
