"""The batches of each partition: which records wait, what can be sent now, and how responses affect sequences.

Pure: time is passed as `now_ms`, and `sender` does the I/O. The rules for each partition:

- A batch is sent immediately if nothing is in flight; otherwise when it is full, flushed, or `linger_ms` old. A single
  record therefore never waits, and under load batches fill while earlier ones are in flight.
- At most `max_in_flight` batches are unresolved. The limit is one until the broker has accepted a first batch, because
  a broker accepts any sequence from an unknown producer. No new batch is sent while a retry or a batch to an older
  leader is in flight. A failed batch is resent with the same sequence, in order and before new ones. Its records never
  change, because a broker detects duplicates by their exact sequence range.
- An *out of order* error behind an unresolved batch is expected, and the batch is retried in order.
- Giving up a sent batch leaves a sequence gap, and the broker rejects later batches. The partition then starts a new
  producer epoch at sequence 0, but only when all sent batches are resolved. A batch with an unknown outcome keeps its
  sequence until the broker responds; otherwise it could be written twice.
- A batch of several records that is too large for its topic is split, which is handled like a gap. Later batches are
  made smaller. A single record is rebuilt in the same way if its codec was chosen for another limit.
- A batch behind a *certain* gap cannot have been written, whatever its own attempts suggested.
- A queue belongs to a topic id, not to a name. When the topic is deleted, its waiting batches fail. A recreated topic
  gets new queues, which start at sequence 0 with an unused producer epoch. If it turns out to be the same topic, new
  records could otherwise be mistaken for duplicates.
- When partitions are added, a topic sends no new batch until each sent one is written or refused for its partition
  count. The remaining records then move to the new partitions of their keys; see `Route.move`.
- A transaction has one externally assigned producer epoch and allows no gap: the first lost record fails the
  transaction. A split batch keeps its sequence range.

Sources: KIP-98, KIP-360, KAFKA-14034, librdkafka #4953 and #4382, Redpanda #3039.
"""

from __future__ import annotations

from bisect import insort
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from operator import attrgetter
from typing import Final

from logcluster.client.sending.batch import Batch
from logcluster.client.sending.batch_errors import explain_refusal
from logcluster.client.transactions.losses import loss_error
from logcluster.model.errors import (
    Disconnected,
    InvalidProducerEpoch,
    LeaderNotAvailable,
    LogClusterError,
    MessageTooLarge,
    OutOfOrderSequenceNumber,
    UnknownProducerId,
)
from logcluster.model.invariants import InvariantViolation
from logcluster.model.limits import SEQUENCE_MAX
from logcluster.model.probes import probe
from logcluster.record.builder import NO_TOPIC_LIMIT
from logcluster.record.compression import Compression

PRODUCER_EPOCH_MAX: Final = 2**15 - 1
_RESETS_PER_BATCH_MAX: Final = 3
_FAILED_KEPT_MAX: Final = 256
"""Beyond this, failures that were asked for are forgotten."""
_NO_CODEC: Final = (Compression.NONE, NO_TOPIC_LIMIT)
_by_order = attrgetter("order")
_is_idle = attrgetter("is_idle")


def is_misrouted(error: LogClusterError | None) -> bool:
    """Whether a leader lacks the batch and refuses it, because partitions were added after its keys were mapped."""
    return error is not None and "outdated_count" in error.facts


@dataclass(frozen=True, slots=True, kw_only=True)
class AccumulatorOptions:
    """The batching options of a producer; see `Client.producer`."""

    batch_size_bytes: int
    buffer_size_bytes: int
    linger_ms: int
    delivery_timeout_ms: int
    max_in_flight: int
    compression: Compression | None
    """None follows each topic's setting, as for `partitioner`."""
    is_idempotent: bool
    partitioner: str | None = None
    transactional_id: str | None = None
    """Of records that belong to one transaction, whose identity is set before the first of them."""


