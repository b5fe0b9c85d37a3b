"""Appends the batches that arrived in one turn of the event loop, grouped by partition and in order.

Writing, offering to followers, advancing the high watermark and responding happen once per group. This reduces the
cost per batch under load, and adds none for a single batch.

Invariant: leadership is checked in the same turn in which the batches are appended.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple, Protocol

from logcluster.broker.cluster_clock import stamp_ms
from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.replication.partition import Partition
from logcluster.broker.replication.ports import Appended
from logcluster.broker.requests.batch_checks import CheckedBatch, unexpected
from logcluster.broker.requests.batch_keys import check_keys
from logcluster.broker.requests.batch_times import AHEAD_WARNING_MS, AheadWarnings, plain_times, settle_times
from logcluster.broker.requests.partitions import NamesPartition
from logcluster.core.replication.producer_budget import ProducerBudget
from logcluster.core.replication.producer_state import ProducerStates
from logcluster.model.caller import Caller
from logcluster.model.errors import LogClusterError, NotEnoughReplicas, OutOfOrderSequenceNumber
from logcluster.model.limits import KIB
from logcluster.record.header import BatchHeader, NewBatch
from logcluster.record.header_filter import HeaderFilter
from logcluster.runtime.clock import Clock
from logcluster.runtime.failpoints import failpoint
from logcluster.runtime.loop_budget import LoopBudget

NEW_LOG_COST: Final = 600
"""Of the first batch of a log, in the unit of `LoopBudget`: its directory and file are made."""
LATENESS_MS_MAX: Final = 20
"""After its deadline a batch may still wait together with later ones."""
_new_tuple: Final = tuple.__new__
"""Calling the class takes twice as long."""
TOGETHER_SIZE_BYTES_MAX: Final = 256 * KIB
"""Of batches that are written at once; a larger one is written alone."""


class Call(Protocol):
    """The request that contained a batch; see `produce.ProduceCall`."""

    acks_all: bool
    caller: Caller
    count: int
    deadline_ms: int
    report: Callable[[Any, Any, LogClusterError | None], None]
    ended: Callable[[], None]
    follows_failure: Callable[[Any], bool] | None

    def refuse(self, part: Any, error: LogClusterError) -> None: ...
    def settle(self, part: Any, error: LogClusterError | None) -> None: ...


class Produced(NamedTuple):
    """The position of an appended batch in the log."""

    base_offset: int
    log_append_time_ms: int
    """-1 unless the topic stamps it."""
    log_start_offset: int


Waiting = tuple[CheckedBatch, Call, Any, int | None]
"""A batch that may be appended, who brought it, its part of the answer, and the leader epoch that the client names."""
Member = tuple[Call, Any]


class Place:
    """The destination of one caller's batches for one partition in one turn, and the state that they share."""

    __slots__ = ("caller", "header_filter", "is_new", "leadership", "partition", "waiting", "watches_keys")

    def __init__(self, caller: Caller, partition: Partition, waiting: list[Waiting]) -> None:
        self.caller = caller
        """Kept, so that nobody else gets its `id` meanwhile."""
        self.partition = partition
        self.leadership = partition.require_leader()
        self.is_new = _is_new(partition)
        """Its log has no files yet: whoever puts the first batch here says that it costs `NEW_LOG_COST`."""
        self.watches_keys = partition.replica.config.is_compacted
        self.header_filter: HeaderFilter | None = None
        self.waiting = waiting
        """Add what may be appended; each counts in its call."""


