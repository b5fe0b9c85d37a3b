"""The batches that one broker publishes to one queue, and what each response means for them.

Rules, with the reasons in docs/protocol/relay.md:

- Batches are resolved in order. A failure is handled when it is first in line and nothing is in flight.
- One batch is in flight until the receiver has accepted one, and again after every failure, because a receiver accepts
  any sequence number from a producer that it does not know. Otherwise as many are in flight as it remembers.
- A batch that may have been stored is never sent with other numbers, unless the receiver says that it was not stored.
"""

from __future__ import annotations

from collections import deque
from itertools import islice
from typing import Final, NamedTuple

from logcluster.core.replication.producer_state import advance_sequence
from logcluster.model.backoff import doubled_ms
from logcluster.model.errors import (
    InvalidProducerEpoch,
    LogClusterError,
    OutOfOrderSequenceNumber,
    QueueFull,
    RequestTimedOut,
    StorageQuotaExceeded,
    UnknownProducerId,
)
from logcluster.model.limits import KIB, PRODUCER_BATCHES_REMEMBERED
from logcluster.model.routing.messages import Message
from logcluster.record.builder import BatchBuilder
from logcluster.record.compression import Compression

PUBLISH_TIMEOUT_MS: Final = 30_000
BATCH_BYTES_MAX: Final = 512 * KIB
"""The first message of a batch may be larger."""
BATCH_MESSAGES_MAX: Final = 2_048
BATCH_OVERHEAD_BYTES: Final = 1 * KIB
"""The memory of a batch apart from its records."""
OPEN_MS_MAX: Final = 1_000
"""The messages of a batch share a deadline, so an old batch takes no more of them."""
BACKOFF_MS_MIN: Final = 2
BACKOFF_MS_MAX: Final = 250
EPOCH_MAX: Final = 2**15 - 1


class Identity(NamedTuple):
    """A producer ID and epoch."""

    producer_id: int
    epoch: int


class Identities:
    """Gives every new run of sequence numbers a higher epoch of the broker's producer ID.

    An idle queue therefore needs no state here, and a partition remembers one producer for each broker.

    Args:
        only: the one identity to give instead.
        is_transactional: that identity belongs to a transaction.
    """

    def __init__(self, only: Identity | None = None, *, is_transactional: bool = False) -> None:
        self.only = self._next = only
        self.is_transactional = is_transactional

    def set_producer_id(self, producer_id: int) -> None:
        """Continue with an unused producer ID."""
        self._next = Identity(producer_id, 0)

    def take(self) -> Identity | None:
        """Return an unused identity, or None if a new producer ID is needed."""
        identity = self._next
        if identity is not None:
            has_more = self.only is None and identity.epoch < EPOCH_MAX
            self._next = Identity(identity.producer_id, identity.epoch + 1) if has_more else None
        return identity

    def retire(self, producer_id: int) -> None:
        """Stop using a producer ID that a receiver has fenced."""
        if self._next is not None and self._next.producer_id == producer_id:
            self._next = None


class Batch[Ticket]:
    """Messages that are stored or refused together.

    Attributes:
        ticket: the caller's handle for the outcome.
        charges: the bytes that the caller has charged to each user.
        lone_message: the message of a batch in an outbox that does not combine messages.
        error: the response to the last attempt; in a resolved batch, the outcome.
    """

    __slots__ = (
        "attempt", "base_sequence", "builder", "charges", "created_ms", "error", "is_stored", "is_uncertain",
        "lone_message", "size_bytes", "ticket",
    )  # fmt: skip

    def __init__(self, ticket: Ticket, created_ms: int, size_bytes_max: int) -> None:
        self.ticket = ticket
        self.created_ms = created_ms
        self.builder = BatchBuilder(compression=Compression.NONE, size_bytes_max=size_bytes_max, is_copy=True)
        self.size_bytes = 0
        self.charges: dict[str, int] = {}
        self.lone_message: Message | None = None
        self.base_sequence: int | None = None
        self.attempt: Attempt[Ticket] | None = None
        self.error: LogClusterError | None = None
        self.is_stored = False
        self.is_uncertain = False
        """An attempt has an unknown outcome."""


class Attempt[Ticket]:
    """One transmission of a batch. `is_first` says that no unresolved batch preceded it."""

    __slots__ = ("batch", "is_first")

    def __init__(self, batch: Batch[Ticket], is_first: bool) -> None:
        self.batch = batch
        self.is_first = is_first


