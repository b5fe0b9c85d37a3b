"""Notifies the log's application of committed entries and leadership changes, in order.

The application may need many turns of the event loop for a snapshot or a large entry. The quorum continues to
vote, replicate and respond in the meantime. Only the notifications wait, including those of leadership, so that an
application that becomes the leader has applied all earlier entries.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence

from logcluster.broker.raft.ports import CommittedEntry, RaftListener, Remainder, begin
from logcluster.core.raft.effects import Apply, ApplySnapshot, LeadershipChanged
from logcluster.core.raft.messages import Entry, EntryKind
from logcluster.model.probes import probe
from logcluster.runtime.failpoints import failpoint
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.runtime.scope import TaskScope

News = Apply | ApplySnapshot | LeadershipChanged


class CommitDispatcher:
    """Queues the notifications for a `RaftListener` and delivers them in order.

    Args:
        scope: owns the task that continues long-running work.
        on_applied: called with the entries that the listener has applied.
        announce: notifies the listener of a leadership change.

    Attributes:
        applied_index: the last index that the listener has finished applying.
    """

    def __init__(
        self,
        listener: RaftListener,
        scope: TaskScope,
        *,
        on_applied: Callable[[Sequence[Entry]], None],
        announce: Callable[[LeadershipChanged], None],
    ) -> None:
        self.applied_index = 0
        self._listener = listener
        self._scope = scope
        self._on_applied = on_applied
        self._announce = announce
        self._turns = LoopBudget()
        self._news: deque[News] = deque()
        self._is_dispatching = False
        self._has_stopped = False

    def stop(self) -> None:
        """Tell nothing more."""
        self._has_stopped = True

    def dispatch(self, news: News) -> None:
        """Tell it now, or after what is being told."""
        self._news.append(news)
        if self._is_dispatching:
            return
        self._is_dispatching = True
        rest: Remainder | None = None
        while self._news and rest is None:
            rest = begin(self._steps(self._news.popleft()))
        if rest is None:
            self._is_dispatching = False
        else:
            probe("raft.listener.takes_turns")
            self._scope.spawn(self._go_on(rest), name="listener")

    async def _go_on(self, rest: Remainder | None) -> None:
        while rest is not None or self._news:
            await self._turns.next()
            if self._has_stopped:
                return
            rest = begin(self._steps(self._news.popleft()) if rest is None else rest)
        self._is_dispatching = False

    def _steps(self, news: News) -> Remainder:
        match news:
            case Apply(entries=entries):
                yield from self._apply(entries)
            case ApplySnapshot(snapshot=snapshot):
                failpoint("raft.snapshot.before_install")
                yield from self._listener.on_snapshot(snapshot) or ()
                failpoint("raft.snapshot.after_install")
                self._applied(snapshot.index)
            case LeadershipChanged():
                self._announce(news)

    def _apply(self, entries: Sequence[Entry]) -> Remainder:
        failpoint("raft.apply.before")
        data = [
            CommittedEntry(index=entry.index, term=entry.term, payload=entry.payload)
            for entry in entries
            if entry.kind is EntryKind.DATA
        ]
        if data:
            yield from self._listener.on_committed(data) or ()
        self._applied(entries[-1].index)
        failpoint("raft.apply.before_answers")
        self._on_applied(entries)

    def _applied(self, index: int) -> None:
        self.applied_index = index
        self._listener.on_applied(index)
