"""Settles batches of dead letters: writes their copies or requeues their originals, and marks them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Final, Literal

from logcluster.client.admin.cluster import Admin
from logcluster.client.records import RecordsLost
from logcluster.client.redrive import delayed, held
from logcluster.client.redrive.destinations import Destinations
from logcluster.client.redrive.letter_queues import LetterQueue
from logcluster.client.redrive.targets import RedriveTargets
from logcluster.client.redrive.values import (
    DeadLetter,
    DeadLetterReceipt,
    DeadLetterSelection,
)
from logcluster.core.mqtt.messages import QOS_HEADER
from logcluster.model.error_families import RequestError
from logcluster.model.errors import (
    InvalidRequest,
    LogClusterError,
    QueueNotFound,
    TransactionAborted,
)
from logcluster.model.routing.holding import is_holding_topic
from logcluster.record.dead_letters import (
    SETTLED_HEADER,
    redriven_headers,
    settled_value,
)
from logcluster.runtime.clock import Clock
from logcluster.runtime.fan_out import fan_out

if TYPE_CHECKING:
    from logcluster.client.producer import Producer

BATCH_RECORDS_MAX: Final = 500
ATTEMPTS_MAX: Final = 10
"""Of a transaction that is aborted for reasons that pass."""
PAUSE_MS: Final = 500
IN_FLIGHT: Final = "a consumer of the dead-letter queue holds the message"
NO_EXCHANGE: Final = "the delayed-message exchange no longer exists; name a destination with `--to`"

Settled = Literal["redriven", "purged"]
OnProgress = Callable[[DeadLetterReceipt], object]


class DeadLetterJob:
    """One redrive or purge: its options, its progress, and the transactions that settle its letters."""

    def __init__(
        self,
        admin: Admin,
        clock: Clock,
        how: Settled,
        *,
        rate: float | None,
        on_progress: OnProgress | None,
        only_group: bool = False,
        to: str | None = None,
        allow_loss: bool = False,
    ) -> None:
        if rate is not None and not rate > 0:
            raise InvalidRequest(f"rate must be a positive number of dead letters per second, not {rate!r}")
        self._admin, self._clock = admin, clock
        self.how: Settled = how
        self.only_group = only_group
        self.to = to
        self._allow_loss = allow_loss
        self._can_mark = False
        self.targets: RedriveTargets | None = None
        self._destinations = Destinations(admin, to)
        self.rate = rate
        self.batch_records_max = BATCH_RECORDS_MAX if rate is None else max(1, min(BATCH_RECORDS_MAX, int(rate)))
        self.receipt = DeadLetterReceipt(group="", topic="")
        self.selection = DeadLetterSelection()
        self._on_progress = on_progress
        self._should_stop: Callable[[], bool] | None = None

    @property
    def writes_copies(self) -> bool:
        return self.how == "redriven" and not (self.only_group or self._publishes)

    @property
    def _publishes(self) -> bool:
        """Whether the letters are delayed messages that return to their exchange."""
        return self.how == "redriven" and self.to is None and is_holding_topic(self.receipt.group)

    def limit(self, selection: DeadLetterSelection | None, should_stop: Callable[[], bool] | None) -> None:
        self.selection = selection or self.selection
        self._should_stop = should_stop
        if any(span.step != 1 for span in (self.selection.offsets or {}).values()):
            raise InvalidRequest("the ranges in `offsets` must have a step of 1", hint="use `matches` to skip letters")

    def stops(self) -> bool:
        """Whether the caller has asked to stop. The answer is final: letters may have been skipped because of it."""
        if self._should_stop is not None and not self.receipt.is_stopped and self._should_stop():
            self.receipt = replace(self.receipt, is_stopped=True)
        return self.receipt.is_stopped

    async def admits(self, letter: DeadLetter, obstacle: str | None = None) -> bool:
        """Whether the letter is selected and can be settled; if it cannot, the reason is counted."""
        if self.selection.matches is not None and not self.selection.matches(letter):
            return False
        if obstacle is None and self.targets is not None:
            obstacle = await self.targets.obstacle(letter.history)
        if obstacle is None and self.writes_copies:
            obstacle = await self._destinations.route_obstacle(letter)
        if obstacle is None and self.writes_copies and not self._allow_loss:
            obstacle = await self._destinations.compaction_obstacle(letter)
        if obstacle is not None:
            self.leave(obstacle)
        return obstacle is None

    def leave(self, why: str) -> None:
        left = {**self.receipt.left, why: self.receipt.left.get(why, 0) + 1}
        self.receipt = replace(self.receipt, left=left)

    def count(self, batch: Sequence[DeadLetter]) -> None:
        """These are settled, or would be."""
        topics = Counter(self.receipt.topics) + Counter(self.to or letter.history.topic for letter in batch)
        self.receipt = replace(self.receipt, count=self.receipt.count + len(batch), topics=dict(topics))
        if self.writes_copies and self.to is None:
            published = {
                one.history.topic for one in batch if any(name == QOS_HEADER for name, _ in one.record.headers)
            }
            self.receipt = replace(self.receipt, mqtt_topics=tuple(sorted(published.union(self.receipt.mqtt_topics))))
        if self._on_progress is not None:
            self._on_progress(self.receipt)

    async def settle(self, producer: Producer, batch: Sequence[DeadLetter], holder: LetterQueue | None) -> None:
        """Settle letters, and pause for as long as the rate requires.

        Args:
            producer: transactional, unless the letters are in a queue.
        """
        began_ms = self._clock.monotonic_ms()
        group = self.receipt.group if self.only_group else None
        has_destination = self.how == "redriven" and not self._publishes
        refused = await self._destinations.without_room(batch, group) if has_destination else {}
        for why in refused.values():
            self.leave(why)
        if not (batch := [letter for index, letter in enumerate(batch) if index not in refused]):
            return
        if holder is not None:
            await self._settle_in_queue(producer, batch, holder)
        else:
            await self._settle_in_topic(producer, batch)
        if self.rate is not None:
            passed_ms = self._clock.monotonic_ms() - began_ms
            await self._clock.sleep_ms(max(0, int(1000 * len(batch) / self.rate) - passed_ms))

    async def _settle_in_queue(self, producer: Producer, batch: Sequence[DeadLetter], holder: LetterQueue) -> None:
        """A letter is removed only after it has arrived, so an interruption loses none."""
        failure = None
        if self.how == "redriven":
            batch, failure = await (self._requeue(batch) if self.only_group else self._copy(producer, batch, holder))
        if batch:
            taken = await holder.remove(batch)
            if self.how == "purged":
                batch = [letter for letter in batch if letter not in taken]
                for _ in taken:
                    self.leave(IN_FLIGHT)
            self.count(batch)
        if failure is not None:
            raise failure

    async def _copy(
        self, producer: Producer, batch: Sequence[DeadLetter], holder: LetterQueue
    ) -> tuple[Sequence[DeadLetter], LogClusterError | None]:
        """Write copies that their destination stores once. Returns as `_requeue`."""

        async def send(letter: DeadLetter) -> LogClusterError | None:
            record, history = letter.record, letter.history
            topic, partition = (history.topic, history.partition) if self.to is None else (self.to, None)
            key, value, headers = held.copy_of(record, topic)
            message_id = held.copy_id(holder.topic_id, record, topic)
            try:
                await producer.send(topic, value, key, headers, partition, message_id=message_id)
            except LogClusterError as error:
                return error
            return None

        copied, failure = [], None
        for letter, error in zip(batch, await fan_out(send, batch, limit=len(batch)), strict=True):
            if error is None:
                copied.append(letter)
            elif isinstance(error, RequestError):
                self.leave(f"topic {self.to or letter.history.topic} rejected the record: {error.message}")
            else:
                failure = failure or error
        return copied, failure

    async def _settle_in_topic(self, producer: Producer, batch: Sequence[DeadLetter]) -> None:
        if self.how == "redriven" and not self._can_mark:
            await _try_marking(producer, batch[0])
            self._can_mark = True
        failure = None
        if self.only_group or self._publishes:
            # Before the marks are written: an interruption in between repeats records, and loses none.
            batch, failure = await (self._publish(batch) if self._publishes else self._requeue(batch))
        if batch:
            await self._commit(producer, batch)
        if failure is not None:
            raise failure

    async def _publish(self, batch: Sequence[DeadLetter]) -> tuple[Sequence[DeadLetter], LogClusterError | None]:
        """Publish delayed messages to their exchange, in order. Returns as `_requeue`."""
        routing, published = self._admin.routing, list[DeadLetter]()
        exchange = await delayed.exchange_of(routing, self.receipt.group)
        for letter in batch:
            try:
                obstacle = await delayed.publish_again(routing, exchange, letter) if exchange else NO_EXCHANGE
            except LogClusterError as error:
                return published, error
            if obstacle is None:
                published.append(letter)
            else:
                self.leave(obstacle)
        return published, None

    async def _requeue(self, batch: Sequence[DeadLetter]) -> tuple[Sequence[DeadLetter], LogClusterError | None]:
        """Put the originals back into the group's queue, up to the first error.

        Returns:
            The letters for which that was done, which must be marked despite the error, and the error.
        """
        by_partition: dict[tuple[str, int], list[DeadLetter]] = {}
        for letter in batch:
            by_partition.setdefault((letter.history.topic, letter.history.partition), []).append(letter)
        requeued: list[DeadLetter] = []
        failure = None
        for (topic, partition), letters in by_partition.items():
            copies = {letter.history.offset: letter.record for letter in letters}
            try:
                refused = await self._admin.queues.requeue(self.receipt.group, topic, partition, copies)
            except QueueNotFound:
                refused = dict.fromkeys(copies, f"the group has no queue on {topic}-{partition}")
            except LogClusterError as error:
                failure = error
                break
            for letter in letters:
                offset, record = letter.history.offset, letter.record
                if offset in refused:
                    self.leave(refused[offset])
                elif (record.key, record.value) != (copies[offset].key, copies[offset].value):
                    self.leave("another dead letter with different contents refers to the same original record")
                else:
                    requeued.append(letter)
        return sorted(requeued, key=lambda letter: letter.record.offset), failure

    async def _commit(self, producer: Producer, batch: Sequence[DeadLetter]) -> None:
        """Settle letters in one transaction; those that their topic does not take are left out, and counted."""
        for attempt in range(1, ATTEMPTS_MAX + 1):
            try:
                async with producer.transaction() as transaction:
                    _write(transaction, batch, self)
                break
            except (RecordsLost, RequestError) as error:
                if not self.writes_copies:
                    raise
                if len(batch) == 1:
                    self.leave(f"topic {self.to or batch[0].history.topic} rejected the record: {error.message}")
                    return
                middle = len(batch) // 2
                await self._commit(producer, batch[:middle])
                await self._commit(producer, batch[middle:])
                return
            except TransactionAborted:
                if attempt == ATTEMPTS_MAX:
                    raise
                await self._clock.sleep_ms(PAUSE_MS)
        self.count(batch)


async def _try_marking(producer: Producer, letter: DeadLetter) -> None:
    """Write a mark and abort it, so that a caller who may not write marks fails before any record is sent back."""
    record = letter.record
    async with producer.transaction() as transaction:
        headers = [(SETTLED_HEADER, b"redriven")]
        await transaction.send(record.topic, settled_value([record.offset]), None, headers, record.partition)
        await transaction.abort()


def _write(transaction: Producer, batch: Sequence[DeadLetter], work: DeadLetterJob) -> None:
    """Send records back, and say in each partition of the dead letters what is settled there."""
    settled: dict[int, list[int]] = {}
    for letter in batch:
        record, history = letter.record, letter.history
        settled.setdefault(record.partition, []).append(record.offset)
        if work.writes_copies:
            target, target_partition = (history.topic, history.partition) if work.to is None else (work.to, None)
            headers = redriven_headers(record.headers)
            transaction.send_nowait(target, record.value, record.key, headers, target_partition)
    for partition, offsets in settled.items():
        headers = [(SETTLED_HEADER, work.how.encode())]
        transaction.send_nowait(batch[0].record.topic, settled_value(offsets), None, headers, partition)
