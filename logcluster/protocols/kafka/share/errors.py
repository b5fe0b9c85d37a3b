"""Chooses error codes from which Java's share consumer recovers."""

from __future__ import annotations

from typing import Final

from logcluster.model import errors
from logcluster.model.errors import LimitExceeded, LogClusterError
from logcluster.protocols.kafka.errors import error_code, is_temporary

SHARE_SESSION_LIMIT_REACHED: Final = 133
_RETRIED_IN_FETCH: Final = frozenset(
    error.code
    for error in (
        errors.FencedLeaderEpoch,
        errors.OffsetNotAvailable,
        errors.StorageFailure,
        errors.UnknownLeaderEpoch,
        errors.UnknownTopicId,
        errors.UnknownTopicOrPartition,
    )
)


def session_error_code(error: LogClusterError) -> int:
    """The code for a whole ShareFetch request. After a limit, the consumer opens another session."""
    return SHARE_SESSION_LIMIT_REACHED if isinstance(error, LimitExceeded) else error_code(error)


def fetch_error_code(error: LogClusterError) -> int:
    """The code for a partition that cannot be fetched. `poll` throws on any code that it does not expect."""
    code = error_code(error)
    return errors.NotLeaderOrFollower.code if is_temporary(error) and code not in _RETRIED_IN_FETCH else code


def acknowledge_error_code(error: LogClusterError) -> int:
    """The code for a partition's acknowledgements. A commit repeats them after any retriable one."""
    return errors.RequestTimedOut.code if isinstance(error, LimitExceeded) else error_code(error)
