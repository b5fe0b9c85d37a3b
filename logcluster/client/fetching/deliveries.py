"""Tracks what a consumer has delivered to its application, and how much of that is processed.

Pure. Positions, commits and redeliveries all derive from this state. Records are delivered in one of two ways:

- **Sequentially**, by a loop or as a list. A request for more records marks all earlier ones as processed.
- **Singly**, to concurrent handlers or for manual acknowledgement. Each record is processed or released individually,
  in any order.

A record counts as delivered as soon as it leaves the buffer, so no commit can pass it while a `read` is still
collecting. Invariant: every record below the commit limit of a partition has been processed.

With transactions, delivered records are processed when the transaction commits, and delivered again if it aborts. The
records that the application still holds are then outdated, and must not enter the next transaction.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import chain, islice
from typing import Final, Protocol

from logcluster.client.fetching.ready_batch import ReadyBatch
from logcluster.client.fetching.subscription import PartitionState
from logcluster.client.record_columns import RecordColumns
from logcluster.client.records import ConsumerRecord
from logcluster.model.ids import TopicPartition
from logcluster.model.transactions import Outcome

Firsts = dict[int, int]
"""Of one partition the first record that is not processed, by the partition's `moves` when it was delivered."""
Taken = dict[PartitionState, Firsts]
_NOTHING: Final[Mapping[PartitionState, int]] = {}


class Manual(Protocol):
    """Takes over the records that are delivered sequentially, which the application then acknowledges singly."""

    def delivered(self, state: PartitionState, offsets: Sequence[int]) -> None: ...

    def unseen(self, state: PartitionState, first_offset: int) -> None: ...

    def forget(self, state: PartitionState) -> None: ...


