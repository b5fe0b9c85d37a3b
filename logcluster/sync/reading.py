"""Iteration over a consumer's records from a thread other than the event loop's.

The loop crosses to the event loop once per batch, not once per record. Both threads share one iterator, so the consumer
always knows which record the application holds; commits and redeliveries depend on that. A record that the application
did not see because of Ctrl-C is delivered again.
"""

from __future__ import annotations

from collections.abc import Coroutine, Iterator
from itertools import groupby
from types import TracebackType
from typing import Any, Final, Generic

from logcluster.client.consumer import Consumer
from logcluster.client.record_columns import RecordColumns
from logcluster.client.records import ConsumerRecord, Key_co, Value_co
from logcluster.runtime.threads import current_caller
from logcluster.sync.blocking import BlockingContext, Result

RECORDS_PER_CALL_MAX: Final = 5_000


class BlockingReader(BlockingContext, Generic[Value_co, Key_co]):
    """The iteration of a blocking consumer."""

    _target: Consumer[Any, Any]
    _reader: object = None
    """The thread that has received records last."""

    def __exit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        try:
            if error_type is None and self._reader is current_caller() and self._is_usable:
                self._call(self._target.mark_processed)  # another thread may have failed, or still be working
        finally:
            super().__exit__(error_type, error, traceback)

    def _wait(self, work: Coroutine[Any, Any, Result]) -> Result:
        result = super()._wait(work)
        if result is True or isinstance(result, list):  # a step of an iteration, or `read`
            self._reader = current_caller()
        return result

    def __iter__(self) -> Iterator[ConsumerRecord[Value_co, Key_co]]:
        """Iterate over records until the consumer ends. A later loop neither skips nor repeats records."""
        target = self._target
        records: Iterator[ConsumerRecord[Value_co, Key_co]] = iter(())
        seen = 0

        async def take() -> bool:
            # Noted here and not by whoever waits, whom Ctrl-C may keep from it.
            nonlocal records, seen
            taken = await target.take_loop(RECORDS_PER_CALL_MAX)
            records, seen = taken or iter(()), 0
            return taken is not None

        try:
            while self._wait(take()):
                for record in records:
                    yield record
                    seen += 1
        except GeneratorExit:
            raise  # the loop was left with the record in hand
        except BaseException:
            if self._is_usable:
                self._call(lambda: target.seen(seen))
            raise

    def _undo(self, result: object) -> None:
        if isinstance(result, RecordColumns) and result:
            self._target.give_back(result)
        elif isinstance(result, list) and result and isinstance(result[0], ConsumerRecord):
            for _, records in groupby(result, key=lambda record: (record.topic, record.partition)):
                self._target.give_back(list(records))
