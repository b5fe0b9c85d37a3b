"""DescribeQuorum. Kafka's tools address the metadata log by a topic name."""

from __future__ import annotations

from typing import Any, Final

from logcluster.broker.requests.metadata import QuorumRequests
from logcluster.model.caller import Caller
from logcluster.model.errors import UnknownTopicOrPartition
from logcluster.protocols.kafka.codec.messages import MessageApi, to_uuid
from logcluster.protocols.kafka.errors import error_fields
from logcluster.protocols.kafka.requests import Served
from logcluster.runtime.clock import Clock
from logcluster.wire.gen.logcluster.v1 import metadata_pb2 as pb

DESCRIBE_QUORUM: Final = MessageApi("DescribeQuorum", (0, 2))
METADATA_TOPIC: Final = "__cluster_metadata"
LISTENER: Final = "CONTROLLER"
_Topic: Final = DESCRIBE_QUORUM.response.TopicData
_Partition: Final = _Topic.PartitionData


class KafkaQuorumRequests:
    """Serves DescribeQuorum."""

    def __init__(self, quorum: QuorumRequests, *, clock: Clock) -> None:
        self._quorum = quorum
        self._clock = clock

    def served(self) -> tuple[Served, ...]:
        """What is answered here."""
        return (DESCRIBE_QUORUM.served(self.describe_quorum),)

    async def describe_quorum(self, request: Any, caller: Caller) -> Any:
        """Who votes, and how far each is."""
        quorum = await self._quorum.describe(caller)
        return DESCRIBE_QUORUM.response(
            error_message=None,
            topics=[
                _Topic(
                    topic_name=topic.topic_name,
                    partitions=[self._partition(topic.topic_name, one, quorum) for one in topic.partitions],
                )
                for topic in request.topics
            ],
            nodes=[_node(voter) for voter in quorum.voters],
        )

    def _partition(self, topic: str, asked: Any, quorum: pb.DescribeQuorumResponse) -> Any:
        if topic != METADATA_TOPIC or asked.partition_index:
            error = UnknownTopicOrPartition(f"DescribeQuorum supports only the partition {METADATA_TOPIC}-0")
            return _Partition(partition_index=asked.partition_index, **error_fields(error))
        log_end_offset = max((voter.match_index + 1 for voter in quorum.voters), default=0)
        return _Partition(
            partition_index=0,
            leader_id=quorum.leader_id,
            leader_epoch=quorum.term % 2**31,  # the term of a rebuilt quorum exceeds the field
            high_watermark=quorum.commit_index + 1,
            current_voters=[self._voter(voter, log_end_offset) for voter in quorum.voters],
            observers=[self._voter(quorum.joining, log_end_offset)] if quorum.HasField("joining") else [],
            **error_fields(None),
        )

    def _voter(self, voter: pb.QuorumVoter, log_end_offset: int) -> Any:
        heard_ms = self._clock.now_ms() - voter.last_contact_ms  # of the leader itself: now
        is_caught_up = voter.match_index + 1 >= log_end_offset
        known = {"replica_directory_id": to_uuid(voter.directory_id)} if len(voter.directory_id) == 16 else {}
        return _Partition.ReplicaState(
            replica_id=voter.node_id,
            log_end_offset=voter.match_index + 1,
            last_fetch_timestamp=heard_ms,
            last_caught_up_timestamp=heard_ms if is_caught_up else -1,
            **known,
        )


def _node(voter: pb.QuorumVoter) -> Any:
    node = DESCRIBE_QUORUM.response.Node
    return node(node_id=voter.node_id, listeners=[node.Listener(name=LISTENER, host=voter.host, port=voter.port)])
