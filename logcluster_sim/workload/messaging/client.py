"""A client of MessagingService that behaves like the libraries for Go, TypeScript and Java.

Each new connection reaches a random broker, as it would through a load balancer without health checks.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple, Self, cast

import grpc

from logcluster.model import errors
from logcluster.model.errors import LogClusterError
from logcluster.model.ids import uuid_of
from logcluster.rpc.credentials import Credentials
from logcluster.rpc.lane.channel import LaneChannel
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.v1 import messaging_pb2 as pb
from logcluster.wire.gen.logcluster.v1.errors_pb2 import ErrorDetail
from logcluster.wire.gen.logcluster.v1.messaging_pb2_grpc import MessagingServiceStub
from logcluster.wire.status import error_from_detail, error_from_rpc
from logcluster_sim.process import Process
from logcluster_sim.world import World

ATTEMPT_MS: Final = 5_000
ATTEMPT_MS_MAX: Final = 30_000
_CONNECTION_ERRORS: Final = (errors.BrokerNotAvailable, errors.Disconnected, errors.NotReady)


def is_retriable(error: LogClusterError) -> bool:
    """The broker has already waited for an unknown topic."""
    return error.retriable and not isinstance(error, errors.UnknownTopicOrPartition | errors.UnknownTopicId)


def error_of(detail: ErrorDetail) -> LogClusterError:
    """A Python error is definite by its class, so one that follows an unknown outcome becomes a timeout."""
    error = error_from_detail(detail)
    if type(error).__name__ != detail.name:
        return errors.RequestTimedOut(f"{detail.name}: {detail.message}")
    return error


class MessagingClient:
    """One connection at a time, and the retry loop. Use it in `process`, with `async with`.

    Attributes:
        brokers: the IDs of the nodes that the next connection may reach.
        broker_id: the node that the current connection reaches.
        timeout_ms: how long a call is retried.
        attempt_ms: the deadline of a call's first attempt.
    """

    def __init__(
        self,
        world: World,
        process: Process,
        *,
        brokers: Iterable[int] = (),
        identity: Credentials | None = None,
        timeout_ms: int = 120_000,
    ) -> None:
        process.client_count += 1
        self.clock = process.clock
        self.scope = TaskScope(process.name)
        self.brokers = list(brokers) or [node_id for node_id, node in world.nodes.items() if node.is_broker]
        self.timeout_ms = timeout_ms
        self.attempt_ms = ATTEMPT_MS
        self._world = world
        self._network = process.network
        self._identity = identity
        self._rng = process.entropy.stream(f"client/{process.client_count}")
        self._connect()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: Any) -> None:
        await self._channel.close()
        await self.scope.__aexit__(*exception)

    def _connect(self) -> None:
        self.broker_id = self._rng.choice(self.brokers)
        endpoint = self._world.nodes[self.broker_id].lane_endpoint
        self._channel = LaneChannel(endpoint, clock=self.clock, network=self._network, identity=self._identity)
        self.stub: Any = MessagingServiceStub(cast(grpc.aio.Channel, self._channel))

    def reconnect(self) -> None:
        """Break the connection, with all its calls, and choose a broker again."""
        self._channel.reset(ConnectionResetError("the connection was replaced"))
        self.scope.spawn(self._channel.close(), name="close")
        self._connect()

    def new_uuid(self) -> str:
        return uuid_of(self._rng.getrandbits(128))

    async def recover(self, stub: object, error: LogClusterError, failure_count: int) -> None:
        """Prepare the next attempt after a call on `stub` has failed."""
        is_broken = "status" in error.facts or isinstance(error, _CONNECTION_ERRORS)
        if is_broken and stub is self.stub:
            self.reconnect()
        backoff_ms = self._rng.randint(10, min(200, 10 << failure_count))
        await self.clock.sleep_ms(max(backoff_ms, int(str(error.facts.get("retry_after_ms", 0)))))

    async def call(self, method: str, request: Any, *, wait_ms: int = 0) -> Any:
        """Make a unary call, with retries. It sets the request's `is_retry` and `timeout_ms`.

        Raises:
            LogClusterError: it is definite only if no attempt can have had an effect.
        """
        deadline_ms = self.clock.monotonic_ms() + self.timeout_ms
        attempt_ms, failure_count, is_doubtful = self.attempt_ms, 0, False
        is_retry = getattr(request, "is_retry", False)
        while True:
            if hasattr(request, "is_retry"):
                request.is_retry = is_retry or failure_count > 0
            if hasattr(request, "timeout_ms"):
                request.timeout_ms = max(1, deadline_ms - self.clock.monotonic_ms())
            stub, began_ms = self.stub, self.clock.monotonic_ms()
            try:
                return await self.attempt(method, request, attempt_ms + wait_ms)
            except LogClusterError as failure:
                error = failure
            failure_count += 1
            is_doubtful |= not error.definite
            if 2 * (self.clock.monotonic_ms() - began_ms) > attempt_ms:
                attempt_ms = min(2 * attempt_ms, ATTEMPT_MS_MAX)
            await self.recover(stub, error, failure_count)
            if not is_retriable(error) or self.clock.monotonic_ms() >= deadline_ms:
                if is_doubtful and error.definite:
                    raise errors.RequestTimedOut(f"an attempt had no result, and the last one: {error!r}") from error
                raise error

    async def attempt(self, method: str, request: Any, timeout_ms: int) -> Any:
        """Make a unary call once."""
        try:
            return await getattr(self.stub, method)(request, timeout=timeout_ms / 1000)
        except grpc.aio.AioRpcError as failure:
            raise error_from_rpc(failure) from None

    async def receive(self, group: str, topic: str, max_records: int = 10, **fields: Any) -> pb.ReceiveResponse:
        """Lease records. `fields` are those of ReceiveRequest."""
        attempt_id = self.new_uuid()
        request = pb.ReceiveRequest(group=group, topic=topic, max_records=max_records, attempt_id=attempt_id, **fields)
        response: pb.ReceiveResponse = await self.call("Receive", request, wait_ms=request.max_wait_ms)
        return response

    async def settle(self, group: str, topic: str, actions: Iterable[pb.ReceiptAction]) -> list[int]:
        """Return the ReceiptOutcome of each action."""
        return list((await self.call("Settle", pb.SettleRequest(group=group, topic=topic, actions=actions))).outcomes)


class Stored(NamedTuple):
    """Where a record is. The offset of a delayed record is -1."""

    partition: int
    offset: int


class Sender:
    """A producer for one topic, with one call in flight."""

    def __init__(self, client: MessagingClient, topic: str) -> None:
        self._client = client
        self._topic = topic
        self._token = self._abandoned = b""

    async def send(self, records: Sequence[pb.OutgoingRecord]) -> list[Stored | LogClusterError]:
        """Return the result of each record."""
        results: list[Stored | LogClusterError] = []
        while rest := records[len(results) :]:
            try:
                results += await self._send_some(rest)
            except LogClusterError as error:
                results += [error] * len(rest)
        return results

    async def _send_some(self, records: Sequence[pb.OutgoingRecord]) -> list[Stored | LogClusterError]:
        if not self._token:
            opening = pb.OpenProducerRequest(topic=self._topic, abandoned_token=self._abandoned)
            self._token = (await self._client.call("OpenProducer", opening)).token
        request = pb.SendRequest(topic=self._topic, token=self._token, records=records)
        self._abandoned, self._token = self._token, b""
        response = await self._client.call("Send", request)
        self._token = response.token
        results: list[Stored | LogClusterError] = list(map(Stored, response.partitions, response.offsets, strict=False))
        for failure in response.failures:
            for index in failure.indexes:
                results[index] = error_of(failure.error)
        if response.throttle_ms:
            await self._client.clock.sleep_ms(response.throttle_ms)
        return results


class Transactor:
    """Runs one transaction at a time."""

    def __init__(self, client: MessagingClient) -> None:
        self._client = client
        self._token = b""

    async def transact(
        self,
        outputs: Mapping[str, Iterable[pb.OutgoingRecord]],
        *,
        acknowledgements: Iterable[pb.Acknowledgement] = (),
        receipts: Iterable[pb.QueueReceipt] = (),
    ) -> bool:
        """Return true after the commit, and false if an input is lost.

        Unless it returns true, the caller must call `redeliver` on the subscriptions of the inputs.
        """
        topics = [pb.TopicRecords(topic=topic, records=records) for topic, records in outputs.items()]
        request = pb.TransactRequest(outputs=topics, acknowledgements=acknowledgements, receipts=receipts)
        client, failure_count = self._client, 0
        deadline_ms = client.clock.monotonic_ms() + client.timeout_ms
        while True:
            request.token, request.is_retry, self._token = self._token, False, b""
            response = await client.call("Transact", request)
            self._token = response.token
            if response.outcome in {pb.TRANSACT_OUTCOME_COMMITTED, pb.TRANSACT_OUTCOME_INPUT_LOST}:
                return bool(response.outcome == pb.TRANSACT_OUTCOME_COMMITTED)
            if response.HasField("error"):
                error = error_from_detail(response.error)
                if response.outcome == pb.TRANSACT_OUTCOME_REFUSED:
                    raise error
                if client.clock.monotonic_ms() >= deadline_ms:
                    raise errors.BrokerNotAvailable(f"no attempt has taken effect in time: {error!r}")
                failure_count += 1
                await client.recover(None, error, failure_count)
