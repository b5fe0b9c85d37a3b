"""Appends the batches that arrived in one turn of the event loop, grouped by partition and in order.

Writing, offering to followers, advancing the high watermark and responding happen once per group. This reduces the
cost per batch under load, and adds none for a single batch. Partitions beyond `PARTITIONS_PER_ROUND` stay for the next
rounds, oldest first, and their later batches join them there.

Invariant: leadership is checked in the same turn in which the batches are appended.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Final

from logcluster.broker.cluster_clock import stamp_ms
from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.replication.partition import Partition
from logcluster.broker.replication.ports import Appended
from logcluster.broker.requests.batch_checks import unexpected
from logcluster.broker.requests.batch_keys import check_keys
from logcluster.broker.requests.batch_times import AheadWarnings, plain_times, settle_times
from logcluster.broker.requests.produce_call import IncomingBatch
from logcluster.core.metadata.topic_config import TopicConfig
from logcluster.core.replication.producer_budget import ProducerBudget
from logcluster.core.replication.producer_state import ProducerStates
from logcluster.model.caller import Caller
from logcluster.model.errors import LogClusterError, NotEnoughReplicas, OutOfOrderSequenceNumber
from logcluster.model.limits import KIB
from logcluster.record.header import BatchHeader, NewBatch
from logcluster.record.header_filter import HeaderFilter
from logcluster.runtime.clock import Clock
from logcluster.runtime.failpoints import failpoint
from logcluster.runtime.turn_end import TurnEnd

NEW_LOG_COST: Final = 600
"""Of the first batch of a log, in the unit of `LoopBudget`: its directory and file are made."""
PARTITIONS_PER_ROUND: Final = 100
"""Each takes a write, and perhaps the opening of its file. One message to a follower holds as many."""
LATENESS_MS_MAX: Final = 20
"""After its deadline a batch may still wait together with later ones."""
TOGETHER_SIZE_BYTES_MAX: Final = 256 * KIB
"""Of batches that are written at once; a larger one is written alone."""

Target = tuple[Partition, HeaderFilter | None, bool, Caller]
"""An authorized partition, the header filter, whether it is compacted, and the caller, which keeps its `id` unique."""


class AppendBatcher:
    """Collects the batches of one round and appends them per partition.

    Args:
        turn_end: runs the round after the turn's reads, and then sends each follower its batches in one frame.
    """

    def __init__(self, *, clock: Clock, turn_end: TurnEnd, producers: ProducerBudget | None = None) -> None:
        self._clock = clock
        self._ahead_warnings = AheadWarnings(clock)
        self._producers = producers
        self._turn_end = turn_end
        self.waiting: dict[Partition, list[IncomingBatch]] = {}
        self.targets: dict[tuple[int, str, int, bytes], Target] = {}
        """This round's lookups, by `id(caller)`, topic, partition and topic ID. Add only while batches are waiting."""

    def creates_log(self, partition: Partition) -> bool:
        """Whether the next batch for a partition is the one that creates the files of its log."""
        log = partition.log
        return log.log_end_offset == log.log_start_offset and not log.files.is_there and partition not in self.waiting

    def add(self, partition: Partition, batch: IncomingBatch) -> None:
        """Have a validated batch appended and settled with the others of this round."""
        if not self.waiting:
            self._turn_end.add_first(self._append_round)
        self.waiting.setdefault(partition, []).append(batch)

    def append_now(self, partition: Partition, last: IncomingBatch) -> None:
        """Append what waits for a partition, and then another batch."""
        batches = self.waiting.pop(partition, [])
        batches.append(last)
        self._append({partition: batches})

    def _append_round(self) -> None:
        if len(self.waiting) <= PARTITIONS_PER_ROUND:
            waiting, self.waiting = self.waiting, {}
        else:
            oldest = list(islice(self.waiting, PARTITIONS_PER_ROUND))
            waiting = {partition: self.waiting.pop(partition) for partition in oldest}
            self._turn_end.add_first(self._append_round)
        self.targets.clear()
        self._append(waiting)

    def _append(self, waiting: dict[Partition, list[IncomingBatch]]) -> None:
        now_ms = stamp_ms(self._clock)
        times = now_ms, self._clock.monotonic_ms()
        config: TopicConfig | None = None
        topic, oldest_ms_min, newest_ms_max = "", 0, -1
        for partition, batches in waiting.items():
            replica = partition.replica
            if replica.config is not config or replica.topic != topic:
                config, topic = replica.config, replica.topic
                oldest_ms_min, newest_ms_max = plain_times(replica, now_ms)
            self._append_to(partition, batches, times, oldest_ms_min, newest_ms_max)

    def _append_to(
        self,
        partition: Partition,
        batches: list[IncomingBatch],
        times: tuple[int, int],
        oldest_ms_min: int,
        newest_ms_max: int,
    ) -> None:
        producers = partition.producers
        leadership: Leadership | None = None
        accepted: list[IncomingBatch] = []
        contents: list[NewBatch] = []
        size_bytes = 0
        new_users: dict[int, str] = {}
        for batch in batches:
            try:
                if leadership is None or batch.leader_epoch not in (None, leadership.leader_epoch):
                    leadership = partition.require_leader(batch.leader_epoch)
                if leadership.full_queues:
                    _check_queues(leadership, batch.call.caller, batch.header)
                if batch.keys is not None:
                    check_keys(partition.replica, batch.header, batch.keys)
                oldest_ms, newest_ms = batch.times
                if oldest_ms < oldest_ms_min or newest_ms > newest_ms_max or newest_ms != batch.header.max_timestamp_ms:
                    self._settle_times(partition, batch, times[0])
            except Exception as error:  # noqa: BLE001 - after a bug, the others of this round must not wait for ever
                batch.call.fail(batch, error if isinstance(error, LogClusterError) else unexpected(error))
                continue
            header = batch.header
            size_bytes += header.size_bytes
            if accepted and (size_bytes > TOGETHER_SIZE_BYTES_MAX or batch.acks_all != accepted[0].acks_all):
                _append_together(leadership, accepted, contents, times)
                accepted, contents, size_bytes = [], [], header.size_bytes
            # Only now is it known whether the batches before it could be written.
            if batch.previous is not None and batch.previous.error_code and producers.can_miss_gap(header.producer_id):
                batch.call.fail(batch, NotEnoughReplicas("the producer's previous batch has failed; retry in order"))
            elif (
                header.producer_id < 0
                or ((entry := producers.get(header.producer_id)) is not None and entry.user is not None)
                or self._admit(producers, batch, new_users)
            ):
                accepted.append(batch)
                contents.append((batch.data, header))
        if accepted and leadership is not None:
            _append_together(leadership, accepted, contents, times)
        if new_users:
            producers.set_users(new_users)

    def _settle_times(self, partition: Partition, batch: IncomingBatch, now_ms: int) -> None:
        batch.data, batch.header = settle_times(partition.replica, batch.data, batch.header, batch.times, now_ms)
        self._ahead_warnings.check(partition.replica, batch.times[1], now_ms)

    def _admit(self, producers: ProducerStates, batch: IncomingBatch, new_users: dict[int, str]) -> bool:
        """Note the user of a producer that has none yet, or refuse its batch."""
        call, header, producer_id = batch.call, batch.header, batch.header.producer_id
        user = "" if call.caller.is_node else call.caller.principal
        is_new = producer_id not in new_users and producers.get(producer_id) is None
        # Refusing a transaction would only make it time out: its marker creates the entry anyway.
        if user and self._producers is not None and is_new and not header.is_transactional:
            numbers = producer_id, header.producer_epoch, header.base_sequence
            try:
                self._producers.admit(user, producers, numbers, self._clock.monotonic_ms(), self._clock.now_ms())
            except LogClusterError as error:
                call.fail(batch, error)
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


