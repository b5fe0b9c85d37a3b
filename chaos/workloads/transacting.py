"""What workloads with transactions have in common: instances, and transactions in the history.

Everything that a transaction may write is named when it begins, because a process that is killed says nothing more.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any, Final

from chaos.workloads.worker import Worker
from logcluster.client.client import Client
from logcluster.client.futures import RecordFuture
from logcluster.client.producer import Producer
from logcluster.client.transactions.transaction import Transaction
from logcluster.model.errors import LogClusterError, ProducerFenced
from logcluster_sim.recording.voice import Operation

ASK_AGAIN_MAX: Final = 20


@dataclass(slots=True)
class End:
    """A transaction of the history, and how it ended. Without an operation nothing was written."""

    operation: Operation | None = None
    is_committed: bool = False
    sent: list[RecordFuture] = field(default_factory=list)


class Transacting(Worker):
    """Base class for workers that record transactions in the history."""

    def __init__(self, **given: Any) -> None:
        super().__init__(**given)
        self._voice = self.voice()
        self._transaction_count = 0
        self._instance_count = 0
        self._about: dict[str, Any] = {}

    @asynccontextmanager
    async def producer(self, client: Client, transactional_id: str, *, timeout_ms: int) -> AsyncIterator[Producer]:
        """Another instance of a transactional id.

        Raises:
            LogClusterError: it cannot begin.
        """
        self._instance_count += 1
        self._about = {"transactional_id": transactional_id, "instance": f"{self.life}.{self._instance_count}"}
        with self._voice.attempt("init_transactions", transactional_id, instance=self._about["instance"]) as start:
            async with client.producer(
                transactional_id=transactional_id, transaction_timeout_ms=timeout_ms, linger_ms=5
            ) as producer:
                self._voice.ok(start, transactional_id)
                yield producer

    def new_origin(self) -> str:
        """A word for the values of the next transaction."""
        self._transaction_count += 1
        return f"{self.life}.{self._transaction_count}"

    def begins(self, end: End, steps: list[Any], **meta: Any) -> None:
        """It is about to write its first record; `steps` names all."""
        end.operation = self._voice.invoke("txn", steps, **self._about, **meta)

    @asynccontextmanager
    async def ending(self, transaction: Transaction, end: End) -> AsyncIterator[None]:
        """The block around a transaction: writes how it ended, and asks again until somebody knows.

        Raises:
            ProducerFenced: the instance is over.
            LogClusterError: nobody knows how it ended.
        """
        try:
            yield
        except LogClusterError as error:
            failure = await self._find_out(transaction, error)
            if failure is not None:
                self._failed(transaction, end, failure)
                if isinstance(failure, ProducerFenced) or transaction.outcome is None:
                    raise failure from error
                return
        end.is_committed = True
        if end.operation is None:
            return
        offsets = [(await future).offset for future in end.sent]
        sends = [step for step in end.operation.value if step[0] == "send"]
        steps = [step for step in end.operation.value if step[0] != "send"]
        steps += [["send", [key, offset, value]] for (_, (key, _, value)), offset in zip(sends, offsets, strict=True)]
        self._voice.ok(end.operation, steps)

    async def _find_out(self, transaction: Transaction, failure: LogClusterError) -> LogClusterError | None:
        """Ask again while nobody knows whether it was committed; None: it was."""
        for _ in range(ASK_AGAIN_MAX):
            if failure.definite or transaction.outcome is not None:
                break
            try:
                await transaction.commit()
            except LogClusterError as error:
                failure = error
            else:
                return None
        return failure

    def _failed(self, transaction: Transaction, end: End, failure: LogClusterError) -> None:
        if end.operation is None:
            return
        if transaction.outcome == "abort":
            self._voice.refused(end.operation, failure)
        else:
            self._voice.failed(end.operation, failure)
