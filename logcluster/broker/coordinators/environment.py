"""The dependencies that all shards of one coordinator share on a broker."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from logcluster.broker.coordinators.listeners import Listeners
from logcluster.broker.coordinators.store import StateStore
from logcluster.core.coordinators.machine import Coordinator, RecordCodec
from logcluster.runtime.clock import Clock
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.scope import TaskScope
from logcluster.runtime.turn_end import TurnEnd


@dataclass(slots=True, kw_only=True)
class Environment:
    """The services and settings that a shard uses.

    Args:
        store: shared with all other kinds of coordinator.
        scope: owns the shards' tasks.
        allowance_ms: extends the deadlines of sessions and transactions; see `PauseDetector.allowance_ms`.
    """

    coordinator: Coordinator[Any, Any]
    codec: RecordCodec[Any]
    store: StateStore
    clock: Clock
    disk: DiskExecutor
    scope: TaskScope
    listeners: Listeners
    allowance_ms: Callable[[], int] = int
    turn_end: TurnEnd = field(default_factory=TurnEnd)
