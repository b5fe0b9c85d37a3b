"""The dependencies that all queues of one broker share."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Protocol, TypeAlias

from logcluster.broker.metadata.controller_client import Channels
from logcluster.broker.queues.bodies import BodyLimits
from logcluster.broker.queues.dead_letter_topics import DeadLetterTopics
from logcluster.broker.queues.state_writer import QueueStates
from logcluster.broker.queues.window import WindowMemory
from logcluster.broker.requests.pools import Pools
from logcluster.core.metadata.image import MetadataImage
from logcluster.core.queues.counts import CountBook
from logcluster.model.errors import LogClusterError
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.routing.entries import NamedQueue
from logcluster.model.routing.messages import DeadLetterReason, Message
from logcluster.runtime.clock import Clock
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.runtime.scope import TaskScope

Letters: TypeAlias = Sequence[tuple[Message, DeadLetterReason]]
Receipt: TypeAlias = LogClusterError | list[str] | None
"""A target's response to a message: None, the reason to send it again, or the targets that take it instead."""
Receipts: TypeAlias = Callable[[], Awaitable[Sequence[Receipt]]]


class Router(Protocol):
    """Stores the ended records of a topic's queue in other queues. Every method may raise `LogClusterError`."""

    async def address(self, topic_id: TopicId, letters: Letters) -> Sequence[tuple[Message, Sequence[str]]]:
        """Return each message as a dead letter, with its targets as `letter_paths` writes them. It may have none."""

    async def remake(self, topic_id: TopicId, letters: Letters) -> Sequence[Message]:
        """Return the dead letters of messages that were addressed earlier."""

    async def defer(self, topic_id: TopicId, target: str, messages: Sequence[Message]) -> Receipts | None:
        """As `forward`, but store the copies as scheduled records of the target, unless it is a light queue."""

    async def forward(self, topic_id: TopicId, target: str, messages: Sequence[Message]) -> Receipts | None:
        """Start publishing dead letters to one target. Return None if it no longer exists."""


@dataclass(slots=True, kw_only=True)
class Environment:
    """The services and settings that a queue uses.

    Args:
        states: stores the state of queues.
        random: returns a number from 0 to 1.
        scope: owns the queues' tasks.
        letters: the dead-letter topics.
        image: returns the newest metadata.
        creator_of: returns the user who declared the named queue of a topic, or an empty string.
        named_queue_of: returns the AMQP or cloud queue of a topic. It may be outdated unless `is_catalog_current`.
        consumer_count_of: counts the consumers and workers of a topic's queue, if AMQP clients are attached to it.
        may_be_fenced: see `BrokerLifecycle.may_be_fenced`.
        was_paused: see `PauseDetector.is_recovering`.
        may_be_replaced: see `Isolation.may_be_replaced`.
        router: takes the records whose action is `route`.
        on_worker_left: called with the group of a client's session that has ended, and whether the client was lost.
        on_lease_request: called with the group of a receiver without a session, and how long its request may wait.
    """

    states: QueueStates
    clock: Clock
    disk: DiskExecutor
    turns: LoopBudget
    random: Callable[[], float]
    scope: TaskScope
    letters: DeadLetterTopics
    image: Callable[[], MetadataImage]
    channels: Channels
    pools: Pools
    creator_of: Callable[[TopicId], str] = lambda _: ""
    named_queue_of: Callable[[TopicId], NamedQueue | None] = lambda _: None
    consumer_count_of: Callable[[TopicId], int | None] = lambda _: None
    is_catalog_current: Callable[[], bool] = lambda: True
    may_be_fenced: Callable[[], bool] = lambda: False
    was_paused: Callable[[], bool] = lambda: False
    may_be_replaced: Callable[[TopicIdPartition], bool] = lambda _: False
    router: Router | None = None
    on_worker_left: Callable[[str, bool], None] = lambda *_: None
    on_lease_request: Callable[[str, int], None] = lambda *_: None
    bodies: BodyLimits = field(default_factory=BodyLimits)
    memory: WindowMemory = field(default_factory=WindowMemory)
    counts: CountBook = field(default_factory=CountBook)