class Outbox[Ticket]:
    """The unresolved batches for one queue, oldest first.

    Args:
        is_combining: a batch may contain several messages. A queue that refuses single messages needs False.

    Attributes:
        size_bytes: the memory of the batches.
        retry_at_ms: nothing is sent before this time.
        failure_count: the failures since the last success.
    """

    __slots__ = (
        "_batch_bytes_max", "_identities", "_identity", "_in_flight_count", "_is_overtaken", "_is_proven",
        "_last_error", "_next_sequence", "_open", "batches", "failure_count", "is_combining", "retry_at_ms",
        "size_bytes",
    )  # fmt: skip

    def __init__(
        self, identities: Identities, *, is_combining: bool = True, batch_bytes_max: int = BATCH_BYTES_MAX
    ) -> None:
        self._batch_bytes_max = batch_bytes_max
        self._identities = identities
        self.is_combining = is_combining
        self._identity: Identity | None = None
        self._next_sequence = 0
        self._open: Batch[Ticket] | None = None
        self._in_flight_count = 0
        self._is_proven = False
        self._is_overtaken = False
        """A batch was refused as out of order while an earlier one was unresolved, which proves nothing."""
        self._last_error: LogClusterError | None = None
        self.batches: deque[Batch[Ticket]] = deque()
        self.size_bytes = 0
        self.retry_at_ms = 0
        self.failure_count = 0

    def append(self, message: Message, wall_ms: int) -> Ticket | None:
        """Add a message to the open batch and return its ticket, or return None if the caller must call `begin`.

        Raises:
            InvalidRecord: a record cannot hold the message.
        """
        batch = self._open
        if batch is None:
            return None
        builder = batch.builder
        key, value, headers = message
        if builder.record_count >= BATCH_MESSAGES_MAX or not builder.append(wall_ms, key, value, headers):
            return None
        size_bytes = builder.size_bytes + BATCH_OVERHEAD_BYTES
        self.size_bytes += size_bytes - batch.size_bytes
        batch.size_bytes = size_bytes
        return batch.ticket

    def begin(self, message: Message, ticket: Ticket, *, wall_ms: int, now_ms: int) -> None:
        """Add a message in a new batch.

        Raises:
            InvalidRecord, MessageTooLarge: a record cannot hold the message.
        """
        batch = Batch(ticket, now_ms, self._batch_bytes_max)
        batch.builder.append(wall_ms, *message)
        if self.is_combining:
            self._open = batch
        else:
            batch.lone_message = message
        self.batches.append(batch)
        batch.size_bytes = batch.builder.size_bytes + BATCH_OVERHEAD_BYTES
        self.size_bytes += batch.size_bytes

    def identify(self) -> bool:
        """Make sure that batches can be numbered. Return False if the broker needs a producer ID first."""
        if self._identity is None:
            self._identity = self._identities.take()
        return self._identity is not None

    def take(self, now_ms: int) -> list[tuple[Attempt[Ticket], bytes]]:
        """Return the batches to send now, in order. Each attempt needs a call of `respond`."""
        if now_ms < self.retry_at_ms or not self.identify():
            return []
        assert self._identity is not None
        producer_id, epoch = self._identity
        attempts = []
        for index, batch in enumerate(islice(self.batches, PRODUCER_BATCHES_REMEMBERED if self._is_proven else 1)):
            if batch.error is not None:
                break
            if batch.attempt is not None or batch.is_stored:
                continue
            if batch is self._open:
                if self._in_flight_count:
                    break  # each batch costs a round of replication, so one that has room keeps collecting
                self._open = None
            if batch.base_sequence is None:
                batch.base_sequence = self._next_sequence
                self._next_sequence = advance_sequence(self._next_sequence, batch.builder.record_count)
            batch.attempt = Attempt(batch, not index)
            self._in_flight_count += 1
            data = batch.builder.build(
                producer_id=producer_id,
                producer_epoch=epoch,
                base_sequence=batch.base_sequence,
                is_transactional=self._identities.is_transactional,
            )
            attempts.append((batch.attempt, data))
        return attempts

    def respond(self, attempt: Attempt[Ticket], error: LogClusterError | None) -> None:
        """Record the result of an attempt. That of an abandoned attempt is ignored."""
        batch = attempt.batch
        if batch.attempt is not attempt:
            return
        batch.attempt = None
        self._in_flight_count -= 1
        if error is None or (batch.is_uncertain and self._is_passed(batch, error)):
            batch.is_stored = self._is_proven = True
            self.failure_count = 0
            self._last_error = None
            return
        batch.error = error
        batch.is_uncertain = batch.is_uncertain or not error.definite
        if not attempt.is_first and isinstance(error, OutOfOrderSequenceNumber):
            self._is_overtaken = True

    def redirect(self) -> None:
        """The receiver has changed: abandon the attempts in flight, and end the backoff."""
        for batch in self._window():
            if batch.attempt is not None:
                batch.attempt = None
                batch.is_uncertain = True
        self._in_flight_count = self.retry_at_ms = self.failure_count = 0
        # ablation relay-retry-same-numbers: first self._start_over()
        self._rewind()

    def resolve(self, now_ms: int) -> list[Batch[Ticket]]:
        """Act on responses and deadlines. Return the batches that have their outcome, in order."""
        if self._open is not None and now_ms - self._open.created_ms >= OPEN_MS_MAX:
            self._open = None
        resolved: list[Batch[Ticket]] = []
        batches = self.batches
        while batches:
            first = batches[0]
            if first.is_stored:
                resolved.append(self._pop(None))
            elif self._in_flight_count:
                break
            elif first.error is not None and _is_refusal(first.error):
                self._give_up(first.error, resolved)
            elif first.error is not None:
                self._prepare_retry(first.error, now_ms, resolved)
            elif now_ms - first.created_ms >= PUBLISH_TIMEOUT_MS:
                self._give_up(self._timeout(), resolved)
            else:
                break
        return resolved

    def discard(self, error: LogClusterError | None) -> list[Batch[Ticket]]:
        """Resolve all batches with the same outcome. The outbox must not be used afterwards."""
        self.redirect()
        return [self._pop(error) for _ in range(len(self.batches))]

    def succeed(self, former: Outbox[Ticket]) -> None:
        """Continue the sequence numbers of an empty outbox with the same `Identities`, which is not used again."""
        self._identity, self._next_sequence = former._identity, former._next_sequence

    def _window(self) -> list[Batch[Ticket]]:
        return list(islice(self.batches, PRODUCER_BATCHES_REMEMBERED))

    def _is_passed(self, batch: Batch[Ticket], error: LogClusterError) -> bool:
        """Whether the receiver has later batches, and has forgotten this one because its records are deleted."""
        if not isinstance(error, OutOfOrderSequenceNumber):
            return False
        window = self._window()
        return any(
            later.base_sequence is not None
            and str(advance_sequence(later.base_sequence, later.builder.record_count))
            == str(error.facts.get("expected_sequence"))
            for later in window[window.index(batch) + 1 :]
        )

    def _pop(self, error: LogClusterError | None) -> Batch[Ticket]:
        batch = self.batches.popleft()
        if batch is self._open:
            self._open = None
        batch.error = None if batch.is_stored else error
        self.size_bytes -= batch.size_bytes
        return batch

    def _rewind(self) -> None:
        for batch in self._window():
            batch.error = None
        self._is_proven = self._is_overtaken = False

    def _prepare_retry(self, error: LogClusterError, now_ms: int, resolved: list[Batch[Ticket]]) -> None:
        if isinstance(error, InvalidProducerEpoch):
            assert self._identity is not None
            self._identities.retire(self._identity.producer_id)
            if "is_unstored" not in error.facts:
                self._fail_uncertain(resolved)
            self._start_over()
        elif isinstance(error, OutOfOrderSequenceNumber | UnknownProducerId) and not self._is_overtaken:
            # ablation deposed-leader-proves-no-gap: skip
            self._fail_uncertain(resolved)  # this may be a deposed leader, whose successor has stored them
            self._start_over()
        self._rewind()
        self._last_error = error
        self.retry_at_ms = now_ms + doubled_ms(BACKOFF_MS_MIN, BACKOFF_MS_MAX, times=self.failure_count)
        self.failure_count += 1

    def _give_up(self, error: LogClusterError, resolved: list[Batch[Ticket]]) -> None:
        is_gap_certain = not any(batch.is_uncertain or batch.is_stored for batch in self._window())
        # A refusal does not cover earlier attempts, except `QueueFull`: the leader first looks for the batch.
        if self.batches[0].is_uncertain and error.definite and not isinstance(error, QueueFull):
            error = RequestTimedOut(f"the message may have been stored, and its retry was refused: {error.message}")
        first = self._pop(error)
        resolved.append(first)
        if first.base_sequence is None:
            return
        if is_gap_certain:
            self._renumber(first.base_sequence)
        else:
            self._fail_uncertain(resolved)
            self._start_over()
        self._rewind()

    def _fail_uncertain(self, resolved: list[Batch[Ticket]]) -> None:
        """Give up the batches that new numbers could duplicate, and those before them."""
        count = max((index for index, batch in enumerate(self._window(), 1) if batch.is_uncertain), default=0)
        error = RequestTimedOut("the queue did not confirm the message, which may have been stored")
        resolved.extend(self._pop(error) for _ in range(count))

    def _start_over(self) -> None:
        self._identity = None
        self._renumber(0)

    def _renumber(self, sequence: int) -> None:
        self._next_sequence = sequence
        for batch in self._window():
            batch.base_sequence = None
            batch.is_uncertain = False

    def _timeout(self) -> RequestTimedOut:
        reason = "the queue is not available" if self._last_error is None else self._last_error.message
        return RequestTimedOut(f"the message was not confirmed within {PUBLISH_TIMEOUT_MS // 1000} seconds: {reason}")


def _is_refusal(error: LogClusterError) -> bool:
    """Whether the publisher should learn of an error at once."""
    if isinstance(error, OutOfOrderSequenceNumber | UnknownProducerId | InvalidProducerEpoch):
        return False
    return isinstance(error, StorageQuotaExceeded) or (error.definite and not error.retriable)
