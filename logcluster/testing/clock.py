"""The clock of a cluster in a test's process."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Final

from logcluster.model.errors import InvalidRequest
from logcluster.runtime.clock import SystemClock

_EPOCH: Final = datetime.fromtimestamp(0, UTC)
_MILLISECOND: Final = timedelta(milliseconds=1)
_LATEST: Final = datetime(2200, 1, 1, tzinfo=UTC)


class ClusterClock:
    """The time of day for the brokers, and for all logcluster clients in this process. It runs at normal speed.

    It does not affect `time`, `datetime`, other processes, or timeouts.
    """

    def __init__(self, advance_to: Callable[[int], None]) -> None:
        self._advance_to = advance_to

    def now(self) -> datetime:
        """Return the current time, in UTC."""
        return _EPOCH + SystemClock().now_ms() * _MILLISECOND

    def advance(
        self,
        duration: timedelta = timedelta(),
        /,
        *,
        weeks: float = 0,
        days: float = 0,
        hours: float = 0,
        minutes: float = 0,
        seconds: float = 0,
        milliseconds: float = 0,
    ) -> None:
        """Skip the sum of the arguments, and return when all that became due has taken effect.

        That includes retries, delayed records, visibility timeouts, times to live and recurring schedules.

        Args:
            duration: The time to skip.
            weeks: Weeks to skip.
            days: Days to skip.
            hours: Hours to skip.
            minutes: Minutes to skip.
            seconds: Seconds to skip.
            milliseconds: Milliseconds to skip.

        Raises:
            InvalidRequest: The sum is negative, or leads beyond the year 2199.
        """
        given: object = duration
        if not isinstance(given, timedelta):
            raise InvalidRequest(f"the duration {given!r} has no unit", hint="write `advance(seconds=30)`, for example")
        try:
            duration += timedelta(days, seconds, 0, milliseconds, minutes, hours, weeks)
        except ValueError, OverflowError:
            raise InvalidRequest(
                f"the time to skip must be a finite number that keeps the clock before {_LATEST.year}"
            ) from None
        if duration < timedelta():
            raise InvalidRequest(f"the clock cannot go back by {-duration}; it is {self.now().isoformat()}")
        if duration >= _LATEST - self.now():
            raise InvalidRequest(f"the clock cannot advance by {duration}: it must stay before {_LATEST.year}")
        self._move(self.now() + duration)

    def advance_to(self, moment: datetime) -> None:
        """Like `advance`, up to a point in time.

        Args:
            moment: A future time with a time zone.

        Raises:
            InvalidRequest: The time has no time zone, is in the past, or is beyond the year 2199.
        """
        given: object = moment
        if not isinstance(given, datetime) or given.utcoffset() is None:
            raise InvalidRequest(
                f"{given!r} is not a datetime with a time zone", hint="add `tzinfo=datetime.UTC`, for example"
            )
        if not (now := self.now()) <= moment < _LATEST:
            raise InvalidRequest(
                f"the clock cannot advance to {moment.isoformat()}: "
                f"that is not between its time, {now.isoformat()}, and the year {_LATEST.year}",
                hint="the clock starts at the real time, so derive the moment from `clock.now()`",
            )
        self._move(moment)

    def _move(self, moment: datetime) -> None:
        self._advance_to(-((_EPOCH - moment) // _MILLISECOND))  # rounded up
