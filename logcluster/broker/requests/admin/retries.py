"""Retries a change when the controller failed before it responded, so that the outcome is unknown.

Kafka clients treat an unknown outcome as a failure, so the broker retries for them; the native client decides for
itself. The error of a later attempt may be caused by an earlier one that was applied. For example, a topic that exists
now and did not exist before was created by the first attempt.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Final, NamedTuple

from logcluster.core.metadata.image import MetadataImage
from logcluster.model.errors import LogClusterError
from logcluster.model.probes import probe

ATTEMPTS_MAX: Final = 3
"""Each attempt has its own timeout for finding a controller."""


class Evidence(NamedTuple):
    """The metadata from which a retry can infer whether an earlier attempt was applied."""

    before: MetadataImage
    """The image when the request arrived."""
    wait_for: Callable[[Callable[[MetadataImage], bool]], Awaitable[MetadataImage]]
    """Waits a limited time for an image that meets a condition, and returns the latest image in either case."""


class Retry[RequestT, ResultT]:
    """The retry policy of an operation. This base class resends the request and reports the last response unchanged."""

    def next_request(self, request: RequestT, evidence: Evidence) -> RequestT | None:
        """The request for the next attempt, or None if a retry is unsafe."""
        return request

    async def after_result(self, request: RequestT, result: ResultT, evidence: Evidence) -> ResultT:
        """The result to report after a retry returned `result`."""
        return result

    async def after_error(self, request: RequestT, error: LogClusterError, evidence: Evidence) -> ResultT:
        """The result to report after a retry was rejected with `error`; raises `error` if the rejection stands."""
        raise error


RESEND: Final = Retry[Any, Any]()
"""The policy for a request that is safe to apply twice."""


async def change_with_retries[RequestT, ResultT](
    attempt: Callable[[RequestT], Awaitable[ResultT]],
    request: RequestT,
    retry: Retry[RequestT, ResultT],
    evidence: Evidence,
) -> ResultT:
    """Attempt a change up to `ATTEMPTS_MAX` times, until its outcome is known.

    Raises:
        LogClusterError: the error of the last attempt.
    Cancellation: the change may still be applied.
    """
    attempts_left = ATTEMPTS_MAX
    while True:
        attempts_left -= 1
        is_first = attempts_left == ATTEMPTS_MAX - 1
        try:
            result = await attempt(request)
        except LogClusterError as error:
            if error.definite:
                if is_first:
                    raise
                return await retry.after_error(request, error, evidence)
            next_request = retry.next_request(request, evidence)
            if not attempts_left or next_request is None:
                raise
            request = next_request
            probe("admin.change_repeated")
        else:
            return result if is_first else await retry.after_result(request, result, evidence)
