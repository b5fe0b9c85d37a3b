"""What the blocking queue and its deliveries have beyond what is generated: iterating, and the fields of a record.

The loop takes one record at a time from the queue's inbox, as the asynchronous one does, and keeps none of its own. It
crosses to the event loop only when it has to wait, or the queue has something else to do.
"""

from __future__ import annotations

from collections.abc import Iterator
from types import TracebackType
from typing import TYPE_CHECKING, Any, Generic, Self

from logcluster.client.queue.delivery import Delivery
from logcluster.client.queue.queue import Queue
from logcluster.client.records import Headers, Key_co, Value_co
from logcluster.core.message.properties import MessageProperties
from logcluster.sync.blocking import Blocking, BlockingContext, in_front

if TYPE_CHECKING:
    from logcluster.sync.queue import BlockingDelivery


class BlockingDeliveries(BlockingContext, Generic[Value_co, Key_co]):
    """The iteration of a blocking queue."""

    _target: Queue[Any, Any]

    def __iter__(self) -> Iterator[BlockingDelivery[Value_co, Key_co]]:
        """Iterate over records until `stop`; going on later skips nothing."""
        target = self._target
        unseen: list[Delivery] = []

        async def take() -> bool:
            # Noted here and not by whoever waits, whom Ctrl-C may keep from it.
            unseen.extend(await target.take_batch(1) or ())
            return bool(unseen)

        try:
            while self._wait(take()):
                while unseen:
                    yield in_front(unseen.pop())
                    if not self._is_inherited and (delivery := target.take_from_thread()) is not None:
                        unseen.append(delivery)
        finally:
            if unseen and self._is_usable:
                self._call(lambda: target.give_back(unseen))

    def _undo(self, result: object) -> None:
        if isinstance(result, list) and result and isinstance(result[0], Delivery):
            self._target.give_back(result)


class BlockingRecord(Blocking, Generic[Value_co, Key_co]):
    """The record fields and the context manager of a blocking delivery."""

    _target: Delivery[Value_co, Key_co]

    def __repr__(self) -> str:
        return f"Blocking{self._target!r}"

    @property
    def topic(self) -> str:
        """The topic name."""
        return self._target.topic

    @property
    def partition(self) -> int:
        """The partition number."""
        return self._target.partition

    @property
    def offset(self) -> int:
        """The offset of the record in its partition."""
        return self._target.offset

    @property
    def timestamp_ms(self) -> int:
        """The timestamp of the record, in milliseconds since 1970."""
        return self._target.timestamp_ms

    @property
    def key(self) -> Key_co | None:
        """The key, or `None` if the record has no key."""
        return self._target.key

    @property
    def value(self) -> Value_co:
        """The value, or `None` for a tombstone."""
        return self._target.value

    @property
    def headers(self) -> Headers:
        """The headers as they are stored, as `(name, value)` pairs. `properties` decodes them."""
        return self._target.headers

    @property
    def properties(self) -> MessageProperties:
        """The properties and headers of an AMQP, MQTT or SQS message, or of any other record, as typed values."""
        return self._target.properties

    def __enter__(self) -> Self:
        self._target._is_in_block = True
        return self

    def __exit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if self._is_inherited or (error_type is GeneratorExit and not self._is_usable):
            return
        target: Any = self._target
        self._wait(target.__aexit__(error_type, error, traceback))
