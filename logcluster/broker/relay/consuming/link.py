"""The listener's end of the link to one leader. It carries the attachments to all queues that the leader has."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from typing import Final, Protocol

from logcluster.broker.relay.consuming.messages import Event, Operation, Outbox
from logcluster.model.probes import probe
from logcluster.wire.gen.logcluster.internal.v1 import consuming_pb2 as pb

GATHER_MS: Final = 40
"""Acknowledgements and spare credit are sent at this interval, because they cost each queue a replicated write."""
GATHER_INTERVALS_MAX: Final = 5
GATHERED_COUNT_MAX: Final = 50
"""A queue with fewer acknowledgements waits one interval for each queue that waits, up to `GATHER_INTERVALS_MAX`."""


class LinkUser(Protocol):
    """An attachment, as its link sees it."""

    def attach(self) -> None:
        """The link is open: send the attachment's state."""

    def on_link_lost(self) -> None:
        """Nothing that was sent will be answered."""

    def send_urgent(self) -> None:
        """The link is about to write."""

    def send_buffered(self) -> None:
        """Send all settlements and credit changes so far, and call `Link.end_gathering`."""

    @property
    def gathered_count(self) -> int:
        """The number of settlements that have not been sent."""
        ...

    def on_event(self, event: Event) -> None: ...


class Link:
    """The operations to one leader, and the events from it. It implements `StreamHandler`.

    Attributes:
        users: the attachments whose queues this leader has.
        by_handle: those that are attached. Events for other handles are outdated, and are discarded.
        outbox: None while the link is not open.
    """

    def __init__(self, *, gathers: bool) -> None:
        self._gathers = gathers
        self.users: dict[LinkUser, None] = {}
        self.by_handle: dict[int, LinkUser] = {}
        self.outbox: Outbox[Operation] | None = None
        self._buffering: dict[LinkUser, None] = {}
        self._gathering: dict[LinkUser, None] = {}
        self._gather_timer: asyncio.TimerHandle | None = None
        self._pings: dict[int, asyncio.Future[None]] = {}
        self._ping_count = 0

    def is_needed(self) -> bool:
        return bool(self.users)

    def on_open(self, wake: Callable[[], None]) -> None:
        """Start sending. `wake` asks the transport to call `take_operations` soon."""
        self.outbox = Outbox(wake)
        for user in list(self.users):
            user.attach()
        for sequence in self._pings:
            self.outbox.put(Operation(kind=Operation.KIND_PING, sequence=sequence))

    def on_lost(self) -> None:
        """The transport has ended."""
        probe("relay.consume.link_lost")
        self.outbox = None
        self._buffering.clear()
        attached, self.by_handle = self.by_handle, {}
        for user in attached.values():
            user.on_link_lost()

    def buffer(self, user: LinkUser) -> None:
        """Call the user's `send_urgent` before the next write."""
        if self.outbox is not None and user not in self._buffering:
            self._buffering[user] = None
            self.outbox.wake()

    def gather(self, user: LinkUser) -> None:
        """Call the user's `send_buffered` soon, in one frame with those of other users."""
        self._gathering[user] = None
        if self._gather_timer is None:
            delay_s = GATHER_MS / 1000 if self._gathers else 0
            self._gather_timer = asyncio.get_running_loop().call_later(delay_s, self._send_gathered, 1)

    def stop_gathering(self) -> None:
        """Let nothing wait longer than a turn any more."""
        self._gathers = False
        for user in list(self._gathering):
            user.send_buffered()

    def end_gathering(self, user: LinkUser) -> None:
        """The user has nothing left to send."""
        self._gathering.pop(user, None)
        if not self._gathering and self._gather_timer is not None:
            self._gather_timer.cancel()
            self._gather_timer = None

    def _send_gathered(self, intervals: int) -> None:
        self._gather_timer = asyncio.get_running_loop().call_later(GATHER_MS / 1000, self._send_gathered, intervals + 1)
        is_due = not self._gathers or intervals >= min(len(self._gathering), GATHER_INTERVALS_MAX)
        for user in list(self._gathering):
            if is_due or user.gathered_count >= GATHERED_COUNT_MAX:
                user.send_buffered()

    def take_frame(self) -> pb.LinkRequest:
        return pb.LinkRequest(operations=self.take_operations())

    def on_frame(self, frame: pb.LinkResponse) -> None:
        self.on_events(frame.events)

    def take_operations(self) -> list[Operation]:
        """Return the operations of the next frame."""
        buffering, self._buffering = self._buffering, {}
        for user in buffering:
            user.send_urgent()
        return [] if self.outbox is None else self.outbox.take()

    def on_events(self, events: Iterable[Event]) -> None:
        """Handle a frame from the leader."""
        for event in events:
            user = self.by_handle.get(event.handle)
            if user is not None:
                user.on_event(event)
            elif event.kind == Event.KIND_PONG:
                waiter = self._pings.get(event.sequence)
                if waiter is not None and not waiter.done():
                    waiter.set_result(None)

    async def ping(self) -> None:
        """Return when the leader has received everything that was sent before. Cancellation: atomic."""
        sequence = self._ping_count = self._ping_count + 1
        waiter = self._pings[sequence] = asyncio.get_running_loop().create_future()
        if self.outbox is not None:
            self.outbox.put(Operation(kind=Operation.KIND_PING, sequence=sequence))
        try:
            await waiter
        finally:
            del self._pings[sequence]
