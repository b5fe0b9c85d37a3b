"""Copies the log's records to the inboxes of the sessions that subscribe to them.

The new entries and the cursors are one atomic operation, so a new leader neither skips nor repeats a record. A record
with too many subscribers for one operation is continued from the last session that was served. A session without
room gets a backlog, from which `refill` copies later.
"""

from __future__ import annotations

from bisect import bisect_right
from functools import partial
from typing import Final

from logcluster.core.mqtt.messages import MESSAGE_BYTES_MAX, Message, entry_qos, is_expired, make_entry, open_entry
from logcluster.core.mqtt.topics import TOPIC_BYTES_MAX
from logcluster.model.limits import KIB
from logcluster.model.probes import probe
from logcluster.protocols.mqtt.core.backlog import owed_target
from logcluster.protocols.mqtt.core.cursors import Block, Cursors, PartitionKey
from logcluster.protocols.mqtt.core.inbox import DIRECT, Inbox
from logcluster.protocols.mqtt.core.payloads import Payloads
from logcluster.protocols.mqtt.core.readers import REPORT_BYTES, WINDOW_BYTES, Delivery, Reader, may_read_ahead
from logcluster.protocols.mqtt.core.session import Session, Target, merge
from logcluster.protocols.mqtt.core.sessions import Sessions

"""Larger records are not delivered. It leaves room for the largest value of `mqtt.packet_bytes_max`."""
STEP_BYTES: Final = 256 * KIB
"""The work of one operation. A match counts as its stored size, but at least as `MATCH_BYTES`."""
MATCH_BYTES: Final = 64
RECORD_BYTES: Final = 16
LOOKUP_BYTES: Final = 128
INBOX_BYTES: Final = 384
UNFINISHED_BYTES: Final = 18
SHARED_BYTES_MIN: Final = 8 * KIB
SHARED_TARGETS_MIN: Final = 8
"""From both of these on, inboxes share the stored payload of a message."""
VARIANTS_PER_STEP: Final = 4
"""Subscriptions with other options need another entry in memory."""
LAGGING_FILL: Final = 1 / 4