class Deliveries:
    """The delivery state of one consumer while it is open.

    Args:
        records_left: the total number of records that may be delivered; None for no limit.

    Attributes:
        since_ms: when the application received its current records; None while it waits. Other threads read it.
        singly: the records that are processed individually.
        is_transactional: offsets are committed only through transactions.
        awaits_transaction: returns whether the delivered records may be meant for a first transaction.
        was_taken_back: whether a failed transaction has ever had records delivered again.
        is_outdated: the application's current records will be delivered again, or belong to another member.
        lost: lost partitions whose records might be part of the next transactional commit.
        lost_count: how often a partition was lost that had sequentially delivered, unprocessed records.
        pending_take_back: the argument of `take_back_unless_retried`, until that is decided.
        first_open: in each partition, the first record that was delivered sequentially since this was last cleared.
        on_arrived: called when the application receives records sequentially.
        on_processed: called when the application has processed records.
    """

    def __init__(self, records_left: int | None = None) -> None:
        self.records_left = records_left
        self.since_ms: int | None = None
        self.on_processed: Callable[[], None] = lambda: None
        self.on_arrived: Callable[[], None] = lambda: None
        self.singly = SingleDeliveries(self._note_progress)
        self.manual: Manual | None = None
        self.first_open: dict[PartitionState, int] = {}
        self._batch = ReadyBatch()
        self._state: PartitionState | None = None
        """The batch's partition, until its position is behind the batch."""
        self._next_offset = 0
        self._known_count = 0
        """The batch's records that were processed or taken as a list. A loop has taken any further ones."""
        self._elsewhere: tuple[PartitionState | None, int] = (None, 0)
        """The partition that a loop in another thread reads of this batch, and where in the batch it began."""
        self._is_elsewhere = False
        """That loop has the current records."""
        self._current: Sequence[ConsumerRecord] | RecordColumns = ()
        self._unprocessed: Taken = {}
        self._sources: dict[tuple[str, int], PartitionState] = {}
        """By topic and partition, what records were taken from last in a row."""
        self._confirmed: dict[PartitionState, tuple[int, int]] = {}
        """Below which offset everything is processed by the application's word, with the partition's `moves` then."""
        self._committed: dict[PartitionState, int] = {}
        self._returns: dict[PartitionState, int] = {}
        """Where each partition goes on after an abort: behind what is committed, or where its reading began."""
        self._origins: dict[PartitionState, int] = {}
        """Where `_returns` would be without automatic commits, for the partitions whose last commit was one."""
        self._last_offsets: dict[PartitionState, int] = {}
        """Of the last record that was delivered of each partition."""
        self.is_transactional = False
        self.awaits_transaction: Callable[[], bool] = lambda: False
        self.was_taken_back = False
        self.is_outdated = False
        self.lost: set[TopicPartition] = set()
        self.lost_count = 0
        self._is_in_transaction = False
        self.pending_take_back: Mapping[PartitionState, int] | None = None

    def _note_progress(self) -> None:
        self.on_processed()

    # The buffer.

    @property
    def has_ready(self) -> bool:
        """Are there records to deliver?"""
        return self._batch.has_rest

    def buffer(self, state: PartitionState, columns: RecordColumns, next_offset: int) -> None:
        """These are the next to deliver, when no others are; behind them the partition goes on at `next_offset`."""
        self.settle()
        if state.position is not None:
            # Lower than before after a `seek` back, or when the end of the log was cut.
            self._returns[state] = min(state.position, self._returns.get(state, state.position))
            if state in self.first_open:
                self.first_open[state] = min(state.position, self.first_open[state])
        if self.records_left is not None:
            if len(columns) > self.records_left:
                columns = columns.part(0, self.records_left)
                next_offset = columns.offsets[-1] + 1
                # Reading goes on if records are given back, and later batches must not pass the rest of this one.
                state.forget_fetched()
                state.fetch_offset = next_offset
            self.records_left -= len(columns)
        self._batch = ReadyBatch(columns)
        self._state = state
        self._elsewhere = None, 0
        self._known_count = 0
        self._next_offset = next_offset
        if not columns:
            self.settle()

    def settle(self) -> None:
        """Bring the position of the partition that is being delivered up to what was delivered."""
        if self._state is not None:
            self._settle(self._state, self._batch.delivered_count)

    def _settle(self, state: PartitionState, count: int) -> None:
        """So many records of the batch were delivered."""
        offsets = self._batch.offsets
        if count:
            self._last_offsets[state] = offsets[count - 1]
            if count > self._known_count and self.manual is not None:
                self._hand_over(state, count)
            elif count > self._known_count:
                self._unprocessed = {state: {state.moves: self._last_offsets[state]}}
                self.first_open.setdefault(state, offsets[self._known_count])
        if count < len(offsets):
            state.delivered(offsets[count])
        else:
            state.delivered(self._next_offset)
            self._state = None

    def _hand_over(self, state: PartitionState, count: int) -> None:
        known_count, self._known_count = self._known_count, count
        if self.manual is not None:
            self.manual.delivered(state, self._batch.offsets[known_count:count])

    def discard(self, state: PartitionState) -> None:
        """Forget what was fetched of a partition and not delivered."""
        if self._state is state:
            left = self._batch.end()
            self._settle(state, self._batch.delivered_count)
            self._free(left)
            self._state = None
        self.settle()
        state.forget_fetched()

    def end(self, state: PartitionState) -> None:
        """Deliver nothing more of a partition."""
        self.discard(state)
        state.is_paused = True

    def remove(self, state: PartitionState) -> None:
        """The partition is not this consumer's any more: what the application has of it concerns no commit."""
        if self._has_uncommitted(state) and (self.is_for_transaction or state in self._unprocessed):
            self.lost.add(state.name)
        self.lost_count += state in self._unprocessed
        self._returns.pop(state, None)
        self._origins.pop(state, None)
        self._last_offsets.pop(state, None)
        self._unprocessed.pop(state, None)
        self._sources.pop((state.topic, state.partition), None)
        self._confirmed.pop(state, None)
        self._committed.pop(state, None)
        self.first_open.pop(state, None)
        self.singly.forget(state)
        if self.manual is not None:
            self.manual.forget(state)

    def _free(self, count: int) -> None:
        """So many records were not delivered after all."""
        if self.records_left is not None:
            self.records_left += count

    # Delivering.

    def loop(self, count_max: int, now_ms: int) -> Iterator[ConsumerRecord]:
        """Deliver one by one; whoever asks for the next record has processed the one before."""
        self.since_ms = now_ms
        self.on_arrived()
        return islice(self._batch.records(), count_max)

    def loop_elsewhere(self, count_max: int, now_ms: int) -> Iterator[ConsumerRecord]:
        """As `loop`, for one in another thread, which can be interrupted between taking a record and looking at it."""
        self._elsewhere = self._state, self._batch.delivered_count
        self._is_elsewhere = True
        return self.loop(count_max, now_ms)

    @property
    def finished_elsewhere_count(self) -> int:
        """How many records of its current batch the loop in another thread has finished; other threads read it."""
        return max(0, self._batch.delivered_count - self._elsewhere[1] - 1) if self._is_elsewhere else 0

    def seen_elsewhere(self, count: int) -> None:
        """So many records the loop in another thread has seen, and is over: one that it took besides comes again."""
        state, begun = self._elsewhere
        if state is not None and begun + count < self._batch.delivered_count:
            self._free(1)
            self._unsee(state, self._batch.offsets[begun + count])

    def take(self, count_max: int | None, taken: Taken | None = None) -> list[ConsumerRecord]:
        """Take records of one partition to deliver them in a row; none if none are ready.

        Args:
            taken: is updated for `undo`, because a request of another task marks these records as processed.
        """
        state = self._state
        rest = self._batch.records()
        records = list(rest if count_max is None else islice(rest, count_max))
        if records and state is not None:
            self._took(state, records[0].offset)
            if taken is not None:
                taken.setdefault(state, {}).setdefault(state.moves, records[0].offset)
        return records

    def take_columns(self, count_max: int | None) -> RecordColumns:
        """As `take`, but columns."""
        state = self._state
        columns = self._batch.columns(count_max)
        if columns and state is not None:
            self._took(state, columns.offsets[0])
        return columns

    def _took(self, state: PartitionState, first_offset: int) -> None:
        """Records from there on are to be delivered in a row."""
        self._hand_over(state, self._batch.delivered_count)
        if self.manual is None:
            self._unprocessed.setdefault(state, {}).setdefault(state.moves, first_offset)
            self.first_open.setdefault(state, first_offset)
        self._sources[state.topic, state.partition] = state

    def take_singly(
        self, count_max: int, skipped: Callable[[PartitionState], Callable[[int], bool] | None] = lambda _: None
    ) -> tuple[PartitionState, list[ConsumerRecord]] | None:
        """Take records of one partition to deliver each by itself; None if none are ready.

        Args:
            skipped: returns a test for the offsets of a partition that count as processed without a delivery.
        """
        state = self._state
        if state is None or not self.has_ready:
            return None
        records = list(islice(self._batch.records(), count_max))
        self._known_count = self._batch.delivered_count
        if (is_skipped := skipped(state)) is not None:
            count, records = len(records), [record for record in records if not is_skipped(record.offset)]
            self._free(count - len(records))
        for record in records:
            self.singly.delivered(state, record.offset)
        return state, records

    def arrived(self, now_ms: int, records: Sequence[ConsumerRecord] | RecordColumns = ()) -> None:
        """What was taken in a row is with the application now.

        Args:
            records: if they are of one partition, so that an error can name them.
        """
        self.since_ms = now_ms
        self._current = records
        self.on_arrived()

    def processed(self) -> None:
        """The application asks for more: what was delivered in a row is processed."""
        self._known_count = self._batch.delivered_count
        self._is_elsewhere = False
        self.since_ms = None
        self._current = ()
        if self._unprocessed:
            self._unprocessed = {}
        if self.pending_take_back is not None:
            self.take_back(self.pending_take_back)
        self.is_outdated = False
        if self.lost and not self.is_for_transaction:
            self.lost = set()
        self.on_processed()

    def is_at(self, record: ConsumerRecord, now_ms: int) -> None:
        """Of the records that were delivered in a row the application has this one; those before it are processed."""
        state = self._sources.get((record.topic, record.partition))
        if state is not None and state in self._unprocessed:  # else it was lost, or all of them are processed
            self._unprocessed[state] = {state.moves: record.offset}
            self.arrived(now_ms, (record,))

    @property
    def current(self) -> Sequence[ConsumerRecord]:
        """The records of one partition that the application is working on, as far as that is known; of columns two."""
        records = (self._batch.delivered_count > self._known_count and self._batch.last) or self._current
        return records.ends if isinstance(records, RecordColumns) else records

    # Delivering again.

    def undo(self, count: int, taken: Taken | None = None) -> None:
        """None of the `count` records that were taken in a row has reached the application: they come again."""
        unprocessed, self._unprocessed = taken or self._unprocessed, {}
        self._free(count)
        for state, firsts in unprocessed.items():
            if state.moves in firsts and state.position is not None:  # else the user has gone elsewhere meanwhile
                self._unsee(state, firsts[state.moves])

    def give_back(self, records: Sequence[ConsumerRecord] | RecordColumns) -> None:
        """Nobody has looked at these, the last that were taken of a partition: they come again."""
        self._free(len(records))
        first = (records.ends if isinstance(records, RecordColumns) else records)[0]
        state = self._sources.get((first.topic, first.partition))
        if state is None:
            return  # it was lost meanwhile, and whoever has it now reads them
        offset = first.offset
        self.settle()
        if state.position is None or state.position < offset:
            return  # a seek is under way, or an aborted transaction has taken back more than that
        if self._unprocessed.get(state, {}).get(state.moves, -1) >= offset:
            del self._unprocessed[state]
        self._unsee(state, offset)

    def _unsee(self, state: PartitionState, offset: int) -> None:
        self.go_back(state, offset)
        if self.manual is not None:
            self.manual.unseen(state, offset)

    def repeat_current(self) -> None:
        """The application has not finished the records that it received last: they come again."""
        self.settle()
        count, unprocessed, self._unprocessed = len(self.current), self._unprocessed, {}
        for state, firsts in unprocessed.items():
            if state.moves in firsts and state.position is not None:  # else a seek has left them behind
                first = max(firsts[state.moves], self.first_open.get(state, 0))  # which a commit advances
                if first < state.position:
                    self._free(min(count, state.position - first))
                    self.go_back(state, first)

    def release_all(self) -> None:
        """No handler runs any more: what was delivered singly and is not processed comes again."""
        count, firsts = self.singly.clear()
        self._free(count)
        for state, offset in firsts.items():
            self.go_back(state, offset)  # even after a seek, which another handler may have made
        self.on_processed()

    def go_back(self, state: PartitionState, offset: int) -> None:
        """Never moves forward: a seek or an aborted transaction may have gone back further."""
        self.discard(state)
        state.go_back(offset if state.position is None else min(offset, state.position))

    # What is processed.

    def open_records(self) -> dict[PartitionState, int]:
        """`first_open`, without the partitions in which nothing was delivered from there on."""
        self.settle()
        return {
            state: first for state, first in self.first_open.items() if state.position is None or first < state.position
        }

    def first_unprocessed(self, state: PartitionState) -> int | None:
        """The first record of a partition that was delivered and is not processed; None: all are."""
        self.settle()
        firsts = [*self._unprocessed.get(state, {}).values(), self.singly.first_unprocessed(state)]
        return min((offset for offset in firsts if offset is not None), default=None)

    def is_busy(self, state: PartitionState) -> bool:
        """Is the application working on records of a partition, or about to, or is a transaction with them open?"""
        self.settle()
        if state in self._unprocessed or self.singly.is_busy(state):
            return True
        return self._is_in_transaction and self._has_uncommitted(state)

    def commit_limit(self, state: PartitionState) -> int | None:
        """Below which offset of a partition everything is processed; None while that is not known."""
        self.settle()
        places = (self.first_unprocessed(state), state.position)  # the position is lower after a `seek` back
        # ablation commit-what-came-back: state.position
        # ablation commit-what-was-handed-out: first if self.since_ms is None: places = (state.position,)
        limit = min((offset for offset in places if offset is not None), default=None)
        confirmed, moves = self._confirmed.get(state, (0, -1))
        return limit if limit is None or moves != state.moves else max(limit, confirmed)

    def seen_offset(self, state: PartitionState, *, handled: int | None = None) -> int | None:
        """The position, without the records that wait for a handler or that a `read` is still collecting.

        Args:
            handled: the offset of the record that the only handler is working on, which counts.
        """
        self.settle()
        first = self.first_unprocessed(state) if self.since_ms is None else self.singly.first_unprocessed(state)
        # ablation commit-stops-at-unseen-records: True
        if first is None or state.position is None:
            return state.position
        return min(state.position, first + (first == handled))

    def confirm(self, state: PartitionState, offset: int) -> None:
        """The application says itself that everything below `offset` is processed."""
        self._confirmed[state] = offset, state.moves

    # What is committed.

    def committed(self, state: PartitionState) -> int | None:
        """What is known to be committed of a partition."""
        return self._committed.get(state)

    def note_committed(self, state: PartitionState, offset: int, *, is_automatic: bool = False) -> None:
        """The group goes on from `offset` if this consumer does not."""
        if not is_automatic:
            self._origins.pop(state, None)
        elif state in self._returns:
            self._origins[state] = min(self._returns[state], self._origins.get(state, offset))
        self._committed[state] = offset
        if not (is_automatic and self.is_transactional):  # it may have been under way when the transaction began
            self._returns[state] = offset

    def to_commit(self, state: PartitionState, limit: int | None) -> int | None:
        """What to commit of a partition that is processed below `limit`; None: nothing new."""
        committed = self._committed.get(state)
        if limit is None or limit == committed:
            return None
        # A place that was only looked up is not committed, unless it is the group's place already.
        return limit if committed is not None or state.is_bound or limit > 0 else None

    # Transactions.

    def begin_transaction(self) -> None:
        """What was delivered since the last one belongs to this one, and from now on only transactions commit."""
        self.become_transactional()
        self._is_in_transaction = True

    def become_transactional(self) -> None:
        """The records that only automatic commits have passed belong to the first transaction too."""
        if not self.is_transactional:
            self.is_transactional = True
            for state, offset in self._origins.items():
                self._returns[state] = min(offset, self._returns.get(state, offset))

    @property
    def is_for_transaction(self) -> bool:
        """Whether only a transaction may commit the delivered records."""
        return self.is_transactional or self.pending_take_back is not None or self.awaits_transaction()

    @property
    def has_delivered(self) -> bool:
        """Whether the application has received records."""
        self.settle()
        return bool(self._last_offsets or self.lost)

    @property
    def has_passed_records(self) -> bool:
        """Whether the application has read on from records that it has not committed itself."""
        self.settle()
        for state, last_offset in self._last_offsets.items():
            first = self._origins.get(state, self._returns.get(state, last_offset + 1))
            if first <= last_offset and first < (self.commit_limit(state) or 0):
                return True
        return False

    def overcommitted(self, state: PartitionState) -> int | None:
        """Where the partition continues after an abort, if an automatic commit has passed that offset."""
        offset = self._returns.get(state)
        is_passed = state in self._origins and offset is not None and offset < self._committed[state]
        return offset if is_passed else None

    def uncommitted(self) -> dict[PartitionState, int]:
        """Where to go on behind all that was delivered, for the partitions in which that is not committed."""
        self.settle()
        return {
            state: offset
            for state, committed in self._returns.items()
            if (offset := self.seen_offset(state)) is not None and offset != committed
        }

    def _has_uncommitted(self, state: PartitionState) -> bool:
        """Were records delivered that are not committed? What lies between records is of no interest here."""
        return state in self._returns and self._last_offsets.get(state, -1) >= self._returns[state]

    def end_transaction(self, outcome: Outcome) -> None:
        """After an abort, all that is not committed comes again; committed offsets have been noted before."""
        self.is_outdated = (self.is_outdated or bool(self.lost)) and self.since_ms is not None
        self.lost = set()
        if outcome == "abort":
            self.take_back()
        self._is_in_transaction = False
        self.on_processed()

    def take_back(self, kept: Mapping[PartitionState, int] = _NOTHING) -> None:
        """All that is not committed comes again.

        Args:
            kept: what lies below these offsets does not.
        """
        self.settle()
        is_outdated, self.pending_take_back = False, None
        for state, committed in self._returns.items():
            offset = kept.get(state, committed)
            if state.position != offset:
                is_outdated = is_outdated or self._last_offsets.get(state, -1) >= offset
                self.discard(state)
                state.go_back(offset)
                state.not_before_ms = 0  # an error that was met behind is met again
                self._last_offsets.pop(state, None)
        self.is_outdated = (self.is_outdated or is_outdated) and self.since_ms is not None

    def take_back_unless_retried(self, kept: Mapping[PartitionState, int]) -> None:
        """As `take_back`, when the application asks for more records. Until then, it can still commit these."""
        self.pending_take_back, self.was_taken_back = kept, True
        if self._state is not None:
            self.discard(self._state)  # a loop would go through the buffer without asking

    def left_place(self, state: PartitionState, *, is_gone: bool = False) -> None:
        """The partition goes on elsewhere. An abort leads back to its uncommitted records, unless they are gone."""
        if is_gone or not (self._is_in_transaction or self._has_uncommitted(state)):
            self._returns.pop(state, None)
            self._origins.pop(state, None)
            self._last_offsets.pop(state, None)

    def sought(self, state: PartitionState) -> None:
        """A seek has found its offset. An abort does not undo a seek backward from before the transaction."""
        if not self._is_in_transaction and state in self._returns and state.position is not None:
            self._returns[state] = min(self._returns[state], state.position)


