"""Who may stay on a lane port: clients within their bound, other nodes of the cluster within one of their own.

A node says what it is right after the preface; one of the first release does not, but asks for what only nodes ask for.
So nobody can be judged before the first call. A newcomer takes a client's place if there is one; otherwise it waits for
its first call without a place, among few: beyond them, who has waited longest goes.
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import Final, Generic, TypeVar

from logcluster.model.errors import BrokerNotAvailable

NEWCOMERS_MAX: Final = 512
"""Everybody calls within a round trip of being let in, so that more at once are a flood."""
NODES_ONLY: Final = "/logcluster.internal."
"""How the methods begin that only nodes call; also asked for as such, when a peer says that it is one."""
PROOF: Final = "/logcluster.v1.AuthenticationService/"
"""How the methods begin by which a peer says who it is: it may turn out to be a node, so its next call decides."""

Guest = TypeVar("Guest", bound=Hashable)


class ConnectionSlots(Generic[Guest]):
    """The places of one server.

    Args:
        clients_max: connections of clients; the next one is refused at its first call.
        nodes_max: connections of nodes that have places of their own; others have those of clients. Whoever reaches the
            port can claim to be a node, so these are bounded, too.
    """

    def __init__(self, *, clients_max: int, nodes_max: int) -> None:
        self.clients_max = clients_max
        self.refused_total = 0
        self._nodes_max = nodes_max
        self._clients: dict[Guest, None] = {}
        self._nodes: dict[Guest, None] = {}
        self._newcomers: dict[Guest, None] = {}

    @property
    def clients(self) -> int:
        """Places of clients that are taken."""
        return len(self._clients)

    def arrived(self, guest: Guest) -> Guest | None:
        """Take note of a connection; returns another one that has to go for it."""
        if len(self._clients) < self.clients_max:
            self._clients[guest] = None
            return None
        self._newcomers[guest] = None
        if len(self._newcomers) <= NEWCOMERS_MAX:
            return None
        self.refused_total += 1
        return next(iter(self._newcomers))

    def is_node(self, guest: Guest) -> None:
        """The guest says so."""
        if guest not in self._nodes and len(self._nodes) < self._nodes_max:
            self.left(guest)
            self._nodes[guest] = None

    def has_node_place(self, guest: Guest) -> bool:
        """Whether the guest counts as a node."""
        return guest in self._nodes

    def admits(self, guest: Guest, method: str) -> bool:
        """May the guest stay, now that it calls `method`? To be asked no more after a refusal."""
        if method.startswith(NODES_ONLY):
            self.is_node(guest)
        if guest not in self._newcomers or method.startswith(PROOF):
            return True
        if len(self._clients) >= self.clients_max:
            self.refused_total += 1
            return False
        self.left(guest)
        self._clients[guest] = None
        return True

    def left(self, guest: Guest) -> None:
        """The connection is gone."""
        for places in (self._clients, self._nodes, self._newcomers):
            places.pop(guest, None)


def no_place(name: str, connections_max: int) -> BrokerNotAvailable:
    """Whoever gets it asks another broker; clients of the first release do so, too."""
    return BrokerNotAvailable(
        f"{name} refused the connection: connection limit of {connections_max:,} reached",
        hint="close unused connections, or raise `listeners.connections_max`",
        connections_max=connections_max,
    )
