"""What CONNECT and CONNACK agree on, and how errors are told within those terms."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from logcluster.config.sections import MqttSection
from logcluster.core.mqtt.codec import packets as p
from logcluster.core.mqtt.codec.fields import PACKET_BYTES_MAX
from logcluster.core.mqtt.codec.packets import V3, V5, V31
from logcluster.core.mqtt.codec.properties import Property
from logcluster.core.mqtt.messages import DISALLOWED
from logcluster.core.mqtt.reasons import MqttError, Reason
from logcluster.core.mqtt.requests import CLIENT_ID_BYTES_MAX, NEVER_EXPIRES, SessionRequest, Subscription, Will
from logcluster.core.mqtt.topics import SHARE_PREFIX, is_bridge_state
from logcluster.model.limits import KIB
from logcluster.protocols.mqtt.core.decoding import publication_of
from logcluster.protocols.mqtt.core.encoding import encode

CONNECT_BYTES_MAX: Final = 32 * KIB
TOPIC_ALIASES_MAX: Final = 64
REASON_CHARACTERS_MAX: Final = 512
BRIDGE_RECEIVE_MAX: Final = 20
"""mosquitto's default, which it cannot state before MQTT 5. It may acknowledge and drop QoS 2 messages beyond it."""

_SUBSTITUTES: Final = {
    Reason.SERVER_UNAVAILABLE: Reason.SERVER_BUSY,
    Reason.SERVER_SHUTTING_DOWN: Reason.SERVER_UNAVAILABLE,
    Reason.BAD_USER_NAME_OR_PASSWORD: Reason.NOT_AUTHORIZED,
}
"""For packets that must not carry the reason itself."""
_V3_REFUSALS: Final = {
    Reason.UNSUPPORTED_PROTOCOL_VERSION: 1,
    Reason.CLIENT_IDENTIFIER_NOT_VALID: 2,
    Reason.BAD_USER_NAME_OR_PASSWORD: 4,
    Reason.NOT_AUTHORIZED: 5,
}
_V3_UNAVAILABLE: Final = 3
_V3_UNANSWERED: Final = (
    Reason.MALFORMED_PACKET,
    Reason.PROTOCOL_ERROR,
    Reason.TOPIC_NAME_INVALID,
    Reason.PACKET_TOO_LARGE,
)


class Terms(NamedTuple):
    """The terms of one connection.

    Attributes:
        send_bytes_max: the client's maximum packet size.
        takes_reasons: whether acknowledgements may have a reason string.
        expiry_s: the session expiry interval that the client asked for.
    """

    version: int
    packet_bytes_max: int = CONNECT_BYTES_MAX
    receive_max: int = 1
    send_bytes_max: int = PACKET_BYTES_MAX
    takes_reasons: bool = True
    expiry_s: int = 0
    has_bridge_flag: bool = False

    def subscriptions(self, packet: p.Subscribe) -> Sequence[Subscription]:
        """Before MQTT 5, the bridge flag stands for the options No Local and Retain As Published."""
        if not self.has_bridge_flag or self.version == V5:
            return packet.subscriptions
        return [
            one._replace(no_local=not one.topic_filter.startswith(SHARE_PREFIX), retain_as_published=True)
            for one in packet.subscriptions
        ]

    def acceptance(self, assigned_id: str | None, *, is_present: bool, expiry_s: int | None) -> bytes:
        """Return CONNACK. An `expiry_s` of None takes as much space as any other interval may."""
        properties: dict[int, object] = {
            Property.RECEIVE_MAXIMUM: self.receive_max,
            Property.MAXIMUM_PACKET_SIZE: self.packet_bytes_max,
            Property.TOPIC_ALIAS_MAXIMUM: TOPIC_ALIASES_MAX,
        }
        if expiry_s != self.expiry_s:
            properties[Property.SESSION_EXPIRY] = expiry_s or 0
        if assigned_id is not None:
            properties[Property.ASSIGNED_CLIENT_IDENTIFIER] = assigned_id
        return encode(p.ConnAck(is_present and self.version != V31, 0, properties), self.version)

    def refusal(self, error: MqttError) -> bytes:
        """Return the CONNACK that refuses a connection, or nothing if there is none for this error."""
        if self.version == V5:
            return self._explained(p.ConnAck(False, _allowed(p.CONNACK, error.reason)), error.message)
        if error.reason in _V3_UNANSWERED:
            return b""
        return encode(p.ConnAck(False, _V3_REFUSALS.get(error.reason, _V3_UNAVAILABLE)), V3)

    def farewell(self, error: MqttError) -> bytes:
        """Return DISCONNECT, or nothing for MQTT 3.1.1."""
        if self.version != V5:
            return b""
        return self._explained(p.Notice(p.DISCONNECT, _allowed(p.DISCONNECT, error.reason)), error.message)

    def negative_ack(self, kind: int, packet_id: int, error: MqttError) -> bytes:
        """Return an acknowledgement with a reason that its type allows. MQTT 3.1.1 gets a plain one."""
        return self._explained(p.Ack(kind, packet_id, error.reason), error.message if self.takes_reasons else "")

    def filter_ack(self, kind: int, packet_id: int, results: Sequence[int | MqttError]) -> bytes:
        """Return SUBACK or UNSUBACK.

        Raises:
            MqttError: the client does not accept a packet of this size.
        """
        codes = [_allowed(kind, one.reason if isinstance(one, MqttError) else one) for one in results]
        if self.version != V5:
            codes = [min(code, p.FAILURE) for code in codes]
        message = next((one.message for one in results if isinstance(one, MqttError) and self.takes_reasons), "")
        if packet := self._explained(p.FilterAck(kind, packet_id, tuple(codes)), message):
            return packet
        raise MqttError(Reason.PACKET_TOO_LARGE, "the response exceeds the client's maximum packet size")

    def _explained(self, packet: p.ConnAck | p.Ack | p.FilterAck | p.Notice, message: str) -> bytes:
        """Encode a packet with a reason string if that fits. Return nothing if it does not even fit without."""
        if message and self.version == V5:
            text = DISALLOWED.sub("?", message[:REASON_CHARACTERS_MAX])
            encoded = encode(packet._replace(properties={Property.REASON_STRING: text}), V5)
            if len(encoded) <= self.send_bytes_max:
                return encoded
        encoded = encode(packet, self.version)
        return encoded if len(encoded) <= self.send_bytes_max else b""


