"""Logs why a consumer makes no progress, and when it resumes, without flooding the log."""

from __future__ import annotations

import logging
from collections.abc import Callable, Hashable
from typing import Final

from logcluster.model.errors import (
    AuthenticationFailed,
    ClusterAuthorizationFailed,
    GroupAuthorizationFailed,
    LogClusterError,
    TopicAuthorizationFailed,
)
from logcluster.runtime.clock import Clock

logger = logging.getLogger("logcluster.client")

ACCESS_ERRORS: Final = (
    AuthenticationFailed,
    ClusterAuthorizationFailed,
    GroupAuthorizationFailed,
    TopicAuthorizationFailed,
)
"""Not retriable, but an operator can remove their cause while the consumer runs."""
RETRY_MS: Final = 1_000
"""The time between attempts after an error that is not retriable.

Such an error is logged from the second attempt on, because the first one raises it and the application may exit.
"""
QUIET_MS: Final = 10_000
"""Retriable errors are logged only after this long, because a failover causes them, too."""
LOG_INTERVAL_MS: Final = 60_000


class Stalls[Key: Hashable]:
    """The partitions or groups whose last attempt failed.

    Args:
        action: what fails, as in "cannot read orders-0".
    """

    def __init__(self, clock: Clock, *, action: str) -> None:
        self._clock = clock
        self._action = action
        self._since_ms: dict[Key, int] = {}
        self._errors: dict[Key, LogClusterError] = {}
        self._raised: dict[Key, type[LogClusterError]] = {}
        self._logged_ms: dict[type[LogClusterError], int] = {}

    def __bool__(self) -> bool:
        return bool(self._since_ms)

    def __contains__(self, key: Key) -> bool:
        return key in self._since_ms

    @property
    def last_error(self) -> LogClusterError | None:
        """The latest error of the key that has been failing longest."""
        return next(iter(self._errors.copy().values()), None)

    def failed(self, key: Key, error: LogClusterError) -> None:
        """An attempt failed and will be repeated."""
        self._errors[key] = error
        now_ms = self._clock.monotonic_ms()
        stalled_ms = now_ms - self._since_ms.setdefault(key, now_ms)
        logged_ms = self._logged_ms.get(type(error))
        if stalled_ms < (QUIET_MS if error.retriable else RETRY_MS):
            return
        if logged_ms is not None and now_ms - logged_ms < LOG_INTERVAL_MS:
            return
        self._logged_ms[type(error)] = now_ms
        others = len(self._since_ms) - 1
        logger.warning(
            "cannot %s %s%s for %d s, retrying: %s: %s%s",
            self._action,
            key,
            f" and {others} more" if others else "",
            stalled_ms // 1000,
            type(error).__name__,
            error.message,
            f" ({error.hint})" if error.hint else "",
        )

    def is_news(self, key: Key, error: LogClusterError) -> bool:
        """True the first time that this kind of error is offered during a stall."""
        is_news = self._raised.get(key) is not type(error)
        self._raised[key] = type(error)
        return is_news

    def succeeded(self, key: Key) -> None:
        """An attempt succeeded."""
        if key in self._since_ms:
            self.forget(key)
            if not self._since_ms and self._logged_ms:
                self._logged_ms.clear()
                logger.warning("can %s %s again", self._action, key)

    def forget(self, key: Key) -> None:
        """No further attempts are made."""
        self._since_ms.pop(key, None)
        self._errors.pop(key, None)
        self._raised.pop(key, None)

    def keep_only(self, is_wanted: Callable[[Key], bool]) -> None:
        """Forget the keys for which no further attempts are made."""
        for key in [key for key in self._since_ms if not is_wanted(key)]:
            self.forget(key)
