"""Partition logs in memory, behind the interface of `TopicReader`."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from logcluster import ConsumerRecord, FetchedBatches, LogClusterError, OffsetOutOfRange, OffsetRange
from logcluster.record.compression import Compression, compress
from logcluster.record.control import ControlType, build_control_batch
from logcluster.record.header import TRANSACTIONAL_FLAG, BatchHeader, read_header, seal
from logcluster_sim.reference_batches import ReferenceRecord, encode_record


class SteppingClock:
    """Every reading is `step_ms` later than the one before, as if the work between them took that long."""

    def __init__(self, step_ms: int = 0) -> None:
        self.step_ms = step_ms
        self.time_ms = 0
        self.sleep_count = 0

    def monotonic_ms(self) -> int:
        self.time_ms += self.step_ms
        return self.time_ms

    now_ms = monotonic_ms

    async def sleep_ms(self, delay_ms: int) -> None:
        self.sleep_count += 1
        await asyncio.sleep(0)


def record(
    offset: int,
    value: bytes | None = b"",
    *,
    key: bytes | None = None,
    time_ms: int | None = None,
    headers: Sequence[tuple[str, bytes | None]] = (),
    partition: int = 0,
) -> ConsumerRecord:
    """A record of the topic `t`, whose timestamp defaults to its offset."""
    return ConsumerRecord("t", partition, offset, offset if time_ms is None else time_ms, key, value, list(headers))


@dataclass
class StoredLog:
    """One partition."""

    batches: list[bytes] = field(default_factory=list)
    start: int = 0
    end: int = 0
    aborted: list[tuple[int, int]] = field(default_factory=list)
    error: LogClusterError | None = None

    def add(
        self, records: Sequence[ConsumerRecord], *, producer_id: int = -1, codec: Compression = Compression.NONE
    ) -> StoredLog:
        """Append a batch, which is transactional if it has a producer. The offsets may have gaps."""
        first, times = records[0], [one.timestamp_ms for one in records]
        payload = b"".join(
            encode_record(
                ReferenceRecord(one.offset - first.offset, one.timestamp_ms, one.key, one.value, list(one.headers)),
                times[0],
            )
            for one in records
        )
        attributes = codec | (TRANSACTIONAL_FLAG if producer_id >= 0 else 0)
        delta = records[-1].offset - first.offset
        header = BatchHeader(
            first.offset, 0, 0, 2, 0, attributes, delta, times[0], max(times), producer_id, 0, 0, len(records)
        )
        self.batches.append(seal(header, compress(codec, payload) if codec else payload))
        self.end = records[-1].offset + 1
        return self

    def add_transaction(self, records: Sequence[ConsumerRecord], *, is_aborted: bool) -> StoredLog:
        """Append a batch and its marker."""
        producer_id = len(self.batches)
        self.add(records, producer_id=producer_id)
        if is_aborted:
            self.aborted.append((producer_id, records[0].offset))
        marker = build_control_batch(
            ControlType.ABORT if is_aborted else ControlType.COMMIT,
            producer_id=producer_id,
            producer_epoch=0,
            coordinator_epoch=0,
            timestamp_ms=10**12,
            base_offset=self.end,
        )
        self.batches.append(marker)
        self.end += 1
        return self


class StoredTopic:
    """Answers as a `TopicReader` does.

    Args:
        batches_max: the most batches in one answer, as at the end of a segment.
    """

    topic = "t"

    def __init__(self, *logs: StoredLog, batches_max: int = 10**9) -> None:
        self.logs = logs
        self.topic_id = b"one"
        self.fetch_count = 0
        self._batches_max = batches_max

    async def ranges(self, partitions: Iterable[int] | None = None) -> dict[int, OffsetRange | LogClusterError]:
        numbers = range(len(self.logs)) if partitions is None else partitions
        return {n: self.logs[n].error or OffsetRange(self.logs[n].start, self.logs[n].end) for n in numbers}

    async def fetch(
        self, offsets: Mapping[int, int], *, partition_size_bytes_max: int
    ) -> dict[int, FetchedBatches | LogClusterError]:
        self.fetch_count += 1
        return {number: self._read(number, offset, partition_size_bytes_max) for number, offset in offsets.items()}

    def _read(self, number: int, offset: int, size_bytes_max: int) -> FetchedBatches | LogClusterError:
        log = self.logs[number]
        if log.error is not None:
            return log.error
        if not log.start <= offset <= log.end:
            return OffsetOutOfRange()
        data, next_offset = b"", offset
        for batch in [one for one in log.batches if read_header(one).next_offset > offset][: self._batches_max]:
            if data and len(data) + len(batch) > size_bytes_max:
                break
            data, next_offset = data + batch, read_header(batch).next_offset
        offsets = OffsetRange(log.start, log.end)
        return FetchedBatches(
            "t", number, data, next_offset=next_offset, offsets=offsets, stable_offset=log.end, aborted=log.aborted
        )
