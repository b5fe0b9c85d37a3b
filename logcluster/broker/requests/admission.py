"""Decides whether the leader appends a client's batch.

`Admission.admit` runs in the same turn of the event loop as the append. It shows, in order, every way in which the
state of the partition can refuse a batch. Add a new limit there, as an error that is raised. Two rules then hold for
it without further code:

- It never refuses a duplicate, so a batch that is in the log never gets its definite error (P9).
- If its error is retriable, the producer's later batches cannot overtake the refused one (P4).

Only valid requests get that far: `ProduceHandler` has checked the caller's rights and storage quota, the batch's format
and its key mapping on arrival. docs/protocol/producer.md lists both stages.

Records with a message ID do not come here: `leases.deduplication` builds their batches, and calls `Leadership.append`.
"""

from __future__ import annotations

from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.replication.ports import Appended, AppendGuard
from logcluster.broker.requests.batch_keys import keyless_record
from logcluster.broker.requests.batch_times import TimestampChecks
from logcluster.broker.requests.produce_call import IncomingBatch
from logcluster.core.replication.producer_budget import ProducerBudget
from logcluster.core.replication.producer_state import advance_sequence
from logcluster.core.replication.refused_sequences import ProducerKey, RefusedSequences
from logcluster.model.errors import (
    InvalidProducerEpoch,
    LogClusterError,
    NotEnoughReplicas,
    OutOfOrderSequenceNumber,
    QueueFull,
    UnknownProducerId,
)
from logcluster.model.limits import SEQUENCE_MAX
from logcluster.record.header import TRANSACTIONAL_FLAG, BatchHeader
from logcluster.runtime.clock import Clock


class PendingWrite:
    """Batches of one partition that are admitted, but not written yet. The producer state does not include them.

    Attributes:
        wall_ms, now_ms: `stamp_ms` and the monotonic time, read once per round.
        usual_ms: see `usual_timestamps`; set for each partition.
        leadership: the leadership that has admitted the batches; None if there are none.
        last_headers: the last pending batch of each idempotent producer.
        overflowed: the base sequence of each producer's batch for which a queue had no space in this round.
    """

    __slots__ = ("batches", "last_headers", "leadership", "now_ms", "overflowed", "size_bytes", "usual_ms", "wall_ms")

    def __init__(self, *, wall_ms: int, now_ms: int) -> None:
        self.wall_ms = wall_ms
        self.now_ms = now_ms
        self.usual_ms = (0, -1)
        self.leadership: Leadership | None = None
        self.batches: list[IncomingBatch] = []
        self.size_bytes = 0
        self.last_headers: dict[int, BatchHeader] = {}
        self.overflowed: dict[ProducerKey, int] = {}

    def is_continued_by(self, header: BatchHeader) -> bool:
        """Whether a batch directly follows the last pending one of its producer."""
        last = self.last_headers[header.producer_id]
        return (
            header.producer_epoch == last.producer_epoch
            and header.base_sequence == advance_sequence(last.base_sequence, last.record_count)
            and not (header.attributes ^ last.attributes) & TRANSACTIONAL_FLAG
        )


