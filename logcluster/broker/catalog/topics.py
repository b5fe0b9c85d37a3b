"""Creates the topics of pending queues and deletes those of deleted queues, including a predecessor's unfinished work.

It also keeps the settings of queues equal to their entries, whichever of the two has changed.
Every step may be repeated. A topic is touched only if its `queue.group` equals its name. The topic of a standby
belongs to its follower, so it is neither deleted nor kept in step.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from functools import partial
from itertools import islice
from typing import Any, Final

from logcluster.broker.catalog.environment import RETRY_PAUSE_MS, CatalogEnvironment
from logcluster.broker.catalog.feed import Feed
from logcluster.broker.catalog.writer import Writer
from logcluster.broker.cluster_clock import stamp_ms
from logcluster.core.catalog.cloud_entries import CloudEntry
from logcluster.core.catalog.queue_topics import (
    group_settings,
    has_settings,
    is_queue_topic,
    missing_topic_settings,
    sparing_settings,
    surplus_group_keys,
    surplus_topic_keys,
    topic_settings,
)
from logcluster.core.catalog.records import TopicRemoval
from logcluster.core.catalog.rules import CatalogRules
from logcluster.core.catalog.validation import describe
from logcluster.core.controller.requests import (
    AlterGroupConfig,
    AlterTopicConfig,
    CreateTopics,
    DeleteTopics,
    NewTopic,
    TopicResult,
)
from logcluster.core.metadata.group_config import GROUP_CONFIG_KEYS
from logcluster.core.metadata.image import MetadataDelta, MetadataImage, TopicImage
from logcluster.core.metadata.named_queues import catalog_epoch_of
from logcluster.core.metadata.standby_topics import standby_source_of
from logcluster.core.metadata.topic_config import QUEUE_GROUP_KEY
from logcluster.model.errors import (
    LogClusterError,
    PreconditionFailed,
    RequestTimedOut,
    TopicAlreadyExists,
    UnknownTopicId,
    UnknownTopicOrPartition,
)
from logcluster.model.ids import TopicId
from logcluster.model.routing.entries import NamedQueue
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.failpoints import failpoint
from logcluster.runtime.scope import TaskScope
from logcluster.runtime.wakeups import Signal

log = get_logger("coordinators")

TOPICS_PER_STEP: Final = 100
METADATA_TIMEOUT_MS: Final = 5_000


class QueueTopics:
    """Keeps topics in step with the queues of one leadership. Run `run` in a task.

    Attributes:
        problem: why the last step failed, if it did.
    """

    def __init__(self, environment: CatalogEnvironment, writer: Writer, feed: Feed) -> None:
        self.problem: LogClusterError | None = None
        self._metadata, self._clock = environment.metadata, environment.clock
        self._change = environment.change_metadata
        self._writer, self._state, self._feed = writer, writer.state, feed
        self._waiters: dict[str, dict[asyncio.Future[None], None]] = {}
        self._checking: dict[str, None] = {}
        """The topics that the current step has taken from `unchecked`."""
        self._checked = Signal()
        self._refusals: dict[str, LogClusterError] = {}
        """Why the controller has refused the settings of a queue. They are tried again at its next change."""

    def on_metadata(self, delta: MetadataDelta) -> None:
        """Check a queue whose settings have changed: a request that had timed out may have arrived late."""
        topics = self._metadata.image.topics
        names = [topics[topic_id].name for topic_id in delta.config_changed_topic_ids if topic_id in topics]
        for name in (*names, *delta.config_changed_groups):
            if name in self._state.by_topic:
                self._state.unchecked[name] = None
                self._writer.committed.notify()

    async def configured(self, topics: Iterable[str]) -> None:
        """Wait until the metadata has the settings of these queues, and no request for them is under way.

        Raises:
            PreconditionFailed: the controller has refused them.
        """
        for topic in topics:
            while topic in self._checking or (topic in self._state.unchecked and self._is_outdated(topic)):
                await self._checked.wait()
            if topic in self._refusals and self._is_outdated(topic):
                raise PreconditionFailed(f"the settings of {topic} were refused: {self._refusals[topic]}", hint="")

    def watch(self, topic: str) -> asyncio.Future[None]:
        """Return a future for the end of the next creation or removal of a topic. It raises a creation's error."""
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiters.setdefault(topic, {})[future] = None
        return future

    def unwatch(self, topic: str, future: asyncio.Future[None]) -> None:
        del self._waiters[topic][future]
        if not self._waiters[topic]:
            del self._waiters[topic]
        if not future.cancel() and not future.cancelled():
            future.exception()

    async def run(self) -> None:
        state = self._state
        while True:
            await self._writer.committed.until(lambda: state.removals or state.pending or state.unchecked)
            # Going through the writer ensures that the intents are committed.
            outdated, removals, queues = await self._writer.submit(lambda _: self._next_step())
            try:
                await self._update(outdated)
                await self._remove(removals)
                await self._create(queues)
                self.problem = None
            except LogClusterError as error:
                if self.problem is None:
                    log.warning("catalog_change_delayed", error=error.message)
                self.problem = error
                await self._clock.sleep_ms(RETRY_PAUSE_MS)

    def _next_step(self) -> tuple[list[NamedQueue], list[TopicRemoval], list[NamedQueue]]:
        state = self._state
        for topic in list(islice(state.unchecked, TOPICS_PER_STEP)):
            del state.unchecked[topic]
            if self._is_outdated(topic):
                self._checking[topic] = None
        creatable = (queue for topic, queue in state.pending.items() if topic not in state.removals)
        return (
            [state.by_topic[topic] for topic in self._checking],
            list(islice(state.removals.values(), TOPICS_PER_STEP)),
            list(islice(creatable, TOPICS_PER_STEP)),
        )

    def _is_outdated(self, topic: str) -> bool:
        queue, image = self._state.by_topic.get(topic), self._metadata.image
        if not (queue and queue.topic_id and queue.topic_id in image.topics) or standby_source_of(self._topic(topic)):
            return False
        is_foreign = image.topics[queue.topic_id].config.get(QUEUE_GROUP_KEY, topic) != topic
        return not is_foreign and not has_settings(queue, image)

    async def _update(self, queues: Sequence[NamedQueue]) -> None:
        """Change the settings of queues. After an error, a later step checks them again."""

        async def update(queue: NamedQueue) -> None:
            self._refusals.pop(queue.topic, None)
            await _noting(self._refusals, queue.topic, partial(self._configure, queue))
            if (refusal := self._refusals.get(queue.topic)) is None:
                await self._see(lambda image: queue.topic_id not in image.topics or has_settings(queue, image))
                await self._writer.submit(partial(CatalogRules.announce_settings, topic=queue.topic))
            else:
                log.warning("catalog_change_delayed", error=refusal.message)
            del self._checking[queue.topic]

        try:
            if any(queue.options.dead_letter_exchange is not None for queue in queues):
                # A leader whose view lacks the exchange would drop what the new limits end.
                await self._feed.settle(self._feed.position.sequence)
            if queues:
                await _all(map(update, queues))
        finally:
            self._state.unchecked.update(self._checking)
            self._checking.clear()
            self._checked.notify()

    async def delete(self, removals: Sequence[TopicRemoval], *, leader_epoch_max: int | None = None) -> None:
        """Delete the topics of queues, and wait until the metadata shows that. See `DeleteTopics`."""
        topic_ids = {
            topic.name: topic.topic_id
            for removal in removals
            if (topic := self._topic(removal.topic))
            and is_queue_topic(topic)
            and not standby_source_of(topic)
            and removal.topic_id in (None, topic.topic_id)
        }
        if topic_ids:
            request = DeleteTopics(names=tuple(topic_ids), topic_ids=topic_ids, leader_epoch_max=leader_epoch_max)
            for result in await self._change(request):
                if result.error is not None and not isinstance(result.error, UnknownTopicOrPartition | UnknownTopicId):
                    raise result.error
            await self._see(lambda image: not any(topic_id in image.topics for topic_id in topic_ids.values()))

    async def _remove(self, removals: Sequence[TopicRemoval]) -> None:
        if not removals:
            return
        await self.delete(removals)
        failpoint("catalog.topic.after_delete")
        await _all(self._forget_group(removal.topic) for removal in removals)
        for removal in removals:
            done = self._writer.submit(partial(CatalogRules.finish_removal, removal=removal))
        await done
        for removal in removals:
            self._refusals.pop(removal.topic, None)
            self._wake(removal.topic, None)

    async def _forget_group(self, name: str) -> None:
        """Unset a group's settings, unless they now belong to another topic of that name."""
        if self._topic(name) is None:
            await self._change(AlterGroupConfig(group=name, set_values={}, unset_keys=tuple(GROUP_CONFIG_KEYS)))

    async def _create(self, queues: Sequence[NamedQueue]) -> None:
        if not queues:
            return
        errors: dict[str, LogClusterError] = {}
        await _all(_noting(errors, queue.topic, partial(self._prepare, queue)) for queue in queues)
        failpoint("catalog.topic.before_create")
        new = [queue for queue in queues if queue.topic not in errors and self._topic(queue.topic) is None]
        if new:
            topics = tuple(NewTopic(name=queue.topic, partitions=1, config=topic_settings(queue)) for queue in new)
            results: Sequence[TopicResult] = await self._change(CreateTopics(topics=topics))
            for result in results:
                if result.error is not None and not isinstance(result.error, TopicAlreadyExists):
                    errors[result.name] = result.error
            names = [result.name for result in results if result.name not in errors]
            await self._see(lambda image: all(name in image.topic_ids for name in names))
        failpoint("catalog.topic.after_create")
        topic_ids: dict[str, TopicId] = {}
        await _all(
            _noting(errors, queue.topic, partial(self._adopt, queue, topic_ids))
            for queue in queues
            if queue.topic not in errors
        )
        await _all(self._forget_group(name) for name in errors)
        for queue in queues:
            done = self._writer.submit(partial(self._finish_creation, queue, topic_ids.get(queue.topic)))
        await done
        for queue in queues:
            error = errors.get(queue.topic)
            self._wake(queue.topic, None if error is None else _refusal(queue, error))

    def _finish_creation(self, queue: NamedQueue, topic_id: TopicId | None, rules: CatalogRules) -> None:
        # The reaper ignores pending queues, so a queue whose topic was just deleted must stay pending.
        if topic_id is None or topic_id in self._metadata.image.topics:
            rules.finish_creation(queue, topic_id)

    async def _prepare(self, queue: NamedQueue) -> None:
        """Set the group's settings, which must be in place before the topic's queue starts."""
        if (topic := self._topic(queue.topic)) is not None:
            _check_adoptable(topic)
        await self._configure(queue)

    async def _configure(self, queue: NamedQueue) -> None:
        """Give an existing topic and the group their settings."""
        is_live = queue.topic_id is not None and not isinstance(queue, CloudEntry)
        epoch = catalog_epoch_of(self._metadata.image) if is_live or isinstance(queue, CloudEntry) else None
        # A new queue's group comes last, because its settings freeze both. A live one must route before limits apply.
        steps = [self._configure_topic, self._configure_group]
        for step in reversed(steps) if is_live else steps:
            await step(queue, epoch)

    async def _configure_topic(self, queue: NamedQueue, epoch: int | None) -> None:
        if (topic := self._topic(queue.topic)) is not None:
            values, keys = missing_topic_settings(queue, topic.config), surplus_topic_keys(queue, topic.config)
            values |= sparing_settings(queue, topic.config, stamp_ms(self._clock))
            if values or keys:
                request = AlterTopicConfig(topic=topic.name, set_values=values, unset_keys=keys, catalog_epoch=epoch)
                await self._change(request)

    async def _configure_group(self, queue: NamedQueue, epoch: int | None) -> None:
        values, keys = group_settings(queue), surplus_group_keys(queue)
        await self._change(AlterGroupConfig(group=queue.topic, set_values=values, unset_keys=keys, catalog_epoch=epoch))

    async def _adopt(self, queue: NamedQueue, topic_ids: dict[str, TopicId]) -> None:
        """Note the ID of a queue's topic, once the metadata shows all its settings."""
        topic = self._topic(queue.topic)
        if topic is None:
            raise RequestTimedOut(f"topic {queue.topic} was deleted while its queue was being created")
        _check_adoptable(topic)
        await self._see(partial(has_settings, queue))
        topic_ids[topic.name] = topic.topic_id

    def _topic(self, name: str) -> TopicImage | None:
        return self._metadata.image.topic_by_name(name)

    async def _see(self, condition: Callable[[MetadataImage], bool]) -> None:
        if not await self._metadata.wait_until(condition, timeout_ms=METADATA_TIMEOUT_MS):
            raise RequestTimedOut("a change of a queue's topic has not reached the coordinator's metadata")

    def _wake(self, topic: str, error: LogClusterError | None) -> None:
        for future in self._waiters.get(topic, ()):
            if future.done():
                continue
            if error is None:
                future.set_result(None)
            else:
                future.set_exception(error)


