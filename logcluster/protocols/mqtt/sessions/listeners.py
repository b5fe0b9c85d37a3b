"""The shard's end of the links from listeners: carries out their operations.

A broker has one link at a time, and a connection acts only while its reader is the session's. That fences both the
operations of a connection that was taken over and those that were delayed on an earlier link. `evictions.py` fences
the messages that do not pass through the shard.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

from logcluster.broker.cluster_clock import stamp_ms
from logcluster.core.metadata.image import MetadataDelta, MetadataImage
from logcluster.core.mqtt.reasons import MqttError, Reason
from logcluster.core.mqtt.records import Owner, SessionRecord
from logcluster.core.mqtt.topics import SHARE_PREFIX
from logcluster.model.errors import Disconnected, LogClusterError, NotCoordinator
from logcluster.model.limits import MIB
from logcluster.model.probes import probe
from logcluster.protocols.mqtt.core.inbox import Inbox
from logcluster.protocols.mqtt.core.readers import Delivery, Reader
from logcluster.protocols.mqtt.core.session import Session
from logcluster.protocols.mqtt.core.sessions import taken_over
from logcluster.protocols.mqtt.core.subscribing import Start
from logcluster.protocols.mqtt.sessions import link_messages as wire
from logcluster.protocols.mqtt.sessions.backlogs import BacklogReader
from logcluster.protocols.mqtt.sessions.bridges import unreceived_changes
from logcluster.protocols.mqtt.sessions.following import LogAccess
from logcluster.protocols.mqtt.sessions.frames import FrameQueue
from logcluster.protocols.mqtt.sessions.shard import SessionShard
from logcluster.protocols.mqtt.sessions.shares import Shares

UNCOMMITTED_BYTES_MAX: Final = 64 * MIB


class ListenerLink:
    """One link. It implements `Channel`.

    Attributes:
        abort: ends the link's stream.
        attached: the connections and members on this link, by handle.
        joining: the members whose shared subscription is being created, and the connections that wait for a takeover.
    """

    def __init__(
        self,
        process: tuple[int, bytes],
        number: int,
        *,
        wake: Callable[[], None],
        abort: Callable[[LogClusterError], None],
    ) -> None:
        self.broker_id, self.incarnation_id = process
        self.number, self.abort = number, abort
        self.frames = FrameQueue(wake)
        self.attached: dict[int, tuple[Session, Reader]] = {}
        self.joining: dict[int, None] = {}
        self.is_open = True

    def owner(self, handle: int) -> Owner:
        return Owner(self.broker_id, self.incarnation_id, handle)

    def send(self, event: wire.Event) -> None:
        if self.is_open:
            self.frames.put(event)

    def deliver(self, handle: int, deliveries: list[Delivery]) -> None:
        self.send(wire.Deliver(handle, deliveries))

    def end(self, handle: int, error: MqttError) -> None:
        self.send(wire.End(handle, int(error.reason), error.message))

    def respond(self, request: wire.SessionRequest, error: MqttError | None, codes: Iterable[int] = ()) -> None:
        if error is None:
            self.send(wire.Response(request.handle, request.number, codes=tuple(map(int, codes))))
        else:
            self.send(wire.Response(request.handle, request.number, int(error.reason), error.message))


class Listeners:
    """The links of one shard."""

    def __init__(self, access: LogAccess, shard: SessionShard) -> None:
        self.shard = shard
        self.shares = Shares(shard)
        self.backlogs = BacklogReader(access, shard.dispatching, shard.sessions, self.shares.end_missed)
        self._sessions, self._journal, self._clock = shard.sessions, shard.journal, shard.environment.clock
        self._links: dict[int, ListenerLink] = {}
        """The newest link of each broker, which may be closed."""

    def add(self, link: ListenerLink) -> None:
        """Replace a broker's link.

        Raises:
            Disconnected: the broker has opened a later one.
        """
        if (old := self._links.get(link.broker_id)) is not None:
            if old.incarnation_id == link.incarnation_id and old.number > link.number:
                raise Disconnected("the listener has opened a later link")
            self.remove(old)
        self._links[link.broker_id] = link

    def remove(self, link: ListenerLink) -> None:
        """Close a link. Its connections stay until they resume on another or time out. Idempotent."""
        if not link.is_open:
            return
        link.is_open = False
        link.abort(Disconnected("the session shard has ended the link"))
        for handle in list(link.attached):
            self._detach(link, handle)

    def _detach(self, link: ListenerLink, handle: int) -> None:
        session, reader = link.attached.pop(handle, (None, None))
        if session is None or reader is None:
            return
        if session.is_shared:
            self.shares.leave(session, reader)
        elif session.reader is reader:
            self._sessions.lose_reader(session)

    def on_metadata(self, image: MetadataImage, delta: MetadataDelta) -> None:
        """End the links of fenced brokers. One that is alive opens another."""
        for broker_id in delta.changed_broker_ids:
            broker = image.brokers.get(broker_id)
            if broker_id in self._links and (broker is None or broker.is_fenced):
                self.remove(self._links[broker_id])

    def stop(self) -> None:
        for link in self._links.values():
            link.is_open = False
            link.abort(NotCoordinator("the session shard has moved to another broker"))
            link.attached.clear()
        self._links.clear()
        self.backlogs.discard()

    def take(self, link: ListenerLink, operations: Iterable[wire.Operation]) -> None:
        """Handle a frame."""
        if not link.is_open:
            return
        for operation in operations:
            match operation:
                case wire.Settle():
                    self._settle(link, operation)
                case wire.Connect():
                    link.joining[operation.handle] = None
                    self._connect(link, operation)
                case wire.UseProducer():
                    self._use_producer(link, operation)
                case wire.Resume():
                    self._resume(link, operation)
                case wire.Disconnect():
                    self._disconnect(link, operation)
                case wire.Join():
                    self._join(link, operation)
                case wire.Leave():
                    link.joining.pop(operation.handle, None)
                    self._detach(link, operation.handle)
                case _:
                    self._request(link, operation)

    def _session_of(self, link: ListenerLink, handle: int) -> Session | None:
        session, reader = link.attached.get(handle, (None, None))
        # ablation mqtt-takeover-fences: session if session is not None and self._sessions.is_live(session) else None
        return session if session is not None and session.reader is reader else None

    def _settle(self, link: ListenerLink, operation: wire.Settle) -> None:
        session, reader = link.attached.get(operation.handle, (None, None))
        if session is not None and reader is not None and session.inbox is not None:
            if operation.direct_bytes:
                reader.note_sent(operation.direct_bytes)
            reader.unsent_bytes -= operation.sent_bytes
            if operation.is_paused != reader.is_paused:
                session.inbox.set_paused(reader, operation.is_paused)
            session.inbox.settle(reader, operation.received, operation.finished)
            if operation.denied_count or reader.denied_count:
                self._note_denied(session, session.inbox, reader, operation.denied_count)
            if session.backlog is not None:
                self.backlogs.wake(session)
            if self._sessions.host.starved:
                self.shard.wake_starved(1)

    def _note_denied(self, session: Session, inbox: Inbox, reader: Reader, count: int) -> None:
        if inbox.note_denied(reader, count, self._clock.monotonic_ms()) > self.shard.environment.failure_grace_ms:
            reason = "the messages of a denied subscription block those of the others"
            self.shard.evictions.delete(session, MqttError(Reason.NOT_AUTHORIZED, reason))

    def _request(
        self,
        link: ListenerLink,
        request: wire.Publish | wire.Release | wire.Subscribe | wire.Unsubscribe | wire.FindChanges,
    ) -> None:
        sessions, respond = self._sessions, partial(link.respond, request)
        if (session := self._session_of(link, request.handle)) is None:
            probe("mqtt.session.fenced")
            link.end(request.handle, taken_over())
        elif isinstance(request, wire.Publish):
            sessions.publish(session, request.packet_id, request.message, stamp_ms(self._clock), respond)
        elif isinstance(request, wire.Release):
            code = (
                Reason.SUCCESS if sessions.release(session, request.packet_id) else Reason.PACKET_IDENTIFIER_NOT_FOUND
            )
            self._journal.after(partial(respond, None, [code]))
        elif isinstance(request, wire.Unsubscribe):
            removed = [sessions.unsubscribe(session, topic_filter) for topic_filter in request.topic_filters]
            codes = [Reason.SUCCESS if is_removed else Reason.NO_SUBSCRIPTION_EXISTED for is_removed in removed]
            self._journal.after(partial(respond, None, codes))
        elif isinstance(request, wire.FindChanges):
            if session.inbox is None or not session.inbox.count:
                respond(None)
                return
            sessions.save(session, session.record)  # the store has the inbox once it has this
            self._journal.when_stored(partial(self.shard.spawn, self._find_changes, link, request, session.inbox))
            self._journal.end()
        elif request.number == session.record.last_request:  # its retained messages must not be sent twice
            codes_before = [
                one.qos if one.topic_filter in session.subscriptions else Reason.QUOTA_EXCEEDED
                for one in request.subscriptions
            ]
            self._journal.after(partial(respond, None, codes_before))
        else:
            find = partial(self._session_of, link, request.handle)
            self.shard.dispatching.add(
                Start(
                    session.record.principal,
                    request.subscriptions,
                    find,
                    partial(self._subscribed, link, request),
                    respond,
                )
            )

    async def _find_changes(self, link: ListenerLink, request: wire.FindChanges, inbox: Inbox) -> None:
        link.respond(request, None, await unreceived_changes(self.shard.writer, inbox))

    def _subscribed(self, link: ListenerLink, request: wire.Subscribe, session: Session, codes: list[int]) -> None:
        self._sessions.save(session, session.record._replace(last_request=request.number))
        self._journal.end()
        self._journal.after(partial(link.respond, request, None, codes))

    def _use_producer(self, link: ListenerLink, request: wire.UseProducer) -> None:
        session = self._session_of(link, request.handle)
        if session is None or session in self.shard.evictions.pending:
            probe("mqtt.session.fenced")
            link.end(request.handle, taken_over())
            return
        self._sessions.set_producer(session, request.producer)
        self._journal.end()
        self._journal.after(partial(link.respond, request, None))

    def _connect(self, link: ListenerLink, request: wire.Connect) -> None:
        if not link.is_open or request.handle not in link.joining:
            return
        wall_ms, owner = self._clock.now_ms(), link.owner(request.handle)
        reader = Reader(link, request.handle, request.window, request.principal)
        wanted = SessionRecord(
            request.client_id,
            request.principal,
            request.expiry_s,
            owner,
            changed_at_ms=wall_ms,
            will=request.will,
            will_delay_s=request.will_delay_s,
        )
        try:
            if self._journal.size_bytes >= UNCOMMITTED_BYTES_MAX:
                self.shard.environment.pools.report("mqtt_uncommitted_changes", request.principal)
                raise MqttError(Reason.SERVER_BUSY, "too many changes of sessions wait to be stored")
            old = self._sessions.check_connect(wanted)
            if old is not None and (old.record.owner not in (None, owner) or old in self.shard.evictions.pending):
                probe("mqtt.session.taken_over")
                self.shard.evictions.evict(old, taken_over()).waiters.append(partial(self._connect, link, request))
                return
            session = self._sessions.connect(wanted, reader, request.will_author, clean_start=request.clean_start)
        except MqttError as error:
            link.respond(request, error)
            return
        del link.joining[request.handle]
        self._sessions.set_producer(session, request.producer)
        self._journal.end()
        self._attach(link, session, reader)
        shared = tuple(one for name, one in session.subscriptions.items() if name.startswith(SHARE_PREFIX))
        others = tuple(name for name in session.subscriptions if not name.startswith(SHARE_PREFIX))
        codes = (int(session.record.was_present),)
        response = wire.Response(request.handle, request.number, codes=codes, shared=shared, topic_filters=others)

        def accept() -> None:
            self._journal.after(partial(link.send, response))
            self._sessions.start_delivery(session, reader)

        # The will and the QoS 2 messages of the last connection must not overwrite what this one publishes.
        self._sessions.forwarding.after_all_of(request.client_id, accept)

    def _attach(self, link: ListenerLink, session: Session, reader: Reader) -> None:
        link.attached[reader.handle] = session, reader
        self.shard.note_attached(session)

    def _owned(self, link: ListenerLink, handle: int, client_id: str) -> Session | None:
        session = self._sessions.by_client_id.get(client_id)
        return session if session is not None and session.record.owner == link.owner(handle) else None

    def _resume(self, link: ListenerLink, operation: wire.Resume) -> None:
        session = self._owned(link, operation.handle, operation.client_id)
        if session is None or session in self.shard.evictions.pending:
            probe("mqtt.session.fenced")
            link.end(operation.handle, MqttError(Reason.SESSION_TAKEN_OVER, "the connection has lost its session"))
            return
        probe("mqtt.session.resumed")
        reader = Reader(link, operation.handle, operation.window, session.record.principal)
        self._sessions.resume(session, reader, received_end=operation.received_end)
        self._attach(link, session, reader)
        self._sessions.start_delivery(session, reader)

    def _disconnect(self, link: ListenerLink, request: wire.Disconnect) -> None:
        link.attached.pop(request.handle, None)
        link.joining.pop(request.handle, None)
        respond = partial(self._journal.after, partial(link.respond, request, None))
        if (session := self._owned(link, request.handle, request.client_id)) is None:
            respond()
        elif request.is_in_doubt:
            self._sessions.lose_reader(session)
            eviction = self.shard.evictions.evict(session)
            eviction.publishes_will, eviction.expiry_s = request.publishes_will, self._expiry_s(session, request)
            eviction.waiters.append(respond)
        else:
            self.shard.evictions.finish(
                session, publishes_will=request.publishes_will, expiry_s=self._expiry_s(session, request)
            )
            respond()

    def _expiry_s(self, session: Session, request: wire.Disconnect) -> int | None:
        """After an outage, a persistent session that can have messages gets the grace period (P11)."""
        if request.is_outage and request.expiry_s is None and session.record.expiry_s and session.subscriptions:
            return max(session.record.expiry_s, self.shard.environment.failure_grace_ms // 1000)
        return request.expiry_s

    def _join(self, link: ListenerLink, request: wire.Join) -> None:
        link.joining[request.handle] = None

        def attach(session: Session) -> Reader | None:
            if not link.is_open or request.handle not in link.joining:
                return None
            del link.joining[request.handle]
            reader = Reader(link, request.handle, request.window, request.principal, request.packet_bytes_max)
            link.attached[request.handle] = session, reader
            return reader

        self.shares.join(request.topic_filter.decode(), request.principal, attach, partial(link.respond, request))
