"""Copies the records of one queue that could not be processed to the dead-letter topic, exactly once.

One batch is in flight at a time. Its offsets, producer ID and sequence number are stored before it is sent. The next
leader finds them and sends the same batch again, which the dead-letter topic deduplicates. Records wait here while that
topic cannot be written, and the queue's other records continue to be delivered.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import replace
from itertools import accumulate
from typing import Final

from logcluster.broker.cluster_clock import stamp_ms
from logcluster.broker.queues.dead_letter_topics import DeadLetterTarget, DeadLetterTopics
from logcluster.broker.queues.log_reader import LogReader
from logcluster.broker.queues.window import Portion
from logcluster.core.queues.queue_partition import QueuePartitionState
from logcluster.model import limits
from logcluster.model.cloud.queues import TOPIC_PREFIX
from logcluster.model.errors import (
    DiskFull,
    InvalidProducerEpoch,
    LogClusterError,
    MessageTooLarge,
    OutOfOrderSequenceNumber,
    UnknownTopicId,
)
from logcluster.model.ids import TopicPartition
from logcluster.model.limits import MIB
from logcluster.model.probes import probe
from logcluster.model.queues import DeadLetterBatch, QueuePartitionKey, QueueRecordState
from logcluster.record.builder import NO_TOPIC_LIMIT, Record, build_batch
from logcluster.record.compression import PORTABLE_CODEC
from logcluster.record.dead_letters import LetterHistory, letter_headers
from logcluster.record.expiry import expiry_of
from logcluster.record.header_filter import HeaderFilter
from logcluster.record.queue_records import decode_joined
from logcluster.record.steps import DecodedRecord
from logcluster.runtime.clock import Clock
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.failpoints import failpoint
from logcluster.runtime.scope import TaskScope

log = get_logger("queues")

LETTERS_PER_BATCH_MAX: Final = 500
BATCH_SIZE_BYTES_MAX: Final = 1 * MIB
"""Of a batch with more than one letter, before it is compressed."""
HISTORY_SIZE_BYTES: Final = 1_000
"""About what a history takes, without the names and the error in it."""
SEND_TIMEOUT_MS: Final = 10_000
RETRY_PAUSE_MS: Final = 1_000


class DeadLetterCopier:
    """Writes the dead letters of one queue partition, and lives as long as that queue.

    Args:
        topic: the topic of the queue.
        author: returns the user on whose behalf the queue reads that topic.
        keep: returns when all decisions are stored, and raises if the outcome is unknown.
        on_change: called when the core has new state to store.

    Attributes:
        is_running: there are records to copy.
        failure: why records cannot be copied at present.
    """

    def __init__(
        self,
        core: QueuePartitionState,
        reader: LogReader,
        *,
        queue: QueuePartitionKey,
        topic: str,
        topics: DeadLetterTopics,
        author: Callable[[], str],
        clock: Clock,
        disk: DiskExecutor,
        keep: Callable[[], Awaitable[None]],
        on_change: Callable[[], None],
    ) -> None:
        self.is_running = False
        self.failure: LogClusterError | None = None
        self._core = core
        self._reader = reader
        self._queue = queue
        self._topic = topic
        self._topics = topics
        self._author = author
        self._clock = clock
        self._disk = disk
        self._keep = keep
        self._on_change = on_change
        self._is_over = False
        self._too_small: DeadLetterTarget | None = None
        """The place that the postponed records are too large for."""
        self._postponed_at_offset = reader.log_start_offset

    def start_if_needed(self, scope: TaskScope) -> None:
        """Copy what there is to copy; one task at a time does so."""
        if not self.is_running and not self._is_over and self._has_work():
            self.is_running = True
            scope.spawn(self._run(), name=f"dead-letters-{self._queue.partition}")

    @property
    def problem(self) -> LogClusterError | None:
        """Why some or all dead letters cannot be written at present."""
        if self.is_running and self.failure is not None:
            return self.failure
        target, count = self._too_small, self._core.letters.postponed_count
        if target is None or not count:
            return None
        remedy = f"raise max.message.bytes of topic {target.topic!r}"
        if target.size_bytes_max >= limits.BATCH_SIZE_BYTES_MAX:
            remedy = "deliver them again with `logcluster queue retry`"
        return MessageTooLarge(
            f"max.message.bytes={target.size_bytes_max} of topic {target.topic!r} is too small for {count} of the "
            "waiting records",
            hint=f"{remedy}, or remove them with `logcluster queue drop`",
        )

    def retry_postponed(self) -> None:
        """Try the records that were too large again, if their destination or the log has changed since."""
        target = self._too_small
        if target is None or not self._core.letters.postponed_count:
            return
        is_same_target = self._topics.known_target(self._target_name(), self._queue.partition) == target
        if not is_same_target or self._postponed_at_offset != self._reader.log_start_offset:
            self._postponed_at_offset = self._reader.log_start_offset
            self._core.letters.resume()
            self._on_change()

    def end(self) -> None:
        """The queue is over; whoever leads next goes on."""
        self._is_over = True
        self._release_if_over()

    def _release_if_over(self) -> None:
        """Let go of the state: the traceback of a failed send can keep this object alive in a reference cycle."""
        if self._is_over and not self.is_running:
            del self._core

    def _may_go_on(self) -> bool:
        """Looked at again after every wait."""
        return not self._is_over

    def _has_work(self) -> bool:
        return self._core.letters.has_work

    async def _run(self) -> None:
        """Copy until nothing is left. Cancellation: a batch may be on its way, and is sent again."""
        try:
            while self._may_go_on() and self._has_work():
                try:
                    batch = self._core.letters.batch
                    if batch is None or not batch.offsets:
                        await self._choose()
                    else:
                        async with self._reader.reserve(len(batch.offsets), BATCH_SIZE_BYTES_MAX, is_copy=True):
                            await self._copy(batch)
                except LogClusterError as error:
                    if self._may_go_on():
                        self._note(error)
                        await self._clock.sleep_ms(RETRY_PAUSE_MS)
                else:
                    self._note(None)
        finally:
            self.is_running = False
            self._release_if_over()

    def _note(self, error: LogClusterError | None) -> None:
        """Say once that letters wait, for each reason, and once that they do not any more."""
        before, self.failure = self.failure, error
        group, partition = self._queue.group, f"{self._topic}-{self._queue.partition}"
        if error is not None and (before is None or before.code != error.code):
            probe("queue.dead_letters.wait")
            log.warning("dead_letters_wait", group=group, partition=partition, error=error.message, hint=error.hint)
        elif error is None and before is not None:
            log.info("dead_letters_go_on", group=group, partition=partition)

    # -- which records come next -------------------------------------------------------------------------------------

    def _target_name(self) -> str:
        return self._topics.name_for(self._queue.group, self._core.policy, self._topic)

    async def _choose(self) -> None:
        """Decide what the next batch has, and with which sequence it is sent."""
        log_start_offset = self._reader.log_start_offset
        if self._core.letters.waiting_offsets(1, below_offset=log_start_offset):
            # First, since the dead-letter topic may be the reason why they have waited.
            self._drop_lost(self._core.letters.waiting_offsets(LETTERS_PER_BATCH_MAX, below_offset=log_start_offset))
            return
        origin = TopicPartition(self._topic, self._queue.partition)
        target = await self._topics.find(self._target_name(), origin, self._queue.group, self._author())
        if target != self._too_small:
            self._core.letters.resume()
        states = self._core.letters.waiting(LETTERS_PER_BATCH_MAX)
        if not states:
            return
        async with self._reader.reserve(len(states), BATCH_SIZE_BYTES_MAX, is_copy=True):
            portions, gone = await self._reader.look([state.offset for state in states], BATCH_SIZE_BYTES_MAX)
            self._drop_lost(gone)
            offsets = await self._fitting(portions, {state.offset: state for state in states}, target)
            portions.clear()
        await self._begin(target, offsets)

    def _drop_lost(self, offsets: Sequence[int]) -> None:
        """Finish records that were deleted before they could be copied."""
        if offsets:
            probe("queue.dead_letters.record_gone")
            partition = f"{self._topic}-{self._queue.partition}"
            log.warning(
                "dead_letters_lost",
                group=self._queue.group,
                partition=partition,
                records=len(offsets),
                first_offset=offsets[0],
            )
            for offset in offsets:
                self._core.decide(offset, "drop")
            self._on_change()

    async def _fitting(
        self, portions: Sequence[Portion], states: Mapping[int, QueueRecordState], target: DeadLetterTarget
    ) -> list[int]:
        """As many records as fit into one batch; a large one is tried alone."""
        sizes = [
            (offset, size_bytes + _history_size_bytes(states[offset]))
            for portion in portions
            for offset, size_bytes in portion.sizes()
        ]
        if not sizes:
            return []
        size_bytes_max = min(BATCH_SIZE_BYTES_MAX, target.size_bytes_max)
        count = sum(total <= size_bytes_max for total in accumulate(size_bytes for _, size_bytes in sizes))
        if count:
            return [offset for offset, _ in sizes[:count]]
        offset = sizes[0][0]
        try:
            letters = await self._letters([states[offset]], target.topic)
            batch = await self._disk.run(
                lambda: build_batch(
                    letters, compression=PORTABLE_CODEC, is_copy=True, topic_bytes_max=target.size_bytes_max
                )
            )
            if len(batch) > target.size_bytes_max:
                raise MessageTooLarge(size_bytes=len(batch), size_bytes_max=target.size_bytes_max)
        except MessageTooLarge as error:
            if states[offset].traceback:  # the record matters more: try again without
                self._core.letters.set_traceback(offset, "")
                self._on_change()
                return []
            probe("queue.dead_letters.too_large")
            log.warning(
                "dead_letter_too_large",
                group=self._queue.group,
                partition=f"{self._topic}-{self._queue.partition}",
                offset=offset,
                topic=target.topic,
                error=error.message,
            )
            self._too_small = target
            self._core.letters.postpone(offset)
            return []
        return [offset]

    async def _begin(self, target: DeadLetterTarget, offsets: Sequence[int]) -> None:
        """Write down how these records are copied, as far as nothing else has become of them meanwhile."""
        last = self._core.letters.batch
        if last is None or (last.topic_id, last.partition) != (target.topic_id, target.partition):
            # Each partition of the dead letters counts on its own.
            last = _batch(target, await self._topics.ids.take())
        offsets = tuple(filter(self._core.letters.is_waiting, offsets))
        # After a change of the policy, records may have ended that were never meant for this target.
        is_current = target.topic == self._target_name()
        if offsets and is_current and self._may_go_on():
            self._core.letters.begin(replace(last, offsets=offsets))
            self._on_change()

    # -- copying -----------------------------------------------------------------------------------------------------

    async def _copy(self, batch: DeadLetterBatch) -> None:
        """Send the batch, be it for the first time or not; its records are finished by that."""
        await self._keep()
        failpoint("queue.dead_letters.stored")
        letters = await self._letters(self._core.letters.copying(), batch.topic)
        target = self._topics.known_target(batch.topic, batch.partition)
        data = await self._disk.run(
            lambda: build_batch(
                letters,
                compression=PORTABLE_CODEC,
                producer_id=batch.producer_id,
                producer_epoch=batch.producer_epoch,
                base_sequence=batch.base_sequence,
                is_copy=True,
                topic_bytes_max=NO_TOPIC_LIMIT if target is None else target.size_bytes_max,
            )
        )
        if not self._may_go_on():
            return
        try:
            await self._topics.sender.send(
                batch.topic, batch.topic_id, batch.partition, data, timeout_ms=SEND_TIMEOUT_MS
            )
        except (UnknownTopicId, OutOfOrderSequenceNumber, InvalidProducerEpoch) as error:
            if isinstance(error, UnknownTopicId) and not self._topics.is_deleted(batch.topic, batch.topic_id):
                raise
            # The topic is gone, or has lost what came before: the batch is certainly not there, and never will be.
            probe("queue.dead_letters.sent_elsewhere")
            if self._may_go_on():
                self._core.ended.cancel_batch()
                self._on_change()
            return
        except DiskFull:
            # Dropping expired records is how an operator lets retention make room.
            if self._may_go_on() and self._core.ended.drops_batch:
                self._core.ended.cancel_batch()
                self._on_change()
                return
            raise
        failpoint("queue.dead_letters.sent")
        if not self._may_go_on():
            return
        self._core.letters.finish()
        self._on_change()
        await self._keep()
        failpoint("queue.dead_letters.finished")

    async def _letters(self, states: Sequence[QueueRecordState], target: str) -> list[Record]:
        """As many letters as there are states: one whose record is deleted meanwhile has its history alone."""
        found = await self._reader.decode_each([state.offset for state in states], _decode)
        wall_ms = stamp_ms(self._clock)
        # Only a redrive policy passes vouched headers on. In any other source, the writers have chosen them.
        is_policy = self._queue.group == self._topic and all(
            one.startswith(TOPIC_PREFIX) for one in (self._topic, target)
        )
        header_filter = None if is_policy else self._topics.access.header_filter(None, target)
        return [self._letter(state, found.get(state.offset), wall_ms, header_filter) for state in states]

    def _letter(
        self, state: QueueRecordState, record: DecodedRecord | None, wall_ms: int, header_filter: HeaderFilter | None
    ) -> Record:
        headers = [] if record is None else record.headers
        if record is not None and header_filter is not None:
            headers = header_filter.apply(record.key, headers)
        history = LetterHistory(
            topic=self._topic,
            partition=self._queue.partition,
            offset=state.offset,
            timestamp_ms=0 if record is None else max(0, record.timestamp),
            group=self._queue.group,
            reason=state.end_reason or "",
            error=state.last_reason,
            delivery_count=state.delivery_count,
            failure_count=state.failure_count,
            first_delivered_ms=state.first_delivered_ms,
            time_ms=wall_ms,
            expires_at_ms=expiry_of(headers) or 0,
        )
        key, value = (None, None) if record is None else (record.key, record.value)
        return wall_ms, key, value, letter_headers(headers, history, state.traceback)


def _history_size_bytes(state: QueueRecordState) -> int:
    return HISTORY_SIZE_BYTES + 4 * len(state.last_reason) + len(state.traceback.encode())


def _batch(target: DeadLetterTarget, producer_id: int) -> DeadLetterBatch:
    """Without records; a new producer begins with it."""
    return DeadLetterBatch(
        producer_id=producer_id,
        producer_epoch=0,
        base_sequence=0,
        topic=target.topic,
        topic_id=target.topic_id,
        partition=target.partition,
    )


def _decode(portions: Sequence[Portion]) -> dict[int, DecodedRecord]:
    return {record.offset: record for portion in portions for record in decode_joined(portion.encode())}
