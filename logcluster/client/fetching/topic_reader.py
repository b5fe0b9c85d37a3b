"""Random access to the partitions of a topic, for tools that browse or search it.

A consumer waits until a partition can be read. This reader instead reports the error of each partition soon, so that
its caller can show the others.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from typing import Final, TypeVar

from logcluster.client.admin.log_positions import existing_topics
from logcluster.client.connections import call
from logcluster.client.context import Context
from logcluster.client.fetching.stored_batches import FetchedBatches, OffsetRange
from logcluster.client.offsets import Isolation, Query, look_up_each
from logcluster.client.option_checks import check_range
from logcluster.client.records import Timestamp
from logcluster.client.throttling import Throttling
from logcluster.model.errors import LeaderNotAvailable, LogClusterError, UnknownTopicId, UnknownTopicOrPartition
from logcluster.model.ids import TopicPartition
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX, KIB
from logcluster.runtime.fan_out import together
from logcluster.runtime.scope import TaskScope
from logcluster.wire.fetch_answers import FetchAnswer
from logcluster.wire.gen.logcluster.v1 import data_pb2
from logcluster.wire.status import error_from_detail

Result = TypeVar("Result")
_Ask = Callable[[int, list[int]], Awaitable[Mapping[int, Result | LogClusterError]]]

_CALL_MS_MAX: Final = 5_000
_RETRY_MS_MAX: Final = 1_000
"""Long enough for a leader to learn of a new topic, and for the client to learn of a new leader."""
_RESPONSE_SIZE_BYTES_MAX: Final = BATCH_SIZE_BYTES_MAX + 64 * KIB


class TopicReader:
    """Reads a topic at any offsets, without a position, a group or prefetching. Create it with `Client.reader`.

    ```python
    reader = client.reader("orders")
    for partition, fetched in (await reader.fetch({0: 1200, 1: 900})).items():
        if not isinstance(fetched, logcluster.LogClusterError):
            print(partition, [batch.record_count for batch in fetched.batches()])
    ```

    Each method returns a result or an error for each partition, so an offline partition does not fail the others. The
    reader stays with the topic that had the name at its first call. It needs no closing.
    """

    def __init__(self, topic: str, *, context: Context) -> None:
        self._topic = topic
        self._context = context
        self._topic_id = b""
        self._partition_count = 0
        self._throttling = Throttling(context.clock, doing="reads")

    @property
    def topic(self) -> str:
        """The topic name."""
        return self._topic

    @property
    def topic_id(self) -> bytes:
        """The unique id of the topic. Empty before the first call."""
        return self._topic_id

    @property
    def partition_count(self) -> int:
        """The number of partitions at the latest call of `ranges`, or at the first call of another method."""
        return self._partition_count

    async def ranges(self, partitions: Iterable[int] | None = None) -> dict[int, OffsetRange | LogClusterError]:
        """Return the first and the end offset of each partition.

        Args:
            partitions: The partition numbers. Defaults to all partitions.

        Raises:
            UnknownTopicOrPartition: The topic or a partition does not exist.
            UnknownTopicId: The topic was deleted and recreated since the reader's first call.
        """
        await self._describe()

        async def ask(_: int, numbers: list[int]) -> dict[int, OffsetRange | LogClusterError]:
            starts, ends = await together(
                lambda: self._look_up(numbers, "earliest"), lambda: self._look_up(numbers, "latest")
            )
            ranges: dict[int, OffsetRange | LogClusterError] = {}
            for number, start in starts.items():
                end = ends[number]
                if isinstance(start, LogClusterError):
                    ranges[number] = start
                else:
                    ranges[number] = end if isinstance(end, LogClusterError) else OffsetRange(min(start, end), end)
            return ranges

        return await self._ask_leaders(partitions, ask)

    async def stable_offsets(self, partitions: Iterable[int] | None = None) -> dict[int, int | LogClusterError]:
        """Return the start of the oldest open transaction in each partition, or the end offset if none is open.

        Args:
            partitions: The partition numbers. Defaults to all partitions.

        Raises:
            UnknownTopicOrPartition: The topic or a partition does not exist.
        """
        return await self._ask_leaders(
            partitions, lambda _, numbers: self._look_up(numbers, "latest", "read_committed")
        )

    async def offsets_at(
        self, timestamp_ms: int, partitions: Iterable[int] | None = None
    ) -> dict[int, int | LogClusterError]:
        """Return the offset of the first record at or after a time, or the end offset if there is no such record.

        Args:
            timestamp_ms: The time, in milliseconds since 1970.
            partitions: The partition numbers. Defaults to all partitions.

        Raises:
            UnknownTopicOrPartition: The topic or a partition does not exist.
        """
        check_range("timestamp_ms", timestamp_ms, 0, 2**63 - 1)
        return await self._ask_leaders(partitions, lambda _, numbers: self._look_up(numbers, Timestamp(timestamp_ms)))

    async def fetch(
        self, offsets: Mapping[int, int], *, partition_size_bytes_max: int = 1024 * 1024
    ) -> dict[int, FetchedBatches | LogClusterError]:
        """Fetch whole batches, including those of open and aborted transactions. The call does not wait for records.

        A broker returns about 8 MiB at most, and may return nothing while it throttles the client. Partitions that it
        leaves out are missing from the result, and can be requested again.

        Args:
            offsets: The offset at which to read, by partition number. The error for an offset that is not in the log
                is `OffsetOutOfRange`.
            partition_size_bytes_max: The maximum number of bytes for one partition. The first batch may exceed it.

        Raises:
            UnknownTopicOrPartition: The topic or a partition does not exist.
        """
        check_range("partition_size_bytes_max", partition_size_bytes_max, 1, BATCH_SIZE_BYTES_MAX)
        for offset in offsets.values():
            check_range("offset", offset, 0, 2**63 - 1)

        async def ask(broker_id: int, numbers: list[int]) -> dict[int, FetchedBatches | LogClusterError]:
            wanted = {number: offsets[number] for number in numbers}
            # Only a read_committed response lists the aborted transactions, but it ends at the first open one.
            found = await self._fetch(broker_id, wanted, partition_size_bytes_max, is_committed=True)
            unstable = {
                number: offsets[number]
                for number, one in found.items()
                if isinstance(one, FetchedBatches) and one.stable_offset <= offsets[number] < one.range.end
            }
            if unstable:
                found |= await self._fetch(broker_id, unstable, partition_size_bytes_max, is_committed=False)
            return found

        return await self._ask_leaders(offsets, ask)

    async def _describe(self) -> None:
        facts = (await existing_topics(self._context, [self._topic])).get(self._topic)
        if facts is None:
            raise UnknownTopicOrPartition(f"topic {self._topic!r} does not exist", topic=self._topic)
        if self._topic_id not in {b"", facts.topic_id}:
            raise UnknownTopicId(f"topic {self._topic!r} was deleted and recreated", hint="create a new reader")
        self._topic_id, self._partition_count = facts.topic_id, len(facts.partitions)

    async def _ask_leaders(
        self, partitions: Iterable[int] | None, ask: _Ask[Result]
    ) -> dict[int, Result | LogClusterError]:
        """Ask all leaders at the same time, and again for a short while where another attempt may succeed."""
        context = self._context
        context.origin.check()
        if not self._topic_id:
            await self._describe()
        numbers = list(range(self._partition_count) if partitions is None else partitions)
        for number in numbers:
            if not 0 <= number < self._partition_count:
                raise UnknownTopicOrPartition(
                    f"topic {self._topic!r} has no partition {number}",
                    hint=f"its partitions are 0 to {self._partition_count - 1}",
                )
        results: dict[int, Result | LogClusterError] = {}
        deadline_ms = context.clock.monotonic_ms() + _RETRY_MS_MAX
        attempt = 0
        while True:
            answers = await self._ask_once(numbers, ask)
            results |= answers
            numbers = [
                number
                for number, answer in answers.items()
                if isinstance(answer, LogClusterError) and answer.retriable and self._leader_id(number) is not None
            ]
            if not numbers or context.clock.monotonic_ms() >= deadline_ms:
                return dict(sorted(results.items()))
            attempt += 1
            await context.clock.sleep_ms(context.policy.delay_ms(attempt, context.generator))
            with suppress(LogClusterError):  # the partitions keep their own errors
                await context.metadata.refresh()

    async def _ask_once(self, numbers: list[int], ask: _Ask[Result]) -> dict[int, Result | LogClusterError]:
        answers: dict[int, Result | LogClusterError] = {}
        by_leader: dict[int, list[int]] = {}
        for number in numbers:
            leader_id = self._leader_id(number)
            if leader_id is None:
                name = TopicPartition(self._topic, number)
                answers[number] = LeaderNotAvailable(f"{name} has no leader", topic=self._topic, partition=number)
            else:
                by_leader.setdefault(leader_id, []).append(number)

        async def ask_one(broker_id: int, led: list[int]) -> None:
            try:
                answers.update(await ask(broker_id, led))
            except LogClusterError as error:
                self._context.connections.note_failure(broker_id, error)
                answers.update(dict.fromkeys(led, error))

        async with TaskScope("client/reader") as scope:
            tasks = [scope.spawn(ask_one(*item), name=f"broker-{item[0]}") for item in by_leader.items()]
            if tasks:
                await asyncio.wait(tasks)
        return answers

    def _leader_id(self, number: int) -> int | None:
        leader = self._context.cache.leader(self._topic, number)
        return None if leader is None else leader.broker_id

    async def _look_up(
        self, numbers: Iterable[int], query: Query, isolation: Isolation = "read_uncommitted"
    ) -> dict[int, int | LogClusterError]:
        found, failures = await look_up_each(
            {TopicPartition(self._topic, number): query for number in numbers},
            context=self._context,
            isolation=isolation,
            timeout_ms=min(_CALL_MS_MAX, self._context.options.request_timeout_ms),
            topic_ids={self._topic: self._topic_id},
        )
        answers: dict[TopicPartition, int | LogClusterError] = {**found, **failures}
        return {name.partition: answer for name, answer in answers.items()}

    async def _fetch(
        self, broker_id: int, offsets: Mapping[int, int], size_bytes_max: int, *, is_committed: bool
    ) -> dict[int, FetchedBatches | LogClusterError]:
        context = self._context
        quiet_ms = self._throttling.quiet_until_ms(broker_id) - context.clock.monotonic_ms()
        if quiet_ms > 0:
            await context.clock.sleep_ms(quiet_ms)
        request = data_pb2.FetchRequest(
            max_bytes=_RESPONSE_SIZE_BYTES_MAX,
            isolation=data_pb2.ISOLATION_READ_COMMITTED if is_committed else data_pb2.ISOLATION_READ_UNCOMMITTED,
            format=data_pb2.FETCH_FORMAT_BATCHES,
        )
        for number, offset in offsets.items():
            request.partitions.add(
                topic=self._topic,
                partition=number,
                fetch_offset=offset,
                max_bytes=size_bytes_max,
                topic_id=self._topic_id,
            )
        timeout_ms = min(_CALL_MS_MAX, context.options.request_timeout_ms)
        response: FetchAnswer = await call(context.connections.stubs(broker_id).fetch, request, timeout_ms=timeout_ms)
        self._throttling.slow_down(broker_id, response.throttle_ms)
        found: dict[int, FetchedBatches | LogClusterError] = {}
        for answer, data in response.partitions:
            if answer.error.code:
                found[answer.partition] = error_from_detail(answer.error)
                continue
            aborted = [(item.producer_id, item.first_offset) for item in answer.aborted_transactions]
            found[answer.partition] = FetchedBatches(
                self._topic,
                answer.partition,
                data,
                next_offset=answer.next_offset,
                offsets=OffsetRange(answer.log_start_offset, answer.high_watermark),
                stable_offset=answer.last_stable_offset,
                aborted=aborted if is_committed else None,
            )
        return found
