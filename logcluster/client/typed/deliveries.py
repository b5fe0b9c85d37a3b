"""Decodes the records that a queue worker has acquired, before they enter its inbox.

A record that cannot be decoded is rejected, because a retry would fail in the same way. Records whose lookup fails are
returned without a failure, and the session acquires no more until the lookup succeeds.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from itertools import takewhile
from typing import Any, Final

from logcluster.client.context import Context
from logcluster.client.queue.delivery import RETURN, Delivery, Lease, Outcome, rejected
from logcluster.client.queue.inbox import Inbox
from logcluster.client.typed.formats import Formats
from logcluster.client.typed.lookups import RETRY_MS, look_up, look_up_once
from logcluster.codecs.protocols import LookupNeeded
from logcluster.model.errors import LogClusterError

logger = logging.getLogger("logcluster.client")

_new: Final[Any] = tuple.__new__


class DeliveryDecoder:
    """Decodes the deliveries of one open queue.

    Args:
        settle: sends an outcome that nobody waits for.
        on_rejected: called for each record that cannot be decoded.
        on_problem: reports an error to the application's next read.
    """

    def __init__(
        self,
        formats: Formats,
        inbox: Inbox,
        *,
        context: Context,
        settle: Callable[[Mapping[Lease, Sequence[int]], Outcome], object],
        on_rejected: Callable[[Delivery, LogClusterError], None],
        on_problem: Callable[[LogClusterError], None],
    ) -> None:
        self.error: LogClusterError | None = None
        """The failure of a lookup that is being retried."""
        self._formats = formats
        self._inbox = inbox
        self._context = context
        self._settle = settle
        self._on_rejected = on_rejected
        self._on_problem = on_problem

    async def receive(self, pending: list[Delivery], *, asked: int) -> None:
        """Put deliveries into the inbox, and return when the session may acquire more."""
        lookups = 0
        while pending:
            topic = pending[0].topic
            count, needed = self._put(list(takewhile(lambda one: one.topic == topic, pending)), asked)  # noqa: B023
            pending = pending[count:]
            if needed is None:
                lookups = 0
                continue
            lookups = 1 if count else lookups + 1
            try:
                await look_up_once(needed, count=lookups)
            except LogClusterError as error:
                if held := _held(pending):
                    self._settle(held, RETURN)
                await self._recover(topic, needed, error)
                return
            except BaseException:
                # The session is opened again. As after a lost response, it must not claim to hold these.
                for lease, offsets in _held(pending).items():
                    lease.place.forget(lease, offsets)
                raise
            pending = [one for one in pending if one._lease.holds(one.offset)]

    def _put(self, deliveries: list[Delivery], asked: int) -> tuple[int, LookupNeeded | None]:
        """Decode deliveries of one topic until a lookup is needed; returns how many are dealt with."""
        formats = self._formats.of(deliveries[0].topic)
        keys, values = [one.key for one in deliveries], [one.value for one in deliveries]
        decoded = formats.decode(keys, values, stops=False)
        ready = []
        for index, (raw, key, value) in enumerate(zip(deliveries, decoded.keys, decoded.values, strict=False)):
            if index in decoded.failures:
                error = decoded.failures[index].error(raw)
                logger.warning("rejected a record that cannot be decoded: %r", error.message)
                self._settle({raw._lease: (raw.offset,)}, rejected(type(error).__name__, error.message))
                self._on_rejected(raw, error)
            else:
                delivery = _new(Delivery, (*raw[:4], key, value, raw.headers))
                delivery._lease = raw._lease
                ready.append(delivery)
        if ready:
            self._inbox.put(ready, asked=asked - len(decoded.failures))
        return len(decoded.values), decoded.needed

    async def _recover(self, topic: str, needed: LookupNeeded, error: LogClusterError) -> None:
        self.error = error
        try:
            if error.retriable:
                try:
                    await look_up(needed, topic=topic, context=self._context)
                    return
                except LogClusterError as lasting:
                    self.error = lasting
            self._on_problem(self.error)
            await self._context.clock.sleep_ms(RETRY_MS)
        finally:
            self.error = None


def _held(deliveries: Sequence[Delivery]) -> dict[Lease, list[int]]:
    held: dict[Lease, list[int]] = {}
    for delivery in deliveries:
        if delivery._lease.holds(delivery.offset):
            held.setdefault(delivery._lease, []).append(delivery.offset)
    return held
