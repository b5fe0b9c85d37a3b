"""The sessions of one shard: connecting, disconnecting, expiry, wills, and the QoS 2 messages from clients.

Every method is one or more atomic operations of the journal. A caller responds through `Journal.after`.
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from heapq import heapify, heappop, heappush
from typing import Any, Final
from zlib import crc32

from logcluster.core.mqtt import records
from logcluster.core.mqtt.reasons import MqttError, Reason
from logcluster.core.mqtt.records import (
    InboxRecord,
    LogMessage,
    Mark,
    PacketIdRecord,
    SessionRecord,
    StagedRecord,
    WillAuthor,
)
from logcluster.core.mqtt.requests import NEVER_EXPIRES, Subscription
from logcluster.core.relay.outbox import Identity
from logcluster.model.caller import ANONYMOUS
from logcluster.model.invariants import InvariantViolation
from logcluster.model.limits import KIB
from logcluster.model.probes import probe
from logcluster.protocols.mqtt.core.backlog import Backlogs
from logcluster.protocols.mqtt.core.budgets import (
    PACKET_ID_BYTES,
    Limits,
    check_room,
    message_bytes,
    session_bytes,
    subscription_bytes,
)
from logcluster.protocols.mqtt.core.cursors import PartitionKey
from logcluster.protocols.mqtt.core.filter_tree import shrink
from logcluster.protocols.mqtt.core.forwarding import Forwarding, Line, Staged, Waiter
from logcluster.protocols.mqtt.core.inbox import Inbox, InboxHost
from logcluster.protocols.mqtt.core.readers import Reader
from logcluster.protocols.mqtt.core.session import Session, SubscriptionIndex

SMALL_WILL_BYTES: Final = 2 * KIB
"""Without a delay, such a will never keeps a client from resuming its session."""


class Sessions:
    """The state of a shard, apart from its cursors.

    Args:
        on_garbage: called with the ID of a deleted session when the store has all chunks that it left behind.
        may_publish_will: authorizes a will that is due, by its author, client ID and topic.
        is_deleted: whether the user of an author has been deleted.
        is_upgraded: whether all nodes can read backlogs, and the author of a session without a will.

    Attributes:
        orphans: the sessions that have an owner but no reader.
        garbage: the IDs of deleted sessions whose chunks are still stored.
    """

    def __init__(
        self,
        host: InboxHost,
        forwarding: Forwarding,
        limits: Limits,
        on_garbage: Callable[[int], None],
        reroute: Callable[[LogMessage], LogMessage],
        *,
        may_publish_will: Callable[[str, str, bytes], bool],
        is_deleted: Callable[[str], bool],
        is_upgraded: Callable[[], bool] = lambda: True,
    ) -> None:
        self.backlogs = Backlogs(host.journal, is_upgraded)
        self.host = host
        self.forwarding = forwarding
        self.limits = host.limits = limits
        self.by_client_id: dict[str, Session] = {}
        self.shared: dict[str, Session] = {}
        self.index = SubscriptionIndex()
        self.orphans: dict[Session, None] = {}
        self.garbage: dict[int, None] = {}
        self.connected_count = 0
        self._journal = host.journal
        self._on_garbage = on_garbage
        self._reroute = reroute
        self._may_publish_will = may_publish_will
        self._is_deleted = is_deleted
        self._is_upgraded = is_upgraded
        self._budgets = host.budgets
        self._counts: Counter[str] = Counter()
        """The number of sessions of each user."""
        self._by_id: dict[int, Session] = {}
        self._checksums: dict[bytes, int | None] = {}
        """Of the messages that await PUBREL, by the key of their packet ID."""
        self._last_id = 0
        self._deadlines: list[tuple[int, int]] = []

    # Loading

    def restore(self, key: bytes, record: Any) -> None:
        """Take a stored record other than the cursors. Records are restored in the order of their keys."""
        kind, number = key[:1], records.number_of(key)
        if kind == records.SESSION:
            self._restore_session(number, record._replace(principal=sys.intern(record.principal)))
        elif kind == records.SUBSCRIPTION:
            self._add_subscription(self._by_id[number], record)
        elif kind == records.INBOX:
            session = self._by_id[number]
            session.inbox = Inbox(self.host, number, record, session.record.principal, is_shared=session.is_shared)
            if session.record.owner is not None:
                session.inbox.sent_end = record.tail
        elif kind == records.PACKET_ID:
            self._by_id[number].packet_ids[int.from_bytes(key[-2:])] = None
            self._checksums[key] = record.checksum
            self._budgets.qos2.add(self._by_id[number].record.principal, PACKET_ID_BYTES)
        elif kind == records.LINE:
            self.forwarding.restore_line(record)
        elif kind == records.STAGED:
            self._restore_staged(number, record)
        elif kind == records.WILL_AUTHOR:
            self._by_id[number].author = sys.intern(record.author)
        elif kind == records.PRODUCER:
            self._by_id[number].producer = record
        elif kind in (records.BACKLOG, records.START):
            self.backlogs.restore(self._by_id[number], key, record)
        elif kind == records.GARBAGE:
            self.garbage[number] = None
            self._last_id = max(self._last_id, number)

    def _restore_staged(self, number: int, record: StagedRecord) -> None:
        sender = self._by_id.get(record.session_id)
        staged = self.forwarding.restore(number, record, "" if sender is None else sender.record.principal)
        self._last_id = max(self._last_id, record.session_id)
        if sender is not None and record.packet_id in sender.packet_ids:
            sender.packet_ids[record.packet_id] = staged

    def _restore_session(self, session_id: int, record: SessionRecord) -> None:
        session = self._add(session_id, record)
        if record.owner is not None:
            self.orphans[session] = None
            self.connected_count += 1
        self._note_deadline(session)

    def _add(self, session_id: int, record: SessionRecord) -> Session:
        session = self._by_id[session_id] = self.by_client_id[record.client_id] = Session(session_id, record)
        if session.is_shared:
            self.shared[record.client_id] = session
        self._last_id = session_id
        self._charge(session, 1)
        return session

    def _charge(self, session: Session, sign: int) -> None:
        user = session.record.principal
        size_bytes = session_bytes(session.record) + sum(map(subscription_bytes, session.subscriptions))
        self._budgets.sessions.add(user, sign * size_bytes)
        self._budgets.qos2.add(user, sign * PACKET_ID_BYTES * len(session.packet_ids))
        self._counts[user] += sign
        if not self._counts[user]:
            del self._counts[user]

    def _set_record(self, session: Session, record: SessionRecord) -> None:
        old = session.record
        if record.principal != old.principal:
            self._charge(session, -1)
            session.record = record
            self._charge(session, 1)
            if session.inbox is not None:
                session.inbox.transfer(record.principal)
        elif record.will is not old.will:
            self._budgets.sessions.add(old.principal, message_bytes(record.will) - message_bytes(old.will))
        session.record = record
        if record.will is not old.will and not self._is_upgraded():
            self._set_author(session, "")

    def _set_author(self, session: Session, author: str) -> None:
        if author != session.author:
            session.author, key = sys.intern(author), records.numbered_key(records.WILL_AUTHOR, session.id)
            if author:
                self._journal.put(key, WillAuthor(author))
            else:
                self._journal.delete(key)

    def discard(self) -> None:
        """Free the sessions when the leadership has ended. This object is in cycles, which are rarely collected."""
        self.by_client_id, self._by_id, self.shared, self.orphans = {}, {}, {}, {}
        self.index, self._deadlines = SubscriptionIndex(), []
        self._checksums.clear()
        self.backlogs.sessions.clear()
        self.host.discard()
        self.forwarding.discard()

    def inbox_of(self, session: Session) -> Inbox:
        if session.inbox is None:
            session.inbox = Inbox(
                self.host, session.id, InboxRecord(), session.record.principal, is_shared=session.is_shared
            )
        return session.inbox

    def fill(self, session: Session) -> float:
        """Return the fraction of a session's inbox that is in use."""
        inbox = session.inbox
        return 0 if inbox is None else self.limits.fill(inbox.count - inbox.purged_count, inbox.size_bytes)

    def save(self, session: Session, record: SessionRecord) -> None:
        self._set_record(session, record)
        self._journal.put(records.numbered_key(records.SESSION, session.id), record)

    def is_live(self, session: Session) -> bool:
        return self._by_id.get(session.id) is session

    # Connections

    def check_connect(self, wanted: SessionRecord) -> Session | None:
        """Return the client's session, if it has one.

        Raises:
            MqttError: the session belongs to another user, or there is no room for it or its will.
        """
        session, user = self.by_client_id.get(wanted.client_id), wanted.principal
        if session is not None and session.record.owner is None and self._is_deleted(session.author):
            self.delete(session, wanted.changed_at_ms)
        elif session is not None:
            self._expire(session, wanted.changed_at_ms)
        if session is None or not self.is_live(session):
            self._check_count(user)
            check_room(self._budgets.sessions, user, session_bytes(wanted))
            return None
        if session.record.principal not in (user, ANONYMOUS):
            raise MqttError(Reason.NOT_AUTHORIZED, "another user has a session with this client ID")
        if (will_bytes := message_bytes(wanted.will)) > SMALL_WILL_BYTES or wanted.will_delay_s:
            held_bytes = message_bytes(session.record.will) if session.record.will_delay_s else 0
            if session.record.owner != wanted.owner:
                check_room(self._budgets.sessions, user, will_bytes - held_bytes)
        return session

    def _check_count(self, user: str) -> None:
        if len(self.by_client_id) >= self.limits.sessions_max:
            message = "the cluster has reached mqtt.sessions_max"
        elif 2 * self._counts[user] >= self.limits.sessions_max and self._budgets.has_shares():
            message = f"user {user!r} has reached its share of mqtt.sessions_max"
        else:
            return
        self._budgets.report("mqtt.sessions_max", user)
        raise MqttError(Reason.QUOTA_EXCEEDED, message)

    def connect(self, wanted: SessionRecord, reader: Reader, author: str, *, clean_start: bool) -> Session:
        """Give a session that has no other owner to `wanted.owner`. Repeating this changes nothing.

        Raises:
            MqttError: as `check_connect`.
        """
        wall_ms = wanted.changed_at_ms
        session = self.check_connect(wanted)
        if session is not None and session.record.owner == wanted.owner:
            self.resume(session, reader, received_end=0)
            return session
        if session is not None and session.record.owner is not None:
            raise InvariantViolation("a connection must end before the next one begins", client_id=wanted.client_id)
        if session is not None and clean_start and self.is_live(session):
            self.delete(session, wall_ms)
        is_present = session is not None and self.is_live(session)
        if session is None or not is_present:
            session = self._add(self._last_id + 1, wanted)
        self.save(session, wanted._replace(was_present=is_present, principal=sys.intern(wanted.principal)))
        self._set_author(session, author if wanted.will or (wanted.expiry_s and self._is_upgraded()) else "")
        self.connected_count += 1
        self._journal.end()
        self.resume(session, reader, received_end=0)
        return session

    def set_producer(self, session: Session, producer: Identity | None) -> None:
        """Store the producer epoch of the owner. The caller ends the operation."""
        if producer != session.producer:
            session.producer, key = producer, records.numbered_key(records.PRODUCER, session.id)
            if producer is None:
                self._journal.delete(key)
            else:
                self._journal.put(key, producer)

    def resume(self, session: Session, reader: Reader, *, received_end: int) -> None:
        """Continue with the owner on a new link. It has received the entries below `received_end`."""
        self.lose_reader(session)
        del self.orphans[session]
        session.reader = reader
        self.inbox_of(session).sent_end = received_end

    def start_delivery(self, session: Session, reader: Reader) -> None:
        """Deliver to a reader once the session's state is committed, unless it has been replaced by then."""

        def start() -> None:
            if session.reader is reader:
                self.inbox_of(session).attach(reader)

        self._journal.after(start)

    def lose_reader(self, session: Session) -> None:
        """The link to the owner is lost. The connection may still exist."""
        if session.reader is not None and session.inbox is not None:
            session.inbox.detach(session.reader)
            self._journal.end()
        session.reader = None
        self.orphans[session] = None

    def end_connection(self, session: Session, error: MqttError) -> bool:
        """Ask the owner to close the connection. Return False if its link is lost."""
        if session.reader is not None:
            session.reader.channel.end(session.reader.handle, error)
        return session.reader is not None

    def disconnect(self, session: Session, wall_ms: int, *, publishes_will: bool, expiry_s: int | None = None) -> None:
        """End the owner's connection, which can append nothing more. This may end the session."""
        self.lose_reader(session)
        self.set_producer(session, None)
        del self.orphans[session]
        self.connected_count -= 1
        record = session.record
        ended = record._replace(
            owner=None,
            changed_at_ms=wall_ms,
            expiry_s=record.expiry_s if expiry_s is None else expiry_s,
            will=record.will if publishes_will else None,
        )
        self._set_record(session, ended)
        if not ended.expiry_s:
            self.delete(session, wall_ms)
            return
        if not record.will_delay_s:
            self._publish_will(session, wall_ms)
        self.save(session, session.record)
        if (inbox := session.inbox) is not None and inbox.count:
            inbox.repeat_end = max(inbox.repeat_end, inbox.next, inbox.sent_end)
            inbox.save()
        elif inbox is not None:
            inbox.discard()
            session.inbox = None
        self._journal.end()
        self._note_deadline(session)

    def delete(self, session: Session, wall_ms: int) -> None:
        """Delete a session that has no owner, and publish its delayed will."""
        journal = self._journal
        if session.inbox is not None:  # the members of a shared subscription must subscribe again
            for reader in session.inbox.readers:
                reader.channel.end(
                    reader.handle, MqttError(Reason.ADMINISTRATIVE_ACTION, "the subscription was deleted")
                )
        self._publish_will(session, wall_ms)
        self._set_author(session, "")
        for topic_filter in list(session.subscriptions):
            self._remove_subscription(session, topic_filter)
        for packet_id in list(session.packet_ids):
            self._forget_packet_id(session, packet_id)
        if session.inbox is not None and session.inbox.discard():
            self.garbage[session.id] = None
            journal.put(records.numbered_key(records.GARBAGE, session.id), Mark())
            journal.when_stored(partial(self._on_garbage, session.id))
        journal.delete(records.numbered_key(records.SESSION, session.id))
        journal.end()
        session.inbox = None
        self._charge(session, -1)
        self.shared.pop(session.record.client_id, None)
        del self._by_id[session.id], self.by_client_id[session.record.client_id]

    def _publish_will(self, session: Session, wall_ms: int) -> None:
        record = session.record
        if record.will is None:
            return
        if self._may_publish_will(session.author, record.client_id, record.will.key):
            staged = StagedRecord(self._reroute(record.will), wall_ms, record.client_id, session.id, 0)
            self.forwarding.stage(staged, record.principal)
        else:
            self.host.dropped["refused"] += 1
        self._set_record(session, record._replace(will=None))

    # Time

    @property
    def next_deadline_ms(self) -> int | None:
        """The wall-clock time at which `expire` may have something to do."""
        return self._deadlines[0][0] if self._deadlines else None

    def set_gap(self, gap: range) -> None:
        """Keep the sessions and messages that expire at these times; see `ClusterTime.gap`."""
        if gap is not self.host.gap:
            self.host.gap = gap
            for session in self._by_id.values():
                self._note_deadline(session)

    def _note_deadline(self, session: Session) -> None:
        deadline_ms = session.deadline_ms
        if deadline_ms is None or (session.noted_ms is not None and session.noted_ms <= deadline_ms):
            return
        if deadline_ms in self.host.gap:
            return
        session.noted_ms = deadline_ms
        heappush(self._deadlines, (deadline_ms, session.id))
        if len(self._deadlines) > 2 * len(self._by_id) + 1_000:  # mostly entries of deleted sessions
            self._deadlines = [(one.noted_ms, one.id) for one in self._by_id.values() if one.noted_ms is not None]
            heapify(self._deadlines)

    def expire(self, wall_ms: int, count_max: int) -> None:
        """Publish the delayed wills and delete the sessions whose time has come."""
        for _ in range(count_max):
            if not self._deadlines or self._deadlines[0][0] > wall_ms:
                return
            noted_ms, session_id = heappop(self._deadlines)
            session = self._by_id.get(session_id)
            if session is not None and session.noted_ms == noted_ms:
                session.noted_ms = None
                self._expire(session, wall_ms)
                if self.is_live(session):
                    self._note_deadline(session)

    def _expire(self, session: Session, wall_ms: int) -> None:
        if (due_ms := session.expires_at_ms) is not None and due_ms <= wall_ms and due_ms not in self.host.gap:
            self.delete(session, wall_ms)
        elif (due_ms := session.will_due_ms) is not None and due_ms <= wall_ms:
            self._publish_will(session, wall_ms)
            self.save(session, session.record)
            self._journal.end()

    # Subscriptions

    def add_shared(self, client_id: str, user: str, wall_ms: int) -> Session:
        """Create a shared subscription without its filter. Raises as `check_connect`."""
        record = SessionRecord(client_id, sys.intern(user), NEVER_EXPIRES, changed_at_ms=wall_ms)
        self.check_connect(record)
        session = self._add(self._last_id + 1, record)
        self.save(session, session.record)
        return session

    def admit(self, session: Session, subscriptions: list[Subscription]) -> list[int]:
        """Return the reason code for each subscription. One that replaces another always fits."""
        budgets, user = self._budgets, session.record.principal
        added: set[bytes] = set()
        added_bytes = 0
        for topic_filter, *_ in subscriptions:
            if topic_filter in session.subscriptions or topic_filter in added:
                continue
            size_bytes = added_bytes + subscription_bytes(topic_filter)
            if len(session.subscriptions) + len(added) >= self.limits.subscriptions_max:
                budgets.report("mqtt.subscriptions_max", user)
                continue
            with suppress(MqttError):
                check_room(budgets.sessions, user, size_bytes)
                check_room(budgets.queued, user, 1)
                added.add(topic_filter)
                added_bytes = size_bytes
        return [
            qos if topic_filter in added or topic_filter in session.subscriptions else Reason.QUOTA_EXCEEDED
            for topic_filter, qos, *_ in subscriptions
        ]

    def subscribe(self, session: Session, subscription: Subscription, cursors: Mapping[PartitionKey, int]) -> None:
        """Add a subscription at the shard's cursors, or replace one. The caller ends the operation."""
        if session.backlog is not None and subscription.topic_filter not in session.subscriptions:
            self.backlogs.note_start(session, subscription.topic_filter, cursors)
        self._add_subscription(session, subscription)
        self._journal.put(records.subscription_key(session.id, subscription.topic_filter), subscription)

    def _add_subscription(self, session: Session, subscription: Subscription) -> None:
        if subscription.topic_filter not in session.subscriptions:
            self._budgets.sessions.add(session.record.principal, subscription_bytes(subscription.topic_filter))
        self.index.add(session, subscription)

    def unsubscribe(self, session: Session, topic_filter: bytes) -> bool:
        """Remove a subscription, and return whether it existed."""
        if topic_filter not in session.subscriptions:
            return False
        self._remove_subscription(session, topic_filter)
        self._journal.end()
        return True

    def _remove_subscription(self, session: Session, topic_filter: bytes) -> None:
        self.index.remove(session, topic_filter)
        self._budgets.sessions.add(session.record.principal, -subscription_bytes(topic_filter))
        self._journal.delete(records.subscription_key(session.id, topic_filter))
        if session.backlog is not None:
            self.backlogs.forget_start(session, topic_filter)
            if not session.subscriptions:
                self.backlogs.delete(session)

    # QoS 2 from the client

    def publish(self, session: Session, packet_id: int, message: LogMessage, wall_ms: int, waiter: Waiter) -> None:
        """Take a QoS 2 message, unless it is a repetition. The waiter is called when it is in the log."""
        key, checksum = records.packet_id_key(session.id, packet_id), crc32(message.value, crc32(message.key + b"\0"))
        # Other contents mean that the client has restarted without its state, or that the shard was rolled back.
        if packet_id in session.packet_ids and self._checksums.get(key) in (None, checksum):
            probe("mqtt.publish.repeated")
            staged = session.packet_ids[packet_id]
        else:
            user = session.record.principal
            try:
                check_room(self._budgets.qos2, user, len(message.value) + PACKET_ID_BYTES)
            except MqttError as error:
                # Later messages of this connection must not overtake the refused one.
                self.end_connection(session, error)
                self.lose_reader(session)
                return
            staged = self.forwarding.stage(
                StagedRecord(message, wall_ms, session.record.client_id, session.id, packet_id), user
            )
            if packet_id not in session.packet_ids:
                self._budgets.qos2.add(user, PACKET_ID_BYTES)
            session.packet_ids[packet_id] = staged
            self._checksums[key] = checksum
            # ablation mqtt-packet-id-stored: skip
            self._journal.put(key, PacketIdRecord(checksum))
            self._journal.end()
        if staged is None:
            waiter(None)
        else:
            staged.waiters.append(waiter)

    def release(self, session: Session, packet_id: int) -> bool:
        """Forget a packet ID, and return whether it was known."""
        if packet_id not in session.packet_ids:
            return False
        self._forget_packet_id(session, packet_id)
        self._journal.end()
        return True

    def _forget_packet_id(self, session: Session, packet_id: int) -> None:
        key = records.packet_id_key(session.id, packet_id)
        del session.packet_ids[packet_id]
        self._budgets.qos2.add(session.record.principal, -PACKET_ID_BYTES)
        self._checksums.pop(key, None)
        shrink(session.packet_ids)
        self._journal.delete(key)

    def forwarded(self, line: Line, refusal: MqttError | None) -> None:
        """Finish the sealed batch of a line. The packet IDs of refused messages are free again."""
        finished = self.forwarding.finish(line, is_stored=refusal is None)
        for staged in finished:
            session, packet_id = self._by_id.get(staged.record.session_id), staged.record.packet_id
            if session is None or session.packet_ids.get(packet_id) is not staged:
                continue
            session.packet_ids[packet_id] = None
            if refusal is not None:
                self._forget_packet_id(session, packet_id)
        self._journal.end()
        if refusal is None:
            _notify(finished, None)
        else:
            self.host.dropped["refused"] += len(finished)
            self._journal.after(partial(_notify, finished, refusal))


def taken_over() -> MqttError:
    return MqttError(Reason.SESSION_TAKEN_OVER, "another connection has taken over the session")


def _notify(finished: list[Staged], refusal: MqttError | None) -> None:
    for staged in finished:
        for waiter in staged.waiters:
            waiter(refusal)
