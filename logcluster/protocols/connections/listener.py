"""The listener of one protocol: its ports, its connections, and what they share."""

from __future__ import annotations

import asyncio
import ssl
from abc import ABC, abstractmethod
from collections import OrderedDict, defaultdict
from collections.abc import Callable, Hashable, Iterator
from dataclasses import dataclass, field
from functools import partial
from operator import methodcaller
from typing import Final, NamedTuple, Protocol

from logcluster.broker.authentication.logins import ClientLogins
from logcluster.broker.requests.pools import Pools
from logcluster.broker.requests.quotas import Quotas
from logcluster.core.rights.shared_connections import SharedConnections
from logcluster.model.limits import CLIENT_CONNECTIONS_MAX
from logcluster.protocols.connections.slots import Slots
from logcluster.protocols.connections.spool import Spool
from logcluster.rpc.certificates import Certificates
from logcluster.rpc.lane.network import LaneNetwork, LaneProtocol, Listener, TcpNetwork
from logcluster.rpc.lane.rounds import Rounds
from logcluster.rpc.request_budget import RequestBudget
from logcluster.runtime.clock import Clock
from logcluster.runtime.log_rate_limit import LogRateLimit
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.runtime.scope import TaskScope

POLL_MS: Final = 20
ERRORS_LOG_INTERVAL_MS: Final = 1_000
REFUSALS_LOG_INTERVAL_MS: Final = 60_000


class PortRules(NamedTuple):
    """The constants of a protocol.

    Attributes:
        slots_setting: the setting that limits its connections.
        revokes_at_once: rights are checked on accepting and on every change, not only at the next periodic check.
        accepts_when_starting, accepts_when_isolated: the broker then decides for each request, not for the connection.
        pushes: it sends deliveries without a request, so a busy client leaves them unread.
    """

    name: str
    slots_setting: str
    read_bytes_max: int
    write_buffer_bytes: int
    check_interval_ms: int
    handshake_timeout_ms: int
    revokes_at_once: bool = False
    accepts_when_starting: bool = False
    accepts_when_isolated: bool = False
    pushes: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeServices:
    """What a listener needs of its node. `logins` is required for `ClientConnection.log_in`."""

    clock: Clock
    quotas: Quotas
    pools: Pools
    logins: ClientLogins | None = None
    spool: Spool | None = None
    certificates: Certificates = field(default_factory=Certificates)
    budget: RequestBudget = field(default_factory=RequestBudget)
    turns: LoopBudget = field(default_factory=LoopBudget)
    scope: TaskScope = field(default_factory=partial(TaskScope, "listener"))
    network: LaneNetwork = field(default_factory=TcpNetwork)
    ssl_context: ssl.SSLContext | None = None
    connections_max: int = CLIENT_CONNECTIONS_MAX
    shared_connections: SharedConnections = field(default_factory=SharedConnections)
    is_starting: Callable[[], bool] = bool
    is_isolated: Callable[[], bool] = bool


class Connection(Hashable, Protocol):
    """The part of `ClientConnection` that its listener uses."""

    def check(self) -> None: ...
    def check_rights(self) -> None: ...
    def on_writable(self) -> None: ...
    def displace(self) -> None: ...
    def shut_down(self) -> None: ...
    def is_busy(self) -> bool: ...
    def abort(self) -> None: ...


