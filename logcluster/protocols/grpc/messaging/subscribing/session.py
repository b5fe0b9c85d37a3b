"""The state that the tasks of one subscription share."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Final

from logcluster.client.group.membership import MemberOptions, Membership
from logcluster.core.metadata.image import TopicImage
from logcluster.core.rights.pools import Pool
from logcluster.model.caller import Caller
from logcluster.model.errors import LimitExceeded, Overloaded, UnknownTopicId
from logcluster.protocols.grpc.messaging.backend import Backend
from logcluster.protocols.grpc.messaging.core.window import ENCODED_WINDOW_BYTES, TYPED_WINDOW_BYTES, Track, Window
from logcluster.protocols.grpc.messaging.cursors import Cursor
from logcluster.protocols.grpc.messaging.subscribing.options import UNACKNOWLEDGED_DEFAULT
from logcluster.runtime.log_rate_limit import KeyedLogRateLimit
from logcluster.runtime.wakeups import Signal
from logcluster.wire.gen.logcluster.v1 import messaging_pb2 as pb

RETRY_AFTER_MS: Final = 1_000
ID_PREFIX: Final = "subscribe-"
"""Of member IDs and pass IDs."""


class Session:
    """One stream's options, window, memory and unsent responses.

    Attributes:
        topic_ids: by topic name, as they were when the stream was opened.
        partition_counts: by topic name, when the stream was opened.
        writable: notified when the window or the connection may have room.
        progressed: set when there may be something to commit, start or release.
        rerouted: set when the fetches may have to change.
    """

    def __init__(
        self,
        backend: Backend,
        caller: Caller,
        options: pb.SubscribeOptions,
        topics: dict[str, TopicImage],
        log_limit: KeyedLogRateLimit,
    ) -> None:
        self.backend = backend
        self.caller = caller
        self.log_limit = log_limit
        self.group = options.group
        options.DiscardUnknownFields()
        self.options = pb.SubscribeOptions.FromString(options.SerializeToString())  # a part keeps its request in memory
        self.topic_ids = {name: topic.topic_id for name, topic in topics.items()}
        self.partition_counts = {name: len(topic.partitions) for name, topic in topics.items()}
        if options.encoded:
            self.window = Window(options.max_unacknowledged or None, ENCODED_WINDOW_BYTES)
        else:
            self.window = Window(options.max_unacknowledged or UNACKNOWLEDGED_DEFAULT, TYPED_WINDOW_BYTES)
        self.membership = Membership(
            MemberOptions(
                group=self.group,
                topics=tuple(topics),
                instance_id=options.subscriber_id or None,
                client_id=caller.client_id,
                process=options.process,
            ),
            self.new_id,
        )
        self.account = backend.pool.account()
        self.writable = Signal()
        self.progressed, self.rerouted = asyncio.Event(), asyncio.Event()
        self.is_accepted = False
        self.unsent: deque[bytes] = deque()
        """Includes the response that is being written."""
        self._queued = Signal()
        self._is_finished = False

    def new_id(self) -> str:
        """Return a unique ID that sorts after earlier ones."""
        return f"{ID_PREFIX}{self.backend.clock.now_ms():012x}-{self.backend.entropy.random_id()[-6:].hex()}"

    def cursor(self, track: Track) -> Cursor:
        member_id = self.membership.member_id if self.group else ""
        return Cursor(
            self.group,
            member_id,
            self.membership.member_epoch,
            track.topic_id,
            track.partition,
            track.leader_epoch,
            track.position,
            track.pass_id,
            self.options.subscriber_id if self.group else "",
        )

    def charge(self, size_bytes: int) -> None:
        """Count memory whether or not it fits. A negative size releases."""
        self.account.add(self.caller.principal, size_bytes)

    def fits(self, size_bytes: int) -> bool:
        """Return whether the size fits, and leaves a quarter of the user's share for large records."""
        pool = self.backend.pool
        return pool.fits(self.caller.principal, size_bytes + pool.share_bytes // 4)

    def spare_bytes(self, size_bytes_max: int, size_bytes_min: int, *, divisor: int) -> int:
        """Return a size between the limits that is at most this fraction of the free memory, if there is one."""
        size_bytes = size_bytes_max
        while size_bytes > size_bytes_min and not self.fits(divisor * size_bytes):
            size_bytes //= 2
        return max(size_bytes, size_bytes_min)

    def may_hold(self, size_bytes: int) -> bool:
        """Return whether there is memory for a batch or record without which a partition cannot continue."""
        pool, user = self.backend.pool, self.caller.principal
        return pool.fits(user, size_bytes) or size_bytes <= pool.overdraft_bytes(user)

    def admit(self, size_bytes: int) -> None:
        """Count lasting memory, or raise `Overloaded`. A user who holds little may use the pool's reserve."""
        pool, user = self.backend.pool, self.caller.principal
        check_memory(pool, user, size_bytes + min(pool.held_by(user), pool.share_bytes // 4))
        self.charge(size_bytes)

    def send(self, response: pb.SubscribeResponse) -> None:
        self.send_encoded(response.SerializeToString())

    def send_encoded(self, data: bytes) -> None:
        self.charge(len(data))
        self.unsent.append(data)
        self.is_accepted = True
        self._queued.notify()

    def finish(self) -> None:
        """Let `write_all` return after the current response."""
        self._is_finished = True
        self._queued.notify()

    async def write_all(self, write: Callable[[bytes], Awaitable[None]]) -> None:
        """Write the responses. One that the client does not read stays charged, because the transport holds it."""
        while not self._is_finished:
            if self.unsent:
                await write(self.unsent[0])
                self.charge(-len(self.unsent.popleft()))
                self.writable.notify()
            else:
                await self._queued.wait()


def check_memory(pool: Pool, user: str, size_bytes: int) -> None:
    """Like `Pool.check`, but retriable: a burst of large records must not end a reconnecting subscriber for good."""
    try:
        pool.check(user, size_bytes)
    except LimitExceeded as error:
        raise Overloaded(error.message, hint=error.hint, limit=pool.limit, retry_after_ms=RETRY_AFTER_MS) from None


def topic_recreated(name: str) -> UnknownTopicId:
    return UnknownTopicId(f"topic {name!r} was deleted and created again", hint="subscribe again", topic=name)


async def pause(event: asyncio.Event, timeout_ms: int) -> None:
    """Wait until the event is set or the time has passed, and clear the event."""
    timer = asyncio.get_running_loop().call_later(timeout_ms / 1000, event.set)
    try:
        await event.wait()
    finally:
        timer.cancel()
    event.clear()
