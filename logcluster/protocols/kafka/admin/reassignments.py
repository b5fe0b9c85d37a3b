"""The requests of `kafka-reassign-partitions` (KIP-455), and UnregisterBroker.

The controller takes the throttle of these moves from Kafka's throttle settings (`core.controller.throttle_settings`).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from itertools import groupby
from typing import Any, Final, cast

from logcluster.broker.requests.admin import AdminRequests
from logcluster.broker.requests.metadata import ReplicaRequests
from logcluster.broker.requests.partitions import in_turns
from logcluster.core.controller.move_requests import AlterReassignments, Reassignment, ReassignmentResult
from logcluster.core.controller.requests import AlterSettings, UnregisterBroker
from logcluster.core.controller.throttle_settings import FOLLOWER_RATE_SETTING, LEADER_RATE_SETTING
from logcluster.model.caller import Caller
from logcluster.model.errors import (
    BrokerIdNotRegistered,
    ClusterAuthorizationFailed,
    LogClusterError,
    NotFound,
    UnknownTopicOrPartition,
)
from logcluster.protocols.kafka.brokers import KafkaBrokers
from logcluster.protocols.kafka.codec.messages import MessageApi
from logcluster.protocols.kafka.errors import NONE, error_code, error_fields
from logcluster.protocols.kafka.requests import Request, Served
from logcluster.wire.move_messages import read_move

ALTER_PARTITION_REASSIGNMENTS: Final = MessageApi("AlterPartitionReassignments", (0, 1))
LIST_PARTITION_REASSIGNMENTS: Final = MessageApi("ListPartitionReassignments", (0, 0))
ALTER_REPLICA_LOG_DIRS: Final = MessageApi("AlterReplicaLogDirs", (1, 2))
UNREGISTER_BROKER: Final = MessageApi("UnregisterBroker", (0, 0))
REPLICA_NOT_AVAILABLE: Final = 9
LOG_DIR_NOT_FOUND: Final = 57
PARTITIONS_PER_CHANGE: Final = 1_000


def _parts(change: AlterReassignments) -> Iterator[AlterReassignments]:
    """Split a change, so that forwarding it to the controller never blocks the event loop for long."""
    for start in range(0, max(1, len(change.partitions)), PARTITIONS_PER_CHANGE):
        yield replace(change, partitions=change.partitions[start : start + PARTITIONS_PER_CHANGE])


class ReassignmentRequests:
    """Starts, lists and cancels moves, and removes brokers.

    Args:
        changes: sends changes to the active controller.
    """

    def __init__(self, changes: AdminRequests, brokers: KafkaBrokers, replicas: ReplicaRequests) -> None:
        self._brokers = brokers
        self._changes = changes
        self._replicas = replicas

    def served(self) -> tuple[Served, ...]:
        """The APIs that this class handles."""
        return (
            ALTER_PARTITION_REASSIGNMENTS.served(self.alter),
            LIST_PARTITION_REASSIGNMENTS.served_to(self.list_ongoing),
            ALTER_REPLICA_LOG_DIRS.served(self.alter_log_directories),
            UNREGISTER_BROKER.served(self.unregister_broker),
        )

    async def alter(self, message: Any, caller: Caller) -> Any:
        """Start moves, change their targets, or cancel them."""
        partitions = tuple(
            Reassignment(topic.name, one.partition_index, None if one.replicas is None else tuple(one.replicas))
            for topic in message.topics
            for one in topic.partitions
        )
        change = AlterReassignments(
            partitions=partitions,
            uses_throttle_settings=True,
            keeps_replication_factor=not message.allow_replication_factor_change,
        )
        refusal: LogClusterError | None = None
        results: list[ReassignmentResult] = []
        try:
            for part in _parts(change):
                results += cast(tuple[ReassignmentResult, ...], await self._changes.change(caller, part))
        except LogClusterError as error:
            # The Java client reports an error of the whole request only for the partitions that the response lists.
            refusal = None if results else error
            results += [ReassignmentResult(one.topic, one.partition, error) for one in partitions[len(results) :]]
        topic_result = ALTER_PARTITION_REASSIGNMENTS.response.ReassignableTopicResponse
        return ALTER_PARTITION_REASSIGNMENTS.response(
            allow_replication_factor_change=message.allow_replication_factor_change,
            responses=[
                topic_result(
                    name=name,
                    partitions=[
                        topic_result.ReassignablePartitionResponse(
                            partition_index=one.partition, **error_fields(one.error)
                        )
                        for one in of_topic
                    ],
                )
                for name, of_topic in groupby(results, key=lambda result: result.topic)
            ],
            **error_fields(refusal),
        )

    async def apply_throttle_settings(self, caller: Caller, change: AlterSettings) -> None:
        """Apply changed rates to the listed moves in progress, if the caller may change moves.

        Raises:
            LogClusterError: the controller is unavailable. The rates are stored, and a retry applies them.
        """
        if change.validate_only or not {LEADER_RATE_SETTING, FOLLOWER_RATE_SETTING} & {
            *change.set_values,
            *change.unset_keys,
        }:
            return
        with suppress(ClusterAuthorizationFailed):
            if moves := await self._replicas.moves(caller, (), led_only=False):
                partitions = tuple(Reassignment(one.topic, one.partition, None) for one in moves)
                throttles = AlterReassignments(partitions=partitions, throttle_only=True, uses_throttle_settings=True)
                for part in _parts(throttles):
                    await self._changes.change(caller, part)

    async def list_ongoing(self, message: Any, request: Request) -> Any:
        """List the moves of the given partitions, or of all. As in Kafka, an unknown partition is not an error."""
        wanted = None
        if message.topics is not None:
            wanted = {(topic.name, index) for topic in message.topics for index in topic.partition_indexes}
        topic_result = LIST_PARTITION_REASSIGNMENTS.response.OngoingTopicReassignment
        by_topic: dict[str, list[Any]] = {}
        async for one in in_turns(await self._replicas.moves(request.caller, (), led_only=False), request.turns):
            if wanted is None or (one.topic, one.partition) in wanted:
                move = read_move(one.move)
                by_topic.setdefault(one.topic, []).append(
                    topic_result.OngoingPartitionReassignment(
                        partition_index=one.partition,
                        # Clients compute the target from this order.
                        replicas=[*move.target, *move.removing],
                        adding_replicas=list(move.adding),
                        removing_replicas=list(move.removing),
                    )
                )
        topics = [topic_result(name=name, partitions=partitions) for name, partitions in by_topic.items()]
        return LIST_PARTITION_REASSIGNMENTS.response(topics=topics, **error_fields(None))

    async def alter_log_directories(self, message: Any, caller: Caller) -> Any:
        """Confirm that replicas are in this broker's only directory. The tool's rollback plans name directories."""
        wanted = [(one.path, topic) for one in message.dirs for topic in one.topics]
        codes: Iterable[list[int]]
        try:
            self._replicas.check_alter_log_directory(caller)
            directory, replicas = await self._replicas.log_directory(caller, [topic.name for _, topic in wanted])
        except LogClusterError as error:
            codes = [[error_code(error)] * len(topic.partitions) for _, topic in wanted]
        else:
            hosted = {(replica.topic, replica.partition) for replica in replicas}

            def code(path: str, topic: str, partition: int) -> int:
                if path != directory.path:
                    return LOG_DIR_NOT_FOUND
                if (topic, partition) in hosted:
                    return NONE
                known = self._brokers.image.topic_by_name(topic)
                exists = known is not None and 0 <= partition < len(known.partitions)
                return REPLICA_NOT_AVAILABLE if exists else UnknownTopicOrPartition.code

            codes = [[code(path, topic.name, index) for index in topic.partitions] for path, topic in wanted]
        topic_result = ALTER_REPLICA_LOG_DIRS.response.AlterReplicaLogDirTopicResult
        return ALTER_REPLICA_LOG_DIRS.response(
            results=[
                topic_result(
                    topic_name=topic.name,
                    partitions=[
                        topic_result.AlterReplicaLogDirPartitionResult(partition_index=index, error_code=one)
                        for index, one in zip(topic.partitions, of_topic, strict=True)
                    ],
                )
                for (_, topic), of_topic in zip(wanted, codes, strict=True)
            ]
        )

    async def unregister_broker(self, message: Any, caller: Caller) -> Any:
        """Remove a stopped broker that has no replicas."""
        try:
            await self._changes.change(caller, UnregisterBroker(broker_id=message.broker_id))
        except NotFound as error:
            raise BrokerIdNotRegistered(error.message) from error
        return UNREGISTER_BROKER.response(**error_fields(None))
