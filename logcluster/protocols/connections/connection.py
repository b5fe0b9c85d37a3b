"""The lifecycle of a client connection. A protocol adds its parser and its way of refusing.

Input goes straight to the subclass's `buffer_updated`, so nothing here runs for each message. Deadlines are counted in
checks rather than timed, so that a stalled broker does not blame its clients.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from enum import Enum, auto
from functools import partial
from typing import Final, cast

from logcluster.broker.authentication.logins import Login
from logcluster.broker.health.isolation import ISOLATED
from logcluster.model.errors import LogClusterError, Overloaded
from logcluster.model.limits import KIB
from logcluster.protocols.connections.backlog import SpooledBacklog
from logcluster.protocols.connections.listener import ClientListener
from logcluster.protocols.connections.socket import ClientSocket, peer_of
from logcluster.rpc.lane.network import LaneProtocol, abort_later
from logcluster.rpc.read_progress import ReadProgress
from logcluster.rpc.request_budget import EVICTED, STALL_CHECK_INTERVAL_MS, STALL_CHECKS_MAX, STALLED

CLOGGED_TIMEOUT_MS: Final = 60_000
LINGER_TIMEOUT_MS: Final = 2_000
FLUSH_TIMEOUT_MS: Final = 10_000
"""For the client to take the output that remains when the connection closes."""
DELIVERIES_FLUSH_TIMEOUT_MS: Final = 30 * 60_000
"""The same, if it is closed for its buffers and they hold deliveries, of which there may be no other copy."""
SMALL_INPUT_DIVISOR: Final = 8_192
"""Input up to this part of the pool, 16 KiB by default, may stall on a port with deliveries."""
UNCOUNTED_BYTES_MAX: Final = 2 * KIB
"""A connection that holds no more is never closed to free its user's buffers."""


class Cause(Enum):
    """Why the broker ends a connection. Clients must take all but `REVOKED` as a reason to connect again."""

    UNAVAILABLE = auto()
    RATE_EXCEEDED = auto()
    EVICTED = auto()
    STALLED = auto()
    NOT_READING = auto()
    REVOKED = auto()


