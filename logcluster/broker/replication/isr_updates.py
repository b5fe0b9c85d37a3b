"""Sends the ISR changes of the partitions that this broker leads to the controller, many partitions per request.

One request is in flight at a time, and changes that become due meanwhile go into the next one. `LeaderState` interprets
each response. A proposal with an unknown outcome is sent again unchanged, so it can only make the commit condition
stricter. `LeaderState` must learn of every unknown outcome, so the controller client never resends such a proposal.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, Protocol

from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.replication.role_events import log_in_sync_change
from logcluster.core.replication.in_sync import AlterReaction, IsrProposal
from logcluster.model.errors import LogClusterError, StaleBrokerEpoch, UnknownServerError
from logcluster.runtime.clock import Clock
from logcluster.runtime.event_log import FEW, get_logger
from logcluster.runtime.failpoints import failpoint
from logcluster.wire.gen.logcluster.internal.v1 import controller_pb2 as pb
from logcluster.wire.status import error_from_detail

log = get_logger("isr")

RETRY_MS: Final = 50
PARTITIONS_PER_REQUEST_MAX: Final = 500


class IsrController(Protocol):
    """The part of the controller's client that is used here."""

    async def alter_partitions(self, request: pb.AlterPartitionsRequest) -> pb.AlterPartitionsResponse:
        """Send the request once. Raises `LogClusterError`, which may be indefinite."""
        ...


class IsrUpdates:
    """The pending and in-flight ISR proposals. Call `run` in a task scope."""

    def __init__(
        self, controller: IsrController, *, broker_id: int, broker_epoch: Callable[[], int | None], clock: Clock
    ) -> None:
        self._controller = controller
        self._broker_id = broker_id
        self._broker_epoch = broker_epoch
        self._clock = clock
        self._requested: dict[Leadership, None] = {}
        self._to_resend: dict[Leadership, IsrProposal] = {}
        self._waiter: asyncio.Future[None] | None = None

    def request(self, leadership: Leadership) -> None:
        """Check soon whether the partition's ISR must change, and propose the change."""
        self._requested[leadership] = None
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    async def run(self) -> None:
        """Send the proposals until cancelled."""
        while True:
            if not self._requested and not self._to_resend:
                self._waiter = asyncio.get_running_loop().create_future()
                await self._waiter
                self._waiter = None
                continue
            proposals = self._collect()
            if not proposals:
                continue
            if await self._send(proposals):
                await self._clock.sleep_ms(RETRY_MS)

    def _collect(self) -> dict[Leadership, IsrProposal]:
        proposals: dict[Leadership, IsrProposal] = {}
        for leadership, proposal in self._to_resend.items():
            if not leadership.is_over and leadership.state.pending is proposal:
                proposals[leadership] = proposal
        self._to_resend = {}
        now_ms = self._clock.monotonic_ms()
        for leadership in list(self._requested)[:PARTITIONS_PER_REQUEST_MAX]:
            del self._requested[leadership]
            new = None if leadership.is_over else leadership.state.propose(now_ms)
            if new is not None:
                proposals[leadership] = new
        return proposals

    async def _send(self, proposals: dict[Leadership, IsrProposal]) -> bool:
        """Send one request and apply its response. Return whether any proposal must be resent."""
        broker_epoch = self._broker_epoch()
        request = pb.AlterPartitionsRequest(broker_id=self._broker_id, broker_epoch=broker_epoch or 0)
        for leadership, proposal in proposals.items():
            request.partitions.add(
                topic_id=leadership.replica.topic_id,
                partition=leadership.replica.index,
                leader_epoch=proposal.leader_epoch,
                partition_epoch=proposal.partition_epoch,
                new_in_sync_replicas=[
                    pb.IsrMember(broker_id=member_id, broker_epoch=member_epoch)
                    for member_id, member_epoch in proposal.members
                ],
            )
        results: dict[tuple[bytes, int], pb.AlterPartitionResult] = {}
        failure: LogClusterError = UnknownServerError("the controller's response has no result for this partition")
        try:
            if broker_epoch is None:
                raise StaleBrokerEpoch("this broker is not registered")
            failpoint("replication.isr.before_propose")
            response = await self._controller.alter_partitions(request)
            failpoint("replication.isr.after_answer")
            results = {(result.topic_id, result.partition): result for result in response.partitions}
        except LogClusterError as error:
            failure = error
        must_retry = False
        applied = 0
        for leadership, proposal in proposals.items():
            if leadership.is_over:
                continue
            result = results.get((leadership.replica.topic_id, leadership.replica.index))
            if result is None:
                reaction = self._on_error(leadership, proposal, failure, of=len(proposals))
            elif result.HasField("error"):
                reaction = self._on_error(leadership, proposal, error_from_detail(result.error), of=len(proposals))
            else:
                reaction = self._on_success(leadership, proposal, result, of=len(proposals))
            applied += reaction is AlterReaction.APPLIED
            if reaction is AlterReaction.RETRY:
                self._to_resend[leadership] = proposal
                must_retry = True
            elif reaction is AlterReaction.SETTLE and leadership.state.pending:
                self._to_resend[leadership] = leadership.state.pending
                must_retry = True
        if len(proposals) > FEW:
            log.info("in_sync_changes_answered", partitions=len(proposals), applied=applied)
        return must_retry

    def _on_success(
        self, leadership: Leadership, proposal: IsrProposal, result: pb.AlterPartitionResult, *, of: int
    ) -> AlterReaction:
        in_sync_before = leadership.state.in_sync_replicas
        reaction, _ = leadership.state.on_alter_success(
            proposal,
            leader_epoch=result.leader_epoch,
            partition_epoch=result.partition_epoch,
            in_sync_replicas=tuple(result.in_sync_replicas),
            is_recovering=result.recovering,
            has_eligible_replicas=result.has_eligible_replicas,
            now_ms=self._clock.monotonic_ms(),
        )
        if reaction is AlterReaction.APPLIED:
            failpoint("replication.isr.before_release")
            log_in_sync_change(leadership, in_sync_before, of=of, removal_reason=lambda _: "lagging")
            leadership.on_isr_committed()
        return reaction

    def _on_error(
        self, leadership: Leadership, proposal: IsrProposal, error: LogClusterError, *, of: int
    ) -> AlterReaction:
        reaction = leadership.state.on_alter_error(proposal, error, self._clock.monotonic_ms())
        if reaction is AlterReaction.RETRY:
            log.debug(
                "in_sync_change_retried",
                partition=str(leadership.replica.topic_partition),
                leader_epoch=proposal.leader_epoch,
                error=error.message,
            )
        elif reaction is not AlterReaction.IGNORED:
            log.each(
                "in_sync_change_refused",
                of=of,
                partition=str(leadership.replica.topic_partition),
                leader_epoch=proposal.leader_epoch,
                proposed=[broker_id for broker_id, _ in proposal.members],
                error=error.message,
                reaction=reaction.value,
            )
        return reaction
