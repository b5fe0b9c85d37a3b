"""Chooses the earlier readings with which a snapshot is compared. Performs no I/O.

The previous snapshot will not do. A costly fact is the same in several snapshots, and two snapshots may be only
milliseconds apart, so each fact is compared with an earlier reading of its own that is old enough.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Final, Protocol

from logcluster.apps.overview.snapshot import BrokerSnapshot, EndOffset, GroupSnapshot, LogState, Snapshot
from logcluster.apps.overview.steps import Steps, each
from logcluster.model.ids import TopicPartition

FIRST_WINDOW_MS_MIN: Final = 500
"""Readings that are closer together give no rate, even if there is no older one."""


class _Timed(Protocol):
    @property
    def at_ms(self) -> int: ...


class _Window[Key, Timed: _Timed]:
    """Two readings of each key. The newer one replaces the older one when it is `window_ms` old."""

    def __init__(self, window_ms: int) -> None:
        self._window_ms = window_ms
        self._older: dict[Key, Timed] = {}
        self._newer: dict[Key, Timed] = {}

    def forget(self, key: Key) -> None:
        self._older.pop(key, None)
        self._newer.pop(key, None)

    def advance(self, readings: Mapping[Key, Timed]) -> Steps[dict[Key, Timed]]:
        older: dict[Key, Timed] = {}
        newer: dict[Key, Timed] = {}

        def move(key: Key) -> None:
            now = readings[key]
            newer[key] = then = self._newer.get(key, now)
            age_ms = now.at_ms - then.at_ms
            if age_ms > 0 and age_ms >= self._window_ms:
                older[key], newer[key] = then, now
            elif key in self._older:
                older[key] = self._older[key]
            elif age_ms >= FIRST_WINDOW_MS_MIN:
                older[key] = then

        yield from each(readings, move)
        self._older, self._newer = older, newer
        return dict(older)


class Baseline:
    """Remembers earlier readings.

    Args:
        window_ms: The minimum time over which the rates of brokers and topics are computed.
        group_window_ms: The same for groups. A group appears stalled in any window in which it does not commit.
    """

    def __init__(self, *, window_ms: int = 0, group_window_ms: int = 0) -> None:
        self._windows_ms = window_ms, group_window_ms
        self._reset()

    def _reset(self) -> None:
        window_ms, group_window_ms = self._windows_ms
        self._previous: Snapshot | None = None
        self._brokers: _Window[int, BrokerSnapshot] = _Window(window_ms)
        self._end_offsets: _Window[TopicPartition, EndOffset] = _Window(window_ms)
        self._logs: _Window[TopicPartition, LogState] = _Window(window_ms)
        self._groups: _Window[str, GroupSnapshot] = _Window(group_window_ms)

    def advance(self, snapshot: Snapshot) -> Steps[Snapshot]:
        """Take a new snapshot, and return the earlier state to compare it with."""
        if self._previous is not None and self._previous.cluster_id != snapshot.cluster_id:
            self._reset()
        previous = self._previous or snapshot

        def forget_if_recreated(name: str) -> None:
            earlier = previous.topics.get(name)
            if earlier is not None and earlier.topic_id != snapshot.topics[name].topic_id:
                for partition in earlier.partitions:
                    self._end_offsets.forget(TopicPartition(name, partition.partition))

        if previous.topics is not snapshot.topics:
            yield from each(snapshot.topics, forget_if_recreated)
        groups = yield from self._groups.advance({one.group: one for one in snapshot.groups if one.lags is not None})
        brokers = {broker_id: one for broker_id, one in snapshot.brokers.items() if one.is_reachable and one.at_ms}
        before = replace(
            previous,
            brokers=(yield from self._brokers.advance(brokers)),
            end_offsets=(yield from self._end_offsets.advance(snapshot.end_offsets)),
            logs=(yield from self._logs.advance(snapshot.logs)),
            groups=tuple(groups.values()),
        )
        self._previous = snapshot
        return before