def _check_adoptable(topic: TopicImage) -> None:
    if not is_queue_topic(topic) or len(topic.partitions) != 1:
        obstacle = "has more than one partition" if is_queue_topic(topic) else "was not created as a queue"
        raise PreconditionFailed(
            f"topic {topic.name} already exists, and {obstacle}",
            hint="choose another name for the queue, or delete the topic",
        )


def _refusal(queue: NamedQueue, error: LogClusterError) -> PreconditionFailed:
    return PreconditionFailed(f"cannot create {describe(queue)}: {error.message}", hint=error.hint)


async def _noting(errors: dict[str, LogClusterError], topic: str, work: Callable[[], Awaitable[None]]) -> None:
    """Note a final refusal of one queue. Any other error makes the whole step start again."""
    try:
        await work()
    except LogClusterError as error:
        if error.retriable or not error.definite:
            raise
        errors[topic] = error


async def _all(works: Iterable[Coroutine[Any, Any, None]]) -> None:
    """Run requests concurrently until all have ended, so that none overlaps the next step. Raise the first error."""
    errors: list[LogClusterError] = []

    async def run(work: Coroutine[Any, Any, None]) -> None:
        try:
            await work
        except LogClusterError as error:
            errors.append(error)

    pending = list(works)
    try:
        async with TaskScope("catalog-topics") as scope:
            for task in [scope.spawn(run(work), name="request") for work in pending]:
                await task
    finally:
        for work in pending:
            work.close()
    if errors:
        raise errors[0]
