"""TxnOffsetCommit: offsets that take effect when their transaction commits."""

from __future__ import annotations

from typing import Any, Final

from logcluster.broker.requests.groups import GroupRequests
from logcluster.core.coordinators.groups.requests import NO_MEMBER_EPOCH, CommitItem, CommitOffsets
from logcluster.model.caller import Caller
from logcluster.model.errors import (
    InvalidTransactionState,
    LogClusterError,
    TransactionAborted,
)
from logcluster.model.transactions import TransactionIdentity
from logcluster.protocols.kafka.codec.messages import MessageApi
from logcluster.protocols.kafka.errors import TXN_OFFSET_COMMIT_CODES
from logcluster.protocols.kafka.groups.offsets import commit_each, committer_id
from logcluster.protocols.kafka.requests import Served

TXN_OFFSET_COMMIT: Final = MessageApi("TxnOffsetCommit", (0, 5))
WITH_ABORTED: Final = 4
"""From this version on clients know `TransactionAborted`."""
WITHOUT_ANNOUNCEMENT: Final = 5
"""From this version on the group becomes part of the transaction by this request."""


class TransactionalOffsetRequests:
    """Handles TxnOffsetCommit for the groups that this broker coordinates."""

    def __init__(self, groups: GroupRequests) -> None:
        self._groups = groups

    def served(self) -> tuple[Served, ...]:
        """What is answered here."""
        return (TXN_OFFSET_COMMIT.served(self.commit),)

    async def commit(self, request: Any, caller: Caller) -> Any:
        """Hold offsets back until the transaction ends; every error is one of partitions."""
        response = TXN_OFFSET_COMMIT.response
        result = response.TxnOffsetCommitResponseTopic
        errors = await commit_each(self._groups, caller, request, _commit)
        return response(
            topics=[
                result(
                    name=topic.name,
                    partitions=[
                        result.TxnOffsetCommitResponsePartition(
                            partition_index=partition.partition_index, error_code=_code(next(errors), request.version)
                        )
                        for partition in topic.partitions
                    ],
                )
                for topic in request.topics
            ]
        )


def _commit(request: Any) -> CommitOffsets:
    # Older versions do not say which member commits.
    member_id = committer_id(request.member_id, request.generation_id)
    return CommitOffsets(
        group=request.group_id,
        member_id=member_id,
        member_epoch=NO_MEMBER_EPOCH if member_id is None else request.generation_id,
        instance_id=request.group_instance_id,
        items=tuple(
            CommitItem(
                topic=topic.name,
                topic_id=None,
                partition=item.partition_index,
                offset=item.committed_offset,
                leader_epoch=None if item.committed_leader_epoch < 0 else item.committed_leader_epoch,
                metadata=item.committed_metadata or "",
            )
            for topic in request.topics
            for item in topic.partitions
        ),
        allow_out_of_range=True,
        allow_negative=True,
        transaction=TransactionIdentity(request.transactional_id, request.producer_id, request.producer_epoch),
        is_announced=request.version < WITHOUT_ANNOUNCEMENT,
    )


def _code(error: LogClusterError | None, version: int) -> int:
    if isinstance(error, InvalidTransactionState) and version >= WITH_ABORTED:
        return TransactionAborted.code  # the group was not added; the producer can abort and continue
    return TXN_OFFSET_COMMIT_CODES(error, version)