class Accumulator:
    """All partitions one producer writes to, and the bytes they hold together."""

    def __init__(self, options: AccumulatorOptions) -> None:
        self.options = options
        self.topic_codecs: dict[str, tuple[Compression, int]] = {}
        """The codec and the size limit of each topic. Kept up to date by the routes."""
        self.buffered_size_bytes = 0
        self.producer_id: int | None = None
        self.producer_epoch = 0
        self.is_identity_needed = options.is_idempotent and options.transactional_id is None
        self.has_sent = False
        """Something went out, or was about to, under the present identity."""
        self.lost_for: LogClusterError | None = None
        """Of a transaction: why nothing of it counts any more."""
        self.failed: list[Batch] = []
        """Batches given up, until the producer has reported them."""
        self.moves: dict[str, Callable[[], list[PartitionQueue]]] = {}
        """`Route.move` of each topic that has yet to use its added partitions."""
        self._queues: dict[tuple[str, int], PartitionQueue] = {}
        self._retired: list[PartitionQueue] = []
        """Of topics that are gone, with batches in flight."""

    def queue(self, topic: str, partition: int, topic_id: bytes = b"") -> PartitionQueue:
        """The queue of a partition; made when first asked for.

        Args:
            topic_id: which topic of this name; the one before must have been retired.
        """
        queue = self._queues.get((topic, partition))
        if queue is None:
            queue = self._queues[topic, partition] = PartitionQueue(self, topic, partition, topic_id)
        elif queue.topic_id != topic_id:
            raise InvariantViolation("a queue belongs to one topic", topic=topic, partition=partition)
        return queue

    def retire_topic(self, topic: str, error: LogClusterError) -> None:
        """The topic is gone: give up what waits for it, for this reason; what is in flight waits for its answer."""
        self._retired = [queue for queue in self._retired if not queue.is_idle]
        self.moves.pop(topic, None)
        for key in [key for key in self._queues if key[0] == topic]:
            queue = self._queues.pop(key)
            queue.retire(error)
            if self.options.transactional_id is not None:
                # Should it be the same topic after all, new records would be taken for duplicates.
                if queue.producer_id is not None:
                    self.lose(error)
            elif self.producer_id is not None and queue.producer_id == self.producer_id:
                self.producer_epoch = max(self.producer_epoch, queue.producer_epoch + 1)
            if not queue.is_idle:
                self._retired.append(queue)
        if self.producer_epoch > PRODUCER_EPOCH_MAX:
            self.producer_id = None
            self.is_identity_needed = True

    @property
    def queues(self) -> list[PartitionQueue]:
        """All queues that may hold something."""
        return [*(queue for queue in self._retired if not queue.is_idle), *self._queues.values()]

    @property
    def unresolved(self) -> list[Batch]:
        """All batches without an outcome."""
        return [batch for queue in (*self._retired, *self._queues.values()) for batch in queue.unresolved]

    @property
    def is_idle(self) -> bool:
        """Whether every batch has its outcome."""
        return all(map(_is_idle, (*self._retired, *self._queues.values())))

    def close(self) -> None:
        """Release the queues, which must be idle."""
        self._queues.clear()
        self.moves.clear()

    def lose(self, error: LogClusterError) -> None:
        """Something of the transaction is lost, so nothing of it counts any more."""
        self.lost_for = self.lost_for or error

    def set_identity(self, producer_id: int, producer_epoch: int) -> None:
        """A broker has given this producer an id; partitions take it over as soon as they may."""
        self.producer_id = producer_id
        self.producer_epoch = producer_epoch
        self.is_identity_needed = False

    @property
    def places(self) -> frozenset[tuple[str, bytes, int]]:
        """Topic, topic id and number of each partition that something was sent to."""
        queues = self._queues.values()
        return frozenset(
            (queue.topic, queue.topic_id, queue.partition) for queue in queues if queue.producer_id is not None
        )

    def close_batches(self) -> None:
        """Let everything go out without waiting for more records."""
        for queue in self._queues.values():
            queue.close_batch()

    def finished(self, batch: Batch) -> None:
        """Give back the bytes of a batch that has its outcome."""
        self.buffered_size_bytes -= batch.buffered_size_bytes
        if batch.error is not None:
            if self.options.transactional_id is not None:
                if self.lost_for is not None:
                    return  # a sequel
                self.lost_for = batch.error
            if len(self.failed) >= _FAILED_KEPT_MAX:
                self.failed = [failed for failed in self.failed if failed.lost_count]
            self.failed.append(batch)


