"""The errors of the MNS API, and their relation to those of the broker."""

from __future__ import annotations

from typing import Final, Literal, TypeAlias

from logcluster.model.denials import DENIAL_TYPES
from logcluster.model.errors import (
    LogClusterError,
    OverloadedError,
    QueueNotFound,
    RequestError,
    StorageQuotaExceeded,
    UnknownTopicId,
)
from logcluster.model.queues import LeaseOutcome
from logcluster.protocols.sqs.core.http import SignatureProblem, SignatureRefused

Code: TypeAlias = Literal[
    "AccessDenied",
    "InternalError",
    "InvalidAccessKeyId",
    "InvalidArgument",
    "InvalidAuthorizationHeader",
    "InvalidQueryString",
    "InvalidQueueName",
    "InvalidRequestURL",
    "MalformedXML",
    "MessageNotExist",
    "MissingAuthorizationHeader",
    "MissingReceiptHandle",
    "MissingVisibilityTimeout",
    "QpsLimitExceeded",
    "QueueAlreadyExist",
    "QueueNameLengthError",
    "QueueNotExist",
    "ReceiptHandleError",
    "SignatureDoesNotMatch",
    "TimeExpired",
]
_STATUSES: Final[dict[Code, int]] = {
    "AccessDenied": 403,
    "InternalError": 500,
    "InvalidAccessKeyId": 403,
    "MessageNotExist": 404,
    "QueueAlreadyExist": 409,
    "QueueNotExist": 404,
    "SignatureDoesNotMatch": 403,
    "TimeExpired": 408,
}
"""The status of every other code is 400."""
_SIGNATURE_CODES: Final[dict[SignatureProblem, Code]] = {
    "missing": "MissingAuthorizationHeader",
    "malformed": "InvalidAuthorizationHeader",
    "unknown-key": "InvalidAccessKeyId",
    "mismatch": "SignatureDoesNotMatch",
    "skewed": "TimeExpired",
}
_DENIALS: Final = tuple(DENIAL_TYPES.values())


class MnsError(Exception):
    """An error response, or the failure of one entry of a batch."""

    def __init__(self, code: Code, message: str, *, status: int | None = None) -> None:
        super().__init__(message)
        self.code = code
        self.message = message
        self.status = status or _STATUSES.get(code, 400)


def from_signature(refusal: SignatureRefused) -> MnsError:
    """Return the error for a request that is not properly signed."""
    return MnsError(_SIGNATURE_CODES[refusal.problem], str(refusal))


def from_broker(error: LogClusterError) -> MnsError:
    """Return the error for a failed call. Only what a retry may cure has the status 500."""
    if isinstance(error, QueueNotFound | UnknownTopicId):
        return MnsError("QueueNotExist", "The queue does not exist.")
    if isinstance(error, _DENIALS):
        return MnsError("AccessDenied", error.message)
    if isinstance(error, OverloadedError | StorageQuotaExceeded):
        return MnsError("QpsLimitExceeded", error.message)
    if isinstance(error, RequestError) and not error.retriable:
        return MnsError("InvalidArgument", error.message)
    return MnsError("InternalError", error.message)


def from_listener(status: int, message: str) -> MnsError:
    """Return the error for a request that the listener refuses with an HTTP status."""
    return MnsError("InternalError" if status >= 500 else "InvalidArgument", message, status=status)


def from_outcome(outcome: LeaseOutcome) -> MnsError | None:
    """Return the error for the result of a receipt handle, or None for success."""
    match outcome:
        case "done":
            return None
        case "invalid":
            return MnsError("ReceiptHandleError", "The receipt handle is not valid for this queue.")
        case "too-long":
            return MnsError("InvalidArgument", "A message cannot stay hidden more than 12 hours after it was received.")
        case "expired" | "finished":
            return MnsError("MessageNotExist", "The receipt handle has expired.")