class SingleDeliveries:
    """The records that are processed individually, in any order.

    Args:
        on_processed: called whenever a record is processed or released.
    """

    def __init__(self, on_processed: Callable[[], None]) -> None:
        self._on_processed = on_processed
        self._unprocessed: dict[PartitionState, dict[int, int]] = {}
        """The number of open deliveries by offset. A seek backward can deliver a record that is still open."""
        self._released: dict[PartitionState, set[int]] = {}

    def delivered(self, state: PartitionState, offset: int) -> None:
        """A record is on its way to a handler."""
        offsets = self._unprocessed.setdefault(state, {})
        offsets[offset] = offsets.get(offset, 0) + 1

    def processed(self, state: PartitionState, offset: int) -> None:
        """A record is processed."""
        self._take_out(state, offset)
        self._on_processed()

    def released(self, state: PartitionState, offset: int) -> None:
        """A record will not be processed here."""
        if self._take_out(state, offset):
            self._released.setdefault(state, set()).add(offset)
        self._on_processed()

    def _take_out(self, state: PartitionState, offset: int) -> bool:
        offsets = self._unprocessed.get(state, {})
        count = offsets.pop(offset, 0)
        if count > 1:
            offsets[offset] = count - 1
        elif not offsets:
            self._unprocessed.pop(state, None)
        return count > 0

    def forget(self, state: PartitionState) -> None:
        self._unprocessed.pop(state, None)
        self._released.pop(state, None)

    def unprocessed(self, state: PartitionState) -> Iterator[int]:
        """The offsets of a partition that are not processed, or were released."""
        return chain(self._unprocessed.get(state, ()), self._released.get(state, ()))

    def is_busy(self, state: PartitionState) -> bool:
        """Are there records of a partition that handlers have, or will have?"""
        return state in self._unprocessed

    def first_unprocessed(self, state: PartitionState) -> int | None:
        """The first record of a partition that is not processed, or was released; None: all are processed."""
        # Not simply the first that was delivered: after a `seek` offsets begin again further down.
        return min(self.unprocessed(state), default=None)

    def clear(self) -> tuple[int, dict[PartitionState, int]]:
        """Forget everything; returns how many records were not processed, and the first of each partition."""
        count = 0
        firsts: dict[PartitionState, int] = {}
        for state, offsets in chain(self._unprocessed.items(), self._released.items()):
            count += len(offsets)
            first = min(offsets)
            firsts[state] = min(first, firsts.get(state, first))
        self._unprocessed, self._released = {}, {}
        return count, firsts
