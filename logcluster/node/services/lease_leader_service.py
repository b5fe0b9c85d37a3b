"""Serves the requests that other brokers pass to a partition's leader."""

from __future__ import annotations

from typing import Any

from logcluster.broker.leases.deduplication import Deduplication
from logcluster.broker.leases.leader import LeaseLeader
from logcluster.rpc.deadlines import remaining_ms
from logcluster.wire.gen.logcluster.internal.v1 import leases_pb2 as pb, leases_pb2_grpc


class LeaderLeaseServicer(leases_pb2_grpc.LeaderLeaseServiceServicer):
    """Serves `LeaderLeaseService`."""

    def __init__(self, leader: LeaseLeader, deduplication: Deduplication) -> None:
        self._leader = leader
        self._deduplication = deduplication

    async def StartLeases(  # noqa: N802
        self, request: pb.StartLeasesRequest, context: Any
    ) -> pb.StartLeasesResponse:
        """See `LeaseLeader.start`."""
        return await self._leader.start(request, remaining_ms(context))

    async def AwaitAvailable(  # noqa: N802
        self, request: pb.AwaitAvailableRequest, context: Any
    ) -> pb.AwaitAvailableResponse:
        """See `LeaseLeader.await_available`."""
        return await self._leader.await_available(request, remaining_ms(context))

    async def SettleLeases(  # noqa: N802
        self, request: pb.SettleLeasesRequest, context: Any
    ) -> pb.SettleLeasesResponse:
        """See `LeaseLeader.settle`."""
        return await self._leader.settle(request, remaining_ms(context))

    async def PeekVisible(  # noqa: N802
        self, request: pb.PeekVisibleRequest, context: Any
    ) -> pb.PeekVisibleResponse:
        """See `LeaseLeader.peek`."""
        return await self._leader.peek(request, remaining_ms(context))

    async def CountUnfinished(  # noqa: N802
        self, request: pb.CountUnfinishedRequest, context: Any
    ) -> pb.CountUnfinishedResponse:
        """See `LeaseLeader.count`."""
        return await self._leader.count(request, remaining_ms(context))

    async def PurgeUnfinished(  # noqa: N802
        self, request: pb.PurgeUnfinishedRequest, context: Any
    ) -> pb.PurgeUnfinishedResponse:
        """See `LeaseLeader.purge`."""
        return await self._leader.purge(request, remaining_ms(context))

    async def AppendUnique(  # noqa: N802
        self, request: pb.AppendUniqueRequest, context: Any
    ) -> pb.AppendUniqueResponse:
        """See `Deduplication.append`."""
        return await self._deduplication.append(request, remaining_ms(context))

    async def ApplyActions(  # noqa: N802
        self, request: pb.ApplyActionsRequest, context: Any
    ) -> pb.ApplyActionsResponse:
        """See `LeaseLeader.apply`."""
        return await self._leader.apply(request, remaining_ms(context))

    async def AcceptLeases(  # noqa: N802
        self, request: pb.AcceptLeasesRequest, context: Any
    ) -> pb.AcceptLeasesResponse:
        """See `LeaseLeader.accept`."""
        return await self._leader.accept(request, remaining_ms(context))

    async def AbandonLeases(  # noqa: N802
        self, request: pb.AbandonLeasesRequest, context: Any
    ) -> pb.AbandonLeasesResponse:
        """See `LeaseLeader.abandon`."""
        return await self._leader.abandon(request, remaining_ms(context))

    async def ReportWorkers(  # noqa: N802
        self, request: pb.ReportWorkersRequest, context: Any
    ) -> pb.ReportWorkersResponse:
        """See `LeaseLeader.note_workers`."""
        return await self._leader.note_workers(request, remaining_ms(context))
