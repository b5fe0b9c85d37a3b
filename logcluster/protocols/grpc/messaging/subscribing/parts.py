"""The fetched records of one partition, which are handed out as the window allows."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from logcluster.broker.requests.fetch import STRICT_RECORD_BYTES_MAX
from logcluster.model.errors import LogClusterError, MessageTooLarge
from logcluster.model.limits import DECOMPRESSED_BATCH_SIZE_BYTES_MAX
from logcluster.protocols.grpc.messaging.core.window import ENCODED_WINDOW_BYTES, Track, Window
from logcluster.protocols.grpc.messaging.subscribe_responses import batch_field
from logcluster.record.committed import AbortedFilter
from logcluster.record.compression import Buffer, decompress
from logcluster.record.cutting import RECORDS_PER_CUT_MAX, Cutter
from logcluster.record.expiry import is_expired, may_expire
from logcluster.record.header import (
    CODEC_MASK,
    CONTROL_FLAG,
    HEADER_SIZE_BYTES,
    TRANSACTIONAL_FLAG,
    BatchHeader,
    iterate_headers,
)
from logcluster.record.steps import decompression_cost
from logcluster.runtime.loop_budget import TURN_COST_MAX
from logcluster.wire.gen.logcluster.v1 import data_pb2, messaging_pb2 as pb

RECORD_BYTES: Final = 64
"""What a record takes besides its content, once this broker or the client has decoded it."""
WHOLE_BATCH_BYTES_MAX: Final = ENCODED_WINDOW_BYTES // 4
"""A larger batch is cut, because it would take the room of other partitions."""
TYPED_RECORD_COST: Final = 6
BATCH_COST: Final = 8
CUT_RECORD_COST: Final = 3


@dataclass(slots=True, kw_only=True)
class Response:
    """A response that is being filled. The last batch or record may exceed its size."""

    size_bytes_max: int
    decompressed_bytes_max: int
    """Larger batches are not decompressed on the event loop."""
    now_ms: int
    fields: list[Buffer] = field(default_factory=list)
    size_bytes: int = 0
    cost: int = 0

    @property
    def is_full(self) -> bool:
        return self.size_bytes >= self.size_bytes_max or self.cost >= TURN_COST_MAX


class Part(ABC):
    """The unsent records continue at `position`. They are useless if the track has moved elsewhere.

    Attributes:
        size_bytes: the memory that it holds.
    """

    def __init__(self, window: Window, track: Track, leader_epoch: int, next_offset: int, *, now_ms: int) -> None:
        self.track, self.position, self.fetched_ms = track, track.position, now_ms
        self.size_bytes = 0
        self.is_done = False
        self._window, self._leader_epoch, self._next_offset = window, leader_epoch, next_offset

    @abstractmethod
    def take(self, response: Response) -> list[Buffer]:
        """Count the next records as sent, and return them as encoded fields of `PartitionRecords`.

        Raises:
            MessageTooLarge, CorruptMessage: the next record cannot be sent. Nothing was taken.
        """

    def _advance(self, offset: int) -> None:
        self.position = self.track.position = max(self.position, offset)
        self.track.leader_epoch = self._leader_epoch

    def _finish(self) -> None:
        self._advance(self._next_offset)
        self.is_done = True


class TypedPart(Part):
    """Records that the leader has decoded."""

    def __init__(
        self, window: Window, track: Track, leader_epoch: int, fetched: data_pb2.PartitionFetch, *, now_ms: int
    ) -> None:
        super().__init__(window, track, leader_epoch, fetched.next_offset, now_ms=now_ms)
        data = fetched.SerializeToString()
        self._records = data_pb2.PartitionFetch.FromString(data).records  # `fetched` holds the whole response
        self._record_bytes = len(data) // len(self._records)
        self._may_expire = may_expire(data)
        self._index = 0
        self.size_bytes = len(data) + RECORD_BYTES * len(self._records)

    def take(self, response: Response) -> list[Buffer]:
        count, size_bytes = self._window.room(self.track)
        count = min(count, 1 + size_bytes // self._record_bytes, TURN_COST_MAX // TYPED_RECORD_COST)
        records = taken = self._records[self._index : self._index + count]
        if self._may_expire:
            now_ms = response.now_ms
            records = [one for one in taken if not is_expired(((it.key, it.value) for it in one.headers), now_ms)]
        if records:
            self._window.sent(self.track, [record.offset for record in records], self._record_bytes * len(records))
        self._index += len(taken)
        self._advance(taken[-1].offset + 1)
        if self._index == len(self._records):
            self._finish()
        response.size_bytes += self._record_bytes * len(records)
        response.cost += TYPED_RECORD_COST * len(taken)
        return [pb.PartitionRecords(records=records).SerializeToString()] if records else []


class EncodedPart(Part):
    """Record batches. Most are passed on whole, and the others go through a `Cutter`.

    Attributes:
        large: a batch and its position. Nothing more is taken until it has been passed to `open`.
    """

    def __init__(
        self,
        window: Window,
        track: Track,
        leader_epoch: int,
        fetched: data_pb2.PartitionFetch,
        *,
        batches: Buffer,
        now_ms: int,
    ) -> None:
        super().__init__(window, track, leader_epoch, fetched.next_offset, now_ms=now_ms)
        self.large: tuple[int, BatchHeader] | None = None
        self._data = bytes(batches)  # a view would hold the whole response
        self._batches: Iterator[tuple[int, BatchHeader]] = iterate_headers(self._data)
        self._aborted = AbortedFilter((one.producer_id, one.first_offset) for one in fetched.aborted_transactions)
        self._cutter: Cutter | None = None
        self.size_bytes = len(self._data)

    def take(self, response: Response) -> list[Buffer]:
        fields: list[Buffer] = []
        try:
            while not (self.is_done or self.large or response.is_full) and self._window.has_room(self.track):
                if self._cutter is None:
                    self._take_batches(response, fields)
                elif not self._take_piece(self._cutter, response, fields):
                    break
                self.is_done |= self.position >= self._next_offset
        except LogClusterError:
            if not fields:
                raise
            self.is_done = True  # the next fetch meets the error again
        return fields

    def _take_batches(self, response: Response, fields: list[Buffer]) -> None:
        """Take whole batches while the room lasts. There may be one for each record, so they are counted together."""
        room_count, room_bytes = self._window.room(self.track)
        runs: list[list[int]] = []  # the first offset, the end offset and the size
        try:
            for position, header in self._batches:
                response.cost += BATCH_COST
                if (records := self._whole_records(position, header, room_count, response)) is not None:
                    count, offset = header.record_count, header.base_offset
                    size_bytes = len(records) + RECORD_BYTES * count
                    if runs and runs[-1][1] == offset:
                        runs[-1][1:] = offset + count, runs[-1][2] + size_bytes
                    else:
                        runs.append([offset, offset + count, size_bytes])
                    fields += batch_field(header, records, count)
                    response.size_bytes += len(records)
                    room_count, room_bytes, self.position = room_count - count, room_bytes - size_bytes, offset + count
                if room_count <= 0 or room_bytes <= 0 or self._cutter or self.large or response.is_full:
                    break
            else:
                self._finish()
        finally:
            for start, end, size_bytes in runs:
                self._window.sent(self.track, range(start, end), size_bytes)
            self._advance(self.position)

    def _whole_records(self, position: int, header: BatchHeader, count_max: int, response: Response) -> Buffer | None:
        """Return the records of a batch. Otherwise skip it, open it to be cut, or make it `large`."""
        data, count, attributes = self._data, header.record_count, header.attributes
        is_hidden = attributes & (TRANSACTIONAL_FLAG | CONTROL_FLAG) and self._aborted.hides(header, data, position)
        if is_hidden or not count:
            self.position = max(self.position, header.next_offset)
            return None
        start, end = position + HEADER_SIZE_BYTES, position + header.size_bytes
        if attributes & CODEC_MASK:
            try:
                data = self._decompress(position, header, response.decompressed_bytes_max)
            except MessageTooLarge:
                self.large = position, header
                return None
            start, end = 0, len(data)
            response.cost += decompression_cost(header.codec, end)
        if (
            header.base_offset >= self.position
            and count == header.last_offset_delta + 1  # after compaction, only the records tell their offsets
            and count <= count_max
            and end - start + RECORD_BYTES * count <= WHOLE_BATCH_BYTES_MAX
            and not may_expire(data, start, end)
        ):
            return memoryview(data)[start:end]
        self.open(Cutter(header, data, start, end, first_offset=self.position))
        return None

    def _take_piece(self, cutter: Cutter, response: Response, fields: list[Buffer]) -> bool:
        """Returns False if the next record needs a response of its own."""
        if not cutter.is_done:
            size_bytes = cutter.next_size_bytes
            if size_bytes > WHOLE_BATCH_BYTES_MAX and response.size_bytes:
                return False
            count, room_bytes = self._window.room(self.track)
            piece = cutter.cut(count, min(room_bytes, response.size_bytes_max), now_ms=response.now_ms)
            if len(piece.data) > STRICT_RECORD_BYTES_MAX:
                raise MessageTooLarge(f"the record has {size_bytes:,} bytes, which exceeds the response size limit")
            response.cost += CUT_RECORD_COST * (len(piece.offsets) or RECORDS_PER_CUT_MAX)
            if piece.offsets:
                self._window.sent(self.track, piece.offsets, len(piece.data) + RECORD_BYTES * len(piece.offsets))
                fields += batch_field(cutter.header, piece.data, len(piece.offsets))
                response.size_bytes += len(piece.data)
            self._advance(cutter.next_offset)
        if cutter.is_done:
            self._cutter, self.size_bytes = None, len(self._data)
            self.is_done = cutter.is_shortened  # the next fetch gets the rest
        return True

    def _decompress(self, position: int, header: BatchHeader, size_bytes_max: int) -> bytes:
        payload = memoryview(self._data)[position + HEADER_SIZE_BYTES : position + header.size_bytes]
        return decompress(header.codec, payload, size_bytes_max=size_bytes_max)

    def decompress_large(self, kept_bytes_max: int) -> Cutter:
        """Return the records of `large`, or as many as may be kept. It may run on any thread."""
        assert self.large is not None
        position, header = self.large
        data = self._decompress(position, header, DECOMPRESSED_BATCH_SIZE_BYTES_MAX)
        cutter = Cutter(header, data, 0, len(data), first_offset=self.position)
        if len(data) > kept_bytes_max:
            cutter.shorten(kept_bytes_max)
        return cutter

    def open(self, cutter: Cutter) -> None:
        """Continue with the records of one batch."""
        self._cutter, self.large = cutter, None
        self.size_bytes = len(self._data) + (0 if cutter.data is self._data else len(cutter.data))
