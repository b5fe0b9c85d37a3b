"""One partition's part of a fetch response, decoded batch by batch as the application reads it.

It verifies the checksum of every batch. It omits control records, records before the position and, for
`read_committed`, records of aborted transactions. Source: Kafka's fetch protocol, KIP-98.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence

from logcluster.client.fetching.subscription import PartitionState
from logcluster.client.record_columns import NO_COLUMNS, RecordColumns
from logcluster.client.records import Headers
from logcluster.model.error_reasons import UNREADABLE_BATCH
from logcluster.model.errors import CorruptMessage, LogClusterError
from logcluster.record.columns import decode_columns
from logcluster.record.committed import AbortedFilter
from logcluster.record.compression import Buffer
from logcluster.record.expiry import is_expired
from logcluster.record.header import BatchHeader, iterate_headers

AbortedTransactions = Sequence[tuple[int, int]]
"""Producer id and first offset of each."""


def placed(error: LogClusterError, state: PartitionState, offset: int, *, hint: str) -> LogClusterError:
    """A copy of the error that names the partition and offset. `hint` replaces the generic hint for corrupt data."""
    text = f"topic {state.topic!r}, partition {state.partition}, from offset {offset}: {error.message}"
    facts = {**error.facts, "topic": state.topic, "partition": state.partition, "offset": offset}
    if error.hint not in {"", CorruptMessage.default_hint}:
        return type(error)(text, hint=error.hint, **facts)
    return type(error)(text, hint=hint, **{"reason": UNREADABLE_BATCH, **facts})


class Chunk:
    """The fetched batches of one partition, or an error instead.

    Args:
        next_offset: the offset after all of the batches.
        aborted: the aborted transactions; None unless reading `read_committed`.
        wall_ms: the clock by which records expire; None includes expired records.
    """

    __slots__ = (
        "_batches",
        "_data",
        "_filter",
        "_wall_ms",
        "error",
        "generation",
        "last_epoch",
        "next_offset",
        "size_bytes",
        "state",
    )

    def __init__(
        self,
        state: PartitionState,
        data: Buffer,
        *,
        next_offset: int,
        aborted: AbortedTransactions | None = None,
        wall_ms: Callable[[], int] | None = None,
        error: LogClusterError | None = None,
    ) -> None:
        self.state = state
        self.generation = state.generation
        self.error = error
        self.size_bytes = len(data)
        self._data = data
        self._wall_ms = wall_ms
        headers = list(iterate_headers(data))
        self.last_epoch: int | None = headers[-1][1].leader_epoch if headers else None
        self.next_offset = max([next_offset, *(header.next_offset for _, header in headers[-1:])])
        self._batches: Iterator[tuple[int, BatchHeader]] = iter(headers)
        self._filter = None if aborted is None else AbortedFilter(aborted)

    @property
    def is_current(self) -> bool:
        """Whether the user has not moved the position or paused since."""
        return self.generation == self.state.generation

    def next_batch(self) -> tuple[RecordColumns, int] | None:
        """Decode the next batch: its records and the offset after it; None when nothing is left.

        Raises:
            CorruptMessage: its checksum is wrong, or it is damaged; says where it is.
        """
        for position, header in self._batches:
            next_offset = header.next_offset
            try:
                columns = NO_COLUMNS if self._is_hidden(position, header) else self._decode(position, header)
            except LogClusterError as error:
                raise placed(
                    error,
                    self.state,
                    header.base_offset,
                    hint=f"skip the batch with `seek({next_offset}, partition=...)`",
                ) from error
            return columns, self._within_range(next_offset)
        next_offset = self._within_range(self.next_offset)
        return (NO_COLUMNS, next_offset) if next_offset > (self.state.position or 0) else None

    def _within_range(self, offset: int) -> int:
        """Keep the position, which a group commits, before the records that the end offset withholds."""
        end = self.state.end_offset
        return offset if end is None else min(offset, end)

    def _decode(self, position: int, header: BatchHeader) -> RecordColumns:
        state = self.state
        parts = decode_columns(self._data, position, header)
        if self._wall_ms is not None:
            parts = [part.select(self._is_wanted) for part in parts]
        columns = RecordColumns(state.topic, state.partition, parts)
        begin = state.position or 0
        end = state.end_offset
        if header.base_offset < begin or (end is not None and header.next_offset > end):
            offsets = columns.offsets
            return columns.part(bisect_left(offsets, begin), len(offsets) if end is None else bisect_left(offsets, end))
        return columns

    def _is_wanted(self, headers: Headers) -> bool:
        """Whether a record with these headers has not expired, or that does not matter."""
        return self._wall_ms is None or not is_expired(headers, self._wall_ms())

    def _is_hidden(self, position: int, header: BatchHeader) -> bool:
        return header.is_control if self._filter is None else self._filter.hides(header, self._data, position)
