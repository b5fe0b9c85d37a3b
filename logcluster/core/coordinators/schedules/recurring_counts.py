"""Counts the recurring schedules of a shard, so that checking a limit does not visit all of them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from logcluster.core.coordinators.schedules.authorship import author_in
from logcluster.core.coordinators.schedules.records import Definition
from logcluster.core.coordinators.schedules.timeline import Timeline
from logcluster.core.rights.pools import Pool
from logcluster.model.authors import principal_of
from logcluster.model.errors import Overloaded, ScheduleLimitReached
from logcluster.model.ids import TopicId
from logcluster.model.limits import RECURRING_SCHEDULES_MAX, RECURRING_SCHEDULES_PER_TOPIC_MAX

SCHEDULE_OVERHEAD_BYTES: Final = 1_800


class _Charge(NamedTuple):
    user: str
    size_bytes: int
    topic_id: TopicId | None
    """None for a deletion that is still remembered."""


class RecurringCounts:
    """What each schedule and each remembered deletion counts for. `on_refused` takes a limit's name and a user."""

    def __init__(self, timelines: Iterable[Timeline], pool: Pool, on_refused: Callable[[str, str], None]) -> None:
        self._account = pool.account()
        self._on_refused = on_refused
        self._charges: dict[str, _Charge] = {}
        self._counts: Counter[TopicId | tuple[str, bool] | None] = Counter()
        """By topic, and by user and whether the schedule exists."""
        for timeline in timelines:
            self.update(timeline)

    def close(self) -> None:
        self._account.close()

    def update(self, timeline: Timeline) -> None:
        """Count a timeline in its current state, instead of any earlier one."""
        name = timeline.name
        if (old := self._charges.pop(name, None)) is not None:
            self._add(old, -1)
        if timeline.definition is not None:
            self._charges[name] = _charge(name, timeline.definition)
        elif timeline.progress.version:
            self._charges[name] = _Charge(old.user if old else "", SCHEDULE_OVERHEAD_BYTES + len(name), None)
        else:
            return
        self._add(self._charges[name], 1)

    def _add(self, charge: _Charge, sign: int) -> None:
        self._account.add(charge.user, sign * charge.size_bytes)
        for key in (charge.topic_id, (charge.user, charge.topic_id is not None)):
            self._counts[key] += sign
            if not self._counts[key]:
                del self._counts[key]

    def check_room(self, name: str, definition: Definition) -> None:
        """Check that a timeline can get this schedule, in place of what it has now.

        Raises:
            ScheduleLimitReached: the user or the topic has too many schedules.
            Overloaded: too many deletions are still remembered.
            LimitExceeded: the pool has no room.
        """
        new, old = _charge(name, definition), self._charges.get(name)
        user, own = new.user, old if old is not None and old.user == new.user else None
        count, deleted_count = self._counts[user, True], self._counts[user, False]
        if (own is None or own.topic_id is None) and count >= RECURRING_SCHEDULES_MAX:
            self._on_refused("recurring_schedules", user)
            holder = f"user {user!r}" if user else "the cluster"
            raise ScheduleLimitReached(f"{holder} has reached its limit of {RECURRING_SCHEDULES_MAX} schedules")
        is_new_to_topic = old is None or old.topic_id != new.topic_id
        if is_new_to_topic and self._counts[new.topic_id] >= RECURRING_SCHEDULES_PER_TOPIC_MAX:
            self._on_refused("recurring_schedules_per_topic", user)
            raise ScheduleLimitReached(
                f"the topic has reached its limit of {RECURRING_SCHEDULES_PER_TOPIC_MAX} schedules"
            )
        if own is None and count + deleted_count >= 2 * RECURRING_SCHEDULES_MAX:
            self._on_refused("recurring_schedules", user)
            raise Overloaded(
                f"{deleted_count} schedules were deleted in the last ten minutes, and are still remembered"
            )
        self._account.check(user, new.size_bytes - (own.size_bytes if own else 0))


def _charge(name: str, definition: Definition) -> _Charge:
    size_bytes = SCHEDULE_OVERHEAD_BYTES + len(name) + len(definition.cron) + len(definition.content)
    return _Charge(principal_of(author_in(definition.content)), size_bytes, definition.topic_id)
