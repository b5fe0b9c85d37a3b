"""The queue coordinator stores state only for the current leader of a partition. See docs/protocol/queues.md.

Every read creates a new version, so a write that was sent before the read and arrives after it is rejected. Without
this, a leader could read, continue from there, and receive a confirmation for its own write although an older write had
taken that version.
"""

from __future__ import annotations

from itertools import islice

from logcluster.core.coordinators.machine import Coordinator, Result
from logcluster.core.coordinators.queues.parts import Part, removals_per_part
from logcluster.core.coordinators.queues.queue_state import QueueState
from logcluster.core.coordinators.queues.records import HistoryRecord, QueueRecord, StateRecord, StateValue
from logcluster.model.errors import FencedQueueState, NonEmptyGroup
from logcluster.model.internal_topics import QUEUE_TOPIC
from logcluster.model.limits import UNUSED_STATE_RETENTION_MS
from logcluster.model.probes import probe
from logcluster.model.queues import QueueProgress, QueueRecordState, QueueStateChange, StoredQueue


class QueueCoordinator(Coordinator[QueueState, QueueRecord]):
    """The request handlers for queue state. Each receives the entity, the monotonic time and the wall-clock time.

    Args:
        retention_ms: a queue that was read and never written is removed after this time, or a week if shorter.
    """

    topic = QUEUE_TOPIC

    def __init__(self, *, retention_ms: int) -> None:
        self.retention_ms = retention_ms

    def new_entity(self, key: str) -> QueueState:
        """A queue that nobody has asked for."""
        return QueueState(key)

    def shard_key(self, key: str) -> str:
        """All queues of a partition are kept together."""
        return key.partition("/")[0]

    # -- the leader of the queue's partition -------------------------------------------------------------------------

    def read(
        self, state: QueueState, leader_epoch: int, _now_ms: int, wall_ms: int
    ) -> Result[QueueRecord, StoredQueue | None]:
        """Give a leader what there is; from now on, earlier leaders and earlier writes are refused.

        The response is None as long as something is left of a queue that was deleted, or never written: ask again.

        Raises:
            FencedQueueState: a later leader has read or written.
        """
        before = state.value
        _check_epoch(before, leader_epoch)
        if state.records and (before is None or before.progress is None):
            probe("queues.read.removes_remains")
            return Result(records=_removals(state), response=None)
        version = 1 if before is None else before.version + 1
        progress = None if before is None else before.progress
        value = StateValue(version, leader_epoch, False, wall_ms, progress)
        stored = StoredQueue(
            version=version,
            progress=progress,
            records=tuple(state.records[offset] for offset in sorted(state.records)),
        )
        return Result(records=(StateRecord(state.name, value),), response=stored)

    def read_on(
        self, state: QueueState, leader_epoch: int, version: int, from_offset: int, _now_ms: int, _wall_ms: int
    ) -> Result[QueueRecord, tuple[QueueRecordState, ...]]:
        """Give the histories from an offset on that belong to what was read last.

        Raises:
            FencedQueueState: that is not what this leader has read.
        """
        value = state.value
        if value is None or (leader_epoch, version) != (value.leader_epoch, value.version):
            raise FencedQueueState("the queue state has changed and must be read again")
        offsets = sorted(offset for offset in state.records if offset >= from_offset)
        return Result(response=tuple(state.records[offset] for offset in offsets))

    def progress_of(self, state: QueueState, _now_ms: int, _wall_ms: int) -> Result[QueueRecord, QueueProgress | None]:
        """Return the progress, and fence no leader."""
        return Result(response=None if state.value is None else state.value.progress)

    def write(
        self, state: QueueState, leader_epoch: int, version: int, change: QueueStateChange, _now_ms: int, wall_ms: int
    ) -> Result[QueueRecord, None]:
        """Keep what a leader says; may be repeated.

        Raises:
            FencedQueueState: it does not follow from what this leader read or wrote last.
        """
        before = _check_write(state.value, leader_epoch, version)
        if before.version == version:
            probe("queues.write.repeated")
            return Result(response=None)
        value = StateValue(version, leader_epoch, True, wall_ms, change.progress)
        part = Part(change.records, change.removed_offsets)
        return Result(records=(StateRecord(state.name, value), *_histories(state, part)), response=None)

    def write_ahead(
        self, state: QueueState, leader_epoch: int, version: int, part: Part, _now_ms: int, _wall_ms: int
    ) -> Result[QueueRecord, None]:
        """Keep a part of the write that comes next; may be repeated.

        Raises:
            FencedQueueState: as `write`.
        """
        before = _check_write(state.value, leader_epoch, version)
        return Result(records=() if before.version == version else _histories(state, part), response=None)

    # -- the end of a queue --------------------------------------------------------------------------------------------

    def delete(
        self, state: QueueState, leader_epoch: int | None, _now_ms: int, _wall_ms: int
    ) -> Result[QueueRecord, bool]:
        """Forget a queue without workers; the response says whether something is left of it: then ask again.

        Args:
            leader_epoch: of its partition now; None: there is no such partition.

        Raises:
            NonEmptyGroup: workers have sessions.
        """
        if state.has_workers(leader_epoch):
            raise NonEmptyGroup(
                "the queue has active workers",
                hint="stop the workers first; if they have stopped, wait until their sessions expire",
            )
        return forget_queue(state)

    def forget_unused(
        self, state: QueueState, is_deleted: bool, _now_ms: int, wall_ms: int
    ) -> Result[QueueRecord, bool]:
        """Remove a queue whose topic is gone, or that has no progress; the response is that of `delete`.

        Progress never expires: without it, the records that are still in the topic would be delivered again.

        Args:
            is_deleted: its topic was.
        """
        if is_deleted or self.is_stale(state.value, wall_ms):
            return forget_queue(state)
        return Result(response=False)

    def is_stale(self, value: StateValue | None, wall_ms: int) -> bool:
        """Whether a queue has no progress, and was not read for the retention time."""
        retention_ms = min(self.retention_ms, UNUSED_STATE_RETENTION_MS)
        return value is not None and value.progress is None and wall_ms - value.changed_ms >= retention_ms


