"""What an operator sees of sessions and retained messages."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final, Literal, TypeAlias

from logcluster.core.message.properties import MessageProperties

SessionState: TypeAlias = Literal["connected", "disconnected", "shared"]
PAGE_ENTRIES_MAX: Final = 1_000


@dataclass(frozen=True, slots=True, kw_only=True)
class MqttSubscription:
    """A subscription of an MQTT session."""

    topic_filter: str
    """The filter, with its `$share/NAME/` prefix if it has one."""
    qos: int
    """The granted QoS."""
    no_local: bool = False
    """Whether the client's own messages are left out."""
    retain_as_published: bool = False
    """Whether messages keep their retain flag."""
    identifier: int = 0
    """The subscription identifier, or 0."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MqttSession:
    """The session of an MQTT client, or the queue of a shared subscription."""

    name: str
    """The client ID, or `$share/NAME/FILTER`."""
    state: SessionState
    """`connected` or `disconnected` for a client's session, and otherwise `shared`."""
    principal: str = ""
    """The user that created the session."""
    broker_id: int | None = None
    """The broker that the client is connected to."""
    disconnected_ms: int | None = None
    """When the client disconnected, in milliseconds since 1970."""
    expiry_s: int | None = None
    """For how long the session is kept without a connection. `None` if it never expires."""
    will_topic: str | None = None
    """The topic of a will that has not been published."""
    subscription_count: int = 0
    """The number of subscriptions."""
    queued_count: int = 0
    """The messages that wait for the client, including the unacknowledged ones. More can wait in their topic."""
    queued_bytes: int = 0
    """The size of the queued messages."""
    unacknowledged_count: int = 0
    """The queued messages that have been sent."""
    dropped_count: int = 0
    """The messages with QoS 0 that did not fit into the queue."""
    subscriptions: tuple[MqttSubscription, ...] = ()
    """The subscriptions, up to 1 MiB of them. Empty in a list of sessions."""

    @property
    def expires_ms(self) -> int | None:
        """When the session is deleted unless its client returns, in milliseconds since 1970."""
        if self.disconnected_ms is None or self.expiry_s is None:
            return None
        return self.disconnected_ms + self.expiry_s * 1000


@dataclass(frozen=True, slots=True, kw_only=True)
class RetainedMessage:
    """The retained message of an MQTT topic."""

    topic: str
    """The MQTT topic."""
    qos: int
    """The QoS that it was published with."""
    payload: bytes
    """The beginning of the payload. It is complete if it has `size_bytes` bytes."""
    size_bytes: int
    """The size of the whole payload."""
    expires_ms: int | None = None
    """When the message expires, in milliseconds since 1970."""
    headers: tuple[tuple[str, bytes | None], ...] = ()
    """Its MQTT 5 properties, as the headers of a record store them. `properties` decodes them."""

    @property
    def properties(self) -> MessageProperties:
        """Its properties as typed values, without the publisher's client ID and the expiry interval."""
        from logcluster.core.message.reading import mqtt_properties  # most programs never need the protocols' codecs

        return replace(mqtt_properties(self.topic.encode(), self.headers), qos=self.qos, retain=True)
