"""Finds the dead letters among the records that a time limit cuts off. Pure.

A dead letter has the time of its failure, but it may be the only copy of a message from before the limit.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from logcluster.core.amqp.messages import PROPERTIES_HEADER
from logcluster.model.errors import LogClusterError
from logcluster.record.batch import decode_records
from logcluster.record.builder import Headers
from logcluster.record.dead_letters import read_history, redriven_headers
from logcluster.record.header import HEADER_SIZE_BYTES, TRANSACTIONAL_FLAG, iterate_headers, read_header, seal
from logcluster.record.selection import select_records

_DEATH_FIELD: Final = b"\x07x-death"
"""As an AMQP table encodes the name."""


class LateRecords:
    """The records of one partition beyond the time limit, except those of transactions.

    Attributes:
        end_offset: where the limit cuts the partition.
        letter_count: the dead letters that are restored nevertheless.
        other_count: the other records.
    """

    def __init__(self, until_ms: int, start_offset: int, end_offset: int) -> None:
        self.end_offset = max(start_offset, end_offset)
        self.letter_count = self.other_count = 0
        self._until_ms = until_ms

    def count(self, data: bytes) -> None:
        """Take the next whole batches of the partition."""
        for _, is_kept in self._batches(data):
            self.letter_count += sum(is_kept)
            self.other_count += len(is_kept) - sum(is_kept)

    def letters(self, data: bytes, offset: int) -> bytes:
        """The dead letters in these batches, moved to the offsets from `offset` on."""
        parts = []
        for batch, is_kept in self._batches(data):
            if any(is_kept):
                kept = select_records(batch, read_header(batch), is_kept)
                header = read_header(kept)._replace(base_offset=offset)
                parts.append(seal(header, kept[HEADER_SIZE_BYTES:]))
                offset = header.next_offset
        return b"".join(parts)

    def _batches(self, data: bytes) -> Iterator[tuple[bytes, list[bool]]]:
        for position, header in iterate_headers(data):
            if header.next_offset > self.end_offset and not header.attributes & TRANSACTIONAL_FLAG:
                batch, is_kept = data[position : position + header.size_bytes], [False] * header.record_count
                with suppress(LogClusterError):  # a broker writes no letter that cannot be parsed
                    is_kept = [
                        record.offset >= self.end_offset and self._may_be_earlier(record.headers)
                        for record in decode_records(batch)
                    ]
                yield batch, is_kept

    def _may_be_earlier(self, headers: Headers) -> bool:
        """Whether a record is the dead letter of an earlier message. An AMQP one does not say how old that is."""
        while (history := read_history(headers)) is not None:
            if history.timestamp_ms <= self._until_ms:
                return True
            headers = redriven_headers(headers)  # the original may have been a dead letter too
        return any(name == PROPERTIES_HEADER and _DEATH_FIELD in (value or b"") for name, value in headers)