class ClientConnection(LaneProtocol, ABC):
    """Created by the listener for each client.

    Attributes:
        user: whose share of the buffers it uses. With None, it uses the memory of unauthenticated connections.
        deadline_ms: the time that remains until `on_deadline`, if any.
        is_lost: the socket is gone.
    """

    __slots__ = (
        "_clogged_ms", "_counted_bytes", "_delivery_samples", "_is_counting", "_is_external", "_keeps_output",
        "_progress", "_rights_version", "_sample_ms", "_sampled_bytes", "caller", "certificate", "deadline_ms",
        "is_lost", "listener", "login", "peer", "socket", "user",
    )  # fmt: skip

    def __init__(self, listener: ClientListener, *, is_external: bool) -> None:
        self.listener = listener
        self.login: Login | None = None
        self.user: str | None = None
        self.deadline_ms: int | None = None
        self.is_lost, self._is_counting, self._is_external = False, True, is_external
        self._rights_version = listener.rights_version
        self._clogged_ms = self._counted_bytes = self._sample_ms = self._sampled_bytes = 0
        self._progress = ReadProgress()
        self._delivery_samples = 0
        """Positive while the output may hold deliveries. Each sample that finds no output decreases it."""
        self._keeps_output = False

    # What a protocol supplies, besides `buffer_updated`

    @abstractmethod
    def begin(self, wait_ms: int) -> None:
        """Start to serve an admitted client after this delay."""

    @abstractmethod
    def input_bytes(self) -> int:
        """Return the size of the buffered input that the request budget does not cover."""

    @abstractmethod
    def refuse(self, cause: Cause, message: str) -> None:
        """Tell the client if possible, and `close`. It may be called again while the connection ends."""

    @abstractmethod
    def on_writable(self) -> None:
        """Continue the output that waited for the socket or for `has_room`."""

    @abstractmethod
    def on_check(self) -> None:
        """Do the protocol's periodic work. It may extend `deadline_ms`."""

    @abstractmethod
    def on_deadline(self) -> None:
        """End the stage that has used up `deadline_ms`."""

    @abstractmethod
    def on_lost(self) -> None:
        """Finish the client's work, and then `release`."""

    @abstractmethod
    def shut_down(self) -> None:
        """Start no new work, because the broker stops."""

    @abstractmethod
    def is_busy(self) -> bool:
        """Return whether a stopping broker should wait for this connection."""

    @abstractmethod
    def on_abort(self) -> None:
        """Drop all work, and write any last output."""

    # The transport

    def make_socket(self, transport: asyncio.Transport) -> ClientSocket:
        return ClientSocket(transport, self.listener.rules.write_buffer_bytes)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        listener, services, rules = self.listener, self.listener.services, self.listener.rules
        self.socket = self.make_socket(cast(asyncio.Transport, transport))
        self.socket.on_large_write = self._on_large_write
        self.peer, self.certificate = peer_of(transport, rules.name, is_external=self._is_external)
        caller = services.certificates.caller(self.certificate, listener=rules.name, address=self.peer.address)
        self.caller = caller._replace(is_external=self._is_external)
        if not (listener.admit(self) and self._try_begin()):
            self.abort()

    def _try_begin(self) -> bool:
        """Refuse before the first byte. Clients take a later refusal for a wrong password, or reset their backoff."""
        services, rules = self.listener.services, self.listener.rules
        is_starting = services.is_starting() and not rules.accepts_when_starting
        if is_starting or (services.is_isolated() and not rules.accepts_when_isolated):
            self.refuse(Cause.UNAVAILABLE, "the broker is starting" if is_starting else ISOLATED)
            return False
        try:
            if rules.revokes_at_once:
                self.verify()
            wait_ms = services.quotas.connected(self.peer.address)
        except LogClusterError as error:
            self.refuse(Cause.RATE_EXCEEDED if isinstance(error, Overloaded) else Cause.REVOKED, error.message)
            return False
        self.deadline_ms = wait_ms + rules.handshake_timeout_ms
        self.begin(wait_ms)
        return True

    def get_buffer(self, sizehint: int) -> memoryview:
        return self.listener.space

    def pause_writing(self) -> None:
        self.socket.is_paused = self.socket.is_full = True
        if self.user is not None:
            # Not all output can wait for `has_room`, and a burst of it must not wait for the next check.
            buffers = self.listener.buffers
            if not self._delivery_samples and buffers.held_by(self.user) > 2 * buffers.share_bytes:
                asyncio.get_running_loop().call_soon(self._evict_for_buffers)
            self.account()

    def resume_writing(self) -> None:
        self.socket.is_paused, self._sampled_bytes = False, 0
        if self.socket.backlog is None:
            self._on_drained()
        else:
            self.socket.backlog.wake()

    def _on_drained(self) -> None:
        self.socket.set_writable()
        if self.user is not None:
            self.account()
        self.on_writable()

    def connection_lost(self, exc: Exception | None) -> None:
        self.is_lost = True
        self.socket.set_writable()
        self.socket.open_backlog = self.socket.on_large_write = None
        if self.socket.backlog is not None:
            self.socket.backlog.wake()
        self.on_lost()

    # Identity

    async def log_in(self, credentials: tuple[str, str] | None, client_id: str) -> Login:
        """Authenticate the client and claim its slot. Raises as `ClientLogins.admit` and `claim_slot`."""
        logins, slots = self.listener.services.logins, self.listener.slots
        assert logins is not None, "a port with passwords needs logins"
        # When a fleet reconnects, the oldest connections are the next to be verified.
        slots.displaceable.pop(self, None)
        try:
            login = await logins.admit(credentials, self.peer, self.certificate, client_id)
        finally:
            if self in slots.users:
                slots.displaceable[self] = None
        self.claim_slot(login.caller.principal)
        self.login, self.caller = login, login.caller
        return login

    def claim_slot(self, user: str) -> None:
        """Count the connection and its memory for a user. Raises `Overloaded` if the user has its share of slots."""
        listener, setting = self.listener, self.listener.rules.slots_setting
        if not listener.slots.assign(self, user, has_shares=listener.pools.has_shares()):
            listener.pools.report(setting, user)
            raise Overloaded(f"user {user!r} has reached its share of `{setting}`")
        self.set_user(user)

    def set_user(self, user: str) -> None:
        """Count the memory for a user from now on."""
        if user != self.user:
            self._count(0)
            self.user = user

    def verify(self) -> None:
        """Raise a `LogClusterError` if the client may not stay."""
        services = self.listener.services
        if self.login is not None and services.logins is not None:
            services.logins.check(self.login, self.certificate)
        elif (refusal := services.certificates.refusal_of(self.certificate)) is not None:
            raise refusal

    def check_rights(self) -> None:
        self._rights_version = self.listener.rights_version
        try:
            self.verify()
        except LogClusterError as error:
            self.refuse(Cause.REVOKED, error.message)

    # Memory

    def has_room(self) -> bool:
        """Return whether a large response may be written. If not, `on_writable` follows."""
        if self.socket.is_full:
            return False
        if self.user is None or self.listener.has_room(self.user):
            return True
        self.listener.wait_for_room(self, self.user)
        return False

    def may_deliver(self, size_bytes: int, *, may_queue: bool = False) -> bool:
        """Return whether a delivery may be written. If not, `on_writable` follows.

        This bounds the memory of deliveries, so the connection is not closed for them. While the user is short of
        memory, what a socket does not take at once goes to the spool.

        Args:
            size_bytes: 0 if no message would be written.
            may_queue: it may follow a full buffer, because something else limits such deliveries.
        """
        listener, socket, user = self.listener, self.socket, self.user
        if socket.is_full and not may_queue:
            return False
        if user is not None and (listener.buffers.used_bytes or socket.memory_bytes()):
            self.account()
            if not listener.has_room(user):
                self._set_narrow(user, True)
                if not listener.may_overdraw(user, size_bytes):
                    listener.wait_for_room(self, user)
                    return False
        if size_bytes:
            self._delivery_samples = 2  # the next sample may precede the write
        return True

    def _on_large_write(self) -> None:
        # A buffer that never fills drains unnoticed. Counting that is harmless only if it makes nobody wait.
        if (user := self.user) is not None and (self._delivery_samples or self.socket.is_full):
            self.account()
            if self._delivery_samples and not self.listener.has_room(user):
                self._set_narrow(user, True)

    def _set_narrow(self, user: str, is_narrow: bool) -> None:
        listener, socket = self.listener, self.socket
        if is_narrow == socket.is_narrow or self.is_lost or socket.backlog is not None:
            return
        socket.set_narrow(is_narrow, listener.rules.write_buffer_bytes)
        socket.open_backlog = None
        if is_narrow and (spool := listener.services.spool) is not None:
            socket.open_backlog = partial(
                SpooledBacklog, socket, spool, user,
                scope=listener.scope, on_progress=self.account, on_drained=self._on_drained,
            )  # fmt: skip

    def account(self) -> None:
        """Count the memory now. Without a `user`, call this after every read; it may evict the connection."""
        self._count(self.socket.memory_bytes() + (self.input_bytes() if self.user is None else 0))

    def _count(self, size_bytes: int) -> None:
        if self._is_counting and size_bytes != (before := self._counted_bytes):
            self._counted_bytes = size_bytes
            if self.user is None:
                self.listener.budget.unauthenticated.hold(self._evict, size_bytes)
            else:
                self.listener.buffers.add(self.user, size_bytes - before)

    def _sample(self, user: str) -> None:
        """Count a user's buffers, and end the connection if they have stalled. Input counts only once it has."""
        before, unsent_bytes = self._sampled_bytes, self.socket.unsent_bytes()
        size_bytes = self._sampled_bytes = unsent_bytes + self.input_bytes()
        is_stalled = size_bytes > UNCOUNTED_BYTES_MAX and abs(size_bytes - before) * STALL_CHECKS_MAX < before
        self._count(self.socket.memory_bytes() + (size_bytes - unsent_bytes if is_stalled else 0))
        if self.socket.backlog is not None:
            self.socket.backlog.wake()  # the spool may have room again
        self._clogged_ms = self._clogged_ms + self._sample_ms if self.socket.is_clogged and size_bytes >= before else 0
        self._sample_ms = 0
        if self._delivery_samples or self.socket.is_narrow:
            self._set_narrow(user, not self.listener.has_room(user))
            if not unsent_bytes:
                self._delivery_samples = max(0, self._delivery_samples - 1)
            if self.socket.is_narrow and not self.socket.is_full:
                self.on_writable()  # small deliveries may fit again before `has_room`
        has_deliveries = bool(self._delivery_samples and unsent_bytes)
        is_paced = has_deliveries and size_bytes - unsent_bytes <= UNCOUNTED_BYTES_MAX
        if self.listener.rules.pushes and not unsent_bytes:
            # Busy consumers can hold the share for long. That is no reason to close a slow publisher.
            is_paced = (
                size_bytes <= self.listener.buffers.bytes_max // SMALL_INPUT_DIVISOR
                or not self.listener.pools.has_shares()
            )
        is_paced |= self._progress.check(before - size_bytes if unsent_bytes else 0)
        if is_stalled and not is_paced and not self.listener.buffers.fits(user, 1):
            self._keeps_output = has_deliveries
            self._evict_for_buffers()
        elif self._clogged_ms >= CLOGGED_TIMEOUT_MS:
            self._keeps_output = has_deliveries
            self.refuse(Cause.NOT_READING, f"the client has not read its responses for {CLOGGED_TIMEOUT_MS // 1000} s")

    def _evict_for_buffers(self) -> None:
        if self._is_counting and self.user is not None:
            self.listener.pools.report(limit := self.listener.buffers.limit, self.user)
            self._evict(f"the stalled connections of user {self.user!r} have reached `{limit}`")

    def _evict(self, message: str = EVICTED) -> None:
        self.listener.budget.evictions_total += 1
        if not self._keeps_output:
            self._count(0)
            self._is_counting = False
            if self.socket.unsent_bytes():  # a close would keep them
                abort_later(self.socket.transport, 0)
        self.refuse(Cause.EVICTED, message)

    def on_stalled(self) -> None:
        """The callback for `RequestBudget.reserve`."""
        self.listener.budget.evictions_total += 1
        self._keeps_output = bool(self._delivery_samples and self.socket.unsent_bytes())
        self.refuse(Cause.STALLED, STALLED)

    # Deadlines and the end

    def check(self) -> None:
        """End the connection if it has missed a deadline, or may no longer stay. Called periodically."""
        listener, interval_ms = self.listener, self.listener.rules.check_interval_ms
        if listener.services.is_isolated():
            self.refuse(Cause.UNAVAILABLE, ISOLATED)
        elif self._rights_version != listener.rights_version or (self.login is not None and self.login.can_expire):
            self.check_rights()
        if self.user is not None:
            self._sample_ms += interval_ms
            if self._sample_ms >= STALL_CHECK_INTERVAL_MS:
                self._sample(self.user)
        self.on_check()
        if self.deadline_ms is not None:
            self.deadline_ms -= interval_ms
            if self.deadline_ms < 0:
                self.deadline_ms = None
                if not self.socket.is_shut:
                    self.on_deadline()
                elif not self.is_lost:
                    abort_later(self.socket.transport, 0)

    def close(self, *, lingers: bool = False) -> None:
        """End the output as `ClientSocket.shut` does, and cut the connection if the client does not follow."""
        was_shut = self.socket.is_shut
        self.socket.shut(lingers=lingers or self._keeps_output)
        if not was_shut:
            flush_ms = DELIVERIES_FLUSH_TIMEOUT_MS if self._keeps_output else FLUSH_TIMEOUT_MS
            self.deadline_ms = flush_ms if self.socket.unsent_bytes() else LINGER_TIMEOUT_MS
            self.account()

    def displace(self) -> None:
        """Give the slot to a new connection."""
        self._evict("the port is full, and this connection has not logged in")
        self.abort()

    def abort(self) -> None:
        """Close and release at once, without waiting for any work."""
        self._keeps_output = False
        self.on_abort()
        self.close()
        self.release()
        if self.socket.unsent_bytes():
            abort_later(self.socket.transport, LINGER_TIMEOUT_MS / 1000)

    def release(self) -> None:
        """Return the slot and the memory. Idempotent."""
        self._count(0)
        self._is_counting = False
        self.listener.remove(self, self.user)
