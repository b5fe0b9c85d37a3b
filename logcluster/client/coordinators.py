"""Sends requests to coordinators, which are looked up through any broker, cached, and looked up again after a move.

A request may be resent after an unknown outcome, because every call of a coordinator service is idempotent.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from typing import Any, Final

from logcluster.client.connections import Stubs, call
from logcluster.client.context import Context
from logcluster.client.retry import is_transient, retry
from logcluster.model.denials import restated
from logcluster.model.errors import (
    BrokerNotAvailable,
    Disconnected,
    InvalidRequest,
    LogClusterError,
    NotCoordinator,
    RequestTimedOut,
    UnavailableError,
    UnknownServerError,
)
from logcluster.model.rights import AclOperation, ResourceType
from logcluster.wire.status import error_from_detail

Method = Callable[[Any], Callable[..., Awaitable[Any]]]
"""Takes the stub of a service, returns its method."""
ATTEMPT_MS: Final = 3_000
"""A silent coordinator is replaced within two such attempts. Later ones get more time, because it is only slow."""


class Coordinators(ABC):
    """The coordinators of one kind, such as those of groups. A key, such as a group name, selects one.

    Args:
        needs: the permission that the calls require. A denied lookup is reported as a lack of this permission.
    """

    _resource_type = ResourceType.GROUP

    def __init__(self, context: Context, *, needs: AclOperation = AclOperation.DESCRIBE) -> None:
        self._context = context
        self._needs = needs
        self._broker_ids: dict[str, int] = {}

    @abstractmethod
    def _service(self, stubs: Stubs) -> Any:
        """The service that the coordinators offer."""

    @abstractmethod
    def _question(self, key: str) -> tuple[Method, object]:
        """What any broker is asked for the coordinator: the method of the service, and its request."""

    def forget(self, key: str) -> None:
        """Look for the coordinator again before the next call."""
        self._broker_ids.pop(key, None)

    async def stub(self, key: str, *, timeout_ms: int) -> Any:
        """The service of the coordinator.

        Raises:
            CoordinatorNotAvailable: no broker coordinates the key at the moment.
            LogClusterError: there can be no such key, or no broker could be asked.
        Cancellation: atomic.
        """
        broker_id = self._broker_ids.get(key)
        if broker_id is None:
            broker_id = self._broker_ids[key] = await self._find(key, timeout_ms)
        try:
            return self._service(self._context.connections.stubs(broker_id))
        except BrokerNotAvailable:
            # It has joined the cluster since this client asked for metadata last.
            self.forget(key)
            await self._context.metadata.refresh()
            raise

    async def _find(self, key: str, timeout_ms: int) -> int:
        method, request = self._question(key)
        response: Any = await self._context.connections.ask_any(
            lambda stubs: method(self._service(stubs)),
            request,
            timeout_ms=timeout_ms,
            attempt_ms=ATTEMPT_MS,
        )
        if not response.coordinators:
            raise UnknownServerError(f"the broker's response contains no coordinator for {key!r}")
        found = response.coordinators[0]
        if found.HasField("error") and found.error.code:
            raise restated(error_from_detail(found.error), self._needs, self._resource_type, key)
        return int(found.broker_id)

    async def call(
        self,
        key: str,
        method: Method,
        request: object,
        *,
        timeout_ms: int | None = None,
        first_error: Callable[[Any], LogClusterError | None] | None = None,
        on_failure: Callable[[LogClusterError], None] | None = None,
        is_worth_it: Callable[[LogClusterError], bool] = is_transient,
    ) -> Any:
        """Call the coordinator until it answers, or time is over.

        Args:
            timeout_ms: for everything; None: the client's request timeout.
            first_error: an error in the answer that stands for the whole of it; one that passes is tried again.
            on_failure: told of every failed attempt.
            is_worth_it: whether an error is followed by another attempt.

        Raises:
            LogClusterError: the coordinator's refusal, or the last failure.
        Cancellation: it may have been carried out.
        """
        context = self._context
        if context.connections.is_closed:
            raise InvalidRequest(
                "the client is closed", hint="close producers, consumers and queues before their client"
            )

        timeouts = 0

        async def attempt(left_ms: int) -> Any:
            stub = await self.stub(key, timeout_ms=left_ms)
            answer = await call(method(stub), request, timeout_ms=min(left_ms, ATTEMPT_MS * max(1, timeouts**2)))
            error = None if first_error is None else first_error(answer)
            if error is not None:
                raise error
            return answer

        def failed(error: LogClusterError) -> None:
            nonlocal timeouts
            timeouts += isinstance(error, RequestTimedOut)
            self.note(key, error)
            if on_failure is not None:
                on_failure(error)

        return await retry(
            attempt,
            clock=context.clock,
            generator=context.generator,
            policy=context.policy,
            timeout_ms=context.options.request_timeout_ms if timeout_ms is None else timeout_ms,
            on_failure=failed,
            is_worth_it=is_worth_it,
        )

    def note(self, key: str, error: LogClusterError) -> None:
        """An attempt failed: whether the coordinator may be another broker now."""
        if isinstance(error, NotCoordinator | UnavailableError):
            broker_id = self._broker_ids.pop(key, None)
            if broker_id is not None and isinstance(error, Disconnected | RequestTimedOut | BrokerNotAvailable):
                self._context.connections.note_failure(broker_id, error)
