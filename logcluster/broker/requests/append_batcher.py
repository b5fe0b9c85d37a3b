"""Appends the batches that arrived in one turn of the event loop, grouped by partition and in order.

`Admission` checks each batch. Consecutive admitted batches share one write, one send to the followers and one wait for
the high watermark. This reduces the cost per batch under load, and adds no delay. Partitions beyond
`PARTITIONS_PER_ROUND` stay for the next rounds, oldest first, and their later batches join them there.

Invariant: no callback runs between the admission of a batch and its write, so the result of the checks still holds.
"""

from __future__ import annotations

from functools import partial
from itertools import islice
from typing import Final

from logcluster.broker.cluster_clock import stamp_ms
from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.replication.partition import Partition
from logcluster.broker.replication.ports import Appended
from logcluster.broker.requests.admission import Admission, PendingWrite
from logcluster.broker.requests.batch_checks import client_error
from logcluster.broker.requests.batch_times import usual_timestamps
from logcluster.broker.requests.produce_call import IncomingBatch
from logcluster.model.caller import Caller
from logcluster.model.errors import LogClusterError
from logcluster.model.limits import KIB
from logcluster.model.probes import probe
from logcluster.record.header_filter import HeaderFilter
from logcluster.runtime.clock import Clock
from logcluster.runtime.failpoints import failpoint
from logcluster.runtime.turn_end import TurnEnd

NEW_LOG_COST: Final = 600
"""The `LoopBudget` cost of a log's first batch, which creates a directory and a file."""
PARTITIONS_PER_ROUND: Final = 100
"""Each partition takes a write, and may have to open its file. One message to a follower holds this many."""
WRITE_SIZE_BYTES_MAX: Final = 256 * KIB
"""The limit for batches that share a write. A larger batch is written alone."""
LATENESS_MS_MAX: Final = 20
"""How late a batch may time out because it shares its wait with later batches."""

Target = tuple[Partition, HeaderFilter | None, Caller]
"""An authorized partition, the caller's header filter, and the caller, whose `id` must not be reused meanwhile."""


class AppendBatcher:
    """Collects the batches of one round and appends them per partition.

    Args:
        turn_end: runs the round after the turn's reads, and then sends each follower its batches in one frame.
    """

    def __init__(self, admission: Admission, *, clock: Clock, turn_end: TurnEnd) -> None:
        self._admission = admission
        self._clock = clock
        self._turn_end = turn_end
        self.waiting: dict[Partition, list[IncomingBatch]] = {}
        self.targets: dict[tuple[int, str, int, bytes], Target] = {}
        """This round's lookups, by `id(caller)`, topic, partition and topic ID. Add only while batches are waiting."""

    def creates_log(self, partition: Partition) -> bool:
        """Whether the next batch for a partition creates the files of its log."""
        log = partition.log
        return log.log_end_offset == log.log_start_offset and not log.files.is_there and partition not in self.waiting

    def add(self, partition: Partition, batch: IncomingBatch) -> None:
        """Queue a validated batch for the round at the end of this turn."""
        if not self.waiting:
            self._turn_end.add_first(self._append_round)
        self.waiting.setdefault(partition, []).append(batch)

    def append_now(self, partition: Partition, last: IncomingBatch) -> None:
        """Append a partition's waiting batches and then `last`, without waiting for the round."""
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
        pending = PendingWrite(wall_ms=stamp_ms(self._clock), now_ms=self._clock.monotonic_ms())
        for partition, batches in waiting.items():
            pending.usual_ms = usual_timestamps(partition.replica, pending.wall_ms)
            for batch in batches:
                header = batch.header
                if pending.batches and (
                    batch.acks_all != pending.batches[0].acks_all
                    or pending.size_bytes + header.size_bytes > WRITE_SIZE_BYTES_MAX
                    or (header.producer_id in pending.last_headers and not pending.is_continued_by(header))
                ):
                    _write(pending)
                try:
                    leadership = pending.leadership
                    if leadership is None or batch.leader_epoch not in (None, leadership.leader_epoch):
                        leadership = partition.require_leader(batch.leader_epoch)
                    outcome = self._admission.admit(leadership, batch, pending)
                except Exception as error:  # noqa: BLE001 - after a bug, the other batches must still get a response
                    outcome = client_error(error)
                if outcome is None:
                    continue
                _write(pending)
                if isinstance(outcome, LogClusterError):
                    batch.call.fail(batch, outcome)
                else:
                    probe("producer.duplicate_answered")
                    assert leadership is not None
                    _await_commit(leadership, [batch], [outcome])
            _write(pending)


def _write(pending: PendingWrite) -> None:
    """Write the pending batches, if there are any."""
    leadership, batches = pending.leadership, pending.batches
    if leadership is None:
        return
    unreserved_bytes = pending.size_bytes - batches[0].header.size_bytes  # `admit` has reserved space for the first
    pending.leadership, pending.batches, pending.size_bytes, pending.last_headers = None, [], 0, {}
    contents = [(batch.data, batch.header) for batch in batches]
    try:
        positions = leadership.write_all(
            contents, times=(pending.wall_ms, pending.now_ms), unreserved_bytes=unreserved_bytes
        )
    except Exception as error:  # noqa: BLE001 - after a bug, the other batches must still get a response
        failure = client_error(error)
    else:
        _await_commit(leadership, batches, positions)
        return
    for batch in batches:
        batch.call.fail(batch, failure)


def _await_commit(leadership: Leadership, batches: list[IncomingBatch], positions: list[Appended]) -> None:
    """Give stored batches their positions, and complete them once they have the requested acknowledgements."""
    replica = leadership.replica
    log_start_offset = replica.start_offset
    group: list[IncomingBatch] = []  # batches with similar deadlines, which share one waiter
    end_offset = -1
    for batch, position in zip(batches, positions, strict=True):
        call = batch.call
        if batch.header.producer_id >= 0:
            replica.producers.set_user(batch.header.producer_id, call.user)
        batch.position = position.base_offset, position.log_append_time_ms, log_start_offset
        batch.data = b""
        if call.on_append is not None:
            call.on_append(batch)
        if group and not 0 <= call.deadline_ms - group[0].call.deadline_ms <= LATENESS_MS_MAX:
            _complete_when_committed(leadership, end_offset, group)
            group = []
        group.append(batch)
        end_offset = position.next_offset
    _complete_when_committed(leadership, end_offset, group)


def _complete_when_committed(leadership: Leadership, end_offset: int, batches: list[IncomingBatch]) -> None:
    """Complete batches when the high watermark reaches `end_offset`, or immediately without `acks_all`."""
    last = batches[-1]
    is_waiting = last.acks_all and leadership.when_committed(
        end_offset, last.call.deadline_ms, partial(_complete, batches)
    )
    if not is_waiting:
        _complete(batches, None)


def _complete(batches: list[IncomingBatch], error: LogClusterError | None) -> None:
    """Complete stored batches. An error means that their outcome is unknown."""
    failpoint("produce.before_answer")
    for batch in batches:
        if error is not None:
            batch.call.refuse(batch, error)
        batch.call.end()