def _append_together(
    leadership: Leadership, batches: list[IncomingBatch], contents: list[NewBatch], times: tuple[int, int]
) -> None:
    """Append batches that have the same `acks_all`, and settle them when they are safe enough."""
    acks_all = batches[0].acks_all
    outcomes: Sequence[Appended | LogClusterError]
    try:
        outcomes = leadership.append_all(contents, acks_all, times)
    except Exception as error:  # noqa: BLE001 - those who wait, for other partitions too, must not wait for ever
        outcomes = [unexpected(error)] * len(batches)
    log_start_offset = leadership.replica.start_offset
    together: list[IncomingBatch] = []
    end_offset = -1
    for index, batch in enumerate(batches):
        call, outcome = batch.call, outcomes[index]
        if not isinstance(outcome, tuple):
            call.fail(batch, outcome)
            continue
        base_offset, next_offset, append_time_ms, _ = outcome
        batch.position, batch.data = (base_offset, append_time_ms, log_start_offset), b""
        if call.on_append is not None:
            call.on_append(batch)
        if together and (
            next_offset < end_offset or not 0 <= call.deadline_ms - together[0].call.deadline_ms <= LATENESS_MS_MAX
        ):
            _settle_when_safe(leadership, end_offset, together)
            together = []
        together.append(batch)
        end_offset = next_offset
    if together:
        _settle_when_safe(leadership, end_offset, together)


def _settle_when_safe(leadership: Leadership, end_offset: int, batches: list[IncomingBatch]) -> None:
    last = batches[-1]
    if not (last.acks_all and leadership.when_committed(end_offset, last.call.deadline_ms, partial(_settle, batches))):
        _settle(batches, None)


def _settle(batches: list[IncomingBatch], error: LogClusterError | None) -> None:
    """Batches are committed, or their outcome is unknown."""
    failpoint("produce.before_answer")
    for batch in batches:
        if error is not None:
            batch.call.refuse(batch, error)
        batch.call.end()
