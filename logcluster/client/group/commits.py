"""Commits and fetches the offsets of a group on behalf of one member."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Final, NamedTuple

from logcluster.client.group.coordinator import CoordinatorCalls
from logcluster.client.group.membership import AssignedPartition, Membership, to_assignment
from logcluster.client.retry import Doubt
from logcluster.model.errors import (
    LeaderNotAvailable,
    LogClusterError,
    TopicAuthorizationFailed,
    UnknownTopicId,
    UnknownTopicOrPartition,
    UnstableOffsetCommit,
)
from logcluster.model.transactions import TransactionIdentity
from logcluster.wire.gen.logcluster.v1 import groups_pb2 as pb
from logcluster.wire.status import error_from_detail
from logcluster.wire.transaction_identity import transaction_to_message

COMMIT_TIMEOUT_MS: Final = 10_000
"""For calls that a rebalance or a close waits for. The application's commits have the client's request timeout."""


class Position(NamedTuple):
    """A place to go on from, as it is committed."""

    offset: int
    """Of the next record to read."""
    leader_epoch: int | None
    """Of the record before it, as far as known."""
    metadata: str = ""


class Commits:
    """Commits and fetches of a member."""

    def __init__(self, membership: Membership, calls: CoordinatorCalls) -> None:
        self._membership = membership
        self._calls = calls
        self._lock = asyncio.Lock()
        self._sequence = 0

    async def commit(
        self, positions: Mapping[AssignedPartition, Position], *, timeout_ms: int | None = COMMIT_TIMEOUT_MS
    ) -> dict[AssignedPartition, LogClusterError]:
        """Commit, one after the other; returns what was refused, and why. What is not in the answer is durable.

        Raises:
            UnknownMemberId: the membership is over.
            LogClusterError: the outcome is unknown, or nothing was committed.
        Cancellation: it may be committed.
        """
        if not positions:
            return {}
        request = self._request(positions)
        async with self._lock:
            return await self._commit(request, positions, timeout_ms)

    async def _commit(
        self, request: pb.CommitOffsetsRequest, positions: Mapping[AssignedPartition, Position], timeout_ms: int | None
    ) -> dict[AssignedPartition, LogClusterError]:
        self._sequence += 1
        # ablation commit-as-who-read: first request.member_id = self._membership.member_id
        # ablation commit-as-who-read: first request.member_epoch = self._membership.member_epoch
        request.sequence = self._sequence
        with Doubt("the offsets were committed") as doubt:
            response: pb.CommitOffsetsResponse = await self._calls.call(
                request.group, lambda stub: stub.CommitOffsets, request, timeout_ms=timeout_ms, on_failure=doubt.note
            )
        errors = {
            item: error_from_detail(result.error)
            for item, result in zip(sorted(positions), response.results, strict=True)
            if result.HasField("error") and result.error.code
        }
        return {item: doubt.about(self._deletion_error(error, [item]) or error) for item, error in errors.items()}

    async def commit_with(
        self, transaction: TransactionIdentity, positions: Mapping[AssignedPartition, Position]
    ) -> None:
        """Have the group hold offsets back until the transaction ends: all of them, or the transaction has to abort.

        Raises:
            LogClusterError: the first refusal, or the outcome is unknown.
        Cancellation: they may be held back.
        """
        request = self._request(positions)
        request.transaction.CopyFrom(transaction_to_message(transaction))

        def end_if_deleted(error: LogClusterError) -> None:
            if deleted := self._deletion_error(error, positions):
                raise deleted

        async with self._lock:
            self._sequence += 1
            request.sequence = self._sequence
            await self._calls.call(
                request.group,
                lambda stub: stub.CommitOffsets,
                request,
                timeout_ms=None,
                first_error=_first_refusal,
                on_failure=end_if_deleted,
            )

    def _deletion_error(self, error: LogClusterError, items: Iterable[AssignedPartition]) -> LogClusterError | None:
        is_unknown = isinstance(error, UnknownTopicId | UnknownTopicOrPartition)
        return self._calls.deletion_error(items) if is_unknown else None

    def _request(self, positions: Mapping[AssignedPartition, Position]) -> pb.CommitOffsetsRequest:
        """The positions are of this moment's membership.

        Whoever waits for its turn may lose it and come back as another member with the same partitions, and must not
        commit for that one where it was itself.
        """
        membership = self._membership
        request = pb.CommitOffsetsRequest(
            group=membership.options.group, member_id=membership.member_id, member_epoch=membership.member_epoch
        )
        for item in sorted(positions):
            position = positions[item]
            offset = request.offsets.add(
                topic=item.topic,
                topic_id=item.topic_id,
                partition=item.partition,
                offset=position.offset,
                metadata=position.metadata,
            )
            if position.leader_epoch is not None:
                offset.leader_epoch = position.leader_epoch
        return request

    async def fetch(
        self,
        partitions: Collection[AssignedPartition],
        *,
        timeout_ms: int = COMMIT_TIMEOUT_MS,
        start_at_end: bool = False,
        on_refused: Callable[[str, LogClusterError], None] | None = None,
    ) -> dict[AssignedPartition, Position | None]:
        """Read what is committed; None: nothing is. A partition that waits for the end of a transaction is left out.

        Args:
            start_at_end: the coordinator first commits the end of each partition that has no offset.
            on_refused: called with topic and error for each partition that may not be read, or whose end is unknown.
                It is left out, too.

        Raises:
            UnknownMemberId, FencedMemberEpoch: the membership is over.
            LogClusterError: the coordinator could not be asked.
        """
        membership = self._membership
        request = pb.FetchOffsetsRequest(
            group=membership.options.group,
            topics=to_assignment(partitions).topics,
            member_id=membership.member_id,
            member_epoch=membership.member_epoch,
            require_stable=True,
            start_at_end=start_at_end,
        )
        response: pb.FetchOffsetsResponse = await self._calls.call(
            request.group, lambda stub: stub.FetchOffsets, request, timeout_ms=timeout_ms
        )
        wanted = {(item.topic_id, item.partition): item for item in partitions}
        found: dict[AssignedPartition, Position | None] = dict.fromkeys(partitions)
        for offset in response.offsets:
            item = wanted.get((offset.topic_id, offset.partition))
            if item is None:
                continue
            if offset.HasField("error") and offset.error.code:
                error = error_from_detail(offset.error)
                if on_refused is not None and isinstance(error, TopicAuthorizationFailed | LeaderNotAvailable):
                    on_refused(item.topic, error)
                elif not isinstance(error, UnstableOffsetCommit):
                    raise error
                del found[item]
            elif offset.HasField("offset"):
                epoch = offset.leader_epoch if offset.HasField("leader_epoch") else None
                found[item] = Position(offset.offset, epoch, offset.metadata)
        return found


def _first_refusal(response: pb.CommitOffsetsResponse) -> LogClusterError | None:
    for result in response.results:
        if result.HasField("error") and result.error.code:
            return error_from_detail(result.error)
    return None
