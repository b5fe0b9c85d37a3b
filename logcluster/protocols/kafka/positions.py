"""ListOffsets and OffsetForLeaderEpoch: clients use them to find a start offset and to detect log truncation."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Final, NamedTuple

from logcluster.broker.replication.leader_proofs import ProbeRound
from logcluster.broker.requests.offsets import OffsetRequests, Position
from logcluster.model.errors import LogClusterError, UnsupportedVersion
from logcluster.protocols.kafka.codec.messages import MessageApi
from logcluster.protocols.kafka.errors import LEADER_EPOCH_CODES, LIST_OFFSETS_CODES
from logcluster.protocols.kafka.requests import Request, Served
from logcluster.runtime.loop_budget import LoopBudget

LIST_OFFSETS: Final = MessageApi("ListOffsets", (1, 11))
OFFSET_FOR_LEADER_EPOCH: Final = MessageApi("OffsetForLeaderEpoch", (2, 4))
READ_COMMITTED: Final = 1
UNKNOWN: Final = -1
_POSITIONS: Final = {
    -1: Position.LATEST,
    -2: Position.EARLIEST,
    -3: Position.MAX_TIMESTAMP,
    -4: Position.EARLIEST_LOCAL,
    -5: Position.LATEST_TIERED,
    -6: Position.EARLIEST_PENDING_UPLOAD,
}
PARTITION_COST: Final = 40
"""Of one that is looked up without the disk, in the unit of `LoopBudget`."""


class _Named(NamedTuple):
    """A partition in the form that `broker.requests` expects."""

    topic: str
    partition: int
    topic_id: bytes = b""


class PositionRequests:
    """Handles offset lookups for the partitions that this broker leads."""

    def __init__(self, offsets: OffsetRequests) -> None:
        self._offsets = offsets

    def served(self) -> tuple[Served, ...]:
        """What is answered here."""
        return LIST_OFFSETS.served_to(self.list_offsets), OFFSET_FOR_LEADER_EPOCH.served_to(self.end_of_epochs)

    async def list_offsets(self, message: Any, request: Request) -> Any:
        """Find offsets by position or time; errors are per partition."""
        response, probes = LIST_OFFSETS.response, ProbeRound()
        part = response.ListOffsetsTopicResponse.ListOffsetsPartitionResponse

        async def find(topic: str, asked: Any) -> Any:
            found = await self._offsets.find(
                request.caller,
                _Named(topic, asked.partition_index),
                _wanted(asked.timestamp),
                leader_epoch=_epoch(asked.current_leader_epoch),
                is_committed_only=message.isolation_level == READ_COMMITTED,
                probes=probes,
            )
            return part(
                partition_index=asked.partition_index,
                offset=UNKNOWN if found.offset is None else found.offset,
                timestamp=UNKNOWN if found.timestamp_ms is None else found.timestamp_ms,
                leader_epoch=UNKNOWN if found.leader_epoch is None else found.leader_epoch,
            )

        def refuse(asked: Any, error: LogClusterError) -> Any:
            return part(partition_index=asked.partition_index, error_code=LIST_OFFSETS_CODES(error, request.version))

        return response(
            topics=[
                response.ListOffsetsTopicResponse(
                    name=topic.name, partitions=await _each(topic.name, topic.partitions, find, refuse, request.turns)
                )
                for topic in message.topics
            ]
        )

    async def end_of_epochs(self, message: Any, request: Request) -> Any:
        """Where leader epochs end on this leader (KIP-320); errors are per partition."""
        response = OFFSET_FOR_LEADER_EPOCH.response
        topic_response = response.OffsetForLeaderTopicResult
        part = topic_response.EpochEndOffset

        async def find(topic: str, asked: Any) -> Any:
            end = self._offsets.end_of_epoch(
                request.caller,
                _Named(topic, asked.partition),
                asked.leader_epoch,
                leader_epoch=_epoch(asked.current_leader_epoch),
            )
            epoch, offset = (UNKNOWN, UNKNOWN) if end is None or asked.leader_epoch < 0 else end
            return part(partition=asked.partition, leader_epoch=epoch, end_offset=offset)

        def refuse(asked: Any, error: LogClusterError) -> Any:
            return part(partition=asked.partition, error_code=LEADER_EPOCH_CODES(error))

        return response(
            topics=[
                topic_response(
                    topic=topic.topic,
                    partitions=await _each(topic.topic, topic.partitions, find, refuse, request.turns),
                )
                for topic in message.topics
            ]
        )


async def _each(
    topic: str,
    partitions: list[Any],
    find: Callable[[str, Any], Awaitable[Any]],
    refuse: Callable[[Any, LogClusterError], Any],
    turns: LoopBudget,
) -> list[Any]:
    """One answer for each partition of a topic, in order."""
    answers: list[Any] = []
    for asked in partitions:
        await turns.begin(PARTITION_COST)
        try:
            answers.append(await find(topic, asked))
        except LogClusterError as error:
            answers.append(refuse(asked, error))
    return answers


def _wanted(timestamp: int) -> Position | int:
    """What a request means by a time.

    Raises:
        UnsupportedVersion: the position is unknown, and may belong to a later version.
    """
    if timestamp >= 0:
        return timestamp
    position = _POSITIONS.get(timestamp)
    if position is None:
        raise UnsupportedVersion(f"unsupported special timestamp {timestamp}")
    return position


def _epoch(epoch: int) -> int | None:
    return None if epoch < 0 else epoch
