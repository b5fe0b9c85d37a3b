"""Feeds the log to a shard's sessions, and starts new subscriptions at a consistent point of it.

A subscription starts when the cursors have passed the end that the log had after SUBSCRIBE arrived. It therefore gets
nothing that was acknowledged earlier, and everything that is published after SUBACK. Its retained messages are the last
ones before the cursors: those from the retained shard, updated with the records that this shard has passed meanwhile.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple, TypeAlias

from logcluster.broker.cluster_clock import time_gap
from logcluster.broker.mqtt.environment import REQUEST_TIMEOUT_MS
from logcluster.broker.mqtt.following import Following, LogAccess
from logcluster.broker.mqtt.retained import RetainedClient
from logcluster.broker.mqtt.writer import ShardWriter
from logcluster.core.mqtt.cursors import Block, PartitionKey
from logcluster.core.mqtt.dispatch import Dispatcher
from logcluster.core.mqtt.messages import is_expired, make_entry
from logcluster.core.mqtt.reasons import MqttError, Reason
from logcluster.core.mqtt.records import RetainedRecord
from logcluster.core.mqtt.requests import SEND_IF_NEW, SEND_NEVER, Subscription
from logcluster.core.mqtt.retained import retained_in
from logcluster.core.mqtt.session import Session
from logcluster.core.mqtt.sessions import Sessions
from logcluster.core.mqtt.topics import SHARE_PREFIX, FilterTree
from logcluster.model.errors import LogClusterError, RequestTimedOut

HISTORY_MS: Final = 2_000
"""Covers the time between a listener and a shard learning of a new rule in `mqtt.topics`."""
FILTERS_PER_ROUND: Final = 1_000
REQUESTS_PER_TURN: Final = 100

_Retained: TypeAlias = dict[bytes, RetainedRecord]
_Seen: TypeAlias = FilterTree[dict[bytes, RetainedRecord | None]]


class Start(NamedTuple):
    """Subscriptions that wait for their starting point.

    Attributes:
        session: returns their session at that point, or None if they are no longer wanted.
        done: receives a reason code for each, and ends the journal's operation.
    """

    subscriptions: list[Subscription]
    session: Callable[[], Session | None]
    done: Callable[[Session, list[int]], None]
    fail: Callable[[MqttError], None]
    takes_retained: bool = True


class Dispatching:
    """Run `dispatch` and `subscribe` in tasks."""

    def __init__(self, access: LogAccess, retained: RetainedClient, writer: ShardWriter, sessions: Sessions) -> None:
        self.following = Following(access, writer, history_ms=HISTORY_MS)
        self._access, self._retained, self._writer, self._sessions = access, retained, writer, sessions
        self._clock = access.environment.clock
        self._dispatcher = Dispatcher(sessions, self.following.cursors)
        self._between_blocks = asyncio.Lock()
        self._starts: deque[Start] = deque()
        self._has_starts = asyncio.Event()
        self._seen: _Seen | None = None
        """During a round of subscriptions, the retained messages that the cursors have passed, by filter."""

    def add(self, start: Start) -> None:
        self._starts.append(start)
        self._has_starts.set()

    def discard(self) -> None:
        self._starts.clear()

    def tick(self) -> None:
        self.following.tick()
        if self.following.is_on and self._sessions.index.is_empty and self._seen is None:
            self.following.stop()

    async def dispatch(self) -> None:
        following = self.following
        while True:
            await following.has_blocks.wait()
            async with self._between_blocks:
                await self._writer.room()
                while (block := following.next_block()) is not None and not self._dispatcher.is_step_full:
                    await self._dispatch_block(block)
                self._dispatcher.end_step()
            following.progress.notify()
            await self._clock.sleep_ms(0)

    async def _dispatch_block(self, block: Block) -> None:
        following = self.following
        if self._seen is not None:
            for topic, record in retained_in(block, following.cursors.offsets[block.key]):
                for changes in self._seen.match(topic):
                    changes[topic] = record
        is_split = False
        while following.next_block() is block and not self._dispatcher.dispatch(block):
            is_split = True
            await self._end_step()
        following.follower.finish(block)
        if is_split:  # a backlog must not keep the lock for ever
            self._dispatcher.fill_step()

    async def _end_step(self) -> None:
        self._dispatcher.end_step()
        await self._clock.sleep_ms(0)
        await self._writer.room()

    async def subscribe(self) -> None:
        while True:
            await self._has_starts.wait()
            starts: list[Start] = []
            filter_count = 0
            while self._starts and filter_count < FILTERS_PER_ROUND:
                starts.append(self._starts.popleft())
                filter_count += len(starts[-1].subscriptions)
            if not self._starts:
                self._has_starts.clear()
            try:
                await self._start_all(starts)
            except LogClusterError as error:
                for start in starts:
                    start.fail(MqttError(Reason.SERVER_UNAVAILABLE, f"cannot subscribe now: {error.message}"))
            finally:
                self._seen = None

    async def _start_all(self, starts: list[Start]) -> None:
        following = self.following
        seen: _Seen = FilterTree()
        for start in starts:
            for subscription in start.subscriptions:
                if start.takes_retained and _may_get_retained(subscription):
                    seen.put(subscription.topic_filter, {})
        self._seen = seen
        topics = self._access.topics.topics
        ends = await self._access.reads.ends(topics)
        if not following.is_on:
            following.cursors.start_at(topics, ends)
            following.start()
        found = await self._retained.find_all(seen.values, ends)
        if not await following.reach(_behind(found, ends), REQUEST_TIMEOUT_MS):
            raise RequestTimedOut("the delivery of messages is behind the log")
        async with self._between_blocks:
            following.save()
            for topic_filter, messages in found.items():
                for topic, record in seen.values[topic_filter].items():
                    if record is None:
                        messages.pop(topic, None)
                    else:
                        messages[topic] = record
            for count, start in enumerate(starts, 1):
                await self._start(start, found)
                if count % REQUESTS_PER_TURN == 0:
                    await self._end_step()

    async def _start(self, start: Start, found: Mapping[bytes, _Retained]) -> None:
        if (session := start.session()) is None:
            return
        codes: list[int] = []
        accepted: dict[bytes, Subscription] = {}
        for subscription in start.subscriptions:
            topic_filter = subscription.topic_filter
            is_new = topic_filter not in session.subscriptions and topic_filter not in accepted
            gets_retained = start.takes_retained and _may_get_retained(subscription)
            gets_retained &= is_new or subscription.retain_handling != SEND_IF_NEW
            is_refused = is_new and not self._sessions.has_room(session, added_count=len(accepted) + 1)
            if is_refused or (gets_retained and topic_filter not in found):
                codes.append(Reason.QUOTA_EXCEEDED)
                continue
            if gets_retained and not await self._send_retained(start, session, subscription, found[topic_filter]):
                return
            codes.append(subscription.qos)
            if is_new or topic_filter in accepted:
                accepted[topic_filter] = subscription
        for subscription, code in zip(start.subscriptions, codes, strict=True):
            if code != Reason.QUOTA_EXCEEDED:
                self._sessions.subscribe(session, subscription)
        self._dispatcher.save_step()
        start.done(session, codes)

    async def _send_retained(self, start: Start, session: Session, options: Subscription, messages: _Retained) -> bool:
        """Return False if the subscription is no longer wanted."""
        identifiers = (options.identifier,) if options.identifier else ()
        wall_ms = self._clock.now_ms()
        for record in messages.values():
            if self._dispatcher.is_step_full:
                await self._end_step()
                if start.session() is not session:
                    return False
            entry = make_entry(record.body, min(record.qos, options.qos), retain=True, subscription_ids=identifiers)
            if not is_expired(entry, wall_ms, time_gap(self._clock)):
                self._dispatcher.enqueue(session, entry)
        return True


def _may_get_retained(subscription: Subscription) -> bool:
    return subscription.retain_handling != SEND_NEVER and not subscription.topic_filter.startswith(SHARE_PREFIX)


def _behind(found: Mapping[bytes, _Retained], ends: Mapping[PartitionKey, int]) -> dict[PartitionKey, int]:
    """Extend the ends past the retained messages, so that no older record follows one as a live message."""
    extended = dict(ends)
    for messages in found.values():
        for topic_id, partition, offset, *_ in messages.values():
            if offset >= extended.get((topic_id, partition), offset + 1):
                extended[topic_id, partition] = offset + 1
    return extended
