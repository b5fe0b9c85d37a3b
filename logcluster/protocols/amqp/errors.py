"""AMQP's reply codes, and the code and text that each of our errors gets."""

from __future__ import annotations

from enum import IntEnum
from typing import Final

from logcluster.core.amqp.tables import SHORT_STRING_BYTES_MAX, MalformedData, TooManyValues
from logcluster.model import errors
from logcluster.protocols.amqp import methods


class ReplyCode(IntEnum):
    """The reply codes that the listener closes with. Those from 403 to 406 close only the channel."""

    CONNECTION_FORCED = 320
    ACCESS_REFUSED = 403
    NOT_FOUND = 404
    RESOURCE_LOCKED = 405
    PRECONDITION_FAILED = 406
    FRAME_ERROR = 501
    COMMAND_INVALID = 503
    CHANNEL_ERROR = 504
    UNEXPECTED_FRAME = 505
    RESOURCE_ERROR = 506
    NOT_ALLOWED = 530
    NOT_IMPLEMENTED = 540
    INTERNAL_ERROR = 541


class AmqpError(Exception):
    """Closes a channel or the connection."""

    def __init__(self, code: ReplyCode, message: str) -> None:
        super().__init__(message)
        self.code = code
        self.message = message

    @property
    def is_channel_error(self) -> bool:
        return ReplyCode.ACCESS_REFUSED <= self.code <= ReplyCode.PRECONDITION_FAILED

    @property
    def text(self) -> str:
        """The reply text, cut to fit a short string."""
        encoded = f"{self.code.name} - {self.message}".encode(errors="replace")
        return encoded[:SHORT_STRING_BYTES_MAX].decode(errors="ignore")

    def close_frame(self, channel: int, cause: bytes) -> bytes:
        """Build `channel.close`, or `connection.close` for channel 0. `cause` starts with the class and the method."""
        return methods.encode(
            channel,
            methods.Channel.Close if channel else methods.Connection.Close,
            reply_code=self.code,
            reply_text=self.text,
            class_id=int.from_bytes(cause[:2]),
            method_id=int.from_bytes(cause[2:4]),
        )


def precondition_failed(message: str) -> AmqpError:
    """Return the channel error 406."""
    return AmqpError(ReplyCode.PRECONDITION_FAILED, message)


def commit_failed(error: errors.LogClusterError) -> AmqpError:
    """Return 406 if nothing of a transaction takes effect. Otherwise the connection ends, as if the broker had died."""
    if error.definite:
        return precondition_failed(f"the transaction was not stored: {error.message}")
    return AmqpError(ReplyCode.CONNECTION_FORCED, f"the transaction may have been committed: {error.message}")


_REFUSALS: Final = (
    errors.AuthenticationFailed,
    errors.ClusterAuthorizationFailed,
    errors.GroupAuthorizationFailed,
    errors.TopicAuthorizationFailed,
    errors.QueueInExclusiveUse,
    errors.ReservedName,
)
_CODES: Final[tuple[tuple[tuple[type[errors.LogClusterError], ...], ReplyCode], ...]] = (
    (_REFUSALS, ReplyCode.ACCESS_REFUSED),
    ((errors.ExchangeNotFound, errors.QueueNotFound), ReplyCode.NOT_FOUND),
    ((errors.QueueLocked,), ReplyCode.RESOURCE_LOCKED),
    ((errors.VirtualHostNotFound,), ReplyCode.NOT_ALLOWED),
    ((errors.ShuttingDown,), ReplyCode.CONNECTION_FORCED),
    (
        (errors.RequestError, errors.QueueFull, errors.LimitExceeded, errors.StorageQuotaExceeded),
        ReplyCode.PRECONDITION_FAILED,
    ),
    ((errors.OverloadedError, errors.DiskFull), ReplyCode.RESOURCE_ERROR),
    ((errors.UnavailableError, errors.RequestTimedOut), ReplyCode.CONNECTION_FORCED),  # kombu does not retry after 541
)


def amqp_error(error: Exception) -> AmqpError | None:
    """Return what the client is told, or None if the error is a bug."""
    if isinstance(error, AmqpError):
        return error
    if isinstance(error, TooManyValues):
        return precondition_failed(str(error))
    if isinstance(error, MalformedData):
        return AmqpError(ReplyCode.FRAME_ERROR, str(error))
    if isinstance(error, errors.LogClusterError):
        code = next((code for kinds, code in _CODES if isinstance(error, kinds)), ReplyCode.INTERNAL_ERROR)
        return AmqpError(code, error.message)
    return None