def _allowed(kind: int, reason: int) -> int:
    if reason in p.REASONS[kind]:
        return reason
    substitute = _SUBSTITUTES.get(Reason(reason))
    return substitute if substitute in p.REASONS[kind] and substitute is not None else Reason.UNSPECIFIED_ERROR


def terms_of(connect: p.Connect, version: int, settings: MqttSection) -> Terms:
    properties = connect.properties
    is_kept = version != V5 and not connect.clean_start
    return Terms(
        version,
        packet_bytes_max=settings.packet_bytes_max,
        receive_max=settings.receive_max,
        send_bytes_max=properties.get(Property.MAXIMUM_PACKET_SIZE, PACKET_BYTES_MAX),
        takes_reasons=bool(properties.get(Property.REQUEST_PROBLEM_INFORMATION, 1)),
        expiry_s=NEVER_EXPIRES if is_kept else properties.get(Property.SESSION_EXPIRY, 0),
        has_bridge_flag=connect.has_bridge_flag,
    )


def session_request(connect: p.Connect, terms: Terms, assigned_id: str | None) -> SessionRequest:
    """Return what a client asks of its session.

    Raises:
        MqttError: the connection is refused.
    """
    if Property.AUTHENTICATION_METHOD in connect.properties:
        message = "enhanced authentication is not supported; send a password or a token in the password field"
        raise MqttError(Reason.BAD_AUTHENTICATION_METHOD, message)
    if len(connect.client_id.encode()) > CLIENT_ID_BYTES_MAX:
        raise MqttError(Reason.CLIENT_IDENTIFIER_NOT_VALID, f"the client ID is longer than {CLIENT_ID_BYTES_MAX} bytes")
    if terms.version != V5 and not connect.client_id and not connect.clean_start:
        raise MqttError(Reason.CLIENT_IDENTIFIER_NOT_VALID, "a persistent session needs a client ID")
    if terms.send_bytes_max < KIB and terms.send_bytes_max < len(
        terms.acceptance(assigned_id, is_present=False, expiry_s=None)
    ):
        raise MqttError(Reason.IMPLEMENTATION_SPECIFIC_ERROR, "the maximum packet size is too small for CONNACK")
    will = None
    if connect.will is not None:
        will = Will(publication_of(connect.will), connect.will.properties.get(Property.WILL_DELAY, 0))
    # With MQTT 5, mosquitto 2.0 sends neither the bridge flag nor an expiry interval for its persistent session.
    is_bridge = connect.has_bridge_flag or (will is not None and is_bridge_state(will.publication.topic))
    is_kept = is_bridge and not connect.clean_start and Property.SESSION_EXPIRY not in connect.properties
    receive_max = connect.properties.get(Property.RECEIVE_MAXIMUM, BRIDGE_RECEIVE_MAX if is_bridge else 65_535)
    expiry_s = NEVER_EXPIRES if is_kept else terms.expiry_s
    packet_bytes_max = connect.properties.get(Property.MAXIMUM_PACKET_SIZE, 0)
    return SessionRequest(connect.clean_start, expiry_s, receive_max, will, is_bridge, packet_bytes_max)