class Admission:
    """The checks before an append, for all partitions that a broker leads.

    Args:
        producer_budget: limits the producers that each user adds; None for no limit.
    """

    def __init__(self, clock: Clock, producer_budget: ProducerBudget | None) -> None:
        self._clock = clock
        self._producer_budget = producer_budget
        self._timestamps = TimestampChecks(clock)
        self._refused = RefusedSequences()

    def admit(  # noqa: C901 - all checks, in order
        self, leadership: Leadership, batch: IncomingBatch, pending: PendingWrite
    ) -> Appended | LogClusterError | None:
        """Check a validated batch, and add it to `pending`, which must be empty or able to include it.

        The usual batch calls no other function here, because each call adds 2 % to a leader's calls per batch.

        Returns:
            None if the batch is admitted, the position of the original if it is a duplicate, or its error.
        """
        replica, header = leadership.replica, batch.header
        is_idempotent = header.producer_id >= 0
        # `is_continued_by` has compared such a batch with its predecessor, which has passed the producer's checks.
        continues_pending = header.producer_id in pending.last_headers
        can_miss_gap = is_idempotent and replica.producers.can_miss_gap(header.producer_id)
        try:
            # 1. Duplicates. This also raises for an old producer epoch, or a gap in the sequence.
            if is_idempotent and not continues_pending and (original := replica.find_duplicate(header)) is not None:
                return original

            # 2. Limits. A new one goes here. It must raise its error: only those are remembered for step 3.
            if leadership.full_queues and (error := leadership.full_queue_error(batch.call.user)):
                raise error
            if batch.keys is not None and batch.keys.has_keyless:
                raise keyless_record(replica)
            (oldest_ms, newest_ms), (min_ms, max_ms) = batch.times, pending.usual_ms
            if oldest_ms < min_ms or newest_ms > max_ms or newest_ms != header.max_timestamp_ms:
                self._timestamps.check(replica, batch, pending.wall_ms)

            # 3. Order, where the sequence cannot show that an earlier batch was refused.
            if can_miss_gap and (
                error := _previous_attempt_error(batch)
                or self._refused.error_for(_key(leadership, header), header.base_sequence, pending.now_ms)
            ):
                return error

            # 4. The memory for a new producer, and the producer's transaction.
            if is_idempotent and not continues_pending:
                if can_miss_gap:
                    self._charge_new_producer(leadership, batch, pending.now_ms)
                if header.attributes & TRANSACTIONAL_FLAG or replica.producers.transactions.open:
                    leadership.transactions.check(header)

            # 5. Whether the partition accepts writes at all: read-only, being deleted, disk space, in-sync replicas.
            # Every batch gets the same error while that lasts, so it is returned and not remembered.
            # The batches of one write share this check.
            if not pending.batches and (error := leadership.reserve_write(header.size_bytes, acks_all=batch.acks_all)):
                return error

            # 6. The length of a queue. It comes last, because it reserves space.
            if leadership.guard is not None:
                _reserve_in_queue(leadership, leadership.guard, batch, pending)
        except OutOfOrderSequenceNumber as gap:
            return _cause_of_gap(leadership, batch, can_miss_gap=can_miss_gap) or gap.with_traceback(None)
        except (InvalidProducerEpoch, UnknownProducerId) as fenced:
            return (_previous_attempt_error(batch) if can_miss_gap else None) or fenced.with_traceback(None)
        except LogClusterError as refusal:
            if can_miss_gap:
                self._refused.record(_key(leadership, header), header.base_sequence, refusal, pending.now_ms)
            return refusal.with_traceback(None)
        if can_miss_gap:
            self._refused.record(_key(leadership, header), header.base_sequence, None, pending.now_ms)
        pending.leadership = leadership
        pending.batches.append(batch)
        pending.size_bytes += header.size_bytes
        if is_idempotent:
            pending.last_headers[header.producer_id] = batch.header
        return None

    def _charge_new_producer(self, leadership: Leadership, batch: IncomingBatch, now_ms: int) -> None:
        """Charge a producer that the partition does not know to its user, or raise `Overloaded`."""
        producers, header, user = leadership.replica.producers, batch.header, batch.call.user
        # Refusing a transaction would only make it time out: its marker creates the entry anyway.
        if self._producer_budget is None or not user or header.is_transactional:
            return
        if producers.get(header.producer_id) is None:
            self._producer_budget.charge(user, producers, now_ms=now_ms, wall_ms=self._clock.now_ms())


def _key(leadership: Leadership, header: BatchHeader) -> ProducerKey:
    return leadership.replica.topic_id_partition, header.producer_id, header.producer_epoch


def _previous_attempt_error(batch: IncomingBatch) -> LogClusterError | None:
    """Refuse a Kafka batch whose predecessor has failed on its connection, perhaps before it reached `admit`."""
    if batch.previous is not None and batch.previous.error_code:
        return NotEnoughReplicas("the producer's previous batch has failed; retry in order")
    return None


def _reserve_in_queue(leadership: Leadership, guard: AppendGuard, batch: IncomingBatch, pending: PendingWrite) -> None:
    """Reserve space for a batch. Within a round, a small batch does not overtake its producer's large one."""
    header = batch.header
    if pending.overflowed and header.base_sequence > pending.overflowed.get(_key(leadership, header), SEQUENCE_MAX):
        raise OutOfOrderSequenceNumber(producer_id=header.producer_id, base_sequence=header.base_sequence)
    try:
        guard.reserve((batch.data, header))
    except QueueFull:
        if header.has_producer:
            pending.overflowed[_key(leadership, header)] = header.base_sequence
        raise


def _cause_of_gap(leadership: Leadership, batch: IncomingBatch, *, can_miss_gap: bool) -> LogClusterError | None:
    """Return the error that has probably refused the batch before one that is out of order, if it still applies.

    With the same error for both, the producer sends both again. After a sequence error, librdkafka would start a new
    epoch, and store its unacknowledged batches twice.
    """
    return (
        leadership.full_queue_error(batch.call.user)
        or (_previous_attempt_error(batch) if can_miss_gap else None)
        or leadership.reserve_write(0, acks_all=batch.acks_all)
        or (None if leadership.guard is None else leadership.guard.blocker())
    )
