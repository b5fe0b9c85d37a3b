"""The voters of the metadata log, as Kafka's tools look for them."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import pytest
from kafka.protocol.admin import DescribeQuorumRequest
from kafka_messages import ask

from logcluster.broker.requests.access import Access
from logcluster.broker.requests.metadata import QuorumRequests
from logcluster.model.errors import BrokerNotAvailable
from logcluster.protocols.kafka.admin.quorum import DESCRIBE_QUORUM, METADATA_TOPIC, KafkaQuorumRequests
from logcluster.runtime.clock import Clock
from logcluster.wire.gen.logcluster.v1 import metadata_pb2 as pb

DISK = b"d" * 16
QUORUM = pb.DescribeQuorumResponse(
    leader_id=1,
    term=4,
    commit_index=9,
    voters=[
        pb.QuorumVoter(node_id=1, directory_id=DISK, host="a", port=7071, match_index=10),
        pb.QuorumVoter(node_id=2, directory_id=DISK, host="b", port=7071, match_index=10, last_contact_ms=30),
        pb.QuorumVoter(node_id=3, host="c", port=7071, match_index=7, last_contact_ms=500),
    ],
)


def served(error: Exception | None = None) -> Any:
    async def describe(*, is_forwarded: bool) -> pb.DescribeQuorumResponse:
        assert not is_forwarded
        if error is not None:
            raise error
        return QUORUM

    clock = cast(Clock, SimpleNamespace(now_ms=lambda: 1_000))
    return KafkaQuorumRequests(QuorumRequests(describe, access=Access()), clock=clock).served()


def topics(*names: str) -> list[Any]:
    topic = DescribeQuorumRequest.TopicData
    return [topic(topic_name=name, partitions=[topic.PartitionData(partition_index=0)]) for name in names]


@pytest.mark.parametrize("version", range(3))
async def test_tools_see_who_votes_and_how_far_each_is(version: int) -> None:
    answer = await ask(DESCRIBE_QUORUM, served(), version, topics=topics(METADATA_TOPIC, "orders"))
    quorum, other = (topic.partitions[0] for topic in answer.topics)
    assert (answer.error_code, quorum.error_code, other.error_code) == (0, 0, 3)
    assert (quorum.leader_id, quorum.leader_epoch, quorum.high_watermark) == (1, 4, 10)
    voters = quorum.current_voters
    assert [(voter.replica_id, voter.log_end_offset) for voter in voters] == [(1, 11), (2, 11), (3, 8)]
    if version >= 1:
        heard = [(voter.last_fetch_timestamp, voter.last_caught_up_timestamp) for voter in voters]
        assert heard == [(1_000, 1_000), (970, 970), (500, -1)]
    if version >= 2:
        assert voters[0].replica_directory_id.bytes == DISK
        assert [(node.node_id, node.listeners[0].host, node.listeners[0].port) for node in answer.nodes] == [
            (1, "a", 7071),
            (2, "b", 7071),
            (3, "c", 7071),
        ]


async def test_a_controller_that_cannot_be_reached_is_an_error() -> None:
    answer = await ask(DESCRIBE_QUORUM, served(BrokerNotAvailable()), 2, topics=topics(METADATA_TOPIC))
    assert (answer.error_code, answer.topics) == (13, [])
