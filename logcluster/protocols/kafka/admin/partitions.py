"""Admin requests about individual partitions: their replicas and leader elections."""

from __future__ import annotations

from itertools import groupby
from typing import Any, Final, cast

from logcluster.broker.requests.admin import AdminRequests
from logcluster.broker.requests.metadata import MetadataRequests
from logcluster.core.controller.requests import ElectLeaders, ElectResult
from logcluster.core.metadata.image import MetadataImage, TopicImage
from logcluster.core.metadata.registrations import PartitionRegistration
from logcluster.model.caller import Caller
from logcluster.model.errors import InvalidRequest, LeaderNotAvailable, LogClusterError
from logcluster.model.internal_topics import is_internal
from logcluster.protocols.kafka.authorized_operations import bits
from logcluster.protocols.kafka.brokers import NO_BROKER_ID, KafkaBrokers
from logcluster.protocols.kafka.codec.messages import MessageApi, to_uuid
from logcluster.protocols.kafka.errors import NONE, error_code, error_fields
from logcluster.protocols.kafka.requests import Request, Served

DESCRIBE_TOPIC_PARTITIONS: Final = MessageApi("DescribeTopicPartitions", (0, 0))
ELECT_LEADERS: Final = MessageApi("ElectLeaders", (0, 2))
PARTITIONS_PER_ANSWER_MAX: Final = 2_000
PARTITION_COST: Final = 60
"""Of describing one, in the unit of `LoopTurns`."""
PREFERRED, UNCLEAN = range(2)
"""Kinds of elections."""


class PartitionRequests:
    """Serves DescribeTopicPartitions and ElectLeaders.

    Args:
        changes: takes elections to the active controller.
    """

    def __init__(self, changes: AdminRequests, brokers: KafkaBrokers, metadata: MetadataRequests) -> None:
        self._changes = changes
        self._brokers = brokers
        self._metadata = metadata

    def served(self) -> tuple[Served, ...]:
        """What is answered here."""
        return (
            DESCRIBE_TOPIC_PARTITIONS.served_to(self.describe),
            ELECT_LEADERS.served(self.elect_leaders),
        )

    async def describe(self, message: Any, request: Request) -> Any:
        """Partitions of the topics that are named, or of all, in order of names; a cursor says where to go on."""
        image = self._brokers.image
        names = sorted({topic.name for topic in message.topics} or self._metadata.topic_names(request.caller, image))
        name_first, index_first = "", 0
        if message.cursor is not None:
            name_first, index_first = message.cursor.topic_name, max(0, message.cursor.partition_index)
        response = DESCRIBE_TOPIC_PARTITIONS.response
        left = min(max(1, message.response_partition_limit), PARTITIONS_PER_ANSWER_MAX)
        topics: list[Any] = []
        cursor = None
        for name in names:
            if name < name_first:
                continue
            if not left:
                cursor = response.Cursor(topic_name=name, partition_index=0)
                break
            await request.turns.begin(PARTITION_COST)
            try:
                topic = self._metadata.topic(request.caller, image, name, validates_name=True)
            except LogClusterError as error:
                topics.append(_missing(name, error))
                continue
            indexes = sorted(topic.partitions)[index_first if name == name_first else 0 :]
            partitions: list[Any] = []
            for index in indexes[:left]:
                await request.turns.begin(PARTITION_COST)
                partitions.append(_partition(topic.partitions[index], image))
            operations = bits(self._metadata.topic_operations(request.caller, topic.name))
            topics.append(_topic(topic, partitions, operations))
            if len(indexes) > left:
                cursor = response.Cursor(topic_name=name, partition_index=indexes[left])
                break
            left -= len(partitions)
        return response(topics=topics, next_cursor=cursor)

    async def elect_leaders(self, request: Any, caller: Caller) -> Any:
        """Have preferred replicas lead, or any replica where nobody does."""
        if request.election_type not in (PREFERRED, UNCLEAN):
            raise InvalidRequest(f"unknown election type {request.election_type}")
        partitions = None
        if request.topic_partitions is not None:
            partitions = tuple((topic.topic, index) for topic in request.topic_partitions for index in topic.partitions)
        results: tuple[ElectResult, ...] = ()
        if partitions is None or partitions:  # to our requests, none means all
            change = ElectLeaders(partitions=partitions, unclean=request.election_type == UNCLEAN)
            try:
                results = cast(tuple[ElectResult, ...], await self._changes.change(caller, change))
            except LogClusterError as error:
                if request.version or partitions is None:
                    raise
                # The first version has no room for an error of the whole request.
                results = tuple(ElectResult(topic=topic, partition=index, error=error) for topic, index in partitions)
        topic_result = ELECT_LEADERS.response.ReplicaElectionResult
        in_order = sorted(results, key=lambda result: (result.topic, result.partition))
        return ELECT_LEADERS.response(
            replica_election_results=[
                topic_result(
                    topic=name,
                    partition_result=[
                        topic_result.PartitionResult(partition_id=one.partition, **error_fields(one.error))
                        for one in of_topic
                    ],
                )
                for name, of_topic in groupby(in_order, key=lambda result: result.topic)
            ]
        )


def _missing(name: str, error: LogClusterError) -> Any:
    return DESCRIBE_TOPIC_PARTITIONS.response.DescribeTopicPartitionsResponseTopic(
        error_code=error_code(error), name=name, is_internal=is_internal(name)
    )


def _topic(topic: TopicImage, partitions: list[Any], operations: int) -> Any:
    return DESCRIBE_TOPIC_PARTITIONS.response.DescribeTopicPartitionsResponseTopic(
        error_code=NONE,
        name=topic.name,
        topic_id=to_uuid(topic.topic_id),
        is_internal=is_internal(topic.name),
        partitions=partitions,
        topic_authorized_operations=operations,
    )


def _partition(partition: PartitionRegistration, image: MetadataImage) -> Any:
    topic = DESCRIBE_TOPIC_PARTITIONS.response.DescribeTopicPartitionsResponseTopic
    leader_id = partition.leader_id
    return topic.DescribeTopicPartitionsResponsePartition(
        error_code=LeaderNotAvailable.code if leader_id is None else NONE,
        partition_index=partition.partition,
        leader_id=NO_BROKER_ID if leader_id is None else leader_id,
        leader_epoch=partition.leader_epoch,
        replica_nodes=list(partition.replicas),
        isr_nodes=list(partition.in_sync_replicas),
        eligible_leader_replicas=list(partition.eligible_leader_replicas),
        last_known_elr=list(partition.last_known_leaders),
        offline_replicas=[
            broker_id
            for broker_id in partition.replicas
            if (broker := image.brokers.get(broker_id)) is None or broker.is_fenced
        ],
    )
