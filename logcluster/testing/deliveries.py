"""A delivery for unit tests of handlers, which needs no cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from types import TracebackType
from typing import Any, Literal, Self

from logcluster.client.queue.delivery import ACCEPT, Delivery, Outcome, failure, rejected, released
from logcluster.client.records import Headers, Key_co, Value_co, header_pairs
from logcluster.model.errors import InvalidRecordState
from logcluster.wire.gen.logcluster.v1 import queues_pb2 as pb

_Word = Literal["acknowledged", "failed", "rejected"]
_WORDS: Mapping[int, _Word] = {
    pb.SETTLEMENT_KIND_ACCEPT: "acknowledged",
    pb.SETTLEMENT_KIND_RELEASE: "failed",
    pb.SETTLEMENT_KIND_REJECT: "rejected",
}


class FakeDelivery(Delivery[Value_co, Key_co]):
    """A `Delivery` that only records its outcome. It also serves as a `ConsumerRecord` or a `BlockingDelivery`.

    ```python
    job = FakeDelivery(Order(id=7), failure_count=4)
    await confirm(job)
    assert (job.outcome, job.reason) == ("rejected", "no such customer")
    ```

    Its methods are awaited on an event loop, and called directly elsewhere. Call the handler inside `with job` to
    settle the job as `process` would: a return acknowledges it, and an exception fails it and propagates.
    """

    _failure_count: int
    _last_reason: str
    _outcome: Outcome | None = None

    def __new__(
        cls,
        value: Value_co,
        *,
        key: Key_co | None = None,
        headers: Headers | Mapping[str, bytes | None] = (),
        topic: str = "jobs",
        partition: int = 0,
        offset: int = 0,
        timestamp_ms: int = 0,
        failure_count: int = 0,
        last_reason: str = "",
    ) -> Self:
        """Create a delivery with these fields. Its `delivery_count` is `failure_count + 1`."""
        self = tuple.__new__(cls, (topic, partition, offset, timestamp_ms, key, value, header_pairs(headers)))
        self._failure_count, self._last_reason = failure_count, last_reason
        return self

    @property
    def delivery_count(self) -> int:
        """See `Delivery.delivery_count`."""
        return self._failure_count + 1

    @property
    def failure_count(self) -> int:
        """See `Delivery.failure_count`."""
        return self._failure_count

    @property
    def last_reason(self) -> str:
        """See `Delivery.last_reason`."""
        return self._last_reason

    @property
    def outcome(self) -> Literal["acknowledged", "failed", "rejected"] | None:
        """How the delivery was settled, or `None` if it was not."""
        return None if self._outcome is None else _WORDS[self._outcome.kind]

    @property
    def error(self) -> str:
        """The `error` of `nack` or `reject`, or the class name of the exception that left its block."""
        return (self._outcome or ACCEPT).error

    @property
    def reason(self) -> str:
        """The `reason` of `nack` or `reject`, or the message of the exception that left its block."""
        return (self._outcome or ACCEPT).reason

    @property
    def delay_ms(self) -> int | None:
        """The `delay_ms` of `nack`."""
        return (self._outcome or ACCEPT).delay_ms

    def ack(self) -> Any:
        """See `Delivery.ack`."""
        return self._settle(ACCEPT)

    def nack(self, *, delay_ms: int | None = None, error: str = "", reason: str = "") -> Any:
        """See `Delivery.nack`.

        Args:
            delay_ms: Kept as `delay_ms`.
            error: Kept as `error`.
            reason: Kept as `reason`.
        """
        return self._settle(released(delay_ms, error, reason))

    def reject(self, *, error: str = "", reason: str = "") -> Any:
        """See `Delivery.reject`.

        Args:
            error: Kept as `error`.
            reason: Kept as `reason`.
        """
        return self._settle(rejected(error, reason))

    def renew(self) -> Any:
        """Do nothing."""
        return _result()

    def _settle(self, outcome: Outcome) -> Any:
        self._outcome = self._outcome or outcome
        if self._outcome.kind != outcome.kind:
            raise InvalidRecordState(f"this delivery was already {self.outcome}", hint="the first outcome is final")
        return _result()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._outcome = self._outcome or (ACCEPT if error is None else failure(error))

    async def __aexit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.__exit__(error_type, error, traceback)


def _result() -> asyncio.Future[None] | None:
    """A future, because a plain handler that is called from an asynchronous test awaits nothing."""
    if (loop := asyncio._get_running_loop()) is None:
        return None
    future: asyncio.Future[None] = loop.create_future()
    future.set_result(None)
    return future
