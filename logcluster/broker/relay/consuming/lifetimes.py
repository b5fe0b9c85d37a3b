"""Schedules the checks that delete unused queues: auto-delete queues, and those with `expires_ms`.

A failure can make a queue look unused. It puts the queue in doubt, and a queue in doubt is not deleted. The doubt ends
after `queues.failure_grace_ms`, or when the last consumer leaves by itself and no broker can have another.
A queue is also in doubt while a restore or a standby keeps clients from its topic, and the grace period follows that.
"""

from __future__ import annotations

import asyncio
import heapq
from collections.abc import Awaitable, Callable
from typing import Final

from logcluster.broker.cluster_clock import expiry_ms
from logcluster.broker.relay.consuming.environment import Environment
from logcluster.core.metadata.image import MetadataDelta
from logcluster.core.metadata.standby_topics import standby_source_of
from logcluster.model.ids import TopicId
from logcluster.model.routing.entries import NamedQueue

LATE_MS: Final = 1_000
"""A timer that fires this late shows that the broker was paused."""
RETRY_MS: Final = 1_000
WORKER_CHECK_MS: Final = 3_000
"""How often an auto-delete queue is checked while only workers of other protocols use it. They leave unnoticed."""
CHECKS_AT_ONCE_MAX: Final = 16
CHECK_PAUSE_MS: Final = 20


class _Lifetime:
    __slots__ = ("check_ms", "doubt_until_ms", "leader_epoch", "newest_ms", "queue", "used_ms")

    def __init__(self, queue: NamedQueue) -> None:
        self.queue = queue
        self.leader_epoch: int | None = None
        """None while another broker leads the queue."""
        self.used_ms = 0
        self.newest_ms: int | None = None
        """The newest timestamp in the queue when it first looked expired."""
        self.doubt_until_ms: int | None = None
        self.check_ms: int | None = None


