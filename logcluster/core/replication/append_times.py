"""When this cluster stored the records of a log. Every age is counted from there, never from a producer's timestamp.

A *period* says that the records up to an offset, from the end of the period before, were stored between two times.

Invariants: the end of a period is never earlier than the append of its records, so every error keeps them longer. The
number of periods is bounded, because old neighbours are merged into periods of a few percent of their age.

Times need not ascend, because the cluster time can be corrected. The owner changes the periods on its thread, in place
or by replacing the whole array, so other threads can read them.
"""

from __future__ import annotations

from array import array
from bisect import bisect_right
from collections.abc import Iterable, Sequence
from typing import Final

PERIOD_MS: Final = 500
"""The longest period before merging."""
PERIODS_MAX: Final = 1024
_PERIODS_AFTER_MERGE: Final = 896
_FIELDS: Final = 3
_CLOSED: Final = -(2**62)


class AppendTimes:
    """The periods of one log.

    Args:
        periods: the end offset, the first time and the last time of each, in the order of the log.

    Attributes:
        end_offset: the times are known below it. After a crash, it can be below the log end. On a follower that has
            adopted its leader's periods, it can be above.
    """

    def __init__(self, periods: Iterable[int] = ()) -> None:
        self._periods = array("q", periods)
        self._opened_ms = _CLOSED
        self.end_offset: int = self._periods[-_FIELDS] if self._periods else 0

    def __len__(self) -> int:
        return len(self._periods) // _FIELDS

    def note(self, start_offset: int, end_offset: int, now_ms: int) -> None:
        """Record that these offsets were appended now, unless their times are already known."""
        if end_offset <= self.end_offset:
            return
        if start_offset == self.end_offset and 0 <= now_ms - self._opened_ms <= PERIOD_MS:
            periods = self._periods
            periods[-1] = max(periods[-1], now_ms)
            periods[-_FIELDS] = self.end_offset = end_offset
            return
        self._cover(start_offset, now_ms)
        self._add(end_offset, now_ms, now_ms)
        self._opened_ms = now_ms

    def close_period(self) -> None:
        """Close the current period, so that later appends do not extend the retention of its records."""
        self._opened_ms = _CLOSED

    def complete(self, log_end_offset: int, now_ms: int) -> None:
        """Make the periods end with the log. Records whose time is unknown or in the future count from now."""
        self.truncate(log_end_offset)
        self._cover(log_end_offset, now_ms)
        if self._periods and self._periods[-1] > now_ms:
            self._add(log_end_offset, now_ms, now_ms)

    def truncate(self, offset: int) -> None:
        """Forget the times from `offset` on."""
        if offset < self.end_offset:
            self._replace(self.between(0, offset))

    def adopt(self, start_offset: int, periods: Sequence[int]) -> None:
        """Replace the times from `start_offset` on by the result of another replica's `between`."""
        joined = self.between(0, start_offset) + array("q", periods)
        self._replace(_merged(joined, joined[-1]) if len(joined) > PERIODS_MAX * _FIELDS else joined)

    def between(self, start_offset: int, end_offset: int) -> array[int]:
        """The periods of these offsets, as the constructor takes them."""
        periods = self._periods
        if start_offset >= min(end_offset, self.end_offset):
            return array("q")
        if end_offset >= self.end_offset:
            return periods[_position(periods, start_offset) :]
        found = periods[_position(periods, start_offset) : _position(periods, end_offset - 1) + _FIELDS]
        found[-_FIELDS] = end_offset
        return found

    def latest_ms(self, start_offset: int, end_offset: int, now_ms: int) -> int:
        """Return the time by which all these offsets were stored: at most `now_ms`, and `now_ms` if it is unknown.

        A time in the future is from a wrong clock. The next credible period takes its place.
        """
        periods, latest_ms = self._periods, 0
        for position in range(_position(periods, start_offset), len(periods), _FIELDS):
            if periods[position + 2] <= now_ms:
                latest_ms = max(latest_ms, periods[position + 2])
                if periods[position] >= end_offset:
                    return latest_ms
        return now_ms

    def earliest_ms(self, offset: int) -> int:
        """Return a lower bound for the time at which this offset was stored."""
        periods = self._periods
        position = _position(periods, offset)
        return periods[position + 1] if position < len(periods) else 0

    def end_as_of(self, time_ms: int) -> int:
        """The end of the records that are known to have been stored by this time. Later ones never precede it."""
        periods = self._periods
        # From the end, so that an old period with a wrong time does not make all that follows it new.
        for position in range(len(periods) - _FIELDS, -1, -_FIELDS):
            if periods[position + 2] <= time_ms:
                return periods[position]
        return 0

    def _cover(self, end_offset: int, now_ms: int) -> None:
        if end_offset > self.end_offset:
            self._add(end_offset, min(self._periods[-1], now_ms) if self._periods else 0, now_ms)

    def _add(self, end_offset: int, first_ms: int, now_ms: int) -> None:
        if len(self) >= PERIODS_MAX:
            self._periods = _merged(self._periods, now_ms)
        self._periods.extend(array("q", (end_offset, first_ms, now_ms)))
        self.end_offset, self._opened_ms = end_offset, _CLOSED

    def _replace(self, periods: array[int]) -> None:
        self._periods, self._opened_ms = periods, _CLOSED
        self.end_offset = periods[-_FIELDS] if periods else 0


def _position(periods: array[int], offset: int) -> int:
    """Return the array index of an offset's period, or the array's length if there is none."""
    return _FIELDS * bisect_right(range(0, len(periods), _FIELDS), offset, key=periods.__getitem__)


def _merged(periods: array[int], now_ms: int) -> array[int]:
    """Merge neighbours that span a small share of their age. The share grows until enough have been merged."""
    share = 1 / 64
    while len(periods) > _PERIODS_AFTER_MERGE * _FIELDS:
        kept = periods[:_FIELDS]
        for position in range(_FIELDS, len(periods), _FIELDS):
            end_offset, first_ms, last_ms = periods[position : position + _FIELDS]
            both_first_ms, both_last_ms = min(first_ms, kept[-2]), max(last_ms, kept[-1])
            if both_last_ms - both_first_ms <= share * (abs(now_ms - both_last_ms) + 1):
                kept[-3], kept[-2], kept[-1] = end_offset, both_first_ms, both_last_ms
            else:
                kept.extend((end_offset, first_ms, last_ms))
        periods, share = kept, share * 1.5
    return periods
