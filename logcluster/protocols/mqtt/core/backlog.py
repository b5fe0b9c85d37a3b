"""The positions in the log of the sessions whose inbox was full.

Such a session has all its messages below its offset in a partition, and none from there on. It gets no message from the
shard's dispatch until it has caught up in every partition, so that a busy one cannot take all the room.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping

from logcluster.core.mqtt import records
from logcluster.core.mqtt.records import BacklogRecord, Cursor
from logcluster.core.mqtt.topics import matches
from logcluster.protocols.mqtt.core.cursors import PartitionKey
from logcluster.protocols.mqtt.core.journal import Journal
from logcluster.protocols.mqtt.core.session import Backlog, Session, Target, merge


class Backlogs:
    """The backlogs of one shard. The caller of a method ends the journal's operation.

    Args:
        may_store: returns whether every node can read these records.

    Attributes:
        sessions: those that have a backlog.
    """

    def __init__(self, journal: Journal, may_store: Callable[[], bool]) -> None:
        self.sessions: dict[Session, Backlog] = {}
        self.may_store = may_store
        self._journal = journal

    def _of(self, session: Session) -> Backlog:
        if session.backlog is None:
            session.backlog = self.sessions[session] = Backlog()
        return session.backlog

    def restore(self, session: Session, key: bytes, record: BacklogRecord) -> None:
        offsets = {(one.topic_id, one.partition): one.offset for one in record.cursors}
        if key[:1] == records.BACKLOG:
            self._of(session).offsets = offsets
        else:
            self._of(session).starts[record.topic_filter] = offsets

    def note_missed(self, session: Session, key: PartitionKey, offset: int) -> bool:
        """Remember a record that a session does not get now, and return whether that changed anything."""
        offsets = self._of(session).offsets
        if key in offsets:
            return False
        offsets[key] = offset
        self.save(session)
        return True

    def save(self, session: Session) -> None:
        """Record the offsets, or delete the backlog if none is left."""
        backlog, key = self.sessions[session], records.numbered_key(records.BACKLOG, session.id)
        if backlog.offsets:
            self._journal.put(key, _record(backlog.offsets.items()))
        else:
            self.delete(session)

    def delete(self, session: Session) -> None:
        for topic_filter in list(self.sessions[session].starts):
            self.forget_start(session, topic_filter)
        self._journal.delete(records.numbered_key(records.BACKLOG, session.id))
        del self.sessions[session]
        session.backlog = None

    def note_start(self, session: Session, topic_filter: bytes, cursors: Mapping[PartitionKey, int]) -> None:
        """Keep the records before the shard's cursors from a new subscription."""
        backlog = self.sessions[session]
        start = backlog.starts[topic_filter] = {key: cursors[key] for key in backlog.offsets if key in cursors}
        key = records.subscription_key(session.id, topic_filter, records.START)
        self._journal.put(key, _record(start.items(), topic_filter))

    def forget_start(self, session: Session, topic_filter: bytes) -> None:
        if self.sessions[session].starts.pop(topic_filter, None) is not None:
            self._journal.delete(records.subscription_key(session.id, topic_filter, records.START))


def _record(offsets: Iterable[tuple[PartitionKey, int]], topic_filter: bytes = b"") -> BacklogRecord:
    return BacklogRecord(tuple(Cursor(*key, offset) for key, offset in offsets), topic_filter)


def owed_target(session: Session, topic: bytes, key: PartitionKey, offset: int) -> Target | None:
    """Return the subscriptions for which a session's backlog has a record, or None if there are none."""
    backlog = session.backlog
    if backlog is None or offset < backlog.offsets.get(key, offset + 1):
        return None
    matching = [
        one
        for topic_filter, one in session.subscriptions.items()
        if matches(topic_filter, topic) and offset >= backlog.starts.get(topic_filter, {}).get(key, 0)
    ]
    return merge(session, matching) if matching else None