class Lifetimes:
    """The queues that end by themselves, with one timer for all that this broker leads.

    Args:
        check: called with a queue's topic ID and leader epoch when it may have to be deleted.
    """

    def __init__(self, environment: Environment, check: Callable[[TopicId, int], None]) -> None:
        self._environment = environment
        self._check = check
        self._lifetimes: dict[TopicId, _Lifetime] = {}
        self._closed: set[TopicId] = set()
        """The topics that were seen closed. The catalog may report a queue only after its topic has opened."""
        self._checks: list[tuple[int, TopicId]] = []
        """A heap. An entry counts only if its time is the queue's `check_ms`."""
        self._timer: asyncio.TimerHandle | None = None
        self._timer_ms = 0
        self._is_over = False

    def add(self, queue: NamedQueue) -> None:
        """Watch a queue, if it can end by itself."""
        if queue.topic_id is not None and (queue.is_auto_delete or queue.options.expires_ms is not None):
            self._lifetimes[queue.topic_id] = _Lifetime(queue)
            self._follow(queue.topic_id)
            self._follow_closing(queue.topic_id)

    def change(self, queue: NamedQueue) -> None:
        """Follow a queue's new options. Its `expires_ms` starts again."""
        if queue.topic_id is not None and queue.topic_id in self._lifetimes:
            self._lifetimes[queue.topic_id].queue = queue
            self.use(queue.topic_id)
        elif queue.topic_id is not None:
            self.add(queue)
            if any(broker.is_fenced for broker in self._environment.loader.image.brokers.values()):
                self.doubt(queue.topic_id)  # consumers that were lost earlier have not been noted

    def remove(self, topic_id: TopicId) -> None:
        """Forget a deleted queue."""
        self._lifetimes.pop(topic_id, None)

    def end(self) -> None:
        """Check nothing more."""
        self._is_over = True
        if self._timer is not None:
            self._timer.cancel()

    def on_metadata(self, delta: MetadataDelta) -> None:
        """Start the time of the queues that this broker has become the leader of, and note fenced brokers."""
        for topic_id in (*(topic.topic_id for topic in delta.created_topics), *delta.config_changed_topic_ids):
            self._follow_closing(topic_id)
        self._closed.difference_update(topic.topic_id for topic in delta.removed_topics)
        if self._lifetimes:
            brokers = self._environment.loader.image.brokers
            if any(broker_id in brokers and brokers[broker_id].is_fenced for broker_id in delta.changed_broker_ids):
                # Its clients may keep a queue alive by gets and declarations, which leave no trace here.
                for topic_id, lifetime in self._lifetimes.items():
                    if lifetime.queue.options.expires_ms is not None:
                        self.doubt(topic_id)
            for partition in delta.changed_partitions:
                if partition.topic_id in self._lifetimes:
                    self._follow(partition.topic_id)

    def _follow(self, topic_id: TopicId) -> None:
        environment, lifetime = self._environment, self._lifetimes[topic_id]
        partition = environment.loader.image.partition(topic_id, 0)
        if partition is None or partition.leader_id != environment.broker_id:
            lifetime.leader_epoch = lifetime.check_ms = None
        elif lifetime.leader_epoch != partition.leader_epoch:
            lifetime.leader_epoch = partition.leader_epoch
            self.use(topic_id)
            if partition.leader_epoch:
                self.doubt(topic_id)

    def _follow_closing(self, topic_id: TopicId) -> None:
        if self._is_closed(topic_id):
            self._closed.add(topic_id)
        elif topic_id in self._closed and topic_id in self._lifetimes:
            self._closed.remove(topic_id)
            self.use(topic_id)
            # ablation restore-queue-grace: skip
            self.doubt(topic_id)

    def on_worker_left(self, group: str, is_lost: bool) -> None:
        """The session of a native or Kafka worker has ended. A queue's group has the name of its topic."""
        topic_id = self._environment.loader.image.topic_ids.get(group)
        if topic_id is not None:
            self.use(topic_id)
            if is_lost:
                self.doubt(topic_id)

    def on_lease_request(self, group: str, wait_ms: int) -> None:
        """A receiver without a session uses a queue, as a get does."""
        if self._lifetimes and (topic_id := self._environment.loader.image.topic_ids.get(group)) is not None:
            self.use(topic_id, wait_ms)

    def doubt(self, topic_id: TopicId) -> None:
        """A failure may have cut off clients of a queue: keep it for the grace period."""
        if (lifetime := self._lifetimes.get(topic_id)) is not None:
            grace_ms = self._environment.failure_grace_ms
            lifetime.doubt_until_ms = self._environment.clock.monotonic_ms() + grace_ms
            self.check_in(topic_id, grace_ms)

    def end_doubt(self, topic_id: TopicId) -> None:
        """No consumer of a queue is missing."""
        if (lifetime := self._lifetimes.get(topic_id)) is not None:
            lifetime.doubt_until_ms = None

    def is_in_doubt(self, topic_id: TopicId) -> bool:
        """Return whether a queue must be kept even if it looks unused. If so, check it again when that ends."""
        if self._environment.may_be_fenced() or self._is_closed(topic_id):
            self.doubt(topic_id)
        lifetime = self._lifetimes.get(topic_id)
        if lifetime is None or lifetime.doubt_until_ms is None:
            return False
        remaining_ms = lifetime.doubt_until_ms - self._environment.clock.monotonic_ms()
        if remaining_ms > 0:
            self.check_in(topic_id, remaining_ms)
        # ablation unused-queue-grace: False
        return remaining_ms > 0

    def use(self, topic_id: TopicId, duration_ms: int = 0) -> None:
        """Restart a queue's `expires_ms` at the end of a use that lasts so long."""
        lifetime = self._lifetimes.get(topic_id)
        if lifetime is not None and lifetime.queue.options.expires_ms is not None:
            lifetime.used_ms = max(lifetime.used_ms, self._environment.clock.monotonic_ms() + duration_ms)
            lifetime.newest_ms = None
            self.check_in(topic_id, lifetime.queue.options.expires_ms)

    def has_expired(self, topic_id: TopicId) -> bool:
        """Return whether a queue has been unused for `expires_ms`. If not, check it again when it may be."""
        lifetime = self._lifetimes.get(topic_id)
        if lifetime is None or lifetime.queue.options.expires_ms is None or lifetime.leader_epoch is None:
            return False
        remaining_ms = lifetime.used_ms + lifetime.queue.options.expires_ms - self._environment.clock.monotonic_ms()
        if remaining_ms > 0:
            self.check_in(topic_id, remaining_ms)
        return remaining_ms <= 0

    async def awaits_messages(self, topic_id: TopicId, find_newest_ms: Callable[[], Awaitable[int]]) -> bool:
        """Return whether an expired queue's messages are younger than `expires_ms`. Later messages do not count.

        A wrong clock postpones the expiry of messages, but not that of their queue.
        """
        lifetime = self._lifetimes.get(topic_id)
        if lifetime is None or lifetime.queue.options.expires_ms is None:
            return False
        if lifetime.newest_ms is None:
            lifetime.newest_ms = await find_newest_ms()
        return expiry_ms(self._environment.clock) < lifetime.newest_ms + lifetime.queue.options.expires_ms

    def check_in(self, topic_id: TopicId, delay_ms: int) -> None:
        """Check a queue after this time at the latest."""
        lifetime = self._lifetimes.get(topic_id)
        if lifetime is None or lifetime.leader_epoch is None:
            return
        check_ms = self._environment.clock.monotonic_ms() + delay_ms
        if lifetime.check_ms is None or check_ms < lifetime.check_ms:
            lifetime.check_ms = check_ms
            heapq.heappush(self._checks, (check_ms, topic_id))
            if len(self._checks) > 2 * len(self._lifetimes) + CHECKS_AT_ONCE_MAX:
                self._checks = sorted({entry for entry in self._checks if self._is_current(*entry)})
            self._set_timer(check_ms)

    def _is_closed(self, topic_id: TopicId) -> bool:
        topic = self._environment.loader.image.topics.get(topic_id)
        # ablation standby-queue-grace: topic is not None and bool(topic.config.get("restore.id"))
        return topic is not None and bool(topic.config.get("restore.id") or standby_source_of(topic))

    def _is_current(self, check_ms: int, topic_id: TopicId) -> bool:
        return topic_id in self._lifetimes and self._lifetimes[topic_id].check_ms == check_ms

    def _set_timer(self, time_ms: int) -> None:
        if self._is_over or (self._timer is not None and self._timer_ms <= time_ms):
            return
        if self._timer is not None:
            self._timer.cancel()
        self._timer_ms = time_ms
        delay_ms = max(1, time_ms - self._environment.clock.monotonic_ms())
        self._timer = asyncio.get_running_loop().call_later(delay_ms / 1000, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        now_ms, count = self._environment.clock.monotonic_ms(), 0
        if now_ms - self._timer_ms >= LATE_MS:
            for topic_id in [topic_id for check_ms, topic_id in self._checks if check_ms <= now_ms]:
                self.doubt(topic_id)
        while self._checks and self._checks[0][0] <= now_ms and count < CHECKS_AT_ONCE_MAX:
            check_ms, topic_id = heapq.heappop(self._checks)
            if self._is_current(check_ms, topic_id):
                lifetime = self._lifetimes[topic_id]
                assert lifetime.leader_epoch is not None
                lifetime.check_ms = None
                if not self._is_closed(topic_id):  # opening it schedules the next check
                    self._check(topic_id, lifetime.leader_epoch)
                count += 1
        if self._checks:
            self._set_timer(max(self._checks[0][0], now_ms + CHECK_PAUSE_MS))
