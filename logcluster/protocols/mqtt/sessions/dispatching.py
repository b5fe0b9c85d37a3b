"""Feeds the log to a shard's sessions, and starts new subscriptions at a consistent point of it.

A subscription starts when the cursors have passed the end that the log had after SUBSCRIBE arrived. It therefore gets
nothing that was acknowledged earlier, and everything that is published after SUBACK. Its retained messages are the last
ones before the cursors: those from the retained shard, updated with the records that this shard has passed meanwhile.

A round handles a bounded amount of retained messages for each user. A request with more takes several rounds, and its
subscriptions start in the last. Until then, it also gets the changes of the retained messages that it has been sent.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Mapping
from typing import Final

from logcluster.broker.cluster_clock import time_gap
from logcluster.core.mqtt.messages import is_expired, make_entry, read_record
from logcluster.core.mqtt.reasons import MqttError, Reason
from logcluster.core.mqtt.records import RetainedRecord
from logcluster.core.mqtt.requests import SEND_ONLY, Subscription
from logcluster.model.errors import LogClusterError, RequestTimedOut
from logcluster.model.limits import MIB
from logcluster.protocols.mqtt.core.backlog import owed_target
from logcluster.protocols.mqtt.core.cursors import Block, PartitionKey
from logcluster.protocols.mqtt.core.dispatch import Dispatcher
from logcluster.protocols.mqtt.core.payloads import Payloads
from logcluster.protocols.mqtt.core.retained import Found, Query, RecentChanges, retained_in
from logcluster.protocols.mqtt.core.session import Session
from logcluster.protocols.mqtt.core.sessions import Sessions
from logcluster.protocols.mqtt.core.subscribing import Start, Starts
from logcluster.protocols.mqtt.sessions.environment import REQUEST_TIMEOUT_MS
from logcluster.protocols.mqtt.sessions.following import Following, LogAccess
from logcluster.protocols.mqtt.sessions.retained import RetainedClient
from logcluster.protocols.mqtt.sessions.writer import ShardWriter

HISTORY_MS: Final = 2_000
"""Matters only for a mapping that `Handover` has not announced, such as one in the brokers' own configuration."""
CATCH_UP_EXTENSIONS: Final = 9
FILTERS_PER_ROUND: Final = 1_000
REQUESTS_PER_TURN: Final = 100
SENT_BYTES_PER_ROUND: Final = 4 * MIB
"""For one user. The shard dispatches nothing else meanwhile."""
LARGE_FILL: Final = 1 / 4
PAUSE_FILL: Final = 7 / 8
RESUME_FILL: Final = 3 / 4
"""A request that has filled `LARGE_FILL` of its inbox waits for the client between the other two levels."""
OVERFULL: Final = 2
"""Retained messages cannot wait in a backlog, so they may fill an inbox up to this."""


