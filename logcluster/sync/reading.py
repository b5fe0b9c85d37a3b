"""Iteration over a consumer's records from a thread other than the event loop's.

The loop crosses to the event loop once per batch, not once per record. Both threads share one iterator, so the consumer
always knows which record the application holds; commits and redeliveries depend on that. A record that the application
did not see because of Ctrl-C is delivered again.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator
from itertools import groupby
from typing import Any, Final, Generic

from logcluster.client.consumer import Consumer
from logcluster.client.fetching.loops import Loop, is_stepped_by_loop
from logcluster.client.record_columns import RecordColumns
from logcluster.client.records import ConsumerRecord, Key_co, Value_co
from logcluster.sync.blocking import BlockingContext, Item

RECORDS_PER_CALL_MAX: Final = 5_000


class BlockingReader(BlockingContext, Generic[Value_co, Key_co]):
    """The iteration of a blocking consumer."""

    _target: Consumer[Any, Any]

    def __iter__(self) -> Iterator[ConsumerRecord[Value_co, Key_co]]:
        """Iterate over records until the consumer ends. A later loop skips no record."""
        loop = Loop()
        records = self._records(loop)
        loop.watch(records)
        return records

    def _iterate(self, begin: Callable[[], AsyncIterator[Item]]) -> Iterator[Item]:
        loop = Loop()
        items = self._items(begin, loop)
        loop.watch(items)
        return items

    def _items(self, begin: Callable[[], AsyncIterator[Item]], loop: Loop) -> Iterator[Item]:
        loop.is_left = not is_stepped_by_loop()
        yield from super()._iterate(lambda: self._target.iterate_for(loop, begin))

    def _records(self, loop: Loop) -> Iterator[ConsumerRecord[Value_co, Key_co]]:
        loop.is_left = not is_stepped_by_loop()
        target = self._target
        records: Iterator[ConsumerRecord[Value_co, Key_co]] = iter(())
        seen = 0

        async def take() -> bool:
            # Noted here and not by whoever waits, whom Ctrl-C may keep from it.
            nonlocal records, seen
            taken = await target.take_loop(RECORDS_PER_CALL_MAX, loop)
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
