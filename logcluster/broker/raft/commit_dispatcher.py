"""Tells the application of the log what is committed and who leads, in order, and gives it time.

A snapshot or a large entry may take the application many turns of the event loop. Meanwhile the quorum goes on: it
votes, follows and answers. Only news of the application's own wait, leadership included, so that an application that
leads knows everything before.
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
    """See the top of the file.

    Args:
        scope: of the task that goes on with what takes long.
        on_applied: called with entries that the listener has applied.
        announce: tells the listener of leadership.

    Attributes:
        applied_index: last index that the listener was told of, and is done with.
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
        self._is_telling = False
        self._has_stopped = False

    def stop(self) -> None:
        """Tell nothing more."""
        self._has_stopped = True

    def tell(self, news: News) -> None:
        """Tell it now, or after what is being told."""
        self._news.append(news)
        if self._is_telling:
            return
        self._is_telling = True
        rest: Remainder | None = None
        while self._news and rest is None:
            rest = begin(self._steps(self._news.popleft()))
        if rest is None:
            self._is_telling = False
        else:
            probe("raft.listener.takes_turns")
            self._scope.spawn(self._go_on(rest), name="listener")

    async def _go_on(self, rest: Remainder | None) -> None:
        while rest is not None or self._news:
            await self._turns.next()
            if self._has_stopped:
                return
            rest = begin(self._steps(self._news.popleft()) if rest is None else rest)
        self._is_telling = False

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
