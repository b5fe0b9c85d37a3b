"""Compares the in-memory state of queues on their leaders with all state that was ever stored.

A leader collects changes and writes them. They count here once the write is confirmed, so the check does not rely on
the brokers' responses. A record that this account shows as finished must stay finished under every later leader, and no
worker may hold it. At the end of a run, the account also provides the final outcome of each record.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from logcluster.broker.queues.partition_driver import QueuePartitionDriver
from logcluster.core.queues.queue_partition import QueuePartitionState
from logcluster.core.queues.window import Window
from logcluster.model.invariants import InvariantViolation
from logcluster.model.queues import EndReason, QueuePartitionKey
from logcluster_sim.invariants.context import Context, Watch


class EndedRecord(NamedTuple):
    """A finished record that was not accepted. `reason` is None if it was dropped for an unknown reason."""

    reason: EndReason | None
    failure_count: int


class _Picture:
    """The unfinished records according to one write: these offsets, and everything from `end_offset` on."""

    __slots__ = ("end_offset", "ended", "unfinished")

    def __init__(self, core: QueuePartitionState) -> None:
        backlog = core._backlog
        window, kept = backlog.window, backlog.delivery_states.kept
        self.end_offset = window.start_offset + window.length
        self.unfinished = {*kept, *_open_offsets(window), *core.parked.offsets(0, core.parked.count)}
        self.ended: dict[int, EndedRecord] = dict.fromkeys(core._archiver.remembered, EndedRecord(None, 0))
        for offset, history in kept.items():
            if history.end_reason is not None:
                self.ended[offset] = EndedRecord(history.end_reason, history.failure_count)

    def is_finished(self, offset: int) -> bool:
        """Whether nobody may be given the record any more."""
        return offset < self.end_offset and offset not in self.unfinished


class _Seen:
    """The state of one queue after the last event, and its write in flight."""

    __slots__ = ("change", "held_mark", "picture", "written")

    def __init__(self) -> None:
        self.change = 0
        self.written = 0
        self.held_mark = -1
        self.picture: _Picture | None = None


class _Account:
    """All stored state of one queue. `epoch` is that of the last leader that wrote it."""

    __slots__ = ("ended", "epoch", "picture")

    def __init__(self) -> None:
        self.epoch = -1
        self.picture: _Picture | None = None
        self.ended: dict[int, EndedRecord] = {}


class Queues:
    """Checks queue-went-back, queue-key-order and core-check (for queues)."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._accounts: dict[QueuePartitionKey, _Account] = {}
        self._seen: dict[QueuePartitionState, _Seen] = {}

    def ended(self, name: QueuePartitionKey) -> dict[int, EndedRecord]:
        """Records that are stored as ended otherwise than accepted."""
        account = self._accounts.get(name)
        return {} if account is None else account.ended

    def after_event(self, watch: Watch) -> None:
        """Look at the queues of a node that has just run."""
        if watch.queues is None:
            return
        # Not through `_queues`, whose generator would cost more than the comparisons.
        for group in watch.queues.host._groups.values():
            for queue in group.queues.values():
                core = queue.core
                if core is None or queue.is_over:
                    continue
                seen = self._seen.get(core)
                if seen is None:
                    seen = self._seen[core] = _Seen()
                if core.written_change != seen.written:
                    seen.written = core.written_change
                    self._stored(watch, queue, seen)
                if core._change != seen.change:
                    seen.change, seen.picture = core._change, _Picture(core)
                if core._locks._lock_count != seen.held_mark:
                    seen.held_mark = core._locks._lock_count
                    self._check_held(watch, queue, core)

    def check_node(self, watch: Watch) -> None:
        """Every queue's check of itself."""
        for queue, core in _queues(watch):
            try:
                core.check()
            except InvariantViolation as violation:
                self._context.report("core-check", queue.name, f"{_name(queue)} on {watch.name}: {violation}")

    def _stored(self, watch: Watch, queue: QueuePartitionDriver, seen: _Seen) -> None:
        """A write is done: it takes back nothing."""
        picture, seen.picture = seen.picture, None
        if picture is None:
            return
        account = self._accounts.setdefault(queue.name, _Account())
        account.ended = picture.ended | account.ended
        epoch, before = queue.leadership.leader_epoch, account.picture
        if epoch < account.epoch and before is not None:
            self._compare(queue, picture, before)  # A former leader hears late of a write that came before.
            return
        if before is not None:
            self._compare(queue, before, picture)
        account.picture, account.epoch = picture, epoch

    def _compare(self, queue: QueuePartitionDriver, before: _Picture, after: _Picture) -> None:
        """What was finished is finished."""
        unread = range(after.end_offset, before.end_offset)
        again = [offset for offset in (*after.unfinished, *unread) if before.is_finished(offset)]
        if again and not self._context.history(queue.leadership.replica.topic_id_partition, "").is_tainted:
            detail = f"{_name(queue)}: {sorted(again)[:3]} were stored as finished, and later as unfinished"
            self._context.report("queue-went-back", queue.name, detail)

    def _check_held(self, watch: Watch, queue: QueuePartitionDriver, core: QueuePartitionState) -> None:
        """Nobody is given what is finished, or two records with one key."""
        account = self._accounts.get(queue.name)
        held = core._locks.held
        if account is not None and account.picture is not None and account.epoch <= queue.leadership.leader_epoch:
            finished = [offset for offset in held if account.picture.is_finished(offset)]
            if finished:
                self._context.report(
                    "queue-went-back",
                    queue.name,
                    f"{_name(queue)}: {watch.name} delivered {finished[:3]}, which are finished",
                )
        if queue.order == "key":
            # Records of one key may be leased together, so all leases count as one holder.
            order, leases = core._backlog.order, core._locks.leases
            holders = {(order.key_of(at), None if lock.session is leases else at) for at, lock in held.items()}
            keys = [key for key, _ in holders if key is not None]
            if len(keys) != len(set(keys)):
                detail = (
                    f"{_name(queue)}: {watch.name} delivered records with the same key concurrently: "
                    f"{sorted(held)[:10]}"
                )
                self._context.report("queue-key-order", queue.name, detail)


def _queues(watch: Watch) -> Iterator[tuple[QueuePartitionDriver, QueuePartitionState]]:
    """Those that are loaded."""
    if watch.queues is not None:
        for group in watch.queues.host._groups.values():
            for queue in group.queues.values():
                if queue.core is not None and not queue.is_over:
                    yield queue, queue.core


def _open_offsets(window: Window) -> Iterator[int]:
    """Also of records that were not read yet, as far as later ones are known."""
    index = window._passed.find(0)
    while index >= 0:
        yield window.start_offset + index
        index = window._passed.find(0, index + 1)


def _name(queue: QueuePartitionDriver) -> str:
    return f"queue {queue.name.group} of {queue.topic}-{queue.name.partition}"
