"""The accepts of a queue worker that are waiting for the outputs of their deliveries; see `outputs`."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence

from logcluster.client.outputs import Input, Outputs
from logcluster.client.queue.delivery import Delivery, Lease
from logcluster.client.records import RecordsLost
from logcluster.model.errors import LogClusterError

Settle = Callable[[Sequence[Delivery], RecordsLost | None], None]
"""Receives deliveries, and the failure that forbids their accept."""


class Confirming:
    """The waiting accepts of one worker. Their records stay locked meanwhile."""

    def __init__(self, outputs: Outputs) -> None:
        self._outputs = outputs
        self._waiting: dict[Input, tuple[Sequence[Delivery], Settle]] = {}
        self._has_progress = asyncio.Event()
        self._error: LogClusterError | None = None

    def __len__(self) -> int:
        return len(self._waiting)

    def unconfirmed(self, deliveries: Sequence[Delivery]) -> dict[Input, list[Delivery]]:
        """All deliveries by their input up to now, or nothing if all of them can be accepted at once."""
        outputs = self._outputs
        if not outputs.count and all(delivery._input is None for delivery in deliveries):
            return {}
        by_origin: dict[Input | int, list[Delivery]] = {}
        for delivery in deliveries:
            by_origin.setdefault(delivery._input or delivery._first_send, []).append(delivery)
        inputs = {
            Input(outputs, origin, outputs.count) if isinstance(origin, int) else origin.so_far(): some
            for origin, some in by_origin.items()
        }
        return {} if all(opened.is_confirmed for opened in inputs) else inputs

    def add(self, opened: Input, deliveries: Sequence[Delivery], settle: Settle) -> None:
        """Call `settle` when the outputs of a closed input have ended."""
        self._waiting[opened] = deliveries, settle
        opened.when_finished(self._finished)

    def _finished(self, opened: Input, lost: RecordsLost | None) -> None:
        if (waiting := self._waiting.pop(opened, None)) is not None:
            deliveries, settle = waiting
            settle(deliveries, lost)
            self._has_progress.set()

    def offsets(self, lease: Lease) -> set[int]:
        """The records of a lease that are waiting."""
        return {one.offset for deliveries, _ in self._waiting.values() for one in deliveries if one._lease is lease}

    async def wait_until(self, count_max: int) -> None:
        """Wait until at most this many accepts are waiting."""
        while len(self._waiting) > count_max:
            await self._progress()

    async def wait_for(self, opened: Input) -> None:
        """Wait until the deliveries of an input have been passed on. Raises the error of `end`."""
        while opened in self._waiting:
            await self._progress()
        if self._error is not None:
            raise self._error

    async def _progress(self) -> None:
        self._has_progress.clear()
        await self._has_progress.wait()

    def end(self, error: LogClusterError) -> None:
        """Accept none of the waiting records."""
        self._error = error
        self._waiting.clear()
        self._has_progress.set()
