"""Lets a leader wait until the other brokers have attached their consumers, and tells it whether all have."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from functools import partial
from typing import Final, Literal, TypeAlias

import grpc

from logcluster.broker.metadata.controller_client import Channels
from logcluster.broker.relay.consuming.environment import Environment
from logcluster.core.catalog.absences import Absences, fenced_ids
from logcluster.core.metadata.registrations import BrokerRegistration
from logcluster.model.errors import LogClusterError
from logcluster.model.ids import Endpoint
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.internal.v1 import consuming_pb2 as pb, consuming_pb2_grpc
from logcluster.wire.status import is_connection_refused

ROLL_CALL_MS: Final = 2_000
"""How long a new leader waits for a broker that is silent but not fenced."""

Answer: TypeAlias = Literal["present", "refused", "silent"]


class RollCall:
    """Asks every unfenced broker once for all leaderships that this broker has gained since it last asked."""

    def __init__(self, environment: Environment) -> None:
        self._environment = environment
        self._task: asyncio.Task[None] | None = None
        self._absences = Absences[int](environment.failure_grace_ms)

    def invalidate(self) -> None:
        """This broker may have gained a leadership."""
        self._task = None

    async def wait(self) -> None:
        """Return when every broker has answered, failed or timed out. Cancellation: atomic."""
        if self._task is None:
            self._task = self._environment.scope.spawn(self._ask_all(), name="roll-call")
        await asyncio.shield(self._task)

    def follow_brokers(self) -> None:
        """The registration of a broker has changed."""
        environment = self._environment
        self._absences.follow(fenced_ids(environment.loader.image.brokers), environment.clock.monotonic_ms())

    async def is_complete(self) -> bool:
        """Ask again, and return whether every broker that may have clients has attached their consumers."""
        self.follow_brokers()
        now_ms, brokers = self._environment.clock.monotonic_ms(), self._environment.loader.image.brokers.values()
        asked = [broker for broker in brokers if not self._absences.is_overdue(broker.broker_id, now_ms)]
        # A firewall can refuse connections too, so that proves an exit only if the broker has announced one.
        return all(
            answer == "present" or (answer == "refused" and broker.in_controlled_shutdown)
            for broker, answer in zip(asked, await self._ask(asked), strict=True)
        )

    async def _ask_all(self) -> None:
        # A broker that cannot answer attaches later, and its messages may be delivered twice.
        await self._ask([broker for broker in self._environment.loader.image.brokers.values() if not broker.is_fenced])

    async def _ask(self, brokers: Iterable[BrokerRegistration]) -> list[Answer]:
        environment = self._environment
        ask = partial(
            call_roll, environment.channels, leader_id=environment.broker_id, offset=environment.loader.image.offset
        )
        async with TaskScope("roll-call") as scope:
            # This broker is asked too, so that its own consumers need no second mechanism.
            return [await task for task in [scope.spawn(ask(broker), name="ask") for broker in brokers]]


async def call_roll(channels: Channels, broker: BrokerRegistration, *, leader_id: int, offset: int = 0) -> Answer:
    """Wait until a broker has attached its consumers to the queues that a leader has as of a metadata offset."""
    request = pb.AwaitAttachmentsRequest(leader_id=leader_id, metadata_offset=offset)
    try:
        channel = channels.channel(Endpoint(broker.host, broker.lane_port))
        await consuming_pb2_grpc.ConsumeServiceStub(channel).AwaitAttachments(request, timeout=ROLL_CALL_MS / 1000)
    except (grpc.aio.AioRpcError, LogClusterError) as error:
        return "refused" if is_connection_refused(error) else "silent"
    return "present"
