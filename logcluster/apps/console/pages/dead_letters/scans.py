"""Keeps a user's indexes of dead letters current, reading only what is new and only while a page shows them."""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Iterator
from contextlib import aclosing
from typing import Final

from logcluster.apps.console.pages.dead_letters.index import LETTERS_MAX, LetterIndex
from logcluster.client.client import Client
from logcluster.client.consumer import Consumer
from logcluster.client.records import ConsumerRecord
from logcluster.client.redrive.letter_queues import LetterQueue
from logcluster.client.redrive.values import DeadLetter
from logcluster.model.errors import LogClusterError, UnknownTopicOrPartition
from logcluster.model.limits import KIB, MIB
from logcluster.record.dead_letters import read_history, redrive_count
from logcluster.runtime.clock import Clock
from logcluster.runtime.fan_out import together
from logcluster.runtime.scope import TaskScope

SCANS_MAX: Final = 8
WATCHED_MS: Final = 30_000
"""A scan ends when no page has asked for it for this long."""
_TURN_MS: Final = 3
_BEHIND_RECORDS_MAX: Final = 5_000
_WORTH_WAITING_RECORDS_MAX: Final = 20_000


def open_reader(client: Client, topic: str, spans: dict[int, range]) -> Consumer:
    """A consumer of the committed records at these offsets, with a small buffer."""
    return client.consumer(
        topic,
        start={partition: span.start for partition, span in spans.items()},
        until={partition: span.stop for partition, span in spans.items()},
        isolation="read_committed",
        with_expired=True,
        on_out_of_range="earliest",
        partition_size_bytes_max=256 * KIB,
        buffer_size_bytes=4 * MIB,
    )


class Scan:
    """The index of a group's dead letters in one topic, and how far it has read.

    Attributes:
        holder: the AMQP or SQS queue that the topic belongs to, if any, as a page has last seen it.
    """

    def __init__(self, group: str, topic: str, topic_id: bytes, clock: Clock) -> None:
        self.topic = topic
        self.topic_id = topic_id
        self.holder: LetterQueue | None = None
        self._message_count = 0
        self.index = LetterIndex(group)
        self.error: LogClusterError | None = None
        """Why the last attempt to read failed."""
        self.task: asyncio.Task[None] | None = None
        self.spans: dict[int, range] = {}
        """The offsets that were in the log when a page last asked, by partition."""
        self.excerpts: dict[tuple[int, int], DeadLetter] = {}
        self._clock = clock
        self._has_reached_end = False
        self._watched_ms = self._turn_ms = clock.monotonic_ms()

    def letter_of(self, record: ConsumerRecord) -> DeadLetter | None:
        """Return a record of the topic as a dead letter of the group, or None."""
        if self.holder is not None:
            return self.holder.letter_of(record, self.index.group)
        history = read_history(record.headers)
        if history is None or history.group != self.index.group:
            return None
        return DeadLetter(record=record, history=history, redrive_count=redrive_count(record.headers))

    def is_outdated_by(self, holder: LetterQueue | None) -> bool:
        """Whether messages have left the queue. That leaves no mark in its log, so the scan must start again."""
        if holder is None or self.holder is None:
            return holder is not self.holder
        if self.task is not None and not self.task.done():
            return False
        unread_count = holder.state.end_offset - self.index.positions.get(0, 0)
        is_same = holder.has_consumers == self.holder.has_consumers
        return not is_same or holder.state.depth != self._message_count + unread_count

    def _unread(self) -> dict[int, range]:
        positions = self.index.positions
        spans = {key: range(max(span.start, positions.get(key, 0)), span.stop) for key, span in self.spans.items()}
        return {partition: span for partition, span in spans.items() if span}

    @property
    def record_count(self) -> int:
        """The size of the topic, including marks and the dead letters of other groups."""
        return sum(map(len, self.spans.values()))

    @property
    def read_count(self) -> int:
        """How many of these records have been read."""
        return self.record_count - sum(map(len, self._unread().values()))

    @property
    def is_ready(self) -> bool:
        """Whether the index lacks at most the last moments; dead letters may arrive all the time."""
        unread_count = self.record_count - self.read_count
        return unread_count == 0 or (self._has_reached_end and unread_count <= _BEHIND_RECORDS_MAX)

    def follow(self, spans: dict[int, range], client: Client, scope: TaskScope) -> asyncio.Task[None]:
        """Read up to the given ends of the partitions in the background."""
        self._watched_ms = self._clock.monotonic_ms()
        self.spans = spans
        if self.task is None or self.task.done():
            self.task = scope.spawn(self._run(client), name="dead-letter-scan")
        return self.task

    async def _run(self, client: Client) -> None:
        index = self.index
        try:
            while self._clock.monotonic_ms() - self._watched_ms < WATCHED_MS:
                spans = self.spans
                for partition, span in spans.items():
                    await self._in_turns(index.remove(partition, range(span.start)))
                index.rewind_if_there_is_room()
                if unread := self._unread():
                    await (self._read(client, unread) if self.holder is None else self._peek(self.holder, unread[0]))
                elif spans is self.spans:
                    self._has_reached_end = True
                    break
            self.error = None
        except LogClusterError as error:
            self.error = error.with_traceback(None)

    async def _read(self, client: Client, spans: dict[int, range]) -> None:
        async with open_reader(client, self.topic, spans) as consumer:
            async for records in consumer.batches(max_records=100):
                self.error = None
                for record in records:
                    await self._in_turns(self.index.add(record))
                await self._give_turn()
                if self._clock.monotonic_ms() - self._watched_ms >= WATCHED_MS:
                    return
        # The last offsets may belong to transaction markers, which a consumer does not return.
        self.index.positions |= {partition: span.stop for partition, span in spans.items()}
        self._has_reached_end = True

    async def _peek(self, holder: LetterQueue, span: range) -> None:
        async with aclosing(holder.messages(span)) as messages:
            async for message in messages:
                letter = self.letter_of(message.record)
                self.index.take(message.record, None if letter is None else letter.history)
                self._message_count += 1
                await self._give_turn()
                if self._clock.monotonic_ms() - self._watched_ms >= WATCHED_MS:
                    return
        self.index.positions[0] = span.stop
        self._has_reached_end = True

    async def _in_turns(self, steps: Iterator[None]) -> None:
        for _ in steps:
            await self._give_turn()

    async def _give_turn(self) -> None:
        """A page needs many iterations of the event loop, so a real pause helps it far more than a single yield."""
        if self._clock.monotonic_ms() - self._turn_ms >= _TURN_MS:
            await self._clock.sleep_ms(1)
            self._turn_ms = self._clock.monotonic_ms()


