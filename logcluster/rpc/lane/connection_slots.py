"""The connection limits of a lane port: one for clients, and a separate one for the other nodes of the cluster.

A node identifies itself right after the preface, but may have to authenticate first. A connection therefore cannot be
classified before its first call. A new connection takes a client slot if one is free. Otherwise it waits for its first
call without a slot; if too many are waiting, the oldest is closed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable
from typing import Final

from logcluster.core.rights.pools import may_take_slot
from logcluster.core.rights.shared_connections import SharedConnections
from logcluster.model.errors import BrokerNotAvailable
from logcluster.model.limits import NEWCOMERS_MAX

NODES_ONLY: Final = "/logcluster.internal."
"""The prefix of the internal methods. It is also authorized by itself when a peer claims to be a node."""
PROOF: Final = "/logcluster.v1.AuthenticationService/"
"""The prefix of the authentication methods. The peer may turn out to be a node, so its next call decides."""
RESCUE: Final = frozenset(
    {
        "/logcluster.v1.MetadataService/GetMetadata",
        "/logcluster.v1.AdminService/AlterSettings",
        "/logcluster.v1.AdminService/DescribeSettings",
    }
)
"""What `logcluster config` calls. A limit that was lowered at run time does not apply, so that it can be undone."""


class ConnectionSlots[Connection: Hashable]:
    """The connection slots of one server.

    Args:
        clients_max: the limit of client connections. A further one is refused at its first call.
        nodes_max: the number of slots reserved for nodes; further nodes use client slots. Any peer can claim to be a
            node, so these slots are limited too.
        shared: a second limit, which the clients of other ports count toward too.
        descriptors_each: what one client takes of `shared`.
    """

    def __init__(
        self,
        *,
        clients_max: int,
        nodes_max: int,
        newcomers_max: int = NEWCOMERS_MAX,
        shared: SharedConnections | None = None,
        descriptors_each: int = 1,
    ) -> None:
        self._shared, self._descriptors_each = shared or SharedConnections(), descriptors_each
        self._newcomers_max = newcomers_max
        self.clients_max = clients_max
        self._clients_max_at_start = clients_max
        self.refused_total = 0
        self._nodes_max = nodes_max
        self._clients: dict[Connection, None] = {}
        self._nodes: dict[Connection, None] = {}
        self._newcomers: dict[Connection, None] = {}
        self._users: dict[Connection, str] = {}
        self._held: Counter[str] = Counter()

    @property
    def clients(self) -> int:
        """The number of client slots in use."""
        return len(self._clients)

    @property
    def limit(self) -> int:
        """The most clients that the setting and the open file limit allow."""
        return min(self.clients_max, self._shared.port_max // self._descriptors_each)

    @property
    def _limit_now(self) -> int:
        """As `limit`, with what the other ports leave."""
        count, each = len(self._clients), self._descriptors_each
        return min(self.clients_max, count + self._shared.free_for(count * each) // each)

    def _add_client(self, connection: Connection) -> None:
        self._clients[connection] = None
        self._shared.count += self._descriptors_each

    def arrived(self, connection: Connection) -> Connection | None:
        """Register a new connection. Returns another connection that must be closed for it, if any."""
        if len(self._clients) < self._limit_now:
            self._add_client(connection)
            return None
        self._newcomers[connection] = None
        if len(self._newcomers) <= self._newcomers_max:
            return None
        self.refused_total += 1
        return next(iter(self._newcomers))

    def is_node(self, connection: Connection) -> None:
        """Give a node slot, if one is free, to a connection that claims to be a node."""
        # ablation places-of-nodes: False
        if connection not in self._nodes and len(self._nodes) < self._nodes_max:
            self.left(connection)
            self._nodes[connection] = None

    def has_node_slot(self, connection: Connection) -> bool:
        """Whether the connection counts as a node."""
        return connection in self._nodes

    def admits(self, connection: Connection, method: str) -> bool:
        """Return whether a connection that calls `method` may stay. Do not call it again after a refusal."""
        if connection not in self._newcomers or method.startswith(PROOF):
            return True
        if len(self._clients) >= self._limit_now:
            if self.is_rescue(method):
                return True
            self.refused_total += 1
            return False
        self.left(connection)
        self._add_client(connection)
        return True

    def is_rescue(self, method: str) -> bool:
        return method in RESCUE and self.clients_max < self._clients_max_at_start

    def assign(self, connection: Connection, user: str) -> bool:
        """Count an admitted connection for a user. Return False if the user has its share."""
        if connection in self._users or connection not in self._clients:
            return True
        total = self._limit_now
        if not may_take_slot(held=self._held[user], remaining=total - len(self._users), total=total):
            self.refused_total += 1
            return False
        self._users[connection] = user
        self._held[user] += 1
        return True

    def displaced_by(self, connection: Connection) -> Connection | None:
        """Return the oldest client without a user, if this connection needs its slot."""
        if connection not in self._newcomers or len(self._clients) != self._limit_now:
            return None
        return next((other for other in self._clients if other not in self._users), None)

    def left(self, connection: Connection) -> None:
        """Release the slot of a closed connection."""
        if connection in self._clients:
            self._shared.count -= self._descriptors_each
        for slots in (self._clients, self._nodes, self._newcomers):
            slots.pop(connection, None)
        if (user := self._users.pop(connection, None)) is not None:
            self._held[user] -= 1
            if not self._held[user]:
                del self._held[user]


def connection_limit_error(name: str, connections_max: int) -> BrokerNotAvailable:
    """Build the refusal. Clients then try another broker."""
    return BrokerNotAvailable(
        f"{name} refused the connection: connection limit of {connections_max:,} reached",
        hint="close unused connections, or raise `listeners.connections_max` or the node's open file limit",
        connections_max=connections_max,
    )
