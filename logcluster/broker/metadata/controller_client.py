"""Finds and calls the active controller, with caching and retries within a deadline. Each node has one client.

The controller's location comes from four sources: the last successful call, the `leader_id` of a `NotController`
error, this node's own voter, and a probe of all voters, of which only one runs at a time. A request with an
unknown outcome is retried only if that is safe.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from random import Random
from typing import Final, Protocol, TypeVar

import grpc

from logcluster.model.backoff import Backoff
from logcluster.model.disk_space_level import RESERVE_LIMIT
from logcluster.model.errors import (
    BrokerNotAvailable,
    Disconnected,
    LogClusterError,
    NotController,
    Overloaded,
    RequestTimedOut,
    StaleBrokerEpoch,
)
from logcluster.model.ids import Endpoint
from logcluster.runtime.clock import Clock
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.internal.v1 import controller_pb2, controller_pb2_grpc
from logcluster.wire.gen.logcluster.v1 import metadata_pb2, metadata_pb2_grpc
from logcluster.wire.status import error_from_rpc

REQUEST_TIMEOUT_MS: Final = 10_000
ATTEMPT_TIMEOUT_MS: Final = 3_000
PROBE_TIMEOUT_MS: Final = 400
BACKOFF_MS_MIN: Final = 10
BACKOFF_MS_MAX: Final = 100
"""Kept small: while there is no controller, a cluster of three asks a few dozen cheap questions a second."""

Answer = TypeVar("Answer")


class Channels(Protocol):
    """Provides channels to peers."""

    def channel(self, endpoint: Endpoint) -> grpc.aio.Channel:
        """The channel to an endpoint; cheap, connects on use."""
        ...


class ControllerClient:
    """The client through which a node calls the active controller.

    Args:
        voters: the configured lane endpoints of the voters. Voters that were added later are learned from the others.
        random: the source of jitter.
        broker_id: the id of this node's broker, or None if it has none.
        quorum_leader: returns the leader according to this node's voter, if it has one. It may be out of date.
    """

    def __init__(
        self,
        *,
        cluster_id: str,
        voters: Mapping[int, Endpoint],
        channels: Channels,
        clock: Clock,
        random: Random,
        broker_id: int | None = None,
        quorum_leader: Callable[[], int | None] = lambda: None,
    ) -> None:
        self.broker_epoch: int | None = None
        """Set by the lifecycle once registered."""
        self.on_clean_restart: Callable[[], None] = lambda: None
        """Called when a registration confirms that the broker's clean-shutdown marker is the latest one."""
        self._cluster_id = cluster_id
        self._configured = dict(voters)
        self._voters = dict(voters)
        self._voters_term = -1
        self._reported: Mapping[int, Endpoint] = {}
        self._channels = channels
        self._clock = clock
        self._random = random
        self._broker_id = broker_id
        self._controller_id: int | None = None
        self._failed_id: int | None = None
        """Who was asked last in vain."""
        self._quorum_leader = quorum_leader
        self._discovery: asyncio.Task[None] | None = None
        self._scope = TaskScope("controller-client")

    async def close(self) -> None:
        """End what is under way."""
        await self._scope.close()

    @property
    def controller_id(self) -> int | None:
        """The node last known as the active controller."""
        return self._controller_id

    @property
    def known_voters(self) -> Mapping[int, Endpoint]:
        """The addresses at which it looks for the active controller."""
        return self._voters

    def note_failure(self, error: LogClusterError) -> None:
        """Learn from a failed call where the controller is, or that it is not where it was."""
        leader_id: int | None = None
        before = self._controller_id
        if isinstance(error, NotController):
            fact = error.facts.get("leader_id")
            if fact is not None and str(fact).isdigit() and int(str(fact)) in self._voters:
                leader_id = int(str(fact))
            self._controller_id = leader_id if leader_id != self._controller_id else None
        elif isinstance(error, Disconnected | BrokerNotAvailable | RequestTimedOut):
            self._controller_id = None
        if before is not None and self._controller_id != before:
            self._failed_id = before

    async def find(self) -> grpc.aio.Channel | None:
        """A channel to the active controller, or None when the voters know of none now."""
        if self._controller_id is None:
            leader_id = self._quorum_leader()
            if leader_id in self._voters and leader_id != self._failed_id:
                self._controller_id = leader_id
            else:
                await self.discover()
        if self._controller_id is None:
            return None
        return self._channels.channel(self._voters[self._controller_id])

    def add_voters(self, voters: Mapping[int, Endpoint]) -> None:
        """Also look for the active controller at these addresses. `quorum.voters` takes precedence."""
        self._voters = {**self._voters, **voters, **self._configured}

    async def current_voters(self) -> Mapping[int, Endpoint]:
        """Probe the known voters, and return the latest voter set that any has reported; empty if none ever has."""
        await self.discover()
        return self._reported

    async def is_majority_down(self) -> bool:
        """Probe the voters, and return whether too few of them respond to elect a controller."""
        voters = list(self._reported or self._configured)
        async with TaskScope("count-voters") as scope:
            probes = [scope.spawn(self._probe_one(node_id), name=f"node-{node_id}") for node_id in voters]
            responding = [probe for probe in probes if (await probe).term >= 0]
        return 2 * len(responding) <= len(voters)

    async def discover(self) -> None:
        """Probe the voters, and update `controller_id`."""
        if self._discovery is None or self._discovery.done():
            self._discovery = self._scope.spawn(self._probe_voters(), name="discover")
        await asyncio.shield(self._discovery)

    async def _probe_voters(self) -> None:
        """Ask all voters at once; believe the one with the newest term that names a controller."""
        best_term = -1
        async with TaskScope("probe-voters") as scope:
            waiting = {scope.spawn(self._probe_one(node_id), name=f"node-{node_id}") for node_id in self._voters}
            while waiting:
                done, waiting = await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
                for response in sorted((task.result() for task in done), key=lambda found: (found.term, found.node_id)):
                    self._learn_voters(response)
                    if not response.HasField("controller_id") or response.controller_id not in self._voters:
                        continue
                    if response.term > best_term:
                        best_term = response.term
                        self._controller_id = response.controller_id
                    if response.node_id == response.controller_id and response.term == best_term:
                        # It says so itself: nobody can know better, and a wrong word is corrected by NotController.
                        return

    def _learn_voters(self, response: controller_pb2.ProbeResponse) -> None:
        """Note where voters listen that are not configured here; one that left still knows who leads."""
        learned = {voter.node_id: Endpoint(voter.host, voter.port) for voter in response.voters.voters if voter.host}
        if response.term < self._voters_term or not response.voters.voters:
            # A removed voter reports term 0, and may be the only node that can name its successors.
            self._voters = {**learned, **self._voters}
            return
        self._voters_term = response.term
        self._reported = learned
        self.add_voters(learned)

    async def _probe_one(self, node_id: int) -> controller_pb2.ProbeResponse:
        stub: controller_pb2_grpc.NodeServiceAsyncStub = controller_pb2_grpc.NodeServiceStub(
            self._channels.channel(self._voters[node_id])
        )
        try:
            return await stub.Probe(
                controller_pb2.ProbeRequest(cluster_id=self._cluster_id), timeout=PROBE_TIMEOUT_MS / 1000
            )
        except grpc.aio.AioRpcError:
            return controller_pb2.ProbeResponse(node_id=node_id, term=-1)

    async def call(
        self,
        send: Callable[[grpc.aio.Channel, float], Awaitable[Answer]],
        *,
        timeout_ms: int = REQUEST_TIMEOUT_MS,
        retry_unknown: bool,
    ) -> Answer:
        """Send a request to the active controller, trying again until it is answered or the time is over.

        Args:
            send: makes the call on a channel, given its timeout in seconds.
            retry_unknown: whether to send again when an attempt may have been applied.

        Raises:
            LogClusterError: the controller's answer, or why there was none. Definite unless an attempt was left
                with unknown outcome.
        Cancellation: the request may have been applied.
        """
        deadline_ms = self._clock.monotonic_ms() + timeout_ms
        backoff = Backoff(BACKOFF_MS_MIN, BACKOFF_MS_MAX)
        last_error: LogClusterError | None = None
        unknown: LogClusterError | None = None
        was_redirected = False
        while (remaining_ms := deadline_ms - self._clock.monotonic_ms()) > 0:
            channel = await self.find()
            if channel is not None:
                try:
                    return await send(channel, min(remaining_ms, ATTEMPT_TIMEOUT_MS) / 1000)
                except grpc.aio.AioRpcError as failure:
                    last_error = error_from_rpc(failure)
                except LogClusterError as error:
                    last_error = error
                self.note_failure(last_error)
                if not _may_retry(last_error, retry_unknown=retry_unknown):
                    raise last_error
                if not last_error.definite:
                    unknown = last_error
                # Follow a redirection at once, but pause when two nodes point at one another.
                was_redirected = (
                    not was_redirected and isinstance(last_error, NotController) and self._controller_id is not None
                )
                if was_redirected:
                    continue
            pause_ms = min(backoff.next_ms(), max(1, deadline_ms - self._clock.monotonic_ms()))
            await self._clock.sleep_ms(pause_ms // 2 + self._random.randrange(pause_ms // 2 + 1))
        raise unknown or last_error or NotController("there is no active controller")

    async def alter_partitions(
        self, request: controller_pb2.AlterPartitionsRequest, *, timeout_ms: int = REQUEST_TIMEOUT_MS
    ) -> controller_pb2.AlterPartitionsResponse:
        """Propose other in-sync replicas.

        Never sent again here when the outcome is unknown: whoever proposes has to know of that, because a refusal
        of the second copy says nothing about the first one.

        Raises: as `call`.
        """

        async def send(channel: grpc.aio.Channel, timeout: float) -> controller_pb2.AlterPartitionsResponse:
            stub: controller_pb2_grpc.ControllerServiceAsyncStub = controller_pb2_grpc.ControllerServiceStub(channel)
            return await stub.AlterPartitions(request, timeout=timeout)

        return await self.call(send, timeout_ms=timeout_ms, retry_unknown=False)

    async def describe_quorum(
        self, *, timeout_ms: int, metadata: tuple[tuple[str, str], ...] | None = None
    ) -> metadata_pb2.DescribeQuorumResponse:
        """Return the quorum as its leader sees it. `metadata` is that of the RPC. Raises as `call`."""

        async def send(channel: grpc.aio.Channel, timeout: float) -> metadata_pb2.DescribeQuorumResponse:
            stub: metadata_pb2_grpc.MetadataServiceAsyncStub = metadata_pb2_grpc.MetadataServiceStub(channel)
            return await stub.DescribeQuorum(metadata_pb2.DescribeQuorumRequest(), timeout=timeout, metadata=metadata)

        return await self.call(send, timeout_ms=timeout_ms, retry_unknown=True)

    async def allocate_producer_ids(self, *, timeout_ms: int = REQUEST_TIMEOUT_MS) -> tuple[int, int]:
        """Get a block of producer ids: the first one, and how many.

        Raises: as `call`; StaleBrokerEpoch also while this broker is not registered.
        """
        if self._broker_id is None or self.broker_epoch is None:
            raise StaleBrokerEpoch("this broker is not registered yet")
        request = controller_pb2.AllocateProducerIdsRequest(broker_id=self._broker_id, broker_epoch=self.broker_epoch)

        async def send(channel: grpc.aio.Channel, timeout: float) -> controller_pb2.AllocateProducerIdsResponse:
            stub: controller_pb2_grpc.ControllerServiceAsyncStub = controller_pb2_grpc.ControllerServiceStub(channel)
            return await stub.AllocateProducerIds(request, timeout=timeout)

        answer = await self.call(send, timeout_ms=timeout_ms, retry_unknown=True)
        return answer.first_producer_id, answer.count

    async def create_internal_topic(
        self, request: controller_pb2.CreateInternalTopicRequest, *, timeout_ms: int = REQUEST_TIMEOUT_MS
    ) -> None:
        """Make a topic of the cluster's own; nothing when it exists.

        Raises: as `call`; InvalidReplicationFactor: there are too few brokers for now.
        """

        async def send(channel: grpc.aio.Channel, timeout: float) -> controller_pb2.CreateInternalTopicResponse:
            stub: controller_pb2_grpc.ControllerServiceAsyncStub = controller_pb2_grpc.ControllerServiceStub(channel)
            return await stub.CreateInternalTopic(request, timeout=timeout)

        await self.call(send, timeout_ms=timeout_ms, retry_unknown=True)

    async def register(
        self, request: controller_pb2.RegisterBrokerRequest, *, timeout_ms: int = REQUEST_TIMEOUT_MS
    ) -> int:
        """Register a broker process; returns its broker epoch. Sent again freely: the incarnation id makes it one.

        Raises:
            LogClusterError: as `call`.
        """

        async def send(channel: grpc.aio.Channel, timeout: float) -> controller_pb2.RegisterBrokerResponse:
            stub: controller_pb2_grpc.ControllerServiceAsyncStub = controller_pb2_grpc.ControllerServiceStub(channel)
            return await stub.RegisterBroker(request, timeout=timeout)

        response = await self.call(send, timeout_ms=timeout_ms, retry_unknown=True)
        if response.clean_restart:
            self.on_clean_restart()
        return response.broker_epoch


def _may_retry(error: LogClusterError, *, retry_unknown: bool) -> bool:
    if isinstance(error, NotController | BrokerNotAvailable | Overloaded):
        return error.facts.get("limit") != RESERVE_LIMIT
    return retry_unknown and isinstance(error, Disconnected | RequestTimedOut)
