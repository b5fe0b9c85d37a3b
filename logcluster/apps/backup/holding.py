"""Keeps the brokers from deleting the records that a backup or a standby has yet to copy."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager, suppress
from typing import Final

from logcluster.client.connections import call
from logcluster.client.context import Context
from logcluster.model.errors import LogClusterError
from logcluster.runtime.scope import TaskScope
from logcluster.runtime.window import for_each
from logcluster.wire.gen.logcluster.v1.backup_state_pb2 import HoldRecordsRequest

RENEW_INTERVAL_MS: Final = 2_000
CALL_MS: Final = 1_000

Needed = Iterable[tuple[bytes, int, int]]
"""The topic ID, the partition, and the first offset to keep."""


class RecordHold:
    """One hold on all brokers. It ignores errors: its user must notice missing records anyway."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._hold_id = context.generator.randbytes(16)

    async def set(self, needed: Needed | None) -> None:
        """Start, renew or change the hold. None holds every record, and nothing ends it."""
        context, request = self._context, HoldRecordsRequest(hold_id=self._hold_id, holds_all=needed is None)
        for topic_id, partition, offset in needed or ():
            request.partitions.add(topic_id=topic_id, partition=partition, start_offset=offset)

        async def send(broker_id: int) -> None:
            with suppress(LogClusterError):
                await call(context.connections.stubs(broker_id).backup_state.HoldRecords, request, timeout_ms=CALL_MS)

        if not context.connections.is_closed:
            context.metadata.request_refresh()  # brokers may have joined
            live = [broker_id for broker_id, broker in context.cache.brokers.items() if broker.state != "fenced"]
            await for_each(live, send, count_max=len(live) or 1)


@asynccontextmanager
async def holding_records(context: Context, needed: Callable[[], Needed | None]) -> AsyncIterator[None]:
    """Hold what `needed` returns at each renewal, for the length of the block."""
    hold = RecordHold(context)

    async def renew() -> None:
        while True:
            await context.clock.sleep_ms(RENEW_INTERVAL_MS)
            await hold.set(needed())

    try:
        await hold.set(needed())
        async with TaskScope("backup-hold") as scope:
            scope.spawn(renew(), name="renewals")
            yield
    finally:
        await hold.set(())
