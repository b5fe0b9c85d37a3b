"""Converts the sessions and retained messages that `MqttService` returns."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import fields
from typing import Any, Final

from google.protobuf.message import Message

from logcluster.core.mqtt.descriptions import MqttSession, MqttSubscription, RetainedMessage, SessionState
from logcluster.wire.gen.logcluster.v1 import mqtt_pb2 as pb, record_pb2

STATE_NUMBERS: Final[Mapping[SessionState, pb.MqttSessionState.ValueType]] = {
    "connected": pb.MQTT_SESSION_STATE_CONNECTED,
    "disconnected": pb.MQTT_SESSION_STATE_DISCONNECTED,
    "shared": pb.MQTT_SESSION_STATE_SHARED,
}
STATE_NAMES: Final[Mapping[int, SessionState]] = {number: name for name, number in STATE_NUMBERS.items()}
_FIELDS: Final[Mapping[type, tuple[str, ...]]] = {
    kind: tuple(field.name for field in fields(kind)) for kind in (MqttSession, MqttSubscription, RetainedMessage)
}
_OPTIONAL: Final = frozenset(("broker_id", "disconnected_ms", "expiry_s", "will_topic", "expires_ms"))


def session_to_proto(session: MqttSession) -> pb.MqttSessionDescription:
    values = _values_of(session)
    values["state"] = STATE_NUMBERS[session.state]
    values["subscriptions"] = [pb.MqttSessionSubscription(**_values_of(one)) for one in session.subscriptions]
    return pb.MqttSessionDescription(**values)


def session_from_proto(message: pb.MqttSessionDescription) -> MqttSession:
    values = _values_in(message, MqttSession)
    values["state"] = STATE_NAMES.get(message.state, "disconnected")
    values["subscriptions"] = tuple(
        MqttSubscription(**_values_in(one, MqttSubscription)) for one in message.subscriptions
    )
    return MqttSession(**values)


def retained_to_proto(message: RetainedMessage) -> pb.RetainedMessageDescription:
    values = _values_of(message)
    values["headers"] = [record_pb2.Header(key=name, value=value) for name, value in message.headers]
    return pb.RetainedMessageDescription(**values)


def retained_from_proto(message: pb.RetainedMessageDescription) -> RetainedMessage:
    values = _values_in(message, RetainedMessage)
    values["headers"] = tuple((header.key, header.value) for header in message.headers)
    return RetainedMessage(**values)


def _values_of(description: object) -> dict[str, Any]:
    return {name: getattr(description, name) for name in _FIELDS[type(description)]}


def _values_in(message: Message, kind: type) -> dict[str, Any]:
    return {name: getattr(message, name) for name in _FIELDS[kind] if name not in _OPTIONAL or message.HasField(name)}