class Scans:
    """The most recently used scans of one user."""

    def __init__(self, client: Client, scope: TaskScope, clock: Clock) -> None:
        self._client = client
        self._scope = scope
        self._clock = clock
        self._scans: OrderedDict[tuple[str, str], Scan] = OrderedDict()

    async def current(self, group: str, topic: str, holder: LetterQueue | None, *, wait_ms: int) -> Scan | None:
        """Update a scan, waiting for it no longer than `wait_ms`. Returns None if the topic does not exist."""
        admin, key = self._client.admin, (group, topic)
        try:
            topic_id = (await admin.describe_topic(topic)).topic_id
        except UnknownTopicOrPartition:
            self._drop(key)
            return None
        known = self._scans.get(key)
        read_before = {} if known is None else dict(known.index.positions)
        starts, ends = await together(lambda: admin.list_offsets(topic, "earliest"), lambda: admin.list_offsets(topic))
        if holder is not None:
            ends = [holder.state.end_offset]
        # A log that ends before what was read earlier has lost records, as in an unclean election.
        if known is not None and (
            known.topic_id != topic_id
            or known.is_outdated_by(holder)
            or any(read_before.get(number, 0) > end for number, end in enumerate(ends))
        ):
            self._drop(key)
        scan = self._scans.setdefault(key, Scan(group, topic, topic_id, self._clock))
        scan.holder = holder
        self._scans.move_to_end(key)
        while len(self._scans) > SCANS_MAX or (len(self._scans) > 1 and self._letter_count() > LETTERS_MAX):
            self._drop(next(iter(self._scans)))
        task = scan.follow(dict(enumerate(map(range, starts, ends, strict=False))), self._client, self._scope)
        if scan.record_count - scan.read_count <= _WORTH_WAITING_RECORDS_MAX:
            await asyncio.wait([task], timeout=wait_ms / 1000)
        return scan

    def _letter_count(self) -> int:
        return sum(scan.index.count for scan in self._scans.values())

    def _drop(self, key: tuple[str, str]) -> None:
        scan = self._scans.pop(key, None)
        if scan is not None and scan.task is not None:
            scan.task.cancel()