class ClientListener(ABC):
    """Serves a port and its external counterpart, which share all limits.

    Args:
        accept: the protocol's subclass of `ClientConnection`.

    Attributes:
        space: the read buffer, which all connections share.
        rights_version: increases whenever users, ACLs or blocked certificates change.
    """

    def __init__(self, accept: Callable[..., LaneProtocol], services: NodeServices, rules: PortRules) -> None:
        self.services, self.rules = services, rules
        self.clock, self.turns, self.scope = services.clock, services.turns, services.scope
        self.quotas, self.budget, self.pools = services.quotas, services.budget, services.pools
        self.buffers = services.pools["delivery_buffers" if rules.pushes else "connection_buffers"]
        self.slots: Slots[Connection] = Slots(services.connections_max, services.shared_connections)
        self.space = memoryview(bytearray(rules.read_bytes_max))
        self.accepted_total = self.refused_total = self.ended_total = self.incidents = self.rights_version = 0
        self._accept = accept
        self._ports: list[Listener] = []
        self._rounds: Rounds[Connection] = Rounds(rules.check_interval_ms, methodcaller("check"))
        self._waiting: defaultdict[str, OrderedDict[Connection, None]] = defaultdict(OrderedDict)
        self._endings = LogRateLimit(self.clock, ERRORS_LOG_INTERVAL_MS)
        self._incidents = LogRateLimit(self.clock, ERRORS_LOG_INTERVAL_MS)
        self._refusals = LogRateLimit(self.clock, REFUSALS_LOG_INTERVAL_MS)
        self._is_stopping = False
        services.certificates.on_blocked(self.on_rights_changed)

    def __iter__(self) -> Iterator[Connection]:
        """Iterate over a copy, so that connections may close meanwhile."""
        return iter(list(self.slots.users))

    @property
    def connections_max(self) -> int:
        """The most connections that the setting and the open file limit allow."""
        return min(self.slots.count_max, self.slots.shared.port_max)

    @abstractmethod
    def log_refusal(self) -> None:
        """Log that the port is full. Called at most once a minute."""

    async def start(self, host: str, port: int, *, is_external: bool = False) -> int:
        """Bind a port and return its number. Raises `OSError`."""
        accept, services = partial(self._accept, self, is_external=is_external), self.services
        if services.spool is not None and not self._ports:
            services.spool.clear()
        self._ports.append(await services.network.listen(accept, host, port, ssl_context=services.ssl_context))
        return self._ports[-1].port

    async def stop(self, grace_ms: int) -> None:
        """Close the ports, wait up to `grace_ms` until no connection is busy, and close all connections.

        Cancellation: the listener stays stopping; call again with 0 to finish at once.
        """
        self._is_stopping = True
        for port in self._ports:
            port.close()
        for connection in self:
            connection.shut_down()
        deadline_ms = self.clock.monotonic_ms() + grace_ms
        while self.clock.monotonic_ms() < deadline_ms and any(connection.is_busy() for connection in self):
            await self.clock.sleep_ms(POLL_MS)
        self.close_connections()
        await self.scope.close()
        if self.services.spool is not None and self._ports:
            self.services.spool.clear()

    def close_connections(self) -> None:
        for connection in self:
            connection.abort()

    def admit(self, connection: Connection) -> bool:
        """Add a new connection. If this returns False, the caller must close it."""
        self.accepted_total += 1
        if self._is_stopping:
            return False
        if self.slots.free_count <= 0:
            self.refused_total += 1
            if self._refusals.is_due():
                self.log_refusal()
            if self.slots.displaceable and self.pools.has_shares():
                next(iter(self.slots.displaceable)).displace()
        if is_admitted := self.slots.add(connection):
            self._rounds.add(connection)
        return is_admitted

    def remove(self, connection: Connection, user: str | None) -> None:
        """Forget a connection. Idempotent."""
        self.slots.remove(connection)
        self._rounds.remove(connection)
        if user is not None and user in self._waiting:
            self._waiting[user].pop(connection, None)

    def on_rights_changed(self) -> None:
        self.rights_version += 1
        if self.rules.revokes_at_once:
            for connection in self:
                connection.check_rights()

    def has_room(self, user: str) -> bool:
        """Whether output of any size may be written. Busy consumers must leave a part of their user's share free."""
        return self.buffers.has_headroom(user, self.buffers.share_bytes // 4 if self.rules.pushes else 1)

    def may_overdraw(self, user: str, size_bytes: int) -> bool:
        """Whether a user without room may get a delivery. If it cannot be spooled, it may stay in memory for long."""
        if (spool := self._spool_for(user)) is not None:
            return spool.keeps_up(user, size_bytes)
        return max(size_bytes, 1) <= self.buffers.overdraft_bytes(user)

    def _spool_for(self, user: str) -> Spool | None:
        spool = self.services.spool
        return spool if spool is not None and spool.has_room(user) else None

    def wait_for_room(self, connection: Connection, user: str) -> None:
        """Call `on_writable` when output of any size may be written again."""
        if not self._waiting:
            asyncio.get_running_loop().call_soon(self._wake_waiting)
        if not self._waiting[user]:
            self.pools.report(self.buffers.limit, user)
        self._waiting[user][connection] = None

    def _wake_waiting(self) -> None:
        """Wake one connection per user and turn, because it may take all the room."""
        loop, delay_ms = asyncio.get_running_loop(), POLL_MS
        for user, waiting in list(self._waiting.items()):
            if not waiting:
                del self._waiting[user]
            elif self.has_room(user) or ((spool := self._spool_for(user)) is not None and spool.keeps_up(user)):
                loop.call_soon(waiting.popitem(last=False)[0].on_writable)
                delay_ms = 0
        if self._waiting:
            loop.call_later(delay_ms / 1000, self._wake_waiting)

    def count_ending(self) -> bool:
        """Count a connection that was closed because of an error, and return whether to log it."""
        self.ended_total += 1
        return self._endings.is_due()

    def count_incident(self) -> bool:
        """Count an unexpected error, and return whether to log it."""
        self.incidents += 1
        return self._incidents.is_due()

    def statistics(self) -> dict[str, int]:
        """Return the current numbers of connections and handlers, and the counts since the start."""
        return {
            "connections": len(self.slots.users),
            "connections_total": self.accepted_total,
            "connections_refused": self.refused_total,
            "connections_ended": self.ended_total,
            "handlers_running": self.scope.task_count,
            "handlers_refused": 0,
            "incidents": self.incidents,
        }
