"""Sends a request to the broker that leads a partition or a coordinator shard, and retries it until a deadline.

The leader is looked up again for every attempt. If this broker is the leader, the request is handled without an RPC.

Invariant: an error is definite only if no attempt can have been applied. If one attempt has an unknown outcome, a
later rejection proves nothing about it, so the caller receives an error that is not definite. A caller to which earlier
attempts do not matter turns this off in its `RetryPolicy`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Protocol, TypeAlias, TypeVar

import grpc

from logcluster.broker.metadata.controller_client import Channels
from logcluster.broker.metadata.pauses import late_request
from logcluster.model.errors import Disconnected, LogClusterError, RequestTimedOut
from logcluster.model.ids import Endpoint
from logcluster.runtime.clock import Clock
from logcluster.wire.status import error_from_rpc

Response = TypeVar("Response")
LocalCall: TypeAlias = Callable[[int], Awaitable[Response]]
"""Handles one attempt on this broker, given its timeout in milliseconds."""
RemoteCall: TypeAlias = Callable[[grpc.aio.Channel, int], Awaitable[Response]]
"""Sends one attempt over a channel, given its timeout in milliseconds. It may raise `AioRpcError`."""


class BrokerAddress(Protocol):
    """The ID and lane address of a broker."""

    @property
    def broker_id(self) -> int: ...

    @property
    def host(self) -> str: ...

    @property
    def lane_port(self) -> int: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class RetryPolicy:
    """How one kind of request is retried.

    Attributes:
        backoff_ms: the pause between attempts.
        attempt_timeout_ms: the timeout of the first attempt, so that an unresponsive leader that has been replaced does
            not use up the deadline. It doubles after every timeout, so that a slow leader can finish. With None, only
            the deadline limits an attempt.
        unknown_outcome: raised instead of a definite error if an earlier attempt may have been applied. With None, the
            error of the last attempt is raised, which suits reads and idempotent requests.
    """

    backoff_ms: int
    attempt_timeout_ms: int | None = None
    unknown_outcome: type[RequestTimedOut | Disconnected] | None = RequestTimedOut


class Peers:
    """Routes requests to this broker or to another one.

    Args:
        broker_id: the ID of this broker.
    """

    def __init__(self, channels: Channels, *, broker_id: int, clock: Clock) -> None:
        self._channels = channels
        self._broker_id = broker_id
        self._clock = clock
        self._latency_ms = 0
        """Of the latest request that succeeded. The next one gets twice as long before it is repeated."""

    async def call(
        self,
        locate: Callable[[], Awaitable[BrokerAddress]],
        *,
        local: LocalCall[Response] | None,
        remote: RemoteCall[Response],
        policy: RetryPolicy,
        timeout_ms: int,
        is_retriable: Callable[[LogClusterError], bool] = lambda error: error.retriable,
        on_retry: Callable[[], None] = lambda: None,
        is_late: Callable[[], bool] = lambda: False,
    ) -> Response:
        """Send a request until it succeeds, fails permanently or times out. The request must be safe to repeat.

        Args:
            locate: returns the current leader. Its errors count as failed attempts.
            local, remote: see `call_once`.
            on_retry: called before every pause between attempts.
            is_late: no attempt is made once this is true; see `PauseDetector.watch`.

        Raises:
            LogClusterError: the error of the last attempt, or `policy.unknown_outcome` if that error is definite and
                an earlier one was not.
        Cancellation: the request may have been applied.
        """
        called_ms = self._clock.monotonic_ms()
        deadline_ms = called_ms + timeout_ms
        attempt_ms_max = max(policy.attempt_timeout_ms or timeout_ms, 2 * self._latency_ms)
        unknown_outcome: type[RequestTimedOut | Disconnected] | None = None  # set once an attempt may be applied
        while True:
            if is_late():
                raise late_request(unknown_outcome) if unknown_outcome else late_request()
            began_ms = self._clock.monotonic_ms()
            attempt_ms = max(1, min(deadline_ms - began_ms, attempt_ms_max))
            try:
                response = await self.call_once(await locate(), local=local, remote=remote, timeout_ms=attempt_ms)
            except LogClusterError as error:
                if not is_retriable(error) or self._clock.monotonic_ms() + policy.backoff_ms >= deadline_ms:
                    if unknown_outcome and error.definite:
                        raise unknown_outcome(
                            f"an earlier attempt may have been applied; the last attempt failed: {error.message}"
                        ) from error
                    raise
                if not error.definite:
                    unknown_outcome = policy.unknown_outcome
            else:
                self._latency_ms = self._clock.monotonic_ms() - called_ms
                return response
            if self._clock.monotonic_ms() - began_ms > attempt_ms // 2:  # a leader may give up before the deadline
                attempt_ms_max *= 2
            on_retry()
            await self._clock.sleep_ms(policy.backoff_ms)

    async def call_once(
        self,
        broker: BrokerAddress,
        *,
        local: LocalCall[Response] | None,
        remote: RemoteCall[Response],
        timeout_ms: int,
    ) -> Response:
        """Send a request to a broker once.

        Args:
            local: used if `broker` is this broker. With None, this broker is also called by RPC.
            remote: used for any other broker.

        Raises:
            LogClusterError: the broker rejected the request or did not respond.
        Cancellation: the request may have been applied.
        """
        if broker.broker_id == self._broker_id and local is not None:
            return await local(timeout_ms)
        try:
            return await remote(self._channels.channel(Endpoint(broker.host, broker.lane_port)), timeout_ms)
        except grpc.aio.AioRpcError as error:
            raise error_from_rpc(error) from error
