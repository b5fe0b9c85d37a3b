"""The transactional producer, which sends through one transaction at a time."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from types import TracebackType
from typing import Any, Self

from logcluster.client.context import Context
from logcluster.client.group.consumer import GroupConsumer
from logcluster.client.misuse import misuse
from logcluster.client.producer import Producer
from logcluster.client.sending.accumulator import AccumulatorOptions
from logcluster.client.transactions.instance import Instance
from logcluster.client.transactions.offsets import not_begun
from logcluster.client.transactions.transaction import Transaction
from logcluster.model.errors import InvalidTransactionState
from logcluster.runtime.time_limit import time_limit
from logcluster.wire.gen.logcluster.v1 import data_pb2


class TransactionalProducer(Producer[Any, Any]):
    """The producer that `Client.producer` creates for a `transactional_id`. `Producer` documents its interface.

    Args:
        timeout_ms: how long a transaction may stay open before the cluster aborts it.
        kind: the class of its transactions.
    """

    def __init__(
        self, options: AccumulatorOptions, *, context: Context, timeout_ms: int, kind: type[Transaction] = Transaction
    ) -> None:
        self._timeout_ms = timeout_ms
        self._kind = kind
        super().__init__(options, context=context, acks=data_pb2.ACKS_ALL)

    def _start_over(self) -> None:
        super()._start_over()
        assert self._options.transactional_id is not None
        self._instance: Instance[Transaction[Any, Any]] = Instance(
            self._options.transactional_id, timeout_ms=self._timeout_ms, context=self._context
        )

    async def __aenter__(self) -> Self:
        """Begin to use the transactional id; whoever used it before is fenced."""
        await super().__aenter__()
        try:
            await self._instance.start()
        except BaseException:
            await self._stop()
            raise
        self._context.undecided.producers[self] = self._timeout_ms
        return self

    async def __aexit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._context.undecided.producers.pop(self, None)
        if error is not None and asyncio._get_running_loop() is not None:
            self._context.undecided.ended_without_consumer("abort")  # records may have been collected for it
        transaction = self._instance.current
        if transaction is not None and not self._context.origin.is_inherited:
            with suppress(TimeoutError):  # the cluster then aborts it
                async with time_limit(self._close_left_ms):
                    await transaction._abandon()
        await super().__aexit__(error_type, error, traceback)

    def _unfinished(self) -> list[str]:
        if self._instance.current is None:
            return []
        return [f"a transaction of {self._instance.transactional_id!r} is open, and will be aborted"]

    def transaction(
        self, consumer: GroupConsumer[Any, Any] | None = None, *, prepare: bool = False
    ) -> Transaction[Any, Any]:
        """Create the next transaction; see `Producer.transaction`."""
        try:
            super()._check_open()
            self._instance.check()
        except BaseException:
            not_begun(consumer)
            raise
        return self._kind(
            self._options, context=self._context, instance=self._instance, consumer=consumer, prepare=prepare
        )

    def _check_open(self) -> None:
        """Nothing is sent here."""
        super()._check_open()
        self._instance.check()
        raise misuse(
            InvalidTransactionState(
                "a producer with a `transactional_id` must send inside a transaction",
                hint="use `async with producer.transaction() as txn: await txn.send(...)`",
            )
        )

    @property
    def buffered_size_bytes(self) -> int:
        """What the open transaction holds in records without an outcome."""
        transaction = self._instance.current
        return 0 if transaction is None else transaction.buffered_size_bytes

    async def _drain(self) -> None:
        """Wait for the records of the open transaction."""
        transaction = self._instance.current
        if transaction is not None:
            await transaction._drain()
