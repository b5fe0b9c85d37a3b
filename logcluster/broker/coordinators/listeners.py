"""Listeners to the events in a coordinator's shards: hosts that wake members, metrics and logging.

Listeners cannot affect a request. If one raises an exception, the exception is logged, the other listeners are still
notified, and the request receives its response.
"""

from __future__ import annotations

from typing import Any, Literal

from logcluster.core.coordinators.machine import Result
from logcluster.model.ids import TopicPartition
from logcluster.runtime.event_log import get_logger

log = get_logger("coordinators")

ShardState = Literal["standby", "loading", "active"]


class Listener:
    """A listener overrides the methods that it needs. They are called on the event loop and must not block."""

    def on_state(self, shard: TopicPartition, state: ShardState) -> None:
        """A shard begins to load, serves, or is on standby: another broker leads it, or none."""

    def on_committed(self, shard: TopicPartition, key: str, entity: Any, result: Result[Any, Any]) -> None:
        """What a handler decided about the entity `key` is committed, and its caller is about to be answered."""


class Listeners(Listener):
    """All listeners of one runtime, in the order in which they were added."""

    def __init__(self) -> None:
        self._listeners: list[Listener] = []

    def add(self, listener: Listener) -> None:
        """Tell it, too, from now on."""
        self._listeners.append(listener)

    def on_state(self, shard: TopicPartition, state: ShardState) -> None:
        """Tell each of them."""
        for listener in self._listeners:
            try:
                listener.on_state(shard, state)
            except Exception as error:  # noqa: BLE001 - it is logged
                _log_failure(shard, error)

    def on_committed(self, shard: TopicPartition, key: str, entity: Any, result: Result[Any, Any]) -> None:
        """Tell each of them."""
        for listener in self._listeners:
            try:
                listener.on_committed(shard, key, entity, result)
            except Exception as error:  # noqa: BLE001 - it is logged
                _log_failure(shard, error)


def _log_failure(shard: TopicPartition, error: Exception) -> None:
    log.error("coordinator_listener_failed", partition=str(shard), error=repr(error), exc_info=error)