class PartitionQueue:
    """The batches of one partition: waiting, in flight, and due for a retry."""

    __slots__ = (
        "_accumulator",
        "_gap_order",
        "_is_known",
        "_is_reset_due",
        "_is_transactional",
        "_next_order",
        "_options",
        "_size_bytes_max",
        "in_flight",
        "is_avoided",
        "is_moving",
        "next_sequence",
        "open_batch",
        "partition",
        "partition_count",
        "pending",
        "producer_epoch",
        "producer_id",
        "retired_for",
        "retries",
        "topic",
        "topic_id",
    )

    def __init__(self, accumulator: Accumulator, topic: str, partition: int, topic_id: bytes) -> None:
        self._accumulator = accumulator
        self._options = accumulator.options
        self._is_transactional = accumulator.options.transactional_id is not None
        self.topic = topic
        self.partition = partition
        self.topic_id = topic_id
        """Of the topic the records are meant for; empty: of whichever has the name."""
        self.retired_for: LogClusterError | None = None
        """Why nothing goes out any more: the topic is gone."""
        self.partition_count = 0
        """By which the keys of its records were mapped; 0 once the application has named this partition for a key."""
        self.is_moving = False
        """Partitions were added, so only batches that may be written already are sent."""
        self.is_avoided = False
        """It has met an obstacle since it was chosen for records without a key, which should now go elsewhere."""
        self.open_batch: Batch | None = None
        """Takes records; the last one of `pending`."""
        self.pending: deque[Batch] = deque()
        """Never sent."""
        self.in_flight: list[Batch] = []
        self.retries: list[Batch] = []
        """Sent, answered with a failure, to be sent again; ordered as first sent, like `in_flight`."""
        self.producer_id: int | None = None
        self.producer_epoch = -1
        self.next_sequence = 0
        self._size_bytes_max = accumulator.options.batch_size_bytes
        self._next_order = 0
        self._is_known = False
        """The broker has accepted a batch from this producer id, so it knows which sequence must follow."""
        self._is_reset_due = False
        self._gap_order: tuple[int, ...] | None = None
        """Batches after this one certainly were not and will not be written under the present epoch."""

    @property
    def unresolved(self) -> list[Batch]:
        """Batches without an outcome, in the order they will be written."""
        return sorted([*self.in_flight, *self.retries], key=_by_order) + list(self.pending)

    @property
    def is_idle(self) -> bool:
        return not (self.pending or self.in_flight or self.retries)

    @property
    def is_failing(self) -> bool:
        """Whether a new record would wait behind a batch that has met an obstacle."""
        oldest = self.retries or self.in_flight or self.pending
        return bool(oldest) and oldest[0].last_error is not None

    @property
    def is_settled(self) -> bool:
        """Whether none of the unresolved batches is written, or can still be."""
        return not self.in_flight and (not self.retries or is_misrouted(self.retries[0].last_error))

    def take_unwritten(self) -> list[Batch]:
        """Remove all batches of a queue that `is_settled`, and return them in order."""
        if self.retries and not self._is_transactional:
            self._is_reset_due = self._options.is_idempotent
        elif self.retries:
            first = self.retries[0]
            if first.unknown_error is not None:
                # Its sequences cannot be reused: a former leader that has the batch could return.
                self.abandon(first.unknown_error)
            self.next_sequence = first.base_sequence
        self.close_batch()
        batches = [*self.retries, *self.pending]
        self.retries.clear()
        self.pending.clear()
        return batches

    # Records in.

    def begin_batch(self, now_ms: int) -> Batch:
        """Close the open batch, if there is one, and open another."""
        if self.open_batch is not None:
            self.close_batch()
        options = self._options
        if options.compression is None:  # a deleted topic has no codec
            codec, topic_bytes_max = self._accumulator.topic_codecs.get(self.topic, _NO_CODEC)
        else:
            codec, topic_bytes_max = options.compression, NO_TOPIC_LIMIT
        batch = Batch(
            self.topic,
            self.partition,
            compression=codec,
            topic_bytes_max=topic_bytes_max,
            size_bytes_max=min(self._size_bytes_max, topic_bytes_max),
            created_ms=now_ms,
            deadline_ms=now_ms + options.delivery_timeout_ms,
        )
        self.pending.append(batch)
        self.open_batch = batch
        return batch

    def close_batch(self) -> None:
        """No record is added to the open batch any more, so it is ready."""
        if self.open_batch is not None:
            self.open_batch.is_closed = True
            self.open_batch = None

    def discard_if_empty(self, batch: Batch) -> None:
        """Take back a batch whose first record was refused."""
        if batch.record_count == 0 and self.pending and self.pending[-1] is batch:
            self.pending.pop()
            self.open_batch = None

    # Batches out.

    def take(self, now_ms: int, *, leader_epoch: int) -> Batch | None:
        """The batch to send now, with identity and sequence set, or None; call until None.

        Args:
            leader_epoch: of the leader it will go to; a newer one than last time makes a retry due at once.
        """
        if self._options.is_idempotent and not self._prepare_identity():
            return None
        if self.is_moving and (not self.retries or is_misrouted(self.retries[0].last_error)):
            return None
        if self.retries:
            batch = self.retries[0]
            if not self._may_retry(batch, now_ms, leader_epoch):
                return None
            # ablation retry-keeps-sequence: first self._assign_sequence(batch)
            del self.retries[0]
        elif self.pending and not self._is_reset_due:
            batch = self.pending[0]
            if not self._is_ready(batch, now_ms, leader_epoch):
                return None
            self._assign_sequence(self.pop_pending())
        else:
            return None
        batch.attempts += 1
        batch.leader_epoch = leader_epoch
        insort(self.in_flight, batch, key=_by_order)
        return batch

    def pop_pending(self) -> Batch:
        """Remove the oldest unsent batch, close it, and give it its position in the partition's order."""
        batch = self.pending.popleft()
        if batch is self.open_batch:
            self.close_batch()
        batch.order = (self._next_order,)
        self._next_order += 1
        return batch

    def due_ms(self, now_ms: int) -> int | None:
        """When something may be ready because of time alone; None when only an event can change that."""
        due: int | None = None
        if self.retries:
            first = self.retries[0]
            is_held = self.is_moving and is_misrouted(first.last_error)
            due = first.deadline_ms if is_held else min(first.not_before_ms, first.deadline_ms)
        if self.pending:
            first = self.pending[0]
            wait_until_ms = first.deadline_ms
            if not self.retries and len(self.in_flight) < self._options.max_in_flight:
                wait_until_ms = min(wait_until_ms, first.created_ms + self._options.linger_ms)
                if wait_until_ms <= now_ms:  # ready, and held back by something else
                    wait_until_ms = first.deadline_ms
            due = wait_until_ms if due is None else min(due, wait_until_ms)
        return due

    def _is_ready(self, batch: Batch, now_ms: int, leader_epoch: int) -> bool:
        in_flight = self.in_flight
        if not in_flight:
            return True
        # ablation first-batch-alone: len(in_flight) >= self._options.max_in_flight
        if len(in_flight) >= self._options.max_in_flight or (self._options.is_idempotent and not self._is_known):
            if not self._is_known:
                probe("client.producer.first_batch_alone")
            return False
        for sent in in_flight:
            if sent.attempts > 1 or sent.leader_epoch != leader_epoch:
                probe("client.producer.waits_behind_retry")
                return False
        return batch.is_closed or now_ms >= batch.created_ms + self._options.linger_ms

    def _may_retry(self, batch: Batch, now_ms: int, leader_epoch: int) -> bool:
        # ablation no-new-epoch-while-in-doubt: self._is_reset_due
        if self._is_reset_due and not batch.is_outcome_unknown:
            probe("client.producer.waits_for_new_epoch")
            return False
        if self.in_flight and (self.in_flight[0].order < batch.order or not self._options.is_idempotent):
            return False
        return now_ms >= batch.not_before_ms or leader_epoch > batch.leader_epoch

    def hold(self, error: LogClusterError) -> None:
        """Nothing can be sent for the time being; what is given up meanwhile is told this reason."""
        self.is_avoided = True
        for batch in reversed(self.pending):
            if batch.last_error is not None:
                break
            batch.last_error = error

    # Outcomes.

    def succeed(self, batch: Batch, *, base_offset: int, log_append_time_ms: int = -1) -> None:
        """The broker has written `batch`, now or in an attempt before."""
        self.in_flight.remove(batch)
        self._is_known = True
        batch.succeed(base_offset, log_append_time_ms)
        self._accumulator.finished(batch)

    def fail_attempt(self, batch: Batch, error: LogClusterError, *, now_ms: int, backoff_ms: int) -> bool:
        """An attempt failed; True when the batch, or its parts, will be sent again, False when it was given up."""
        self.in_flight.remove(batch)
        if not error.definite and batch.unknown_error is None:
            batch.unknown_error = error
        batch.last_error, self.is_avoided = error, True
        batch.not_before_ms = now_ms + backoff_ms
        if self.retired_for is not None:
            self._give_up(batch, self.retired_for)
            return False
        if isinstance(error, MessageTooLarge) and not batch.is_outcome_unknown and self._split(batch, error):
            probe("client.batch.split")
            return True
        if self._options.is_idempotent and isinstance(
            error, OutOfOrderSequenceNumber | UnknownProducerId | InvalidProducerEpoch
        ):
            is_kept = self._keep_after_refusal(batch, error) and now_ms < batch.deadline_ms
        else:
            is_kept = error.retriable and batch.not_before_ms < batch.deadline_ms
        if is_kept:
            if batch.is_outcome_unknown:
                probe("client.batch.retried_with_unknown_outcome")
            insort(self.retries, batch, key=_by_order)
        else:
            self._give_up(batch, explain_refusal(batch, error))
        return is_kept

    def _keep_after_refusal(self, batch: Batch, error: LogClusterError) -> bool:
        """The broker refused a sequence or identity: whether the batch can go again, later or under a new epoch."""
        is_behind = any(other.order < batch.order for other in (*self.in_flight, *self.retries))
        if is_behind and isinstance(error, OutOfOrderSequenceNumber):
            probe("client.batch.out_of_order_waits_its_turn")
            batch.not_before_ms = 0
            return True
        if self._is_transactional:
            return False
        # ablation no-new-epoch-while-in-doubt: False
        if batch.is_outcome_unknown and not self._is_behind_gap(batch):
            probe("client.batch.refused_with_unknown_outcome")
            return False
        # ablation unknown-producer-goes-on: return False
        batch.reset_count += 1
        if batch.reset_count > _RESETS_PER_BATCH_MAX:
            return False
        batch.not_before_ms = 0
        self._is_reset_due = True
        if isinstance(error, InvalidProducerEpoch) and self.producer_id == self._accumulator.producer_id:
            self._accumulator.is_identity_needed = True
            self._accumulator.producer_id = None
        return True

    def expire(self, now_ms: int) -> None:
        """Give up what is past its deadline; a batch in flight waits for its attempt, which ends by then."""
        while self.retries and self.retries[0].deadline_ms <= now_ms:
            batch = self.retries.pop(0)
            probe("client.batch.retry_expired")
            self._give_up(batch, batch.last_error or LeaderNotAvailable())
        while self.pending and self.pending[0].deadline_ms <= now_ms:
            batch = self.pending.popleft()
            if batch is self.open_batch:
                self.close_batch()
            self._give_up(
                batch,
                batch.last_error or LeaderNotAvailable("the batch could not be sent within the delivery timeout"),
            )

    def retire(self, error: LogClusterError) -> None:
        """Give up, for this reason, what is not in flight, and what is when its attempt fails."""
        self.retired_for = error
        self.close_batch()
        for batch in (*self.retries, *self.pending):
            self._give_up(batch, error)
        self.retries.clear()
        self.pending.clear()

    def abandon(self, error: LogClusterError) -> None:
        """Give up everything; what was sent may have been written."""
        self.close_batch()
        for batch in self.unresolved:
            if batch in self.in_flight and batch.unknown_error is None:
                batch.unknown_error = Disconnected(f"the producer stopped waiting for the response: {error.message}")
            self._give_up(batch, error)
        self.in_flight.clear()
        self.retries.clear()
        self.pending.clear()

    def _give_up(self, batch: Batch, error: LogClusterError) -> None:
        if self._is_transactional:
            batch.unknown_error = None  # written or not, it is never committed
            error = loss_error(error)
        elif batch.order:
            self._leave_gap(batch)
        batch.fail(error)
        self._accumulator.finished(batch)

    def _leave_gap(self, batch: Batch) -> None:
        """A batch that was sent will not be sent again under its sequence."""
        if self._options.is_idempotent:
            self._is_reset_due = True
            probe("client.producer.gap_left")
            if not batch.is_outcome_unknown and (self._gap_order is None or batch.order < self._gap_order):
                self._gap_order = batch.order

    def _split(self, batch: Batch, error: LogClusterError) -> bool:
        """Replace a batch that is too large for its topic with smaller ones. Return whether that is possible."""
        size_bytes, topic_bytes_max = batch.builder.size_bytes, batch.builder.topic_bytes_max
        limit, size_bytes_max = str(error.facts.get("size_bytes_max", "")), size_bytes // 2
        if limit.isdecimal() and 0 < int(limit) < size_bytes:
            size_bytes_max = int(limit)
            if self._options.compression is None:
                topic_bytes_max = size_bytes_max
        if batch.record_count == 1 and topic_bytes_max == batch.builder.topic_bytes_max:
            return False
        self._size_bytes_max = min(self._size_bytes_max, size_bytes_max)
        if not self._is_transactional:
            self._leave_gap(batch)
        sequence = batch.base_sequence
        for part in batch.split(size_bytes_max, topic_bytes_max):
            if self._is_transactional:
                part.producer_id, part.producer_epoch = batch.producer_id, batch.producer_epoch
                part.base_sequence = sequence
                sequence = (sequence + part.record_count) & SEQUENCE_MAX
            insort(self.retries, part, key=_by_order)
        return True

    # Identity and sequence.

    def _is_behind_gap(self, batch: Batch) -> bool:
        return self._gap_order is not None and batch.order > self._gap_order

    def _prepare_identity(self) -> bool:
        """Take over the producer's id, or begin a new epoch when one is due and allowed; False: nothing may go out."""
        if self._is_reset_due and not self.in_flight and self._is_everything_resolved():
            self._begin_epoch()
        if self.producer_id is None:
            accumulator = self._accumulator
            if accumulator.producer_id is None:
                return False
            self.producer_id = accumulator.producer_id
            self.producer_epoch = accumulator.producer_epoch
            accumulator.has_sent = True
            self._is_known = False
            self.next_sequence = 0
            for batch in self.retries:
                self._assign_sequence(batch)
        return True

    def _is_everything_resolved(self) -> bool:
        """Whether it is certain of every batch to be sent again that it was not written."""
        is_certain = False
        for batch in self.retries:
            is_certain = is_certain or not batch.is_outcome_unknown or self._is_behind_gap(batch)
            if not is_certain:
                probe("client.producer.new_epoch_waits_for_outcome")
                # ablation no-new-epoch-while-in-doubt: skip
                return False
        return True

    def _begin_epoch(self) -> None:
        self._is_reset_due = False
        self._gap_order = None
        for batch in self.retries:
            batch.unknown_error = None
            batch.not_before_ms = 0
        accumulator = self._accumulator
        if accumulator.producer_id != self.producer_id or self.producer_epoch >= PRODUCER_EPOCH_MAX:
            probe("client.producer.new_id_needed")
            if accumulator.producer_id == self.producer_id:
                accumulator.producer_id = None
                accumulator.is_identity_needed = True
            self.producer_id = None
            return
        probe("client.producer.new_epoch_begun")
        self.producer_epoch += 1
        self.next_sequence = 0
        for batch in self.retries:
            self._assign_sequence(batch)

    def _assign_sequence(self, batch: Batch) -> None:
        if not self._options.is_idempotent or self.producer_id is None:
            return
        batch.producer_id = self.producer_id
        batch.producer_epoch = self.producer_epoch
        batch.base_sequence = self.next_sequence
        self.next_sequence = (self.next_sequence + batch.builder.record_count) & SEQUENCE_MAX

    def check(self) -> None:
        """Check what must hold between calls.

        Raises:
            InvariantViolation: it does not.
        """
        if len(self.in_flight) > self._options.max_in_flight:
            raise InvariantViolation("unresolved batches are bounded", topic=self.topic, partition=self.partition)
        if self.open_batch is not None and (not self.pending or self.pending[-1] is not self.open_batch):
            raise InvariantViolation("the open batch is the last one waiting", topic=self.topic)
        for batches in (self.in_flight, self.retries):
            if [batch.order for batch in batches] != sorted(batch.order for batch in batches):
                raise InvariantViolation("sent batches keep their order", topic=self.topic)
