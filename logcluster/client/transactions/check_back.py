"""Responds to the cluster's check-backs for undecided prepared transactions.

Check-backs arrive on a stream that the client opens to the coordinator of the name, so the client needs no listener.
The stream is reopened when the coordinator moves. This module also applies the application's decision.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
from collections.abc import Awaitable, Callable
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Self

from grpc.aio import AioRpcError

from logcluster.client.context import Context
from logcluster.client.coordinators import ATTEMPT_MS
from logcluster.client.misuse import RequiresAsyncWith
from logcluster.client.transactions.coordinator import TransactionCoordinators
from logcluster.client.transactions.prepared import PreparedTransaction
from logcluster.model.errors import InvalidRequest, InvalidTransactionState, LogClusterError, ProducerFenced
from logcluster.model.rights import AclOperation
from logcluster.runtime.disk import ThreadedDisk
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.v1 import transactions_pb2 as pb
from logcluster.wire.status import error_from_rpc

logger = logging.getLogger("logcluster.client")

STREAM_PAUSE_MS: Final = 200
QUESTIONS_AT_ONCE_MAX: Final = 16

Decide = Callable[[str], Awaitable[bool | None] | bool | None]
"""A function that takes a token and returns `True` to commit, `False` to abort, or `None` if it cannot decide yet."""


class CheckBack:
    """A listener that resolves undecided prepared transactions. Create it with `Client.check_back`.

    ```python
    async with client.check_back("shop", decide):
        ...
    ```

    While the block is open, the client calls `decide` for each token that the cluster sends, and applies the result. If
    `decide` raises, the exception is logged and the cluster checks back later. A listener can be opened once.
    """

    def __init__(self, name: str, decide: Decide, *, context: Context) -> None:
        given: object = name
        if not isinstance(given, str) or not given:
            raise InvalidRequest(
                f"the check-back name must be a non-empty string, not {name!r}",
                hint="use the name that was passed to `prepare`",
            )
        if not callable(decide):
            raise InvalidRequest(f"`decide` must be a function that takes a token, not {decide!r}")
        self.name = name
        """The check-back name."""
        self._decide = decide
        self._context = context
        self._coordinators = TransactionCoordinators(context, needs=AclOperation.WRITE)
        self._scope = TaskScope("client/check-back")
        self._threads: ThreadedDisk | None = None
        """For functions that block."""
        self._free = asyncio.Semaphore(QUESTIONS_AT_ONCE_MAX)

    if not TYPE_CHECKING:
        __enter__ = RequiresAsyncWith()

    async def __aenter__(self) -> Self:
        """Begin to answer.

        Raises:
            LogClusterError: the cluster will never ask, for example because the caller lacks a permission.
        """
        self._context.origin.check()
        if self._scope.is_closed or self._scope.task_count:
            raise InvalidRequest(
                "this check-back was already started", hint="create another one with `client.check_back()`"
            )
        try:
            await self._coordinators.stub(self._key, timeout_ms=ATTEMPT_MS)
        except LogClusterError as error:
            if not error.retriable:
                raise
            self._coordinators.note(self._key, error)
        self._scope.spawn(self._listen(), name="listen")
        return self

    async def __aexit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Answer no more; what is not decided is asked again, here or elsewhere."""
        if not self._context.origin.is_inherited:
            await self._scope.close()
            # Not here: a function that still runs may need this loop.
            if self._threads is not None:
                await asyncio.get_running_loop().run_in_executor(None, self._threads.close)

    @property
    def _key(self) -> str:
        """Under which the coordinator of the name's tokens is found."""
        return f"{self.name}#"

    async def _listen(self) -> None:
        request = pb.WatchPreparedTransactionsRequest(name=self.name)
        while True:
            try:
                stub = await self._coordinators.stub(self._key, timeout_ms=ATTEMPT_MS)
                await self._follow(stub.WatchPreparedTransactions(request))
            except AioRpcError as failure:
                self._coordinators.note(self._key, error_from_rpc(failure))
            except LogClusterError as error:
                self._coordinators.note(self._key, error)
            await self._context.clock.sleep_ms(STREAM_PAUSE_MS)

    async def _follow(self, stream: Any) -> None:
        async for message in stream:
            await self._free.acquire()
            self._scope.spawn(self._answer(message.token), name="answer")

    async def _answer(self, token: str) -> None:
        """Find out, and carry it out; whatever fails here is asked again."""
        try:
            decision = await self._ask(token)
            if decision is None:
                return
            prepared = PreparedTransaction(token, context=self._context)
            await (prepared.commit() if decision else prepared.abort())
        except (InvalidTransactionState, ProducerFenced) as error:
            logger.debug("%s was decided by another client: %s", token, error.message)
        except LogClusterError as error:
            logger.warning("%s is still undecided, and the cluster will check back again: %s", token, error.message)
        finally:
            self._free.release()

    async def _ask(self, token: str) -> bool | None:
        """Let the application decide; a function that blocks does so in a thread."""
        decide = self._decide
        try:
            if inspect.iscoroutinefunction(decide):
                decision = await decide(token)
            else:
                if self._threads is None:
                    self._threads = ThreadedDisk(threads_max=QUESTIONS_AT_ONCE_MAX, name="check-back")
                decision = await self._threads.run(partial(decide, token))
                if inspect.isawaitable(decision):
                    decision = await decision
            if decision is not None and not isinstance(decision, bool):
                raise TypeError(f"`decide` must return True, False or None, not {decision!r}")
        except Exception:
            logger.exception("`decide` failed for %s; the cluster will check back again", token)
            return None
        return decision