class Dispatcher:
    """Dispatches the records of one shard."""

    def __init__(self, sessions: Sessions, cursors: Cursors, payloads: Payloads) -> None:
        self._payloads = payloads
        self._sessions = sessions
        self._cursors = cursors
        self._journal = sessions.host.journal
        self._budgets = sessions.host.budgets
        self._touched: dict[Inbox, None] = {}
        self._direct: dict[Reader, list[Delivery]] = {}
        self._cost = 0
        self._has_backlog_changed = False

    @property
    def is_step_full(self) -> bool:
        return self._cost >= STEP_BYTES

    def dispatch(self, block: Block) -> bool:
        """Continue with a block until the step is full, and return whether it is finished.

        The caller must call `end_step` before anything else uses the sessions.
        """
        cursors, index, key = self._cursors, self._sessions.index, block.key
        cached, found = index.cached, block.records
        served_through = cursors.served_through.pop(key, 0)
        start = cursors.offsets[key]
        for position in range(block.index_of(start), len(found)):
            record = found[position]
            if self._cost >= STEP_BYTES and not served_through:
                cursors.offsets[key], cursors.is_unsaved = record.offset, True
                return False
            self._cost += RECORD_BYTES
            name = record.key or b""
            targets = cached.get(name)
            if targets is None:
                self._cost += LOOKUP_BYTES
                targets = index.targets(name) if 0 < len(name) <= TOPIC_BYTES_MAX else ()
            if served_through:
                if record.offset == start:
                    targets = targets[bisect_right(targets, served_through, key=lambda target: target.session.id) :]
                served_through = 0
            if not targets:
                continue
            message = block.message(position, MESSAGE_BYTES_MAX)
            if message is not None and (last_id := self._copy(message, targets, key, record.offset)):
                probe("mqtt.dispatch.record_split")
                # ablation mqtt-split-record-resumes: first last_id = 2**62
                cursors.offsets[key], cursors.served_through[key], cursors.is_unsaved = record.offset, last_id, True
                return False
        cursors.pass_block(block)
        return True

    def _copy(self, message: Message, targets: tuple[Target, ...], key: PartitionKey, offset: int) -> int:
        """Return the ID of the last session that was served if the step is full before the end, or else 0."""
        is_large = len(targets) >= SHARED_TARGETS_MIN and len(message.body) >= SHARED_BYTES_MIN
        if is_large and message.qos:
            return self._share(message, targets, key, offset)
        plain: list[bytes | None] = [None, None, None]
        last_id = 0
        for target in targets:
            if last_id and self._cost >= STEP_BYTES:
                return last_id
            session, qos, keeps_retain, identifiers, for_own_messages = target
            last_id = session.id
            if for_own_messages is not None and message.client_id == session.record.client_id.encode():
                if not for_own_messages:
                    continue
                _, qos, keeps_retain, identifiers, _ = merge(session, for_own_messages)
            qos = min(qos, message.qos)
            if identifiers or (keeps_retain and message.retain):
                retain = keeps_retain and message.retain
                qos = qos or _least_qos(target, retain=retain)
                entry = make_entry(message.body, qos, retain=retain, subscription_ids=identifiers)
            else:
                entry = plain[qos] = plain[qos] or make_entry(message.body, qos, retain=False)
            if qos:
                self._offer(session, entry, key, offset)
            else:
                self._send_once(session, entry, key, offset)
        return 0

    def _share(self, message: Message, targets: tuple[Target, ...], key: PartitionKey, offset: int) -> int:
        """Like `_copy`, but the payload is stored once, and counts towards the step only at the end."""
        payload, number = open_entry(b"\0" + message.body).payload, None
        variants: dict[object, bytes] = {}
        last_id = 0
        for target in targets:
            if last_id and self._cost >= STEP_BYTES:
                break
            session, qos, keeps_retain, identifiers, for_own_messages = target
            last_id = session.id
            if for_own_messages is not None and message.client_id == session.record.client_id.encode():
                if not for_own_messages:
                    continue
                _, qos, keeps_retain, identifiers, _ = merge(session, for_own_messages)
            qos, retain = min(qos, message.qos), keeps_retain and message.retain
            qos = qos or _least_qos(target, retain=retain)
            if (entry := variants.get(options := (qos, retain, identifiers))) is None:
                entry = variants[options] = make_entry(message.body, qos, retain=retain, subscription_ids=identifiers)
                self._cost += min(len(entry), STEP_BYTES // VARIANTS_PER_STEP)
            if not self._add_shared(session, entry, len(payload), key, offset) or id(entry) in self._payloads.entries:
                continue
            if number is None:
                number = self._payloads.add(payload)
            else:
                self._journal.hold(len(entry))
            self._payloads.share(entry, number)
        else:
            last_id = 0
        self._cost += 0 if number is None else len(payload)
        return last_id

    def _add_shared(self, session: Session, entry: bytes, payload_bytes: int, key: PartitionKey, offset: int) -> bool:
        """Return whether the entry was added to the inbox."""
        tail = 0 if session.inbox is None else session.inbox.tail
        (self._offer if entry_qos(entry) else self._send_once)(session, entry, key, offset)
        if (inbox := session.inbox) is None or inbox.tail == tail:
            return False
        # Connected clients that lag count in full, so that sharing does not make their inboxes overflow sooner.
        if not inbox.readers or self._sessions.limits.fill(inbox.count, inbox.size_bytes) < LAGGING_FILL:
            self._cost += MATCH_BYTES - payload_bytes
        return True

    def _send_once(self, session: Session, entry: bytes, key: PartitionKey, offset: int) -> None:
        """QoS 0 is only for connected clients, and is stored only to wait behind other messages."""
        self._cost += MATCH_BYTES
        inbox, reader = session.inbox, session.reader
        if inbox is not None and reader in inbox.readers and not inbox.has_waiting and session.backlog is None:
            assert reader is not None
            is_free = reader.direct_bytes % REPORT_BYTES + len(entry) < REPORT_BYTES
            if (
                reader.direct_bytes < WINDOW_BYTES
                and not reader.is_paused
                and (is_free or may_read_ahead(self._budgets.deliveries, reader.user, len(entry)))
            ):
                reader.direct_bytes += len(entry)
                reader.direct_count += 1
                if not is_free:
                    reader.charge(self._budgets)
                self._direct.setdefault(reader, []).append((DIRECT, False, entry))
                return
        if session.record.owner is not None or (inbox is not None and inbox.readers):
            self._offer(session, entry, key, offset)

    def _offer(self, session: Session, entry: bytes, key: PartitionKey, offset: int) -> None:
        """Add the entry of a record to a session's inbox, if it is its turn and there is room."""
        inbox, limits = session.inbox or self._sessions.inbox_of(session), self._sessions.limits
        if (
            session.backlog is not None
            or inbox.size_bytes >= limits.queued_bytes_max
            or inbox.tail - inbox.next + len(inbox.unfinished) - inbox.purged_count >= limits.queued_messages_max
        ) and self._leave_out(session, inbox, entry, key, offset):
            return
        if inbox not in self._touched:
            self._touch(inbox)
        self._cost += max(len(entry), MATCH_BYTES)
        inbox.add(entry)

    def _leave_out(self, session: Session, inbox: Inbox, entry: bytes, key: PartitionKey, offset: int) -> bool:
        """Leave a message in the log, or drop one with QoS 0. Return False if the inbox must take it all the same."""
        backlogs, limits = self._sessions.backlogs, self._sessions.limits
        is_by_size = inbox.size_bytes / limits.queued_bytes_max >= inbox.count / limits.queued_messages_max
        limit = "mqtt.queued_bytes_max" if is_by_size else "mqtt.queued_messages_max"
        self._cost += MATCH_BYTES
        if not entry_qos(entry):
            if session.backlog is None and inbox.may_exceed_limits():
                return False
            inbox.note_dropped(limit)
        elif backlogs.may_store():
            if session.backlog is None:
                self._budgets.report(limit, inbox.user)
            if backlogs.note_missed(session, key, offset):
                self._has_backlog_changed = True
                self._cost += MATCH_BYTES * len(backlogs.sessions[session].offsets)
        elif self._budgets.queued.fits(inbox.user, len(entry)):  # until the upgrade is complete
            return False
        else:
            inbox.note_dropped(limit)
        return True

    def refill(self, session: Session, block: Block, wall_ms: int) -> bool:
        """Copy from a block of a session's backlog, and return False if only a full step has stopped that.

        The caller must call `end_step` before anything else uses the sessions.
        """
        backlog, key, cursors = session.backlog, block.key, self._cursors
        if backlog is None or key not in backlog.offsets or key not in cursors.offsets or key in cursors.served_through:
            return True
        # The records from the shard's cursor on are left to `dispatch`.
        offset, end, has_room = backlog.offsets.pop(key), min(block.end, cursors.offsets[key]), True
        backlog.offsets[key] = offset  # the other partitions come first next time
        for position in range(block.index_of(offset), block.index_of(end)):
            record = block.records[position]
            entry = self._owed_entry(session, block, position, wall_ms)
            if entry is not None:
                has_room = self._sessions.fill(session) < 1
            if not has_room or (self.is_step_full and record.offset > offset):
                end = record.offset
                break
            if entry is not None:
                self.enqueue(session, entry)
        is_stopped = has_room and end < min(block.end, cursors.offsets[key])
        backlog.offsets[key] = max(offset, end)
        if backlog.offsets[key] >= cursors.offsets[key] or block.end < block.start:
            del backlog.offsets[key]
        self._sessions.backlogs.save(session)
        self._has_backlog_changed = True
        return not is_stopped

    def _owed_entry(self, session: Session, block: Block, position: int, wall_ms: int) -> bytes | None:
        record, index = block.records[position], self._sessions.index
        self._cost += LOOKUP_BYTES
        name = record.key or b""
        if not 0 < len(name) <= TOPIC_BYTES_MAX or not index.has_match(session, name):
            return None
        self._cost += RECORD_BYTES * len(session.subscriptions)
        target = owed_target(session, name, block.key, record.offset)
        if target is None or (message := block.message(position, MESSAGE_BYTES_MAX)) is None:
            return None
        if target.for_own_messages is not None and message.client_id == session.record.client_id.encode():
            if not target.for_own_messages:
                return None
            target = merge(session, target.for_own_messages)
        retain = target.keeps_retain and message.retain
        if not (qos := min(target.qos, message.qos) or _least_qos(target, retain=retain)):
            return None
        entry = make_entry(message.body, qos, retain=retain, subscription_ids=target.identifiers)
        if is_expired(entry, wall_ms, self._sessions.host.gap):
            self._sessions.host.dropped["expired"] += 1
            return None
        return entry

    def enqueue(self, session: Session, entry: bytes) -> None:
        """Add an entry to a session's inbox, whether or not that is full."""
        inbox = self._sessions.inbox_of(session)
        if inbox not in self._touched:
            self._touch(inbox)
        self._cost += max(len(entry), MATCH_BYTES)
        inbox.add(entry)

    def _touch(self, inbox: Inbox) -> None:
        self._touched[inbox] = None
        self._cost += INBOX_BYTES + UNFINISHED_BYTES * len(inbox.unfinished)

    def fill_step(self) -> None:
        """Make `is_step_full` true until `end_step`."""
        self._cost = STEP_BYTES

    def end_step(self) -> None:
        self.save_step()
        self._journal.end()

    def save_step(self) -> None:
        """Record what was dispatched. Direct messages wait for the cursors too, so that none is sent twice."""
        touched, self._touched = self._touched, {}
        direct, self._direct = self._direct, {}
        self._cost = 0
        if touched or direct or self._has_backlog_changed:
            self._has_backlog_changed = False
            # ablation mqtt-cursor-with-inbox: skip
            self._cursors.save()
            if direct:
                self._journal.after(partial(_send, direct))
            payloads = self._payloads if self._payloads.entries else None
            for inbox in touched:
                inbox.save(payloads)
            if payloads is not None:
                payloads.save()


def _least_qos(target: Target, *, retain: bool) -> int:
    """See `SEND_TO_BRIDGE`."""
    return int(retain and target.for_own_messages is not None and target.session.is_bridge)


def _send(direct: dict[Reader, list[Delivery]]) -> None:
    for reader, deliveries in direct.items():
        reader.channel.deliver(reader.handle, deliveries)
