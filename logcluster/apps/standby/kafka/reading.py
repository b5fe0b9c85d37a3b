"""Fetches the batches of Kafka partitions for the follower."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import Any, Final

from logcluster.apps.standby.kafka.batches import BatchConverter
from logcluster.apps.standby.kafka.cluster import EARLIEST, LATEST, KafkaCluster, kafka_error
from logcluster.apps.standby.source import Fetched, SourcePartition, Wanted
from logcluster.model.errors import LeaderNotAvailable, LogClusterError, OffsetOutOfRange
from logcluster.record.restored import padding_batch
from logcluster.runtime.clock import Clock

_REFRESH_INTERVAL_MS: Final = 250


class BatchReader:
    """Reads partitions from their leaders.

    Attributes:
        compacted_topics: the names of the topics whose logs can have gaps.
    """

    def __init__(self, cluster: KafkaCluster, clock: Clock) -> None:
        self.compacted_topics: Collection[str] = ()
        self._cluster = cluster
        self._clock = clock
        self._converters: dict[SourcePartition, BatchConverter] = {}
        self._served_last: dict[int, SourcePartition] = {}
        self._next_refresh_ms = 0

    def keep_topics(self, topic_ids: Collection[bytes]) -> None:
        """Forget the partitions of all other topics."""
        self._converters = {key: value for key, value in self._converters.items() if key.topic_id in topic_ids}

    async def fetch(self, leader_id: int, wanted: Sequence[Wanted], *, wait_ms: int) -> list[Fetched]:
        """As `Source.fetch`."""
        for one in wanted:
            if one.partition not in self._converters:
                self._converters[one.partition] = BatchConverter(one.partition)
        converters = {one.partition: self._converters[one.partition] for one in wanted}
        asked = [converters[one.partition].seek(one) for one in self._in_turn(leader_id, wanted)]
        try:
            parts = await self._cluster.fetch(leader_id, asked, wait_ms=wait_ms)
        except LogClusterError:
            await self._refresh()
            raise
        results = []
        for one in asked:
            partition = one.partition
            try:
                if partition in parts:
                    results.append(await self._take(leader_id, one, converters[partition], parts))
                elif (leader := self._cluster.leader(partition)) is None or leader.broker_id != leader_id:
                    raise LeaderNotAvailable(f"Kafka broker {leader_id} does not lead {partition}", hint="")
            except LogClusterError as error:
                results.append(Fetched(partition, error=error))
        if any(result.error is not None for result in results):
            await self._refresh()
        return results

    def _in_turn(self, leader_id: int, wanted: Sequence[Wanted]) -> list[Wanted]:
        """Only the first partition with records may exceed the size limits, so each gets to be the first."""
        first = self._served_last.get(leader_id)
        index = next((index + 1 for index, one in enumerate(wanted) if one.partition == first), 0)
        return [*wanted[index:], *wanted[:index]]

    async def _take(
        self, leader_id: int, asked: Wanted, converter: BatchConverter, parts: dict[SourcePartition, Any]
    ) -> Fetched:
        partition = asked.partition
        part = parts[partition]
        if part.error_code == OffsetOutOfRange.code:
            return await self._locate(partition, converter, is_out_of_range=True)
        if part.error_code:
            raise kafka_error(part.error_code, str(partition))
        fetched = Fetched(partition, b"", part.log_start_offset, part.high_watermark)
        if part.diverging_epoch is not None and part.diverging_epoch.end_offset >= 0:
            return fetched._replace(is_truncated=True)
        if part.records:
            if partition == next(key for key, other in parts.items() if other.records):
                self._served_last[leader_id] = partition
            return fetched._replace(batches=converter.convert(bytes(part.records)))
        if part.high_watermark < converter.offset:
            return await self._locate(partition, converter, is_out_of_range=False)
        may_have_gap = asked.offset < part.high_watermark and partition.topic in self.compacted_topics
        if may_have_gap and not any(other.records for other in parts.values()):
            return await self._bridge(leader_id, asked, converter, fetched)
        return fetched

    async def _locate(self, partition: SourcePartition, converter: BatchConverter, *, is_out_of_range: bool) -> Fetched:
        """Tell deleted records from a truncation. A new leader names its end only once that cannot have gone back."""
        start_offset = (await self._cluster.list_offsets([partition], EARLIEST))[partition]
        end_offset = (await self._cluster.list_offsets([partition], LATEST))[partition]
        if is_out_of_range and start_offset <= converter.fetch_offset and converter.offset <= end_offset:
            raise kafka_error(OffsetOutOfRange.code, str(partition))
        converter.skip_to(start_offset)
        return Fetched(partition, b"", start_offset, end_offset, is_truncated=end_offset < converter.offset)

    async def _bridge(self, leader_id: int, asked: Wanted, converter: BatchConverter, fetched: Fetched) -> Fetched:
        """Pass a gap at the end of a compacted log.

        An empty response proves a gap only for a partition that was fetched alone, since size limits also leave it
        empty, and only for a compacted topic, since a slow read from Kafka's tiered storage does too.
        """
        part = (await self._cluster.fetch(leader_id, [asked], wait_ms=0)).get(asked.partition)
        if part is None or part.error_code or part.records or part.high_watermark < fetched.end_offset:
            return fetched
        if converter.fetch_offset < converter.offset:
            converter.skip_to(fetched.end_offset)
            return fetched
        return fetched._replace(batches=converter.convert(padding_batch(fetched.end_offset)))

    async def _refresh(self) -> None:
        now_ms = self._clock.monotonic_ms()
        if now_ms >= self._next_refresh_ms:
            self._next_refresh_ms = now_ms + _REFRESH_INTERVAL_MS
            with suppress(LogClusterError):  # the caller reports the failure of the fetch
                await self._cluster.refresh()