class AppendBatcher:
    """Collects the batches of one turn and appends them per partition.

    Args:
        turns: is charged for the cost of creating a log.
        end_turn: sends the offered batches to followers; called with the last batches of a turn.
    """

    def __init__(
        self,
        *,
        clock: Clock,
        turns: LoopBudget,
        end_turn: Callable[[], None] | None = None,
        producers: ProducerBudget | None = None,
    ) -> None:
        self.places: dict[tuple[int, str, int, bytes], Place] = {}
        """Those of this turn, by the `id` of the caller, and topic, partition and topic id as named by the request."""
        self._clock = clock
        self._ahead_warnings = AheadWarnings(clock)
        self._turns = turns
        self._producers = producers
        self._end_turn = end_turn
        self._waiting: dict[Partition, list[Waiting]] = {}

    def open_place(self, caller: Caller, item: NamesPartition, partition: Partition) -> Place:
        """Have what is put there appended in the next turn of the event loop.

        Raises:
            NotLeaderOrFollower: this broker does not lead the partition.
        """
        waiting = self._waiting.get(partition)
        if waiting is None:
            if not self._waiting:
                asyncio.get_running_loop().call_soon(self._append_all)
            waiting = self._waiting[partition] = []
        place = Place(caller, partition, waiting)
        self.places[id(caller), item.topic, item.partition, item.topic_id] = place
        return place

    def append_now(self, partition: Partition, last: Waiting) -> None:
        """Append what waits for a partition, and then another batch."""
        if _is_new(partition):
            self._turns.spend(NEW_LOG_COST)
        waiting = self._waiting.get(partition)
        if not waiting:
            self._append(partition, (last,))
            return
        batches = [*waiting, last]
        waiting.clear()
        self._append(partition, batches)

    def _append_all(self) -> None:
        everything, self._waiting, self.places = self._waiting, {}, {}
        left = len(everything)
        for partition, waiting in everything.items():
            left -= 1
            self._append(partition, waiting, is_last=not left)

    def _append(self, partition: Partition, waiting: Sequence[Waiting], *, is_last: bool = False) -> None:
        now_ms = stamp_ms(self._clock)
        oldest_ms_min, newest_ms_max = plain_times(partition.replica, now_ms)
        newest_ms_max = min(newest_ms_max, now_ms + AHEAD_WARNING_MS)
        leadership = partition.leadership
        batches: list[NewBatch] = []
        members: list[Member] = []
        size_bytes = 0
        producers = partition.producers
        new_users: dict[int, str] = {}
        for checked, call, part, leader_epoch in waiting:
            try:
                if leadership is None or leader_epoch is not None:
                    leadership = partition.require_leader(leader_epoch)
                batch, header, times, keys = checked
                if leadership.full_queues:
                    _check_queues(leadership, call.caller, header)
                if keys is not None:
                    check_keys(partition.replica, header, keys)
                if times[0] >= oldest_ms_min and header.max_timestamp_ms == times[1] <= newest_ms_max:
                    new = batch, header
                else:
                    new = settle_times(partition.replica, batch, header, times, now_ms)
                    self._ahead_warnings.check(partition.replica, times[1], now_ms)
            except LogClusterError as error:
                call.settle(part, error)
                continue
            except Exception as error:  # noqa: BLE001 - whoever else came in this turn must not wait for ever
                call.settle(part, unexpected(error))
                continue
            size_bytes += len(batch)
            if members and (size_bytes > TOGETHER_SIZE_BYTES_MAX or call.acks_all is not members[0][0].acks_all):
                _append_together(leadership, batches, members)
                batches, members, size_bytes = [], [], len(batch)
            # Only now is it known whether the batches before it could be written.
            if (
                call.follows_failure is not None
                and call.follows_failure(part)
                and partition.replica.producers.can_miss_gap(header.producer_id)
            ):
                call.settle(part, NotEnoughReplicas("the producer's previous batch has failed; retry in order"))
                continue
            if (
                header.producer_id >= 0
                and ((entry := producers.get(header.producer_id)) is None or entry.user is None)
                and not self._admit(producers, header, (call, part), new_users)
            ):
                continue
            batches.append(new)
            members.append((call, part))
        if leadership is not None and members:
            _append_together(leadership, batches, members, self._end_turn if is_last else None)
        producers.set_users(new_users)

    def _admit(self, producers: ProducerStates, header: BatchHeader, member: Member, new_users: dict[int, str]) -> bool:
        """Note the user of a producer that has none yet, or refuse its batch."""
        (call, part), producer_id = member, header.producer_id
        user = "" if call.caller.is_node else call.caller.principal
        is_new = producer_id not in new_users and producers.get(producer_id) is None
        # Refusing a transaction would only make it time out: its marker creates the entry anyway.
        if user and self._producers is not None and is_new and not header.is_transactional:
            batch = producer_id, header.producer_epoch, header.base_sequence
            try:
                self._producers.admit(user, producers, batch, self._clock.monotonic_ms())
            except LogClusterError as error:
                call.settle(part, error)
                return False
        new_users[producer_id] = user
        return True


def _check_queues(leadership: Leadership, caller: Caller, header: BatchHeader) -> None:
    """Refuse a new batch if its producer owns a full queue. A broker's own writes may already be confirmed."""
    with suppress(OutOfOrderSequenceNumber):  # it may follow a refused batch
        if caller.is_node or leadership.replica.holds(header):
            return
    for queue in leadership.full_queues:
        if queue.owner == caller.principal:
            raise queue.hindrance()


def _is_new(partition: Partition) -> bool:
    """Whether a log has no files yet."""
    log = partition.log
    return log.log_end_offset == log.log_start_offset and not log.files.is_there


def _append_together(
    leadership: Leadership,
    batches: Sequence[NewBatch],
    members: Sequence[Member],
    end_turn: Callable[[], None] | None = None,
) -> None:
    """Append batches that are to be acknowledged alike; say where they are, and later that they are safe."""
    acks_all = members[0][0].acks_all
    outcomes: Sequence[Appended | LogClusterError]
    try:
        outcomes = leadership.append_all(batches, acks_all=acks_all)
    except Exception as error:  # noqa: BLE001 - those who wait, for other partitions too, must not wait for ever
        outcomes = [unexpected(error)] * len(batches)
    if end_turn is not None:
        end_turn()  # the followers need not wait for the rest
    log_start_offset = leadership.replica.start_offset
    together: list[Member] = []
    end_offset = deadline_ms = -1
    for member, outcome in zip(members, outcomes, strict=True):
        call, part = member
        if isinstance(outcome, LogClusterError):
            call.settle(part, outcome)
            continue
        base_offset, next_offset, append_time_ms, _ = outcome
        call.report(part, _new_tuple(Produced, (base_offset, append_time_ms, log_start_offset)), None)
        if acks_all and (not 0 <= call.deadline_ms - deadline_ms <= LATENESS_MS_MAX or next_offset < end_offset):
            _settle_when_committed(leadership, end_offset, together)
            together, deadline_ms = [], call.deadline_ms
        together.append(member)
        end_offset = next_offset
    if acks_all:
        _settle_when_committed(leadership, end_offset, together)
    else:
        _settle(together, None)


def _settle_when_committed(leadership: Leadership, end_offset: int, members: Sequence[Member]) -> None:
    if members:
        deadline_ms = members[-1][0].deadline_ms
        if not leadership.when_committed(end_offset, deadline_ms, partial(_settle, members)):
            _settle(members, None)


def _settle(members: Sequence[Member], error: LogClusterError | None) -> None:
    """Batches are committed, or their outcome is unknown."""
    failpoint("produce.before_answer")
    for call, part in members:
        if error is not None:
            call.refuse(part, error)
        call.count -= 1
        if not call.count:
            call.ended()
