"""What all queues of one broker have around them."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from logcluster.broker.queues.dead_letter_topics import DeadLetterTopics
from logcluster.broker.queues.state_writer import QueueStates
from logcluster.broker.queues.window import WindowMemory
from logcluster.core.metadata.image import MetadataImage
from logcluster.core.queues.counts import CountBook
from logcluster.runtime.clock import Clock
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.runtime.scope import TaskScope


@dataclass(slots=True, kw_only=True)
class Environment:
    """See the top of the file.

    Args:
        states: where what queues decide is kept.
        random: from 0 to 1.
        scope: of the queues' tasks.
        letters: where dead letters go.
        image: the newest metadata.
        idle_ms_max: a queue without workers is abandoned after this time.
    """

    states: QueueStates
    clock: Clock
    disk: DiskExecutor
    turns: LoopBudget
    random: Callable[[], float]
    scope: TaskScope
    letters: DeadLetterTopics
    image: Callable[[], MetadataImage]
    idle_ms_max: int
    memory: WindowMemory = field(default_factory=WindowMemory)
    counts: CountBook = field(default_factory=CountBook)
