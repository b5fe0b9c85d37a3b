"""The reason codes of MQTT 5, and the error that carries one."""

from __future__ import annotations

from enum import IntEnum

from logcluster.model.errors import (
    AuthenticationFailed,
    ClusterAuthorizationFailed,
    DiskFull,
    GroupAuthorizationFailed,
    InvalidRecord,
    LimitExceeded,
    LogClusterError,
    MessageTooLarge,
    Overloaded,
    ShuttingDown,
    StorageQuotaExceeded,
    TopicAuthorizationFailed,
    TopicReadOnly,
)


class Reason(IntEnum):
    """Section 2.4 of the specification. In SUBACK, the values 0 to 2 are the granted QoS."""

    SUCCESS = 0x00
    DISCONNECT_WITH_WILL = 0x04
    NO_SUBSCRIPTION_EXISTED = 0x11
    UNSPECIFIED_ERROR = 0x80
    MALFORMED_PACKET = 0x81
    PROTOCOL_ERROR = 0x82
    IMPLEMENTATION_SPECIFIC_ERROR = 0x83
    UNSUPPORTED_PROTOCOL_VERSION = 0x84
    CLIENT_IDENTIFIER_NOT_VALID = 0x85
    BAD_USER_NAME_OR_PASSWORD = 0x86
    NOT_AUTHORIZED = 0x87
    SERVER_UNAVAILABLE = 0x88
    SERVER_BUSY = 0x89
    SERVER_SHUTTING_DOWN = 0x8B
    BAD_AUTHENTICATION_METHOD = 0x8C
    KEEP_ALIVE_TIMEOUT = 0x8D
    SESSION_TAKEN_OVER = 0x8E
    TOPIC_FILTER_INVALID = 0x8F
    TOPIC_NAME_INVALID = 0x90
    PACKET_IDENTIFIER_IN_USE = 0x91
    PACKET_IDENTIFIER_NOT_FOUND = 0x92
    RECEIVE_MAXIMUM_EXCEEDED = 0x93
    TOPIC_ALIAS_INVALID = 0x94
    PACKET_TOO_LARGE = 0x95
    QUOTA_EXCEEDED = 0x97
    ADMINISTRATIVE_ACTION = 0x98
    PAYLOAD_FORMAT_INVALID = 0x99
    CONNECTION_RATE_EXCEEDED = 0x9F


class MqttError(Exception):
    """A refusal, or the end of a connection. Not every reason is allowed in every packet.

    Attributes:
        limit: the name under which the listener reports the limit that caused it.
    """

    def __init__(self, reason: Reason, message: str, limit: str | None = None) -> None:
        super().__init__(message)
        self.reason = reason
        self.message = message
        self.limit = limit


_REASONS: tuple[tuple[type[LogClusterError], Reason], ...] = (
    (AuthenticationFailed, Reason.BAD_USER_NAME_OR_PASSWORD),
    (TopicAuthorizationFailed, Reason.NOT_AUTHORIZED),
    (GroupAuthorizationFailed, Reason.NOT_AUTHORIZED),
    (ClusterAuthorizationFailed, Reason.NOT_AUTHORIZED),
    (StorageQuotaExceeded, Reason.QUOTA_EXCEEDED),
    (LimitExceeded, Reason.QUOTA_EXCEEDED),
    (DiskFull, Reason.QUOTA_EXCEEDED),
    (Overloaded, Reason.QUOTA_EXCEEDED),
    (MessageTooLarge, Reason.QUOTA_EXCEEDED),
    (InvalidRecord, Reason.IMPLEMENTATION_SPECIFIC_ERROR),
    (TopicReadOnly, Reason.IMPLEMENTATION_SPECIFIC_ERROR),
    (ShuttingDown, Reason.SERVER_SHUTTING_DOWN),
)


def mqtt_error(error: LogClusterError | MqttError) -> MqttError:
    """Translate an error.

    `SERVER_UNAVAILABLE` and `SERVER_SHUTTING_DOWN` mean that the client should reconnect and try again.
    """
    if isinstance(error, MqttError):
        return error
    reason = next((reason for kind, reason in _REASONS if isinstance(error, kind)), None)
    if reason is None:
        is_final = error.definite and not error.retriable
        reason = Reason.UNSPECIFIED_ERROR if is_final else Reason.SERVER_UNAVAILABLE
    return MqttError(reason, error.message)
