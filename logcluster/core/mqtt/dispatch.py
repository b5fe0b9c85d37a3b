"""Copies the log's records to the inboxes of the sessions that subscribe to them.

The new entries and the cursors are one atomic operation, so a new leader neither skips nor repeats a record. A record
with too many subscribers for one operation is continued from the last session that was served.
"""

from __future__ import annotations

from bisect import bisect_right
from functools import partial
from typing import Final

from logcluster.core.mqtt.cursors import Block, Cursors
from logcluster.core.mqtt.inbox import DIRECT, Inbox
from logcluster.core.mqtt.messages import Message, entry_qos, make_entry, open_entry
from logcluster.core.mqtt.payloads import Payloads
from logcluster.core.mqtt.readers import REPORT_BYTES, WINDOW_BYTES, Delivery, Reader, may_read_ahead
from logcluster.core.mqtt.session import Session, Target, merge
from logcluster.core.mqtt.sessions import Sessions
from logcluster.core.mqtt.topics import TOPIC_BYTES_MAX
from logcluster.model.limits import KIB, MIB
from logcluster.model.probes import probe

MESSAGE_BYTES_MAX: Final = 4 * MIB + 64 * KIB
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
            if message is not None and (last_id := self._copy(message, targets)):
                probe("mqtt.dispatch.record_split")
                # ablation mqtt-split-record-resumes: first last_id = 2**62
                cursors.offsets[key], cursors.served_through[key], cursors.is_unsaved = record.offset, last_id, True
                return False
        cursors.pass_block(block)
        return True

    def _copy(self, message: Message, targets: tuple[Target, ...]) -> int:
        """Return the ID of the last session that was served if the step is full before the end, or else 0."""
        is_large = len(targets) >= SHARED_TARGETS_MIN and len(message.body) >= SHARED_BYTES_MIN
        if is_large and message.qos:
            return self._share(message, targets)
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
                self.enqueue(session, entry)
            else:
                self._send_once(session, entry)
        return 0

    def _share(self, message: Message, targets: tuple[Target, ...]) -> int:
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
            if not self._add_shared(session, entry, len(payload)) or id(entry) in self._payloads.entries:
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

    def _add_shared(self, session: Session, entry: bytes, payload_bytes: int) -> bool:
        """Return whether the entry was added to the inbox."""
        tail = 0 if session.inbox is None else session.inbox.tail
        (self.enqueue if entry_qos(entry) else self._send_once)(session, entry)
        if (inbox := session.inbox) is None or inbox.tail == tail:
            return False
        # Connected clients that lag count in full, so that sharing does not make their inboxes overflow sooner.
        if not inbox.readers or self._sessions.limits.fill(inbox.count, inbox.size_bytes) < LAGGING_FILL:
            self._cost += MATCH_BYTES - payload_bytes
        return True

    def _send_once(self, session: Session, entry: bytes) -> None:
        """QoS 0 is only for connected clients, and is stored only to wait behind other messages."""
        self._cost += MATCH_BYTES
        inbox, reader = session.inbox, session.reader
        if inbox is not None and reader in inbox.readers and not inbox.has_backlog:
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
            self.enqueue(session, entry)

    def enqueue(self, session: Session, entry: bytes) -> None:
        """Add an entry to a session's inbox, or drop it if that is full."""
        inbox, limits = session.inbox or self._sessions.inbox_of(session), self._sessions.limits
        if (
            inbox.size_bytes >= limits.queued_bytes_max
            or inbox.count - inbox.purged_count >= limits.queued_messages_max
        ) and not inbox.may_exceed_limits():
            self._cost += MATCH_BYTES
            is_by_size = inbox.size_bytes >= limits.queued_bytes_max
            inbox.note_dropped("mqtt.queued_bytes_max" if is_by_size else "mqtt.queued_messages_max")
            return
        if inbox not in self._touched:
            self._touched[inbox] = None
            self._cost += INBOX_BYTES + UNFINISHED_BYTES * len(inbox.unfinished)
        self._cost += max(len(entry), MATCH_BYTES)
        inbox.add(entry)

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
        if touched or direct:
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
