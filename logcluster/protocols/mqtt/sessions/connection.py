"""One connection's attachments to its session and to its shared subscriptions. It checks no permissions."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final

from logcluster.core.mqtt.reasons import MqttError, Reason
from logcluster.core.mqtt.records import LogMessage
from logcluster.core.mqtt.requests import SessionRequest, Subscription
from logcluster.core.relay.outbox import Identity
from logcluster.core.rights.pools import Pool
from logcluster.protocols.mqtt.core.outgoing import Source, Window
from logcluster.protocols.mqtt.core.readers import Delivery
from logcluster.protocols.mqtt.ports import Outcome, Receiver
from logcluster.protocols.mqtt.sessions import link_messages as wire
from logcluster.protocols.mqtt.sessions.links import Attachment, Links

MEMBER_WINDOW_MAX: Final = 250
"""Limits what a slow member of a shared subscription keeps from the others."""
IDENTIFIER_BYTES_MAX: Final = 7
"""What a subscription identifier can add to a packet, including its two lengths."""


def error_of(response: wire.Response) -> MqttError | None:
    return MqttError(Reason(response.reason), response.message) if response.reason else None


class SessionAttachment(Attachment):
    """A connection, from CONNECT until the shard has stored its end.

    Attributes:
        receiver: None until the listener has the session, and after `close`.
        error: why the connection must end, if it must.
        staged_bytes: of the QoS 2 messages without an outcome.
        producer: the producer epoch that the shard has stored for this connection.
        is_in_doubt: a message has had an unknown outcome, so it may yet be appended.
        is_cut_off, delivers_early: see `ClientSession`.
        topic_filters: of the session's subscriptions, apart from the shared ones.
    """

    __slots__ = (
        "_client_id", "_is_closed", "_is_connected", "_links", "_receive_max", "_was_sent", "delivers_early", "error",
        "is_cut_off", "is_in_doubt", "members", "packet_bytes_max", "principal", "producer", "receiver", "staged_bytes",
        "topic_filters", "window",
    )  # fmt: skip

    def __init__(self, links: Links, client_id: str, principal: str, receive_max: int) -> None:
        super().__init__(*links.place(client_id))
        self.window = Window(Source(self.report_request()), receive_max)
        self.members: dict[bytes, Member] = {}
        self.receiver: Receiver | None = None
        self.error: MqttError | None = None
        self.topic_filters: tuple[bytes, ...] = ()
        self.staged_bytes = self.packet_bytes_max = 0
        self.producer: Identity | None = None
        self.is_in_doubt = self.is_cut_off = self.delivers_early = False
        self.principal = principal
        self._links, self._client_id, self._receive_max = links, client_id, receive_max
        self._is_connected = self._is_closed = False
        self._was_sent = self.link.is_open

    @property
    def has_ended(self) -> bool:
        return self.error is not None or self._is_closed

    def on_open(self) -> None:
        if self._was_sent and any(isinstance(one, wire.Connect) and one.will for one, _ in self.pending.values()):
            # If it took effect and another connection has taken over, repeating it would publish its will twice.
            self.on_end(MqttError(Reason.SERVER_UNAVAILABLE, "the outcome of CONNECT is unknown"))
        self._was_sent = True
        self.window.reattach(Source(self.report_request()))
        if self._is_connected and not self._is_closed:
            self.link.send(wire.Resume(self.handle, self._client_id, self._receive_max, self.window.received_end))
        super().on_open()

    def on_deliveries(self, deliveries: list[Delivery]) -> None:
        if not deliveries:
            self.delivers_early = True
        self.add(self.window.source, deliveries)

    def add(self, source: Source, deliveries: list[Delivery]) -> None:
        if not self._is_closed:
            self.window.add(source, deliveries)
            self.notify()

    def set_paused(self, is_paused: bool) -> None:
        self.window.is_paused = is_paused
        for attachment in (self, *self.members.values()):
            attachment.link.want_report(attachment.handle)

    def notify(self) -> None:
        """Tell the receiver if there is something to send."""
        if self.receiver is not None and self.window.has_outgoing:
            self.receiver.on_outgoing()

    def on_end(self, error: MqttError) -> None:
        if self.has_ended:
            return
        self.error = error
        if self.receiver is not None:
            self.receiver.on_ended(error)
        if not self._is_closed:
            for attachment in (self, *self.members.values()):
                attachment.fail_pending(_unknown_outcome(error) if self.receiver else error)

    def report(self) -> None:
        _report(self, self.window, self.window.source)

    def _start(self, request: wire.SessionRequest, on_response: Callable[[wire.Response], None]) -> None:
        self.request(request, on_response)
        if self.error is not None:
            self.fail_pending(_unknown_outcome(self.error))

    async def call(self, request: wire.SessionRequest) -> wire.Response:
        """Send a request and return its response.

        Raises:
            MqttError: it failed, or the connection has ended.
        """
        future: asyncio.Future[wire.Response] = asyncio.get_running_loop().create_future()
        self._start(request, partial(self._on_response, request, future))
        response = await future
        if (error := error_of(response)) is not None:
            raise error
        return response

    def _on_response(
        self, request: wire.SessionRequest, future: asyncio.Future[wire.Response], response: wire.Response
    ) -> None:
        if isinstance(request, wire.Connect):
            self._is_connected = not response.reason
        if not future.done():
            future.set_result(response)

    async def connect(self, request: SessionRequest, will: LogMessage | None, author: str, producer: Identity) -> bool:
        """Open the session, and return whether it was present. Raises as `call`."""
        delay_s = 0 if request.will is None else request.will.delay_s
        wanted = self._client_id, self.principal, request.clean_start, request.expiry_s, self._receive_max
        response = await self.call(
            wire.Connect(self.handle, self.next_number(), *wanted, will, delay_s, producer, author)
        )
        self.producer, self.packet_bytes_max = producer, request.packet_bytes_max
        self.topic_filters = response.topic_filters
        for subscription in response.shared:
            self.join(subscription)
        return bool(response.codes[0])

    async def use_producer(self, producer: Identity) -> None:
        """Wait until the shard has stored a later producer epoch. Raises as `call`."""
        # ablation mqtt-epoch-granted: False
        if self.has_ended:
            raise MqttError(Reason.SERVER_UNAVAILABLE, "the connection has ended")
        # ablation mqtt-epoch-granted: skip
        await self.call(wire.UseProducer(self.handle, self.next_number(), producer))
        self.producer = producer

    def publish(self, packet_id: int, message: LogMessage, size_bytes: int, pool: Pool) -> Outcome:
        outcome: Outcome = asyncio.get_running_loop().create_future()

        def finish(response: wire.Response) -> None:
            self.staged_bytes -= size_bytes
            pool.add(self.principal, -size_bytes)
            outcome.set_result(error_of(response))

        self.staged_bytes += size_bytes
        pool.add(self.principal, size_bytes)
        self._start(wire.Publish(self.handle, self.next_number(), packet_id, message), finish)
        return outcome

    def release(self, packet_id: int) -> Outcome:
        outcome: Outcome = asyncio.get_running_loop().create_future()

        def finish(response: wire.Response) -> None:
            error = error_of(response)
            if error is None and response.codes[0]:
                error = MqttError(Reason.PACKET_IDENTIFIER_NOT_FOUND, "no message has this packet identifier")
            outcome.set_result(error)

        self._start(wire.Release(self.handle, self.next_number(), packet_id), finish)
        return outcome

    def join(self, subscription: Subscription) -> Member:
        """Read from a shared subscription, or change the options of a membership."""
        member = self.members.get(subscription.topic_filter)
        if member is not None and member.packet_bytes_max != self.member_bytes_max(subscription):
            self.leave(subscription.topic_filter)
            member = None
        if member is None:
            window = min(self._receive_max, MEMBER_WINDOW_MAX)
            member = self.members[subscription.topic_filter] = Member(self._links, self, subscription, window)
        member.source.subscription = subscription
        return member

    def member_bytes_max(self, subscription: Subscription) -> int:
        """Return the largest packet of a shared subscription, before this member's options are applied, or 0."""
        added_bytes = IDENTIFIER_BYTES_MAX if subscription.identifier else 0
        return max(self.packet_bytes_max - added_bytes, 1) if self.packet_bytes_max else 0

    def leave(self, topic_filter: bytes) -> None:
        if (member := self.members.pop(topic_filter, None)) is not None:
            member.leave()

    def close(self, *, publishes_will: bool, expiry_s: int | None, is_outage: bool = False) -> None:
        """End the connection. The attachment stays until the shard has stored that."""
        self._is_closed, self.receiver = True, None
        self.fail_pending(MqttError(Reason.SERVER_UNAVAILABLE, "the connection is closed"))
        for member in self.members.values():
            member.report()
        if not self._was_sent:
            self._forget()
            return
        self.report()
        is_outage = is_outage or not self.link.is_open
        request = wire.Disconnect(
            self.handle, self.next_number(), self._client_id, publishes_will, expiry_s, self.is_in_doubt, is_outage
        )
        self.request(request, lambda _: self._forget())
        if not self.link.is_open:
            self.on_lost()

    def on_lost(self) -> None:
        if self._is_closed:
            self._leave_all()

    def _forget(self) -> None:
        # The members leave only now, so that a shared subscription that has lost its last member is deleted at once.
        self._leave_all()
        del self.link.attachments[self.handle]

    def _leave_all(self) -> None:
        for topic_filter in list(self.members):
            self.leave(topic_filter)


