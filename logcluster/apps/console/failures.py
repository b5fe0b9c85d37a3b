"""Classifies errors for pages: their HTTP status and their heading."""

from __future__ import annotations

from http import HTTPStatus
from typing import Final

from logcluster.apps.console.fields import InvalidInput
from logcluster.apps.overview import refresh
from logcluster.model import errors
from logcluster.schemas.errors import RegistryAccessDenied, RegistryUnavailable

Failure = errors.LogClusterError | InvalidInput

_ABSENCES: Final = (
    errors.GroupIdNotFound,
    errors.NotFound,
    errors.QueueNotFound,
    errors.ScheduleNotFound,
    errors.TransactionalIdNotFound,
    errors.UnknownTopicId,
    errors.UnknownTopicOrPartition,
    errors.UserNotFound,
)
_HEADINGS: Final[dict[int, str]] = {
    HTTPStatus.FORBIDDEN: "Not allowed",
    HTTPStatus.NOT_FOUND: "Not found",
    HTTPStatus.INTERNAL_SERVER_ERROR: "Something went wrong",
    HTTPStatus.SERVICE_UNAVAILABLE: "The cluster is not available",
}


def is_denial(error: BaseException | None) -> bool:
    """Whether the cluster or the registry refused a request for lack of a permission or of valid credentials."""
    return refresh.is_denial(error) or isinstance(error, errors.AuthenticationFailed | RegistryAccessDenied)


def status_of(error: Failure) -> int:
    """The HTTP status that reports an error."""
    if isinstance(error, InvalidInput):
        return error.status
    if is_denial(error):
        return HTTPStatus.FORBIDDEN
    if isinstance(error, _ABSENCES):
        return HTTPStatus.NOT_FOUND
    if isinstance(error, errors.RequestError):
        return HTTPStatus.BAD_REQUEST
    if isinstance(error, errors.FencedError):
        return HTTPStatus.CONFLICT
    if isinstance(error, errors.RemoteDataDamaged):  # waiting does not help
        return HTTPStatus.BAD_GATEWAY
    return HTTPStatus.SERVICE_UNAVAILABLE


def heading_of(error: Failure) -> str:
    """The heading of the error's page."""
    if isinstance(error, RegistryUnavailable):
        return "The schema registry is not available"
    if isinstance(error, errors.RemoteStorageUnavailable):
        return "The object store is not available"
    if isinstance(error, errors.RemoteDataDamaged):
        return "These records are damaged"
    return _HEADINGS.get(status_of(error), "That did not work")


def timed_out(limit_ms: int, *, is_action: bool) -> errors.RequestTimedOut:
    """The error for work that the console has stopped waiting for."""
    hint = "the change may still take effect; check before you repeat it" if is_action else "see the overview"
    return errors.RequestTimedOut(f"the cluster did not answer within {limit_ms / 1000:g} s", hint=hint)
