"""What a `TopicReader` returns: record batches as the log stores them, which are decoded only on request.

Pure.
"""

from __future__ import annotations

from typing import Literal, NamedTuple

from logcluster.client.record_columns import RecordColumns
from logcluster.model.errors import CorruptMessage
from logcluster.model.limits import DECOMPRESSED_BATCH_SIZE_BYTES_MAX
from logcluster.record.columns import decode_columns
from logcluster.record.committed import AbortedFilter
from logcluster.record.compression import Buffer, decompress
from logcluster.record.header import CODEC_MASK, HEADER_SIZE_BYTES, BatchHeader, check_crc, iterate_headers

BatchState = Literal["committed", "aborted", "pending", "marker"]


class OffsetRange(NamedTuple):
    """The offsets of a partition that can be read."""

    start: int
    """The first offset."""
    end: int
    """The offset after the last record, which is the high watermark."""


class StoredBatch:
    """One record batch of a partition.

    Attributes:
        first_offset: The first offset of the batch. Compaction may have removed the record at this offset.
        next_offset: The offset after the batch.
        record_count: The number of records in the batch.
        timestamp_ms: The largest timestamp in the batch, in milliseconds since 1970.
        state: `"committed"` if the batch belongs to no transaction or to a committed one, `"aborted"` if it belongs
            to an aborted one, and `"marker"` if it holds a transaction marker instead of records. It is `"pending"`
            if it belongs to a transaction and is at or after the start of the oldest open transaction.
    """

    __slots__ = (
        "_fetched",
        "_header",
        "_position",
        "first_offset",
        "next_offset",
        "record_count",
        "state",
        "timestamp_ms",
    )

    def __init__(self, fetched: FetchedBatches, position: int, header: BatchHeader, state: BatchState) -> None:
        self._fetched = fetched
        self._position = position
        self._header = header
        self.first_offset = header.base_offset
        self.next_offset = header.next_offset
        self.record_count = header.record_count
        self.timestamp_ms = header.max_timestamp_ms
        self.state = state

    def payload(self) -> bytes:
        """Return the encoded records, decompressed.

        Every key, value and header of the batch is a substring of the result. A search can therefore skip the batch
        without decoding it if the result does not contain the text.

        Raises:
            CorruptMessage: The batch is damaged.
        """
        data, position, header = self._fetched._data, self._position, self._header
        if not check_crc(data, position, header):
            raise CorruptMessage(f"the batch at offset {header.base_offset} has an invalid checksum")
        records = data[position + HEADER_SIZE_BYTES : position + header.size_bytes]
        if header.attributes & CODEC_MASK and header.record_count:
            records = decompress(header.codec, records, size_bytes_max=DECOMPRESSED_BATCH_SIZE_BYTES_MAX)
        return bytes(records)

    def columns(self) -> RecordColumns:
        """Decode all records of the batch, including expired ones. A marker has no records.

        Raises:
            CorruptMessage: The batch is damaged.
        """
        fetched = self._fetched
        parts = [] if self.state == "marker" else decode_columns(fetched._data, self._position, self._header)
        return RecordColumns(fetched.topic, fetched.partition, parts)


class FetchedBatches:
    """Consecutive batches of one partition. The first batch may begin before the requested offset.

    Attributes:
        topic: The topic name.
        partition: The partition number.
        next_offset: The offset at which to continue. It is the requested offset if there are no batches.
        range: The offsets that the partition had at the time of the fetch.
        stable_offset: The start of the oldest open transaction, or `range.end` if no transaction is open.
        size_bytes: The size of the batches as they are stored.
    """

    def __init__(
        self,
        topic: str,
        partition: int,
        data: Buffer,
        *,
        next_offset: int,
        offsets: OffsetRange,
        stable_offset: int,
        aborted: list[tuple[int, int]] | None,
    ) -> None:
        """`aborted` has the producer ID and first offset of each aborted transaction; `None` if they are unknown."""
        self.topic = topic
        self.partition = partition
        self.next_offset = next_offset
        self.range = offsets
        self.stable_offset = stable_offset
        self.size_bytes = len(data)
        self._data = data
        self._aborted = aborted

    def batches(self) -> list[StoredBatch]:
        """Return the batches in offset order. Only their headers are read.

        Raises:
            CorruptMessage: A header is damaged.
        """
        data = self._data
        aborted = None if self._aborted is None else AbortedFilter(self._aborted)
        batches = []
        for position, header in iterate_headers(data):
            state: BatchState = "committed"
            if header.is_transactional:
                if aborted is None:
                    state = "pending"
                elif aborted.hides(header, data, position):
                    state = "aborted"
            batches.append(StoredBatch(self, position, header, "marker" if header.is_control else state))
        return batches
