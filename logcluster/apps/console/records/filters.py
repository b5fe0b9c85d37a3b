"""Selects the records of a batch by key or by text.

Pure. The text is never a pattern, so the cost is linear in the size of the batch. Most batches contain no match, and
are rejected by one substring search of their bytes before any record is decoded. Only a text that decoding can
produce, such as a number, is also searched in the decoded properties of AMQP, MQTT and SQS messages.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Literal

from logcluster.apps.console.records.properties import may_be_encoded, offsets_matching
from logcluster.client.fetching.stored_batches import StoredBatch
from logcluster.client.record_columns import NO_COLUMNS, RecordColumns
from logcluster.record.needle import Needle

Field = Literal["all", "key", "value", "headers"]


@dataclass(frozen=True, slots=True, kw_only=True)
class RecordFilter:
    """The conditions that a record must meet."""

    key: bytes | None = None
    """The exact key; None accepts any."""
    needle: Needle | None = None
    field: Field = "all"
    """Where the needle must be."""
    with_aborted: bool = False

    @property
    def is_search(self) -> bool:
        """Whether matching records may be far apart."""
        return self.key is not None or self.needle is not None

    def hides(self, batch: StoredBatch) -> bool:
        """Whether no record of the batch is shown, whatever it contains."""
        return batch.state == "marker" or (batch.state == "aborted" and not self.with_aborted)

    def select(self, batch: StoredBatch, begin: int, end: int) -> tuple[RecordColumns, Sequence[int]]:
        """The columns of a batch, and the indexes of its matching records with offsets from `begin` to before `end`.

        Raises:
            CorruptMessage: the batch is damaged.
        """
        if self.hides(batch):
            return NO_COLUMNS, ()
        payload = batch.payload() if self.is_search else b""
        in_properties = self.needle is not None and self._searches_headers and may_be_encoded(self.needle, payload)
        if (self.key is not None and self.key not in payload) or not (
            self.needle is None or in_properties or self.needle.is_in(payload)
        ):
            return NO_COLUMNS, ()
        columns = batch.columns()
        indexes: Sequence[int] = range(bisect_left(columns.offsets, begin), bisect_left(columns.offsets, end))
        if self.key is not None:
            keys, key = columns.keys, self.key
            indexes = [index for index in indexes if keys[index] == key]
        if self.needle is not None:
            found = set(self._containing(self.needle, columns, indexes))
            if in_properties:
                others = (columns.part(index, index + 1).records()[0] for index in indexes if index not in found)
                found |= {bisect_left(columns.offsets, offset) for offset in offsets_matching(others, self.needle)}
            indexes = sorted(found)
        return columns, indexes

    @property
    def _searches_headers(self) -> bool:
        return self.field in {"all", "headers"}

    def _containing(self, needle: Needle, columns: RecordColumns, indexes: Sequence[int]) -> Iterable[int]:
        if self.field in {"all", "key"}:
            yield from needle.among(columns.keys, indexes)
        if self.field in {"all", "value"}:
            yield from needle.among(columns.values, indexes)
        if self._searches_headers and columns.has_headers:
            headers = columns.headers
            yield from (index for index in indexes if needle.header(headers[index]) is not None)
