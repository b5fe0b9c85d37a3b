"""Creates topics automatically when a client requests them, as Kafka's brokers do.

Clients repeat their request every 100 ms until the topic exists, and many may do so at once. This broker has at
most one request in flight to the controller, and pauses briefly after a rejection.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from typing import Final, cast

from logcluster.broker.queues import dead_letter_topics
from logcluster.broker.requests.admin import AdminRequests
from logcluster.core.controller.requests import CreateTopics, NewTopic, TopicResult
from logcluster.core.metadata.image import MetadataImage
from logcluster.core.metadata.named_queues import check_automatic_topic, check_not_standby
from logcluster.model.caller import Caller
from logcluster.model.errors import InvalidTopic, LogClusterError, TopicAlreadyExists
from logcluster.model.internal_topics import GROUP_TOPIC, QUEUE_TOPIC, SCHEDULE_TOPIC, TRANSACTION_TOPIC, is_internal
from logcluster.model.names import check_topic_name, refuse_internal
from logcluster.runtime.clock import Clock
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.log_rate_limit import LogRateLimit
from logcluster.runtime.scope import TaskScope

WAITING_MAX: Final = 1_000
"""Topics that are to be made; who asks for more has to ask again."""
PER_REQUEST_MAX: Final = 100
MADE_BY_THE_CLUSTER: Final = frozenset({GROUP_TOPIC, QUEUE_TOPIC, SCHEDULE_TOPIC, TRANSACTION_TOPIC})
"""When they are needed; until then clients may wait for them."""
PAUSE_MS: Final = 1_000
"""After an answer nobody is asked for the same topic again for so long."""

log = get_logger("kafka")


class AutomaticTopics:
    """Creates requested topics in the background.

    Args:
        is_on: False disables automatic creation.
        scope: owns the task that creates the topics.
        partitions: the partition count of each topic; 0 means the cluster's default.
    """

    def __init__(
        self,
        changes: AdminRequests,
        *,
        image: Callable[[], MetadataImage],
        is_on: bool,
        clock: Clock,
        scope: TaskScope,
        partitions: int = 0,
    ) -> None:
        self._image = image
        self._partitions = partitions
        self._changes = changes
        self._is_on = is_on
        self._clock = clock
        self._scope = scope
        self._wanted: dict[str, Caller] = {}
        self._answered: OrderedDict[str, int] = OrderedDict()
        """When, for names about which there was an answer not long ago."""
        self._is_at_work = False
        self._refused_count = 0
        self._refusals_told = LogRateLimit(clock, PAUSE_MS)

    def reconfigure(self, *, is_on: bool, partitions: int) -> None:
        """Use other values from the next request on."""
        self._is_on, self._partitions = is_on, partitions

    def want(self, caller: Caller, name: str) -> None:
        """Have a topic made soon that is not there, if there can be one of this name.

        Raises:
            InvalidTopic: there cannot.
            TopicAuthorizationFailed: the caller may not create it.
        """
        check_topic_name(name)
        if name not in MADE_BY_THE_CLUSTER:
            refuse_internal(name)  # or a producer would ask again and again for what can never be there
        if not self._is_on or is_internal(name):
            return
        self._changes.check(caller, CreateTopics(topics=(NewTopic(name=name),)))
        try:
            check_automatic_topic(self._image(), name)
        except InvalidTopic as error:
            # The topic stays unknown, so the client's records wait for the queue to be created again.
            self._log_rejection(name, error)
            return
        if name in self._wanted or len(self._wanted) >= WAITING_MAX:
            return
        self._forget_old_answers()
        if name in self._answered:
            return
        self._wanted[name] = caller
        if not self._is_at_work:
            self._is_at_work = True
            self._scope.spawn(self._make_all(), name="automatic-topics")

    def _forget_old_answers(self) -> None:
        now_ms = self._clock.monotonic_ms()
        while self._answered:
            name, answered_ms = next(iter(self._answered.items()))
            if now_ms - answered_ms < PAUSE_MS:
                return
            del self._answered[name]

    async def _make_all(self) -> None:
        try:
            while self._wanted:
                # Each caller has rights of its own.
                caller = next(iter(self._wanted.values()))
                names = [name for name, by in self._wanted.items() if by == caller][:PER_REQUEST_MAX]
                await self._make(caller, names)
                now_ms = self._clock.monotonic_ms()
                for name in names:
                    del self._wanted[name]
                    self._answered[name] = now_ms
        finally:
            self._is_at_work = False

    async def _make(self, caller: Caller, names: list[str]) -> None:
        request = CreateTopics(topics=tuple(map(self._new_topic, names)))
        try:
            for name in names:
                check_not_standby(self._image(), name)
            results = cast(tuple[TopicResult, ...], await self._changes.change(caller, request))
        except LogClusterError as error:
            self._log_rejection(names[0], error)
            return
        for result in results:
            if result.error is not None and not isinstance(result.error, TopicAlreadyExists):
                self._log_rejection(result.name, result.error)

    def _new_topic(self, name: str) -> NewTopic:
        """A reader of dead letters can ask for their topic before the first of them has created it."""
        config = dead_letter_topics.TOPIC_CONFIG if self._image().is_dead_letter_topic(name) else {}
        return NewTopic(name=name, partitions=self._partitions, config=config)

    def _log_rejection(self, name: str, error: LogClusterError) -> None:
        """Say why there is no topic; the client learns only that there is none."""
        self._refused_count += 1
        if self._refusals_told.is_due():
            log.warning(
                "topic_not_created", topic=name, error=error.message, hint=error.hint, refused_total=self._refused_count
            )
