"""The records of one partition as columns, each of which is created only on request.

Pure. Creating and freeing a record object costs several hundred nanoseconds; a value alone costs a tenth of that.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property
from itertools import chain
from operator import attrgetter
from typing import Any, Generic, Protocol, Self, cast

from logcluster.client.records import ConsumerRecord, Headers, Key_co, Value_co
from logcluster.record.columns import ReadRecords, make_many


class ColumnSource(Protocol):
    """Consecutive records from which columns are created: as fetched, or with decoded keys and values."""

    @property
    def offsets(self) -> Sequence[int]: ...

    @property
    def has_headers(self) -> bool: ...

    def part(self, begin: int, end: int) -> ColumnSource: ...

    def timestamps(self) -> Iterable[int]: ...

    def keys(self) -> Iterable[Any]: ...

    def values(self) -> Iterable[Any]: ...

    def headers(self) -> Iterable[Headers]: ...

    def rows(self, kind: Any, topic: str, partition: int) -> Iterable[Any]: ...


class _MadeRecords(ReadRecords):
    """A column source that is backed by existing `ConsumerRecord` objects."""

    __slots__ = ()

    _timestamp_of = attrgetter("timestamp_ms")

    def rows(self, kind: object, topic: str, partition: int) -> Any:
        """The records that they are."""
        return self._records


class RecordColumns(Generic[Value_co, Key_co]):
    """Consecutive records of one partition in columnar form, as returned by `Consumer.columns`.

    Entry `n` of every column belongs to record `n`, and `len()` is the number of records. Each column is decoded on
    first use. The object keeps the fetched bytes in memory as long as it exists.

    Attributes:
        topic: The topic name. Empty if there are no records.
        partition: The partition number, or -1 if there are no records.
        offsets: The offsets in ascending order: a `range`, or a tuple if there are gaps.
    """

    def __init__(self, topic: str, partition: int, parts: Sequence[ColumnSource]) -> None:
        self.topic = topic
        self.partition = partition
        self.offsets: Sequence[int] = parts[0].offsets if len(parts) == 1 else _joined_offsets(parts)
        self._parts = parts

    @classmethod
    def of(cls, topic: str, partition: int, records: Sequence[ConsumerRecord[Value_co, Key_co]]) -> Self:
        """Create columns from record objects.

        Args:
            topic: The topic name.
            partition: The partition number.
            records: Records of that partition, in offset order.
        """
        return cls(topic, partition, [_MadeRecords(cast("Sequence[Any]", records))])

    def __reduce__(self) -> tuple[object, ...]:
        # Other processes get records: the bytes that were fetched may be many more than these.
        return type(self).of, (self.topic, self.partition, self.records())

    def __len__(self) -> int:
        return len(self.offsets)

    def __repr__(self) -> str:
        if not self.offsets:
            return "RecordColumns of no records"
        return f"RecordColumns(topic={self.topic!r}, partition={self.partition}, offsets={self.offsets!r})"

    @cached_property
    def timestamps_ms(self) -> list[int]:
        """The timestamps, in milliseconds since 1970."""
        return _joined(part.timestamps() for part in self._parts)

    @cached_property
    def keys(self) -> list[Key_co | None]:
        """The keys. An entry is `None` if the record has no key."""
        return _joined(part.keys() for part in self._parts)

    @cached_property
    def values(self) -> list[Value_co]:
        """The values. An entry is `None` for a tombstone."""
        return _joined(part.values() for part in self._parts)

    @cached_property
    def headers(self) -> list[Headers]:
        """The headers of each record, as `(name, value)` pairs."""
        return _joined(part.headers() for part in self._parts)

    @property
    def has_headers(self) -> bool:
        """Whether any record has headers. This is cheaper than decoding `headers`."""
        return any(part.has_headers for part in self._parts)

    def records(self) -> list[ConsumerRecord[Value_co, Key_co]]:
        """Return the records as a list of `ConsumerRecord`."""
        return make_many(len(self.offsets), self._make_records)

    def _make_records(self) -> list[ConsumerRecord[Value_co, Key_co]]:
        records: list[ConsumerRecord[Value_co, Key_co]] = []
        for part in self._parts:
            records += part.rows(ConsumerRecord, self.topic, self.partition)
        return records

    @property
    def ends(self) -> list[ConsumerRecord[Value_co, Key_co]]:
        """The first and the last record, or an empty list if there are no records."""
        return self.part(0, 1).records() + self.part(len(self) - 1, len(self)).records()

    def part(self, begin: int, end: int) -> RecordColumns[Value_co, Key_co]:
        """Return a slice of the records as columns.

        Args:
            begin: The index of the first record.
            end: The index after the last record.
        """
        if begin <= 0 and end >= len(self):
            return self
        return RecordColumns(self.topic, self.partition, list(self._cut(begin, end)))

    def _cut(self, begin: int, end: int) -> Iterator[ColumnSource]:
        for part in self._parts:
            count = len(part.offsets)
            if begin < count and end > 0:
                yield part if begin <= 0 and end >= count else part.part(max(begin, 0), end)
            begin -= count
            end -= count


def _joined_offsets(parts: Sequence[ColumnSource]) -> Sequence[int]:
    columns = [part.offsets for part in parts if part.offsets]
    joined = columns[0] if columns else range(0)
    for column in columns[1:]:
        if not isinstance(joined, range) or not isinstance(column, range) or column.start != joined.stop:
            return tuple(chain.from_iterable(columns))
        joined = range(joined.start, column.stop)
    return joined


def _joined[Item](columns: Iterable[Iterable[Item]]) -> list[Item]:
    joined: list[Item] = []
    for column in columns:
        joined += column
    return joined


NO_COLUMNS: RecordColumns = RecordColumns("", -1, ())
