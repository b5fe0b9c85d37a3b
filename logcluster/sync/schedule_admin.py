"""The blocking `ScheduleAdmin`, written by `scripts/generate-sync`; never edited."""

from __future__ import annotations

from collections.abc import Iterator

from logcluster.client.admin.schedules import ScheduleAdmin as _ScheduleAdmin, ScheduleListing
from logcluster.sync.blocking import Blocking


class BlockingScheduleAdmin(Blocking, of=_ScheduleAdmin):
    """Records that come later: count, list, cancel."""

    _target: _ScheduleAdmin

    def count(self, topic: str) -> dict[int, int]:
        """How many records wait for each partition of a topic; those on their way are among them.

        Raises:
            LogClusterError: there is no such topic, or a coordinator did not answer.
        """
        return self._wait(self._target.count(topic))

    def list(self, topic: str, *, partition: int | None = None) -> Iterator[ScheduleListing]:
        """What waits for a topic: one partition after the other, and in each in order of time.

        Args:
            partition: only this one.

        Raises:
            LogClusterError: there is no such topic or partition, or a coordinator did not answer.
        """
        return self._iterate(lambda: self._target.list(topic, partition=partition))

    def cancel(self, schedule_id: str) -> None:
        """As `Producer.cancel`."""
        self._wait(self._target.cancel(schedule_id))
