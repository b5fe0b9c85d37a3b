"""The sessions of one group's workers with this broker. A session lasts as long as its stream, plus a grace period.

A stream that ends counts as a lost connection. The worker may reconnect with the same ID within one second. After that,
the session ends and the queues take back its records.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from logcluster.broker.requests.pools import Pools
from logcluster.model.caller import Caller
from logcluster.model.errors import GroupMaxSizeReached, InconsistentQueueOrder, QueueSessionNotFound
from logcluster.model.ids import TopicIdPartition
from logcluster.model.limits import DEADLINE_MS_MAX, QUEUE_SESSIONS_MAX
from logcluster.model.probes import probe
from logcluster.model.queues import QueueOrder, QueueStall

GRACE_MS: Final = 1_000
SESSION_SIZE_BYTES: Final = 1_500
ENTRY_SIZE_BYTES: Final = 120
"""Each topic, partition and held range of a session."""


class HeldRange(NamedTuple):
    """A range of records that a worker claims to hold; both ends are inclusive."""

    first_offset: int
    last_offset: int
    delivery_count: int


class SessionState(NamedTuple):
    """The state of a session, as sent to its worker."""

    lock_duration_ms: int
    is_paused: bool
    time_limit_ms: int = 0
    stalls: tuple[QueueStall, ...] = ()
    """Of all the group's topics; a worker may see those of its own."""
    metadata_offset: int = 0
    """Of this broker's metadata when the state is sent."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OpenSession:
    """A worker's request to open a session.

    Attributes:
        held: all records that it holds in these partitions. Other partitions are not affected.
        author: see `QueueProgress`.
    """

    group: str
    topics: tuple[str, ...]
    session_id: str
    order: QueueOrder
    has_time_limit: bool = False
    held: Mapping[TopicIdPartition, Sequence[HeldRange]] = field(default_factory=dict)
    author: str = ""


class Connection:
    """One stream of a session. Call `close` when the stream ends."""

    def __init__(self, sessions: GroupSessions, session: QueueSession) -> None:
        self._sessions = sessions
        self.session = session
        self._sent_version = -1
        self._changed: asyncio.Future[None] | None = None

    async def next_state(self) -> SessionState | None:
        """What the worker does not know yet; waits for it. Cancellation: atomic.

        Returns:
            None: the session is over, or goes on over another stream.
        """
        while True:
            if self.session.connection is not self:
                return None
            if self._sent_version != self._sessions.version:
                self._sent_version = self._sessions.version
                return self._sessions.state._replace(metadata_offset=self._sessions.metadata_offset())
            self._changed = asyncio.get_running_loop().create_future()
            await self._changed

    def look_again(self) -> None:
        """Something may have changed."""
        if self._changed is not None and not self._changed.done():
            self._changed.set_result(None)

    def close(self) -> None:
        """The stream has ended; idempotent."""
        self._sessions.on_disconnected(self)


class QueueSession:
    """The session of one worker.

    Attributes:
        connection: None during the grace period.
        held: its claims in partitions that this broker does not lead yet.
        served_ms: when it last received records; negative if it never has.
        least: the number of available records that it receives regardless of its share.
        has_time_limit: its worker fails deliveries that take too long.
        is_lost: it has ended because its worker did not come back.
    """

    __slots__ = (
        "author",
        "caller",
        "connection",
        "grace",
        "has_time_limit",
        "held",
        "is_lost",
        "least",
        "served_ms",
        "session_id",
        "size_bytes",
        "topics",
    )

    def __init__(self, session_id: str, caller: Caller, topics: tuple[str, ...]) -> None:
        self.session_id = session_id
        self.caller = caller
        self.author = ""
        self.topics = topics
        self.connection: Connection | None = None
        self.grace: asyncio.TimerHandle | None = None
        self.held: dict[TopicIdPartition, Sequence[HeldRange]] = {}
        self.served_ms = -DEADLINE_MS_MAX
        self.least = 1
        self.size_bytes = 0
        self.is_lost = False
        self.has_time_limit = False


class GroupSessions:
    """The worker sessions of one group on this broker.

    Args:
        on_end: called with a session that has ended.
        metadata_offset: returns the offset of this broker's metadata.

    Attributes:
        order: the ordering that all workers use; None while there are no workers.
        state: the state that is sent to them; see `set_state`.
        version: grows whenever the state must be sent again.
    """

    def __init__(
        self, *, pools: Pools, on_end: Callable[[QueueSession], None], metadata_offset: Callable[[], int]
    ) -> None:
        self._pools, self._pool = pools, pools["queue_workers"]
        self._on_end = on_end
        self.metadata_offset = metadata_offset
        self.by_id: dict[str, QueueSession] = {}
        self.order: QueueOrder | None = None
        self.state = SessionState(0, is_paused=False)
        self.version = 0

    def __len__(self) -> int:
        return len(self.by_id)

    def read_any(self, topics: frozenset[str]) -> bool:
        """Whether a session is for one of these topics."""
        return bool(topics) and any(not topics.isdisjoint(session.topics) for session in self.by_id.values())

    def open(self, request: OpenSession, caller: Caller, partition_count: int) -> Connection:
        """Begin a session, or go on with it over another stream.

        Raises:
            GroupMaxSizeReached, InconsistentQueueOrder, LimitExceeded: nothing has changed.
        """
        session = self.by_id.get(request.session_id)
        size_bytes = 0 if caller.is_node else _size_bytes(request, session, partition_count)
        is_own = session is not None and session.caller.principal == caller.principal
        self._pool.check(caller.principal, size_bytes - (session.size_bytes if session and is_own else 0))
        if request.order != self.order:
            self._change_order(request)
        if session is None:
            if len(self.by_id) >= QUEUE_SESSIONS_MAX:
                self._pools.report("queue_sessions", caller.principal)
                raise GroupMaxSizeReached(
                    f"group {request.group!r} has reached the limit of {QUEUE_SESSIONS_MAX} workers",
                    hint="use fewer workers, each with a higher concurrency",
                    sessions_max=QUEUE_SESSIONS_MAX,
                )
            session = self.by_id[request.session_id] = QueueSession(request.session_id, caller, request.topics)
        else:
            probe("queue.session.came_back")
            self._charge(session, 0)
            session.caller, session.topics = caller, request.topics
        self._charge(session, size_bytes)
        self.order = request.order
        session.author, session.has_time_limit = request.author, request.has_time_limit
        session.held.update(request.held)
        if session.grace is not None:
            session.grace.cancel()
            session.grace = None
        before, session.connection = session.connection, Connection(self, session)
        if before is not None:
            before.look_again()
        return session.connection

    def _charge(self, session: QueueSession, size_bytes: int) -> None:
        self._pool.add(session.caller.principal, size_bytes - session.size_bytes)
        session.size_bytes = size_bytes

    def _change_order(self, request: OpenSession) -> None:
        """Only whoever is connected has a say: the others are ended."""
        others = [session for session in self.by_id.values() if session.session_id != request.session_id]
        if any(session.connection is not None for session in others):
            raise InconsistentQueueOrder(
                f"the other workers of group {request.group!r} use ordered={self.order!r}", group=request.group
            )
        for session in others:
            self.end(session)

    def require(self, session_id: str) -> QueueSession:
        """The session with this id.

        Raises:
            QueueSessionNotFound: it is over, or never was.
        """
        session = self.by_id.get(session_id)
        if session is None:
            raise QueueSessionNotFound(session_id=session_id)
        return session

    def on_disconnected(self, connection: Connection) -> None:
        """A stream ended; that of a session which goes on over another one means nothing."""
        session = connection.session
        if session.connection is not connection:
            return
        session.connection = None
        session.grace = asyncio.get_running_loop().call_later(GRACE_MS / 1000, self._on_lost, session)

    def _on_lost(self, session: QueueSession) -> None:
        probe("queue.session.lost")
        session.is_lost = True
        self.end(session)

    def end(self, session: QueueSession) -> None:
        """It is over."""
        if self.by_id.get(session.session_id) is not session:
            return
        del self.by_id[session.session_id]
        self._charge(session, 0)
        connection, session.connection = session.connection, None
        if connection is not None:
            connection.look_again()
        if session.grace is not None:
            session.grace.cancel()
            session.grace = None
        if not self.by_id:
            self.order = None
        self._on_end(session)

    def set_state(self, state: SessionState) -> None:
        """Tell every worker, if it is something new."""
        if state != self.state:
            self.state = state
            self.notify_all()

    def notify_all(self) -> None:
        """Have every worker look again: what it is told has changed, or where partitions are led."""
        self.version += 1
        for session in self.by_id.values():
            if session.connection is not None:
                session.connection.look_again()

    def close(self) -> None:
        """The broker ends: so does every stream."""
        sessions, self.by_id = self.by_id, {}
        for session in sessions.values():
            self._charge(session, 0)
            connection, session.connection = session.connection, None
            if connection is not None:
                connection.look_again()
            if session.grace is not None:
                session.grace.cancel()


def _size_bytes(request: OpenSession, session: QueueSession | None, partition_count: int) -> int:
    held = request.held if session is None else {**session.held, **request.held}
    entry_count = len(request.topics) + partition_count + len(held) + sum(map(len, held.values()))
    return SESSION_SIZE_BYTES + ENTRY_SIZE_BYTES * entry_count + sum(map(len, request.topics))
