"""The errors of the SQS API, and the translation of the broker's errors into them."""

from __future__ import annotations

from typing import Final

from logcluster.core.cloud.xml import cleaned
from logcluster.model import errors
from logcluster.model.abbreviation import abbreviated
from logcluster.model.errors import LogClusterError
from logcluster.protocols.sqs.core.http import SignatureProblem, SignatureRefused

_STATUSES: Final = {
    "AccessDenied": 403,
    "InternalFailure": 500,
    "InvalidClientTokenId": 403,
    "MissingAuthenticationToken": 403,
    "OverLimit": 403,
    "ReceiptHandleIsInvalid": 404,
    "RequestThrottled": 503,
    "ResourceNotFoundException": 404,
    "ServiceUnavailable": 503,
    "SignatureDoesNotMatch": 403,
}
"""All others have status 400."""
_QUERY_CODES: Final = {
    "QueueDoesNotExist": "AWS.SimpleQueueService.NonExistentQueue",
    "QueueNameExists": "QueueAlreadyExists",
} | {
    name: f"AWS.SimpleQueueService.{name}"
    for name in (
        "BatchEntryIdsNotDistinct",
        "BatchRequestTooLong",
        "EmptyBatchRequest",
        "InvalidBatchEntryId",
        "MessageNotInflight",
        "TooManyEntriesInBatchRequest",
        "UnsupportedOperation",
    )
}
_SIGNATURE_ERRORS: Final[dict[SignatureProblem, str]] = {
    "missing": "MissingAuthenticationToken",
    "malformed": "IncompleteSignature",
    "unknown-key": "InvalidClientTokenId",
    "mismatch": "SignatureDoesNotMatch",
    "skewed": "RequestExpired",
}
_LISTENER_ERRORS: Final = {
    403: "AccessDenied",
    408: "RequestTimeout",
    413: "InvalidParameterValue",
    500: "InternalFailure",
    503: "ServiceUnavailable",
}
_STORAGE_HINT: Final = "delete or purge messages, or raise the quota"
_DENIALS: Final = (
    errors.AuthenticationFailed,
    errors.ClusterAuthorizationFailed,
    errors.GroupAuthorizationFailed,
    errors.TopicAuthorizationFailed,
)


class SqsError(Exception):
    """An error response, or a failed entry of a batch.

    Attributes:
        name: the error's shape, from which SDKs choose the exception's class.
        code: its older name in the Query protocol, which SDKs report as the code in both protocols.
    """

    def __init__(self, name: str, message: str, status: int | None = None) -> None:
        super().__init__(message)
        self.name = name
        self.code = _QUERY_CODES.get(name, name)
        self.status = status or _STATUSES.get(name, 400)
        self.message = cleaned(message)

    @property
    def is_senders_fault(self) -> bool:
        return self.status < 500

    @property
    def fault(self) -> str:
        """The party at fault, as the protocols spell it."""
        return "Sender" if self.is_senders_fault else "Receiver"


def invalid_value(parameter: str, value: object, reason: str) -> SqsError:
    """Return the error for a parameter's value."""
    message = f"Value {abbreviated(str(value))} for parameter {parameter} is invalid. Reason: {reason}"
    return SqsError("InvalidParameterValue", message)


def missing(parameter: str) -> SqsError:
    """Return the error for a required parameter."""
    return SqsError("MissingParameter", f"The request must contain the parameter {parameter}.")


def no_queue() -> SqsError:
    """Return the error for a name or URL that belongs to no queue."""
    return SqsError("QueueDoesNotExist", "The specified queue does not exist.")


def check_range(parameter: str, value: int | None, low: int, high: int) -> None:
    """Raise unless an optional parameter is absent or within the bounds."""
    if value is not None and not low <= value <= high:
        raise invalid_value(parameter, value, f"{parameter} must be >= {low} and <= {high}.")


def listener_error(status: int, message: str) -> SqsError:
    """Return the error for a request that the listener has refused."""
    return SqsError(_LISTENER_ERRORS.get(status, "InvalidRequest"), message, status)


def sqs_error(error: SqsError | SignatureRefused | LogClusterError) -> SqsError:
    """Return what the client is told. SDKs retry every 5xx, so only the broker's own failures get one."""
    if isinstance(error, SqsError):
        return error
    if isinstance(error, SignatureRefused):
        return SqsError(_SIGNATURE_ERRORS[error.problem], str(error))
    if isinstance(error, errors.QueueNotFound):
        return no_queue()
    hint = _STORAGE_HINT if isinstance(error, errors.StorageQuotaExceeded) else error.hint
    return SqsError(_name_of(error), f"{error.message}; {hint}" if hint else error.message)


def _name_of(error: LogClusterError) -> str:
    if isinstance(error, _DENIALS):
        return "AccessDenied"
    if isinstance(error, errors.QueueFull | errors.StorageQuotaExceeded | errors.LimitExceeded):
        return "OverLimit"
    if isinstance(error, errors.OverloadedError):
        return "RequestThrottled"
    if error.retriable or isinstance(error, errors.DiskFull):
        return "ServiceUnavailable"
    if isinstance(error, errors.UnsupportedVersion | errors.TopicReadOnly):
        return "UnsupportedOperation"
    return "InvalidParameterValue" if isinstance(error, errors.RequestError) else "InternalFailure"
