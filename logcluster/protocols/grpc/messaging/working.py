"""Receive and Settle: admits the calls of workers, which the broker's leases then serve."""

from __future__ import annotations

from logcluster.broker.requests.access import Operation
from logcluster.broker.requests.leases import LeaseRequests, ReceivedWork, TimeRemaining
from logcluster.model.caller import Caller
from logcluster.model.queues import LeaseOutcome
from logcluster.protocols.grpc.messaging.backend import Backend
from logcluster.wire.gen.logcluster.v1 import messaging_pb2 as pb


class Working:
    """Raises what `Backend` and `LeaseRequests` raise."""

    def __init__(self, backend: Backend, leases: LeaseRequests) -> None:
        self._backend = backend
        self._leases = leases

    async def receive(
        self, caller: Caller, request: pb.ReceiveRequest, time_remaining_s: TimeRemaining
    ) -> ReceivedWork:
        """See `LeaseRequests.receive_work`."""
        await self._admit(caller, request.topic)
        request.attempt_id = request.attempt_id or self._backend.entropy.random_id().hex()
        work = await self._leases.receive_work(caller, request, time_remaining_s)
        if not work.records and request.max_wait_ms:
            self._backend.check_current()  # a broker that is cut off would report an empty queue for ever
        return work

    async def settle(self, caller: Caller, request: pb.SettleRequest) -> list[LeaseOutcome]:
        """See `LeaseRequests.settle`."""
        await self._admit(caller, request.topic)
        return await self._leases.settle(caller, request)

    async def _admit(self, caller: Caller, topic: str) -> None:
        self._backend.admit(caller)
        await self._backend.topic(caller, Operation.READ_TOPIC, topic)
