"""`Transact`: the entry broker runs a whole transaction for its client. See docs/protocol/messaging.md.

Invariant: only the first call with a token writes, and "nothing has taken effect" is reported only if the coordinator
has aborted the token's epoch, or no commit can have been sent. What this broker remembers only saves work.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from logcluster.broker.coordinators.internal_topic import InternalTopic
from logcluster.broker.requests.access import Operation
from logcluster.broker.requests.leases import LeaseRequests
from logcluster.client.transactions.losses import is_lasting
from logcluster.model import errors
from logcluster.model.caller import Caller
from logcluster.model.denials import prefix_hint
from logcluster.model.errors import LogClusterError
from logcluster.model.limits import KIB
from logcluster.model.rights import AclOperation, ResourceType
from logcluster.protocols.grpc.messaging.backend import Backend
from logcluster.protocols.grpc.messaging.transacting_coordinators import Coordinators
from logcluster.protocols.grpc.messaging.transacting_tokens import (
    SLOW_SETBACKS,
    TIMEOUTS_MS,
    Token,
    decode_token,
    id_prefix,
)
from logcluster.protocols.grpc.messaging.transacting_writes import Writes
from logcluster.wire.gen.logcluster.v1 import messaging_pb2 as pb
from logcluster.wire.status import error_detail

RETRY_WAIT_MS: Final = 2_000
"""A transaction whose call has ended is aborted, unless a retry arrives within this time."""
CANCELLED_WAIT_MS: Final = 300
"""The same, if the client has cancelled the call or lost its connection."""
SLOW_MS: Final = 1_000
"""A transaction of this age was probably interrupted by its client's deadline, not by a crash."""
_POLL_MS: Final = 200
_RESPONSE_MS: Final = 1_000
"""The wait ends this long before the client's deadline, which leaves time for an abort."""
_RUN_BYTES: Final = 16 * KIB
_OF_THIS_EPOCH: Final = (
    errors.InvalidTransactionState,
    errors.TransactionalIdNotFound,
    errors.OutOfOrderSequenceNumber,
    errors.UnknownProducerId,
)


@dataclass(slots=True)
class _Run:
    """A transaction in progress at this broker. It can outlast several calls."""

    caller: Caller
    token: Token
    writes: Writes
    task: asyncio.Task[pb.TransactResponse | LogClusterError]
    size_bytes: int
    abort: asyncio.Task[None] | None = None
    """Pending between two calls."""

    def cancel_abort(self) -> None:
        if self.abort is not None:
            self.abort.cancel()


