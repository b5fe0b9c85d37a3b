"""The dependencies of consuming on one broker."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from logcluster.broker.catalog.ports import Catalog
from logcluster.broker.metadata.controller_client import Channels
from logcluster.broker.metadata.loader import MetadataLoader
from logcluster.broker.metadata.pauses import PauseDetector
from logcluster.broker.queues.host import LocalQueues
from logcluster.broker.queues.state_writer import QueueStates
from logcluster.runtime.clock import Clock
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.runtime.scope import TaskScope
from logcluster.runtime.turn_end import TurnEnd


@dataclass(frozen=True, slots=True, kw_only=True)
class Environment:
    """The services that both sides of consuming use. `DurableConsuming.close` closes the scope."""

    broker_id: int
    incarnation_id: bytes
    failure_grace_ms: int
    may_be_fenced: Callable[[], bool]
    count_delayed: Callable[[str, bytes], Awaitable[int]]
    """Counts the delayed records of a queue, given its topic and topic ID."""
    pauses: PauseDetector
    catalog: Catalog
    queues: LocalQueues
    states: QueueStates
    loader: MetadataLoader
    channels: Channels
    clock: Clock
    turns: LoopBudget
    turn_end: TurnEnd
    scope: TaskScope
