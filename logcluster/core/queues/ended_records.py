"""Ends records that are not accepted, and applies the policy to them: drop, block, dead-letter or route."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import islice
from typing import Final, Literal

from logcluster.core.queues.acquisition_locks import AcquisitionLocks
from logcluster.core.queues.archiving import Archiver
from logcluster.core.queues.backlog import Backlog
from logcluster.core.queues.counts import QueueCounts
from logcluster.core.queues.delivery_states import DeliveryHistory
from logcluster.core.queues.retry import EndAction, action_after
from logcluster.core.queues.routes import Routes
from logcluster.model.queues import EndReason, QueuePolicy

Decision = Literal["retry", "dead-letter", "drop"]
NO_ROUTE: Final = "the dead-letter exchange has no route for the message, or only one that closes a cycle"
TARGETS_STORED_MAX: Final = 1_000
TARGETS_LENGTH_MAX: Final = 800_000
"""The targets of a record are stored if they are this few and short, so that its state fits into one write."""
TARGETS_UPDATED_MAX: Final = 32
"""They are stored again only when this few remain. An outdated list merely causes duplicates."""


class EndedRecords:
    """The records of one queue partition that fail for good, expire, overflow or are deleted.

    Attributes:
        maybe_routed: the unfinished records whose letters a former leader or a failed attempt may have stored.
        restored_offset: records below it are not dropped by a length limit, but dead-lettered. Those that consumers
            held did not count against the limit before the restore.
    """

    __slots__ = ("_archiver", "_backlog", "_counts", "_locks", "_policy", "maybe_routed", "restored_offset")

    def __init__(
        self,
        backlog: Backlog,
        locks: AcquisitionLocks,
        archiver: Archiver,
        *,
        counts: QueueCounts,
        policy: QueuePolicy,
        restored_offset: int = 0,
    ) -> None:
        self.restored_offset = restored_offset
        self._backlog = backlog
        self._locks = locks
        self._archiver = archiver
        self._counts = counts
        kept = backlog.delivery_states.kept
        if any(offset in kept and kept[offset].end_reason is None for offset in archiver.copied):
            archiver.cancel()  # a former leader did so, and stored only the first parts of that change
        self.set_policy(policy)
        self.maybe_routed = set(archiver.routing)

    def set_policy(self, policy: QueuePolicy) -> None:
        """Change the policy, also for the records that have already ended."""
        self._policy, archiver = policy, self._archiver
        for history in list(self._backlog.delivery_states.kept.values()):
            if history.end_reason is None:
                continue
            if archiver.is_copied(history.offset):
                archiver.add(history.offset, "dead-letter")
            elif history.offset not in archiver.routing or self._action_for(history) != "route":
                archiver.remove(history.offset)
                self._dispose(history)
        self._backlog.resume_plain()

    @property
    def drops_batch(self) -> bool:
        """Whether the current policy would drop every record in the batch of dead letters."""
        kept = self._backlog.delivery_states.kept
        return all(self._action_for(kept[offset]) == "drop" for offset in self._archiver.copied)

    def cancel_batch(self) -> None:
        """Give up a batch of dead letters that cannot arrive, and apply the current policy to its records."""
        self._archiver.cancel()
        self.set_policy(self._policy)

    def end(self, history: DeliveryHistory, reason: EndReason) -> None:
        """Stop delivering an unfinished record. The caller must already have withdrawn it from the backlog."""
        history.end_reason = reason
        self._backlog.delivery_states.change(history)
        self._dispose(history)

    def _action_for(self, history: DeliveryHistory) -> EndAction:
        assert history.end_reason is not None
        action = action_after(self._policy, history.end_reason)
        is_spared = history.end_reason == "overflow" and history.offset < self.restored_offset
        return "dead-letter" if is_spared and action == "drop" else action

    def _dispose(self, history: DeliveryHistory) -> None:
        action = self._action_for(history)
        if history.end_reason == "failed" and self._policy.returns_failed:
            self._put_back(history)
            self._backlog.set_expiries([(history.offset, history.expires_at_ms)])  # it may have passed meanwhile
        elif action == "drop":
            self._drop(history.offset)
        else:
            self._archiver.add(history.offset, action, history.owed_to)

    def _put_back(self, history: DeliveryHistory) -> None:
        history.end_reason = None
        self._backlog.delivery_states.set_traceback(history, "")
        self._backlog.rest(history)

    def _drop(self, offset: int) -> None:
        self._backlog.finish((offset,))
        self._archiver.remember((offset,))
        self._counts.dropped += 1

    def is_in_use(self, offset: int) -> bool:
        """Whether a worker, a transaction or the dead letters decide how an unfinished record ends."""
        history = self._backlog.delivery_states.kept.get(offset)
        is_in_transaction = history is not None and history.transaction is not None
        return is_in_transaction or offset in self._locks.held or offset in self._archiver.archiving

    def withdraw(self, offset: int) -> DeliveryHistory:
        """Take an unfinished record that no worker holds out of its place, and return its history."""
        self._backlog.reach(offset, is_ending=True)
        self._backlog.withdraw(offset)
        self._archiver.remove(offset)
        history = self._backlog.keep(offset)
        history.not_before_ms, history.owed_to, history.is_partly_routed = 0, (), False
        return history

    def decide(self, offset: int, decision: Decision) -> bool:
        """Apply an operator's decision to a record. Return False if it is finished, held, or being copied."""
        backlog = self._backlog
        backlog.reach(offset, is_ending=decision != "retry")
        if offset in self._locks.held or not backlog.is_unfinished(offset) or self._archiver.is_copied(offset):
            return False
        history = backlog.delivery_states.kept.get(offset)
        if history is not None and history.transaction is not None:
            return False
        history = self.withdraw(offset)
        if decision == "drop":
            self._drop(offset)
        elif decision == "dead-letter":
            self.end(history, "operator")
        else:
            self._put_back(history)
        return True

    def drop_deleted(self, offsets: Iterable[int]) -> list[int]:
        """Finish records that the log has lost; returns those that are still in use."""
        backlog, archiver = self._backlog, self._archiver
        left: list[int] = []
        dropped: list[int] = []
        for offset in offsets:
            backlog.reach(offset, is_ending=True)
            if not backlog.is_unfinished(offset):
                continue
            if self.is_in_use(offset):  # the copier reports a lost dead letter, unless that returns to the queue first
                left.append(offset)
                continue
            if offset in archiver.blocked:
                archiver.remove(offset)
                archiver.remember((offset,))
            backlog.withdraw(offset)
            dropped.append(offset)
        if dropped:
            backlog.finish(dropped)
            self._counts.dropped += len(dropped)
        return left

    # Expiry.

    def expire(self, offset: int) -> None:
        """End an unfinished record that is not in use."""
        self.end(self.withdraw(offset), "expired")

    def expire_due(self, wall_ms: int) -> None:
        """End the records whose time to live is over. One that a worker holds ends only if that delivery fails."""
        backlog = self._backlog
        dropped: dict[int, None] = {}
        for offset in backlog.take_expired(wall_ms):
            history = backlog.delivery_states.kept.get(offset)
            has_ended = offset in dropped or (history is not None and history.end_reason is not None)
            if has_ended or not backlog.is_unfinished(offset) or self.is_in_use(offset):
                continue
            if self._policy.expired_action == "drop":
                backlog.withdraw(offset)
                dropped[offset] = None
            else:
                self.expire(offset)
        if dropped:  # together, because the whole read-ahead may expire at once
            backlog.finish(list(dropped))
            self._archiver.remember(dropped)
            self._counts.dropped += len(dropped)

    # Routing.

    @property
    def routing_count(self) -> int:
        """The number of records that wait for the router."""
        return len(self._archiver.routing)

    @property
    def routes(self) -> Routes:
        """The records that wait for the router. Only this class changes them."""
        return self._archiver.routing

    def to_route(self, count_max: int, target: str | None = None) -> dict[int, EndReason]:
        """The next records that a target lacks, or else the next unaddressed ones. Store their ends first."""
        kept, routes = self._backlog.delivery_states.kept, self.routes
        offsets = islice(routes.unaddressed if target is None else routes.backlogs.get(target, ()), count_max)
        return {offset: reason for offset in offsets if (reason := kept[offset].end_reason) is not None}

    def address(self, addressed: Iterable[tuple[int, Sequence[str]]]) -> None:
        """Note the targets of unaddressed records, given by offset. A record without any is parked."""
        routes = self.routes
        for offset, targets in addressed:
            if offset in routes.unaddressed and targets:
                routes.address(offset, targets)
                self._store_targets(offset, targets, TARGETS_STORED_MAX)
            elif offset in routes.unaddressed:
                # ablation park-unrouted: self.finish_routing((offset,))
                self._park(offset)

    def _park(self, offset: int) -> None:
        """Send a record that no queue takes to the dead-letter topic. Until a batch has it, a new leader routes it."""
        states = self._backlog.delivery_states
        history = states.kept[offset]
        history.owed_to, history.last_reason = (), NO_ROUTE
        states.change(history)
        self.maybe_routed.discard(offset)
        self._archiver.remove(offset)
        self._archiver.add(offset, "dead-letter")

    def settle_copies(self, target: str, offsets: Iterable[int], *, is_stored: bool = True) -> None:
        """A target has stored these records, or no longer exists. Finish those that no other target lacks.

        A record that has lost all its targets before any stored it is addressed again.
        """
        routes, routed = self.routes, []
        for offset in offsets:
            remaining = routes.settle(offset, target)
            if remaining is None:
                continue
            history = self._backlog.delivery_states.kept[offset]
            history.is_partly_routed |= is_stored
            if not remaining and history.is_partly_routed:
                routed.append(offset)
                continue
            self._store_targets(offset, remaining, TARGETS_UPDATED_MAX)
            if not remaining:
                routes.discard(offset)
                routes.add(offset)
        self.finish_routing(routed)

    def pass_on(self, offset: int, target: str, successors: Sequence[str]) -> None:
        """Replace a target of a record with the targets to which it passes its copy, if there are any."""
        if self.routes.settle(offset, target) is None:
            return
        if remaining := self.routes.extend(offset, successors):
            self._store_targets(offset, remaining, TARGETS_STORED_MAX)
        elif self._backlog.delivery_states.kept[offset].is_partly_routed:
            self.finish_routing((offset,))
        else:
            self._park(offset)

    def _store_targets(self, offset: int, targets: Sequence[str], count_max: int) -> None:
        """Keep a new leader from routing again: the bindings may be gone, and other targets would get duplicates."""
        if len(targets) <= count_max and sum(map(len, targets)) <= TARGETS_LENGTH_MAX:
            states = self._backlog.delivery_states
            states.kept[offset].owed_to = tuple(targets)
            states.change(states.kept[offset])

    def finish_routing(self, offsets: Iterable[int]) -> None:
        """Finish records that the router has taken, unless an operator or a new policy has decided otherwise since."""
        routed = [offset for offset in offsets if offset in self._archiver.routing]
        self.maybe_routed.difference_update(routed)
        for offset in routed:
            self._archiver.remove(offset)
        self._counts.dead_lettered += len(routed)
        self._backlog.finish(routed)
        self._archiver.remember(routed)