class Dispatching:
    """Run `dispatch` and `subscribe` in tasks. The cursors stand still while `between_blocks` is held."""

    def __init__(
        self, access: LogAccess, retained: RetainedClient, writer: ShardWriter, sessions: Sessions, payloads: Payloads
    ) -> None:
        self.following = Following(access, writer, history_ms=HISTORY_MS)
        self.following.follower.backlogs = lambda: [one.offsets for one in sessions.backlogs.sessions.values()]
        self._access, self._retained, self._writer, self._sessions = access, retained, writer, sessions
        self._clock = access.environment.clock
        self._dispatcher = Dispatcher(sessions, self.following.cursors, payloads)
        self.between_blocks = asyncio.Lock()
        self._starts = Starts()
        self._paused: dict[Start, tuple[int, int]] = {}
        """The requests that wait for their client, with `Inbox.next` and the time at which that last changed."""
        self._has_starts = asyncio.Event()
        self._seen: RecentChanges | None = None
        """Exists during a round of subscriptions."""

    def add(self, start: Start) -> None:
        self._starts.add(start)
        self._has_starts.set()

    def discard(self) -> None:
        self._starts, self._paused = Starts(), {}

    def tick(self) -> None:
        self.following.tick()
        self._resume_paused()
        if self.following.is_on and self._sessions.index.is_empty and not self._follows_retained:
            self.following.stop()

    @property
    def _follows_retained(self) -> bool:
        return self._seen is not None or self._starts.is_watching

    async def dispatch(self) -> None:
        following = self.following
        while True:
            await following.has_blocks.wait()
            async with self.between_blocks:
                await self._writer.room()
                while (block := following.next_block()) is not None and not self._dispatcher.is_step_full:
                    await self._dispatch_block(block)
                self._dispatcher.end_step()
            following.progress.notify()
            await self._clock.sleep_ms(0)

    async def _dispatch_block(self, block: Block) -> None:
        following = self.following
        if self._follows_retained:
            for topic, record in retained_in(block, following.cursors.offsets[block.key]):
                if self._seen is not None:
                    self._seen.add(block, topic, record)
                if self._starts.is_watching:
                    await self._send_change(topic, record)
        is_split = False
        while following.next_block() is block and not self._dispatcher.dispatch(block):
            is_split = True
            await self._end_step()
        following.follower.finish(block)
        if is_split:  # a backlog must not keep the lock for ever
            self._dispatcher.fill_step()

    async def refill(self, session: Session, block: Block) -> None:
        """Copy from a block of a session's backlog. The caller holds `between_blocks`."""
        is_done = False
        while not is_done:
            is_done = self._dispatcher.refill(session, block, self._clock.now_ms())
            await self._end_step()

    async def _end_step(self) -> None:
        self._dispatcher.end_step()
        await self._clock.sleep_ms(0)
        await self._writer.room()

    async def subscribe(self) -> None:
        while True:
            await self._has_starts.wait()
            await self._run_round(self._starts.take(FILTERS_PER_ROUND))
            if not self._starts:
                self._has_starts.clear()

    async def _run_round(self, starts: list[Start]) -> None:
        try:
            await self._start_all(starts)
        except LogClusterError as error:
            for start in starts:
                self._starts.unwatch(start)
                start.fail(MqttError(Reason.SERVER_UNAVAILABLE, f"cannot subscribe now: {error.message}"))
        finally:
            self._seen = None

    async def _start_all(self, starts: list[Start]) -> None:
        following = self.following
        users: dict[Query, str] = {}
        for start in starts:
            for index, topic in start.unsent.items():
                users.setdefault((start.subscriptions[index].topic_filter, topic), start.user)
        seen = self._seen = RecentChanges(topic_filter for topic_filter, _ in users)
        topics = self._access.topics.topics
        # ablation mqtt-subscribe-at-log-end: {} if following.is_on else await self._access.reads.ends(topics)
        ends = await self._access.reads.ends(topics)
        seen.ends = ends
        if not following.is_on:
            following.cursors.start_at(topics, ends)
            following.start()
        found = await self._retained.find_some(users, ends)
        if not await following.reach(
            # ablation mqtt-subscribe-at-log-end: {}
            _behind(found, ends),
            REQUEST_TIMEOUT_MS,
            extensions=CATCH_UP_EXTENSIONS,
        ):
            raise RequestTimedOut("the delivery of messages is behind the log")
        async with self.between_blocks:
            following.save()
            await self._serve(starts, seen.apply(found))

    async def _serve(self, starts: list[Start], found: Mapping[Query, Found]) -> None:
        """Continue the requests. Those that get nothing go first in the next round."""
        sent_bytes: Counter[str] = Counter()
        skipped: list[Start] = []
        served: list[Start] = []
        for count, start in enumerate(starts, 1):
            unsent, before_bytes = dict(start.unsent), start.sent_bytes
            if await self._continue(start, found, before_bytes + SENT_BYTES_PER_ROUND - sent_bytes[start.user]):
                self._starts.unwatch(start)
            else:
                self._starts.watch(start)
                if start not in self._paused:
                    (skipped if start.unsent == unsent else served).append(start)
            sent_bytes[start.user] += start.sent_bytes - before_bytes
            if count % REQUESTS_PER_TURN == 0:
                await self._end_step()
            elif start.sent_bytes > before_bytes:  # each request begins a new step, so it may never find one full
                await self._writer.room()
        for start in reversed(skipped):
            self._starts.add(start, is_first=True)
        for start in served:
            self._starts.add(start)

    async def _continue(self, start: Start, found: Mapping[Query, Found], sent_bytes_max: int) -> bool:
        """Return whether the request has ended."""
        if (session := start.session()) is None:
            return True
        if not start.codes and start.subscribes:
            start.admit(session, self._sessions.admit(session, start.subscriptions))
        elif not start.codes:
            start.codes = [one.qos for one in start.subscriptions]
        for index, topic in list(start.unsent.items()):
            page = found.get((start.subscriptions[index].topic_filter, topic))
            if page is None or start.sent_bytes >= sent_bytes_max:
                continue
            if not await self._send_retained(start, session, index, page):
                return True
            if start in self._paused:
                break
        if start.unsent:
            self._dispatcher.end_step()
            return False
        for subscription, code in zip(start.subscriptions, start.codes, strict=True):
            if code != Reason.QUOTA_EXCEEDED and subscription.retain_handling != SEND_ONLY:
                self._sessions.subscribe(session, subscription, self.following.cursors.offsets)
        self._dispatcher.save_step()
        start.done(session, start.codes)
        return True

    async def _send_retained(self, start: Start, session: Session, index: int, page: Found) -> bool:
        """Return False if the subscription is no longer wanted."""
        wall_ms, limits, resume_at = self._clock.now_ms(), self._sessions.limits, page.resume_at
        start.begun[index] = None
        for topic, record in page.messages.items():
            if self._dispatcher.is_step_full:
                await self._end_step()
                if start.session() is not session:
                    return False
            owed = owed_target(session, topic, (record.topic_id, record.partition), record.offset)
            if owed is not None and owed.qos and record.qos and owed.for_own_messages is None:
                continue  # it comes from the backlog, and must not overtake the older messages there
            is_large = limits.fill(start.sent_count, start.sent_bytes) >= LARGE_FILL
            if self._sessions.fill(session) >= (PAUSE_FILL if is_large else OVERFULL):
                self._pause(start, session)
                resume_at = topic
                break
            entry = _entry(record.body, record.qos, start.subscriptions[index])
            if not is_expired(entry, wall_ms, time_gap(self._clock)):
                self._dispatcher.enqueue(session, entry)
                start.sent_count, start.sent_bytes = start.sent_count + 1, start.sent_bytes + len(entry)
        if resume_at is None:
            del start.unsent[index]
        else:
            start.unsent[index] = resume_at
        return True

    async def _send_change(self, topic: bytes, record: RetainedRecord | None) -> None:
        """Update the unfinished requests, unless their session gets the message through another subscription."""
        if not (outdated := list(self._starts.outdated_by(topic))):
            return
        subscribers = {target.session for target in self._sessions.index.targets(topic)}
        message = record or read_record(topic, None, (), 0)
        for start, options in outdated:
            if (session := start.session()) is not None and session not in subscribers:
                if self._sessions.fill(session) < OVERFULL:
                    self._dispatcher.enqueue(session, _entry(message.body, message.qos, options))
                else:
                    start.refuse(options)
            if self._dispatcher.is_step_full:
                await self._end_step()

    def _pause(self, start: Start, session: Session) -> None:
        self._paused[start] = self._sessions.inbox_of(session).next, self._clock.monotonic_ms()
        if session.reader is not None:
            session.reader.channel.deliver(session.reader.handle, [])  # the listener must not wait for SUBACK

    def _resume_paused(self) -> None:
        now_ms = self._clock.monotonic_ms()
        for start, (position, since_ms) in list(self._paused.items()):
            if (session := start.session()) is not None and self._sessions.fill(session) >= RESUME_FILL:
                if self._sessions.inbox_of(session).next != position:
                    self._pause(start, session)
                    continue
                if now_ms - since_ms < REQUEST_TIMEOUT_MS:
                    continue
                self._sessions.host.budgets.report("mqtt_unread_retained_messages", start.user)
                start.refuse_unsent()
            del self._paused[start]
            self.add(start)


def _entry(body: bytes, qos: int, options: Subscription) -> bytes:
    identifiers = (options.identifier,) if options.identifier else ()
    return make_entry(body, min(qos, options.qos), retain=True, subscription_ids=identifiers)


def _behind(found: Mapping[Query, Found], ends: Mapping[PartitionKey, int]) -> dict[PartitionKey, int]:
    """Extend the ends past the retained messages, so that no older record follows one as a live message."""
    extended = dict(ends)
    for page in found.values():
        for topic_id, partition, offset, *_ in page.messages.values():
            if offset >= extended.get((topic_id, partition), offset + 1):
                extended[topic_id, partition] = offset + 1
    return extended
