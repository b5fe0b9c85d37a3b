"""Runs the real controller over a committed log, term after term. The quorum is modelled as delays and failovers.

A request is handled immediately and its records are replayed into the working state. Responses are sent in order, each
when its entry is committed. A failover drops a suffix of the uncommitted entries, and the new term starts from the
committed state. Callers whose entries were dropped receive `Disconnected`, which leaves the outcome unknown. Brokers
learn committed images; the world transports them.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial
from random import Random

from logcluster.core.controller.controller import Controller, ControllerConfig
from logcluster.core.controller.requests import CreateTopics, NewTopic, Request, Response
from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_MAX
from logcluster.core.metadata.image import EMPTY, MetadataImage
from logcluster.core.metadata.registrations import PartitionRegistration
from logcluster.model.errors import Disconnected, LogClusterError, NotController
from logcluster.model.ids import TopicId
from logcluster.model.invariants import InvariantViolation
from logcluster_sim.cores.replication_options import ReplicationOptions
from logcluster_sim.cores.result import RunRecorder
from logcluster_sim.cores.schedule import Schedule

SESSION_TIMEOUT_MS = 350
HEARTBEAT_MS = 90
CLUSTER_ID = "c"
TOPIC = "orders"

Answer = Callable[[Response | LogClusterError], None]


@dataclass(slots=True)
class _Entry:
    """A proposed entry: the state after replaying it, and the callback that waits for its commit."""

    image: MetadataImage
    waiters: list[tuple[Answer, Response]] = field(default_factory=list)


class ControllerHost:
    """Runs a `Controller`, and calls `on_commit` with every committed image."""

    def __init__(
        self,
        schedule: Schedule,
        options: ReplicationOptions,
        book: RunRecorder,
        on_commit: Callable[[MetadataImage, MetadataImage], None],
    ) -> None:
        self._schedule = schedule
        self._options = options
        self._book = book
        self._on_commit = on_commit
        self._config = ControllerConfig(
            cluster_id=CLUSTER_ID,
            session_timeout_ms=SESSION_TIMEOUT_MS,
            disconnect_grace_ms=60,
            leader_rebalance_interval_ms=400 if options.elect else None,
        )
        self._random = Random(schedule.rng.getrandbits(32))
        self._term = 0
        self._next_index = 1
        self._pending: deque[_Entry] = deque()
        self._fails_after_proposal: int | None = None
        """Downtime of a failover that strikes while the next entry is still uncommitted."""
        self.committed: MetadataImage = replace(EMPTY, feature_level=FEATURE_LEVEL_MAX)
        self.controller: Controller | None = None
        self.topic_id: TopicId | None = None
        self.begin_term()

    # -- terms ---------------------------------------------------------------------------------------------------

    def begin_term(self) -> None:
        """A new active controller over committed state."""
        self._term += 1
        self._next_index = self.committed.offset + 2  # the new term's first entry is the quorum's own
        self.controller = Controller(
            self.committed, config=self._config, random=self._random, now_ms=self._schedule.now_ms
        )
        self._schedule.at(40, self._turn, self._term)

    def end_term(self, *, kept_entries: int) -> None:
        """The active controller is gone: the first `kept_entries` uncommitted ones survive, the others do not."""
        self.controller = None
        for entry in list(self._pending)[:kept_entries]:
            self._apply(entry)
        dropped = list(self._pending)[kept_entries:]
        self._pending.clear()
        if dropped:
            self._book.probe("core.controller.uncommitted_dropped")
        for entry in dropped:
            for answer, _ in entry.waiters:
                answer(Disconnected("the active controller changed"))

    def fail_over(self, downtime_ms: int) -> None:
        """One term ends; another begins after `downtime_ms`."""
        if self.controller is None:
            return
        lost = self._schedule.chance(self._options.uncommitted_lost)
        self.end_term(kept_entries=self._schedule.below(len(self._pending)) if lost else len(self._pending))
        self._schedule.at(downtime_ms, self.begin_term)
        self._book.probe("core.controller.failover")

    def fail_over_soon(self, downtime_ms: int) -> None:
        """As `fail_over`, but at an unlucky moment: just after the next entry was proposed."""
        self._fails_after_proposal = downtime_ms

    def heal(self) -> None:
        """No more failovers."""
        self._fails_after_proposal = None

    def _turn(self, term: int) -> None:
        """What the passing of time asks for."""
        if term != self._term or self.controller is None:
            return
        for request in self.controller.due(self._schedule.now_ms):
            self.submit(request, _ignore)
        self._schedule.at(40, self._turn, term)

    # -- requests ------------------------------------------------------------------------------------------------

    def submit(self, request: Request, answer: Answer) -> None:
        """Handle a request; `answer` hears the response at commit, or an error."""
        controller = self.controller
        if controller is None:
            answer(NotController("no active controller"))
            return
        index = self._next_index
        try:
            result = controller.handle(request, now_ms=self._schedule.now_ms, index=index)
        except LogClusterError as error:
            answer(error)
            return
        except InvariantViolation as violation:
            self._book.find("core-invariant", f"controller: {violation}")
            answer(Disconnected("the controller stopped"))
            self.fail_over(50)
            return
        if result.more is not None:
            # The next step, once this one is committed; a controller that ends before leaves it to the next one.
            more = result.more
            result = replace(result, more=None)
            answer = partial(self._go_on, self._term, more, answer)
        if result.records:
            self._next_index += 1
            controller.replay(result.records, index=index, term=self._term)
            self._pending.append(_Entry(controller.image, [(answer, result.response)]))
            self._schedule.at(1 + self._schedule.below(self._options.delay_ms_max), self._commit, self._term)
            if self._fails_after_proposal is not None:
                self._schedule.at(0, self.fail_over, self._fails_after_proposal)
                self._fails_after_proposal = None
        elif self._pending:
            self._pending[-1].waiters.append((answer, result.response))
        else:
            answer(result.response)

    def _go_on(self, term: int, request: Request, answer: Answer, response: Response | LogClusterError) -> None:
        if isinstance(response, LogClusterError) or term != self._term:
            answer(Disconnected("the active controller changed"))
        else:
            self._schedule.at(0, self.submit, request, answer)

    def _commit(self, term: int) -> None:
        """One entry more is committed, the oldest first."""
        if term == self._term and self._pending:
            self._apply(self._pending.popleft())

    def _apply(self, entry: _Entry) -> None:
        before, self.committed = self.committed, entry.image
        if self.controller is not None:
            self._check(self.controller)
        self._on_commit(before, entry.image)
        for answer, response in entry.waiters:
            answer(response)

    def _check(self, controller: Controller) -> None:
        try:
            controller.check()
        except InvariantViolation as violation:
            self._book.find("core-invariant", f"controller: {violation}")

    # -- the one partition ---------------------------------------------------------------------------------------

    def create_topic(self) -> None:
        """Create the topic; every broker is registered and active."""
        options = self._options
        topic = NewTopic(
            name=TOPIC,
            partitions=1,
            replication_factor=options.replication_factor,
            config={
                "min.insync.replicas": str(options.min_in_sync),
                "flush.mode": "sync" if options.is_synced else "async",
            },
        )
        self.submit(CreateTopics(topics=(topic,)), _ignore)

    @property
    def partition(self) -> PartitionRegistration | None:
        """The partition as committed; None before the topic exists."""
        return partition_of(self.committed)


def partition_of(image: MetadataImage) -> PartitionRegistration | None:
    """The one partition of an image."""
    topic = image.topic_by_name(TOPIC)
    return None if topic is None else topic.partitions[0]


def _ignore(response: Response | LogClusterError) -> None:
    """Nobody waits for this."""
    del response
