"""Share sessions between a member and one broker. Requests are numbered, so that a lost one is detected.

Each share session is backed by a session of the group's queues, and lasts as long as the client's connection.
"""

from __future__ import annotations

from collections.abc import Collection
from functools import partial
from typing import Final

from logcluster.broker.queues.sessions import Connection
from logcluster.broker.requests.queues import QueueWorker
from logcluster.model.errors import InvalidQueueSessionEpoch, LogClusterError, Overloaded, QueueSessionNotFound
from logcluster.model.ids import TopicIdPartition
from logcluster.protocols.kafka.requests import Presence

OPENING_EPOCH: Final = 0
FINAL_EPOCH: Final = -1
EPOCH_MAX: Final = 2**31 - 1
SESSIONS_PER_CONNECTION_MAX: Final = 100

Key = tuple[str, str]
"""Group and member."""


class ShareSession:
    """The session of one member with this broker.

    Attributes:
        epoch: the epoch that the next request must have.
        partitions: the partitions from which the member fetches.
        topics: the topics whose queues the member has joined.
        connection: the session with the group's queues; None while there are no topics.
    """

    __slots__ = ("connection", "epoch", "group", "member_id", "partitions", "presence", "topics")

    def __init__(self, group: str, member_id: str, presence: Presence | None) -> None:
        self.group = group
        self.member_id = member_id
        self.presence = presence
        self.epoch = OPENING_EPOCH + 1
        self.partitions: dict[TopicIdPartition, None] = {}
        self.topics: Collection[str] = frozenset()
        self.connection: Connection | None = None


class ShareSessions:
    """The share sessions of one broker."""

    def __init__(self) -> None:
        self._sessions: dict[Key, ShareSession] = {}
        self._present: dict[Presence, dict[Key, ShareSession]] = {}
        """Sessions by the client's connection."""

    def open(self, group: str, member_id: str, presence: Presence | None) -> ShareSession:
        """Begin anew, whatever there was.

        Raises:
            Overloaded: one connection has too many.
        """
        key = (group, member_id)
        session = ShareSession(group, member_id, presence)
        if presence is not None:
            present = self._present.get(presence)
            if present is None:
                present = self._present[presence] = {}
                presence.on_end += (partial(self._on_connection_end, presence),)
            if key not in present and len(present) >= SESSIONS_PER_CONNECTION_MAX:
                raise Overloaded(f"the limit of {SESSIONS_PER_CONNECTION_MAX} share sessions per connection is reached")
            present[key] = session
        self._sessions[key] = session
        return session

    def next(self, group: str, member_id: str, epoch: int) -> ShareSession:
        """The session whose next request this is.

        Raises:
            QueueSessionNotFound, InvalidQueueSessionEpoch: the member has to open one first.
        """
        session = self._sessions.get((group, member_id))
        if session is None:
            raise QueueSessionNotFound(session_id=member_id)
        if epoch == FINAL_EPOCH:
            return session
        if epoch != session.epoch:
            raise InvalidQueueSessionEpoch(session_id=member_id, epoch=epoch, expected_epoch=session.epoch)
        session.epoch = OPENING_EPOCH + 1 if epoch == EPOCH_MAX else epoch + 1
        return session

    def take_part(self, session: ShareSession, topics: Collection[str], worker: QueueWorker) -> None:
        """Have the member take part in the queues of these topics.

        Raises:
            LogClusterError: as `QueueWorker.open_session`; the session is over.
        """
        if not topics or topics == session.topics:
            return
        # What it had before this session it does not know any more.
        held = [(*key, ()) for key in session.partitions] if session.connection is None else []
        try:
            session.connection = worker.open_session(sorted(topics), worker.group_order, held)
        except LogClusterError:
            self.lose(session)
            raise
        session.topics = topics

    def end(self, session: ShareSession, worker: QueueWorker) -> None:
        """The member leaves in peace: what it still has goes back."""
        self._forget(session)
        worker.end_session()

    def lose(self, session: ShareSession) -> None:
        """It is over; the member may come back with another one."""
        self._forget(session)
        if session.connection is not None:
            session.connection.close()

    def _forget(self, session: ShareSession) -> None:
        key = (session.group, session.member_id)
        if self._sessions.get(key) is session:
            del self._sessions[key]
        present = None if session.presence is None else self._present.get(session.presence)
        if present is not None and present.get(key) is session:
            del present[key]

    def _on_connection_end(self, presence: Presence) -> None:
        for session in self._present.pop(presence, {}).values():
            self.lose(session)