def _check_epoch(value: StateValue | None, leader_epoch: int) -> None:
    # ablation queue-fencing: False
    if value is not None and leader_epoch < value.leader_epoch:
        probe("queues.leader.fenced")
        raise FencedQueueState(
            f"the queue state now belongs to the leader of epoch {value.leader_epoch}",
            leader_epoch=value.leader_epoch,
        )


def _check_write(value: StateValue | None, leader_epoch: int, version: int) -> StateValue:
    """The value that a write comes after, or that it has made before."""
    _check_epoch(value, leader_epoch)
    if value is None:
        raise FencedQueueState("the queue state was deleted and must be read again")
    is_next = version == value.version + 1
    # ablation queue-fencing: False
    if leader_epoch != value.leader_epoch or not (is_next or (value.is_written and version == value.version)):
        raise FencedQueueState(
            f"version {version} of leader epoch {leader_epoch} does not follow version {value.version} of leader "
            f"epoch {value.leader_epoch}; the queue state must be read again"
        )
    return value


def _histories(state: QueueState, part: Part) -> tuple[QueueRecord, ...]:
    removed = (HistoryRecord(state.name, offset, None) for offset in part.removed_offsets if offset in state.records)
    return (*removed, *(HistoryRecord(state.name, record.offset, record) for record in part.records))


def _removals(state: QueueState) -> tuple[QueueRecord, ...]:
    """As many as fit into one batch."""
    return tuple(HistoryRecord(state.name, offset, None) for offset in islice(state.records, removals_per_part()))


def forget_queue(state: QueueState) -> Result[QueueRecord, bool]:
    """Delete a queue, starting with its progress. The response says whether histories are left: then ask again."""
    value = state.value
    if value is None:
        return Result(response=False)
    removals = _removals(state)
    is_left = len(removals) < len(state.records)
    rest = value._replace(version=value.version + 1, is_written=False, progress=None) if is_left else None
    return Result(records=(StateRecord(state.name, rest), *removals), response=is_left)