class Transacting:
    """Serves the transactions of all clients.

    Args:
        topic: the transaction coordinators' topic.
        timeout_ms_max: returns `transactions.timeout_max_ms`.
    """

    def __init__(
        self, backend: Backend, *, topic: InternalTopic, leases: LeaseRequests, timeout_ms_max: Callable[[], int]
    ) -> None:
        self._backend, self._topic, self._leases, self._timeout_ms_max = backend, topic, leases, timeout_ms_max
        self._runs: dict[tuple[str, Token], _Run] = {}

    async def transact(self, caller: Caller, request: pb.TransactRequest, *, timeout_ms: int) -> pb.TransactResponse:
        """Run a transaction, or find out how it has ended. Cancellation: it may commit."""
        self._backend.admit(caller)
        token, prefix = decode_token(request.token), id_prefix(request.transactional_id_prefix, caller.principal)
        margin_ms = min(_RESPONSE_MS, timeout_ms // 4)
        coordinators = Coordinators(self._backend, caller, timeout_ms=timeout_ms - margin_ms // 2)
        if not token.transactional_id:
            return await self._open(coordinators, caller, request, token, prefix)
        try:
            await self._topic.ensure()  # the token may be from before a restore
        except LogClusterError as error:
            raise _unfinished(error) from error
        run = self._runs.get((caller.principal, token))
        if run is None and request.is_retry:
            return await self._recover(coordinators, token)
        try:
            run = run or self._start(caller, request, token, prefix)
        except LogClusterError as error:
            return await self._resolve(coordinators, token, error, may_be_committed=False)
        return await self._wait(coordinators, run, timeout_ms - margin_ms)

    def _authorize(self, caller: Caller, token: Token, prefix: str) -> None:
        try:
            self._backend.access.check(caller, Operation.WRITE_TRANSACTIONAL_ID, token.transactional_id)
        except errors.TransactionalIdAuthorizationFailed as error:
            hint = prefix_hint(caller.principal, AclOperation.WRITE, ResourceType.TRANSACTIONAL_ID, prefix)
            raise type(error)(error.message, hint=hint, **error.facts) from None

    async def _open(
        self, coordinators: Coordinators, caller: Caller, request: pb.TransactRequest, blank: Token, prefix: str
    ) -> pb.TransactResponse:
        """Issue a token, which the client must hold before anything is written. A refused request costs no ID."""
        token = blank._replace(transactional_id=prefix + self._backend.entropy.random_id().hex())
        try:
            self._authorize(caller, token, prefix)
            await Writes(self._backend, self._leases, caller, token).prepare(request)
            await self._topic.ensure()
            token = await coordinators.init(token, timeout_ms=self._timeout_ms(token))
        except LogClusterError as error:
            if not is_lasting(error):
                message = f"the transaction could not start: {error.message}"
                raise errors.BrokerNotAvailable(message, hint=error.hint) from error
            return _without_effect(blank, error)
        return _without_effect(token, None)

    def _timeout_ms(self, token: Token) -> int:
        return min(token.timeout_ms, self._timeout_ms_max())

    def _start(self, caller: Caller, request: pb.TransactRequest, token: Token, prefix: str) -> _Run:
        backend, size_bytes = self._backend, _RUN_BYTES + 2 * request.ByteSize()  # the request, and its batches
        self._authorize(caller, token, prefix)
        try:
            backend.pool.check(caller.principal, size_bytes)
        except errors.LimitExceeded as error:
            if size_bytes > backend.pool.share_bytes:
                raise
            raise errors.Overloaded(error.message, hint=error.hint, **error.facts) from None
        writes = Writes(backend, self._leases, caller, token)
        task = backend.scope.spawn(self._run(caller, request, token, writes), name="transact")
        backend.pool.add(caller.principal, size_bytes)
        run = self._runs[caller.principal, token] = _Run(caller, token, writes, task, size_bytes)
        return run

    def _forget(self, run: _Run) -> None:
        if self._runs.get((run.caller.principal, run.token)) is run:
            del self._runs[run.caller.principal, run.token]
            self._backend.pool.add(run.caller.principal, -run.size_bytes)

    async def _run(
        self, caller: Caller, request: pb.TransactRequest, token: Token, writes: Writes
    ) -> pb.TransactResponse | LogClusterError:
        clock, may_be_committed = self._backend.clock, False
        coordinators = Coordinators(self._backend, caller, timeout_ms=token.timeout_ms + TIMEOUTS_MS[0])
        began_ms = clock.monotonic_ms()
        try:
            await writes.prepare(request)
            await writes.write()
            may_be_committed = not writes.is_empty
            following = await coordinators.end(token, "commit")
        except LogClusterError as error:
            is_late = clock.monotonic_ms() - began_ms >= self._timeout_ms(token) - SLOW_MS
            setbacks = max(SLOW_SETBACKS, token.setbacks + 1) if is_late else token.setbacks
            try:
                response = await self._resolve(
                    coordinators, token, writes.loss or error, may_be_committed=may_be_committed, setbacks=setbacks
                )
            except LogClusterError as unresolved:
                return unresolved
            if writes.loss and response.outcome != pb.TRANSACT_OUTCOME_COMMITTED:
                response.outcome = pb.TRANSACT_OUTCOME_INPUT_LOST
        else:
            is_fast = clock.monotonic_ms() - began_ms < SLOW_MS
            response = _committed(following.with_setbacks(0) if is_fast else following)
        if writes.throttle_ms:  # only now, when the pause blocks no reader
            await clock.sleep_ms(writes.throttle_ms)
        return response

    async def _wait(self, coordinators: Coordinators, run: _Run, wait_ms: int) -> pb.TransactResponse:
        backend, writes, stored_count = self._backend, run.writes, run.writes.stored_count
        run.cancel_abort()
        try:
            await asyncio.wait([run.task], timeout=wait_ms / 1000)
        except asyncio.CancelledError:
            self._abort_later(run, CANCELLED_WAIT_MS)
            raise
        if run.task.done():
            self._forget(run)
            result = _unfinished(None) if run.task.cancelled() else run.task.result()
            if isinstance(result, LogClusterError):
                raise result
            return result
        self._abort_later(run, RETRY_WAIT_MS)
        obstacle = writes.obstacle
        if backend.may_be_fenced() or isinstance(obstacle, errors.BrokerNotAvailable | errors.Disconnected):
            raise _unfinished(obstacle)
        is_throttled = bool(writes.throttle_ms) or isinstance(obstacle, errors.Overloaded)
        if obstacle is not None and obstacle.definite and not is_throttled:
            # More time does not help an offline or full partition, and would block the readers of the others.
            run.task.cancel()
            return await self._resolve(coordinators, run.token, obstacle, may_be_committed=False)
        if is_throttled or writes.stored_count > stored_count:
            raise _in_progress()
        raise _unfinished(obstacle)

    def _abort_later(self, run: _Run, delay_ms: int) -> None:
        async def abort() -> None:
            if run.token.is_slow:  # its client may be waiting at another broker
                await asyncio.wait([run.task])
            await self._backend.clock.sleep_ms(delay_ms)
            run.task.cancel()
            with contextlib.suppress(LogClusterError):  # it has committed, or it will time out
                await Coordinators(self._backend, run.caller, timeout_ms=TIMEOUTS_MS[0]).end(run.token, "abort")
            # ablation messaging-abandoned-memory: skip
            self._forget(run)

        run.cancel_abort()
        if not self._backend.scope.is_closed:
            run.abort = self._backend.scope.spawn(abort(), name="abort")

    async def _recover(self, coordinators: Coordinators, token: Token) -> pb.TransactResponse:
        """End a transaction that another broker may be running. That fences it."""
        while True:
            try:
                open_ms = await coordinators.open_ms(token)
            except LogClusterError as error:
                raise _unfinished(error) if error.retriable else _unknown(error) from error
            if open_ms is None or not token.is_slow:
                break
            if coordinators.remaining_ms < 2 * _POLL_MS:
                raise _in_progress()
            await self._backend.clock.sleep_ms(_POLL_MS)
        setbacks = token.setbacks + (token.is_slow or (open_ms or 0) >= SLOW_MS)
        return await self._resolve(coordinators, token, None, may_be_committed=True, setbacks=setbacks)

    async def _resolve(
        self,
        coordinators: Coordinators,
        token: Token,
        cause: LogClusterError | None,
        *,
        may_be_committed: bool,
        setbacks: int = 0,
    ) -> pb.TransactResponse:
        """Abort a transaction, unless this call or a duplicate of it has committed it."""
        try:
            outcome, following = await coordinators.resolve(token)
        except (errors.TransactionalIdNotFound, errors.TransactionalIdAuthorizationFailed) as error:
            if may_be_committed:
                raise _unknown(error) from error
            return _without_effect(Token(), cause)
        except LogClusterError as error:
            raise _unfinished(error) if error.retriable else _unknown(error) from error
        # ablation messaging-retry-finds-commit: False
        if outcome == "commit":
            return _committed(following)
        return _without_effect(following.with_setbacks(max(setbacks, token.setbacks)), cause)


def _committed(following: Token) -> pb.TransactResponse:
    return pb.TransactResponse(token=following.encode(), outcome=pb.TRANSACT_OUTCOME_COMMITTED)


def _without_effect(following: Token, cause: LogClusterError | None) -> pb.TransactResponse:
    response = pb.TransactResponse(token=following.encode(), outcome=pb.TRANSACT_OUTCOME_REPEAT)
    if cause is not None:
        response.error.CopyFrom(error_detail(cause))
        response.error.definite = True
        if is_lasting(cause) and not isinstance(cause, _OF_THIS_EPOCH):
            response.outcome = pb.TRANSACT_OUTCOME_REFUSED
    return response


def _in_progress() -> LogClusterError:
    return errors.RequestTimedOut(
        "the transaction is still in progress", hint="use smaller transactions, or raise the user's quota"
    )


def _unfinished(cause: LogClusterError | None) -> LogClusterError:
    """Return an error that sends the client to another broker, because this one may be cut off."""
    reason = "a leader or a coordinator does not respond" if cause is None else cause.message
    return errors.Disconnected(f"the transaction has not ended yet: {reason}", hint="run `logcluster cluster health`")


def _unknown(cause: LogClusterError) -> LogClusterError:
    """Return an error that is neither retriable nor definite."""
    return errors.UnknownServerError(
        f"the outcome of the transaction cannot be determined: {cause.message}",
        hint="continue without a token; the inputs are delivered again unless the transaction has committed",
        cause=type(cause).__name__,
    )
