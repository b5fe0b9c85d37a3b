"""Records that are tracked individually, and their stored state.

These are records that have failed or were returned, and records that the start offset had to pass. A history changes
when a delivery ends, not when it starts.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from logcluster.core.queues.deliveries import Delivery
from logcluster.core.queues.lease_runs import LeaseRuns
from logcluster.core.queues.offset_set import OffsetSet
from logcluster.core.queues.pages import Row
from logcluster.core.queues.shrinking import shrink
from logcluster.model.limits import QUEUE_PARTITION_TRACEBACKS_BYTES_MAX
from logcluster.model.queues import EndReason, LeaseTerm, QueueRecordState
from logcluster.model.transactions import TransactionIdentity

_PARKED_FIELDS: Final = Row._fields[5:]


class DeliveryHistory:
    """The mutable form of a `QueueRecordState`, which documents the fields."""

    __slots__ = (
        "delay_ms",
        "delivery_count",
        "end_reason",
        "expires_at_ms",
        "failure_count",
        "first_delivered_ms",
        "is_partly_routed",
        "is_rejected_on_commit",
        "key_hash",
        "last_reason",
        "lease",
        "lost_count",
        "not_before_ms",
        "offset",
        "owed_to",
        "priority",
        "refused_delivery",
        "returned_count",
        "traceback",
        "transaction",
    )

    def __init__(self, offset: int, key_hash: int | None, expires_at_ms: int) -> None:
        self.offset = offset
        self.key_hash = key_hash
        self.expires_at_ms = expires_at_ms
        self.priority = 0
        self.delivery_count = 0
        self.failure_count = 0
        self.lost_count = 0
        self.returned_count = 0
        self.refused_delivery = 0
        self.not_before_ms = 0
        self.delay_ms = 0
        self.last_reason = ""
        self.traceback = ""
        self.first_delivered_ms = 0
        self.end_reason: EndReason | None = None
        self.transaction: TransactionIdentity | None = None
        self.lease: LeaseTerm | None = None
        self.owed_to: tuple[str, ...] = ()
        self.is_partly_routed = False
        self.is_rejected_on_commit = False

    @classmethod
    def load(cls, state: QueueRecordState) -> DeliveryHistory:
        history = cls(state.offset, state.key_hash, state.expires_at_ms)
        for name in cls.__slots__:
            setattr(history, name, getattr(state, name))
        return history

    @classmethod
    def of_row(cls, offset: int, row: Row) -> DeliveryHistory:
        history = cls(offset, row.key_hash, row.expires_at_ms)
        history.not_before_ms, history.delay_ms = row.not_before_ms, row.not_before_ms - row.since_ms
        history.priority = row.priority
        for name in _PARKED_FIELDS if any(row[5:]) else ():
            setattr(history, name, getattr(row, name))
        return history

    def row(self) -> Row:
        """The parked form of a record that is not leased, ended or in a transaction."""
        since_ms = self.not_before_ms and self.not_before_ms - self.delay_ms
        others = [getattr(self, name) for name in _PARKED_FIELDS]
        return Row(self.not_before_ms, since_ms, self.expires_at_ms, self.key_hash, self.priority, *others)

    def state(self) -> QueueRecordState:
        return QueueRecordState(
            offset=self.offset,
            delivery_count=self.delivery_count,
            failure_count=self.failure_count,
            lost_count=self.lost_count,
            returned_count=self.returned_count,
            # ablation queue-first-outcome: 0
            refused_delivery=self.refused_delivery,
            not_before_ms=self.not_before_ms,
            delay_ms=self.delay_ms,
            key_hash=self.key_hash,
            last_reason=self.last_reason,
            first_delivered_ms=self.first_delivered_ms,
            end_reason=self.end_reason,
            expires_at_ms=self.expires_at_ms,
            transaction=self.transaction,
            traceback=self.traceback,
            priority=self.priority,
            # ablation sqs-tracked-leases-loaded: None
            lease=self.lease,
            owed_to=self.owed_to,
            is_partly_routed=self.is_partly_routed,
            is_rejected_on_commit=self.is_rejected_on_commit,
        )

    def is_refused(self, delivery_count: int) -> bool:
        """Whether a worker has released or rejected this delivery, or a later one. It cannot be accepted then."""
        return self.refused_delivery >= max(delivery_count, 1)

    def next_delivery(self) -> tuple[int, int, str]:
        """What the next worker is told: how often it was delivered, that one included, how often it failed, and why."""
        return self.delivery_count + 1, self.failure_count, self.last_reason


class StateChanges(NamedTuple):
    """The new or changed records and the removed ones, both ascending, and all lease runs."""

    records: tuple[QueueRecordState, ...]
    removed_offsets: tuple[int, ...]
    leases: bytes


class DeliveryStates:
    """The delivery histories of one queue, and which of them the next write must contain.

    Attributes:
        kept: the histories by offset.
        offsets: the keys of `kept`, for ordered access.
    """

    __slots__ = ("_changed", "_removed", "_runs", "_stored", "_writing", "kept", "offsets", "traceback_bytes")

    def __init__(self, states: Iterable[QueueRecordState]) -> None:
        self.kept = {state.offset: DeliveryHistory.load(state) for state in states}
        self.offsets = OffsetSet(self.kept)
        self.traceback_bytes = sum(len(history.traceback.encode()) for history in self.kept.values())
        self._stored = set(self.kept)
        """What may be in the store."""
        self._changed: set[int] = set()
        self._removed: set[int] = set()
        self._writing: tuple[set[int], set[int]] = (set(), set())
        self._runs = LeaseRuns()

    @property
    def is_changed(self) -> bool:
        return bool(self._changed or self._removed or self._runs.is_changed)

    def states(self, offsets: Iterable[int]) -> list[QueueRecordState]:
        """Those of records that are kept."""
        return [self.kept[offset].state() for offset in offsets]

    def begin(self, offset: int, key_hash: int | None, expires_at_ms: int) -> DeliveryHistory:
        """Keep a record from now on."""
        if offset in self.kept:
            self.set_traceback(self.kept[offset], "")
        return self.add(DeliveryHistory(offset, key_hash, expires_at_ms))

    def add(self, history: DeliveryHistory) -> DeliveryHistory:
        """As `begin`, with an existing history."""
        self.kept[offset := history.offset] = history
        self.offsets.add(offset)
        self._changed.add(offset)
        self._removed.discard(offset)
        return history

    def begin_leased(self, histories: Sequence[DeliveryHistory], term: LeaseTerm, *, with_keys: bool) -> None:
        """Keep new, ascending histories from now on, with their first lease. They are stored as runs."""
        first = previous = histories[0]
        for history in histories:
            history.lease, history.first_delivered_ms = term, term.started_ms
            self.kept[history.offset] = history
            self.offsets.add(history.offset)
            if (
                history.offset > previous.offset + 1
                or history.expires_at_ms != first.expires_at_ms
                or (with_keys and history.key_hash != first.key_hash)
                or history.priority != first.priority
            ):
                self._add_run(first, previous, term, with_keys=with_keys)
                first = history
            previous = history
        self._add_run(first, previous, term, with_keys=with_keys)

    def _add_run(self, first: DeliveryHistory, last: DeliveryHistory, term: LeaseTerm, *, with_keys: bool) -> None:
        key_hash = first.key_hash if with_keys else None
        self._runs.add(range(first.offset, last.offset + 1), term, key_hash, first.expires_at_ms, first.priority)

    def change(self, history: DeliveryHistory) -> None:
        """It is not as it was written."""
        self._changed.add(history.offset)

    def set_traceback(self, history: DeliveryHistory, traceback: str) -> None:
        """Replace the traceback of a kept record. It is omitted while too many wait for their dead letters."""
        self.traceback_bytes -= len(history.traceback.encode())
        size_bytes = len(traceback.encode())
        if self.traceback_bytes + size_bytes > QUEUE_PARTITION_TRACEBACKS_BYTES_MAX:
            traceback, size_bytes = "", 0
        self.traceback_bytes += size_bytes
        history.traceback = traceback
        self._changed.add(history.offset)

    def note_refusal(self, offset: int, delivery_count: int) -> None:
        """A worker releases or rejects a delivery that may have ended already, for example when its lock expired.

        Args:
            delivery_count: 0 for a worker that does not name the delivery; the last one that ended is meant.
        """
        history = self.kept.get(offset)
        if history is None or history.transaction is not None:
            return
        refused = delivery_count or history.delivery_count
        if history.refused_delivery < refused <= history.delivery_count:
            history.refused_delivery = refused
            self._changed.add(offset)

    def remove(self, offsets: Sequence[int]) -> None:
        """Finished; those without a history are none of ours."""
        self._runs.discard(offsets)
        for offset in offsets:
            if (history := self.kept.pop(offset, None)) is not None:
                self.traceback_bytes -= len(history.traceback.encode())
                self.offsets.discard(offset)
                self._changed.discard(offset)
                if offset in self._stored:
                    self._removed.add(offset)

    def shrink(self) -> None:
        shrink(self.kept, self._stored)
        self._runs.shrink()

    def take_changes(self) -> StateChanges:
        """Take what the next write must contain."""
        self._runs.discard(self._changed)
        leases, evicted = self._runs.take()
        self._changed.update(evicted)
        changed, removed = self._writing = (self._changed, self._removed)
        self._changed, self._removed = set(), set()
        self._stored |= changed
        # ablation queue-history-kept: StateChanges((), tuple(sorted(removed)), leases)
        return StateChanges(tuple(self.states(sorted(changed))), tuple(sorted(removed)), leases)

    def on_written(self) -> None:
        self._stored -= self._writing[1]
        self._writing = set(), set()

    def on_not_written(self) -> None:
        """Write it next time, as far as it still holds."""
        changed, removed = self._writing
        self._changed.update(offset for offset in changed if offset in self.kept)
        self._removed.update(offset for offset in removed if offset not in self.kept)


def next_deliveries(
    kept: Mapping[int, DeliveryHistory], offsets: list[int]
) -> tuple[list[Delivery], dict[int, list[int]]]:
    """How records are delivered next, given the histories that there are; and their offsets by delivery count."""
    if not kept or kept.keys().isdisjoint(offsets):
        return [Delivery(offsets[0], offsets[-1], 1, 0, "")], {1: offsets}
    deliveries: list[Delivery] = []
    by_count: dict[int, list[int]] = {}
    for offset in offsets:
        history = kept.get(offset)
        how = (1, 0, "") if history is None else history.next_delivery()
        by_count.setdefault(how[0], []).append(offset)
        if deliveries and deliveries[-1][2:] == how:
            deliveries[-1] = Delivery(deliveries[-1].first_offset, offset, *how)
        else:
            deliveries.append(Delivery(offset, offset, *how))
    return deliveries, by_count
