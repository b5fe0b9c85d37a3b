"""The interface between the MQTT listener, which speaks the protocol, and a client's session in the cluster.

A session survives the failover of its shard and of the log's leaders without the listener noticing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Protocol, TypeAlias

from logcluster.core.mqtt.messages import Publication
from logcluster.core.mqtt.reasons import MqttError
from logcluster.core.mqtt.requests import SessionRequest, Subscription
from logcluster.model.caller import Caller
from logcluster.model.errors import LogClusterError
from logcluster.protocols.mqtt.core.outgoing import Window

Outcome: TypeAlias = "asyncio.Future[LogClusterError | MqttError | None]"
"""Its result is None on success; see `mqtt_error`. Many messages of many clients share one. Never cancel it."""

Outgoing: TypeAlias = tuple[int, bool, bytes | None]
"""A packet ID (0 for QoS 0), the DUP flag, and the entry of a PUBLISH. Without an entry, the packet is PUBREL."""


class Receiver(Protocol):
    """A connection, as its session sees it. The methods must not raise."""

    def on_outgoing(self) -> None:
        """`ClientSession.take` may have something."""

    def on_ended(self, error: MqttError) -> None:
        """The session was taken over, deleted or is out of reach. Close the connection, and call `close`."""


class ClientSession(Protocol):
    """The session of one connection. It applies ACLs and quotas. `close` must be called exactly once.

    To keep a client's operations in order, the listener waits for all earlier outcomes before it calls `subscribe`,
    `unsubscribe` or `close`, and before a topic changes between QoS 2 and a lower QoS. It publishes nothing until
    `subscribe` or `unsubscribe` has returned.

    Attributes:
        is_present: the Session Present flag.
        expiry_s: the session expiry interval, which `mqtt.session_expiry_s_max` may have lowered.
        is_cut_off: messages were dropped as the connection ended. Nothing more may be acknowledged, because an outcome
            that is shared with other connections does not say so.
    """

    is_present: bool
    expiry_s: int

    @property
    def is_cut_off(self) -> bool: ...

    @property
    def delivers_early(self) -> bool:
        """Whether messages must be sent before SUBACK, because the retained ones do not fit into the session."""

    def report_limit(self, limit: str) -> None:
        """Log and count that the client has exceeded a limit."""

    def add_alias_bytes(self, size_bytes: int) -> None:
        """Charge for topic aliases until `close`, or raise `MqttError`. A negative size releases."""

    def publish(self, publication: Publication, packet_id: int) -> Outcome:
        """Store a message in the log. With QoS 2, a packet ID that was not released stores nothing again.

        Outcomes for different topics may complete out of order.

        Raises:
            MqttError: the topic is not valid, or the client may not publish to it.
        """

    def publish_delay_ms(self, *, is_exactly_once: bool = False) -> int:
        """Return for how long the listener must not publish, because of a quota or a backlog. Usually 0."""

    def release(self, packet_id: int) -> Outcome:
        """Handle PUBREL. The outcome is `PACKET_IDENTIFIER_NOT_FOUND` for an unknown ID."""

    async def subscribe(self, subscriptions: Sequence[Subscription]) -> list[int | MqttError]:
        """Return the granted QoS or the refusal of each subscription.

        Raises:
            MqttError: the connection must be closed.
        """

    async def unsubscribe(self, topic_filters: Sequence[bytes]) -> list[int]:
        """Return the reason code for each filter. Raises as `subscribe`."""

    @property
    def window(self) -> Window:
        """The messages that wait for `take`, so that they can be parked."""

    def set_paused(self, is_paused: bool) -> None:
        """Keep further messages in their inboxes, or send them again. Those on their way still arrive."""

    def next_size_bytes(self) -> int:
        """Return the size of the next message for `take`, or 0."""

    def take(self, size_bytes_max: int) -> list[Outgoing]:
        """Return the next packets to send, within the client's receive maximum. Only the first may exceed the size.

        Call it after `on_outgoing`, and until it returns nothing, whenever the socket has room.
        """

    def acknowledge(self, packet_id: int) -> None:
        """Handle PUBACK. This and the next two methods ignore a packet ID that does not expect the packet."""

    def receive(self, packet_id: int) -> bool:
        """Handle PUBREC. `take` returns the PUBREL. Return False if the packet ID cannot be in use."""

    def complete(self, packet_id: int) -> None:
        """Handle PUBCOMP."""

    def discard(self, packet_id: int) -> None:
        """Finish a message that is too large for the client, or that it has refused with PUBREC."""

    def close(
        self, *, publishes_will: bool, expiry_s: int | None = None, is_settled: bool = True, is_outage: bool = False
    ) -> None:
        """End the connection. `expiry_s` is that of a DISCONNECT packet. `is_settled`: all outcomes are known.

        With `is_outage`, the broker cannot serve the client, so a persistent session gets a grace period.
        """


class Sessions(Protocol):
    """Opens the sessions of a listener."""

    async def connect(self, caller: Caller, request: SessionRequest, receiver: Receiver) -> ClientSession:
        """Start or resume the session of `caller.client_id`, and take it over from any other connection.

        The client ID has 1 to `CLIENT_ID_BYTES_MAX` bytes, and the will fits into a CONNECT packet.
        The receiver is not called before this returns. The listener then sends CONNACK, and calls `take`.

        Raises:
            MqttError: the connection is refused.
        Cancellation: as if the connection had been lost.
        """