class Member(Attachment):
    """A connection's membership of a shared subscription.

    Attributes:
        joined: completes when the shared subscription first exists, or is refused.
    """

    __slots__ = ("_session", "_topic_filter", "_window", "joined", "packet_bytes_max", "source")

    def __init__(self, links: Links, session: SessionAttachment, subscription: Subscription, window: int) -> None:
        super().__init__(*links.place(subscription.topic_filter.decode()))
        self.source = Source(self.report_request(), subscription)
        self.joined: asyncio.Future[MqttError | None] = asyncio.get_running_loop().create_future()
        self._session, self._topic_filter, self._window = session, subscription.topic_filter, window
        self.packet_bytes_max = session.member_bytes_max(subscription)
        self._join()

    def _join(self) -> None:
        terms = self._window, self._session.principal, self.packet_bytes_max
        request = wire.Join(self.handle, self.next_number(), self._topic_filter, *terms)
        self.request(request, self._on_joined)

    def _on_joined(self, response: wire.Response) -> None:
        error = error_of(response)
        if not self.joined.done():
            self.joined.set_result(error)
        if error is not None and error.reason is not Reason.QUOTA_EXCEEDED and self.handle in self.link.attachments:
            self._session.on_end(error)

    def on_open(self) -> None:
        self.pending.clear()
        self._join()

    def on_lost(self) -> None:
        self._session.window.withdraw(self.source)
        self.source = Source(self.report_request(), self.source.subscription)

    def on_deliveries(self, deliveries: list[Delivery]) -> None:
        self._session.add(self.source, deliveries)

    def on_end(self, error: MqttError) -> None:
        self._session.on_end(error)

    def report(self) -> None:
        _report(self, self._session.window, self.source)

    def leave(self) -> None:
        """Stop reading. The other members get the messages that are not acknowledged."""
        self.report()
        self.link.send(wire.Leave(self.handle))
        self._session.window.withdraw(self.source)
        del self.link.attachments[self.handle]
        self.fail_pending(MqttError(Reason.SERVER_UNAVAILABLE, "the connection is closed"))


def _report(attachment: Attachment, window: Window, source: Source) -> None:
    was_paused, report = source.is_paused, window.report(source)
    if any(report) or was_paused:
        attachment.link.send(wire.Settle(attachment.handle, *report))


def _unknown_outcome(error: MqttError) -> MqttError:
    """A request that the end of its connection interrupts may have taken effect, so it must not be refused."""
    return MqttError(Reason.SERVER_UNAVAILABLE, error.message)
