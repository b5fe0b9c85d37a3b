"""The connection slots of a port, and how users share them."""

from __future__ import annotations

from collections import Counter, OrderedDict

from logcluster.core.rights.pools import may_take_slot
from logcluster.core.rights.shared_connections import SharedConnections


class Slots[Connection]:
    """In the last tenth of the slots, a user gets one only while it holds fewer than remain.

    Attributes:
        shared: a second limit, which other ports count towards too.
        users: the user of each connection, or None before its login.
        displaceable: the connections without a user that may lose their slot to a new one, oldest first.
    """

    def __init__(self, count_max: int, shared: SharedConnections | None = None) -> None:
        self.count_max = count_max
        self.shared = shared or SharedConnections()
        self.users: dict[Connection, str | None] = {}
        self.displaceable: OrderedDict[Connection, None] = OrderedDict()
        self._held: Counter[str | None] = Counter()

    @property
    def free_count(self) -> int:
        return min(self.count_max - len(self.users), self.shared.free_for(len(self.users)))

    def add(self, connection: Connection) -> bool:
        """Give a new connection a slot, if one is free."""
        if self.free_count <= 0:
            return False
        self._take(connection, None)
        self.displaceable[connection] = None
        return True

    def assign(self, connection: Connection, user: str, *, has_shares: bool) -> bool:
        """Count a slot for a user. Return False if the user has its share, or the connection has lost its slot."""
        if self.users.get(connection, user) == user:
            return connection in self.users
        remaining = self.free_count + self._held[None] + (self.users[connection] is not None)
        total = self.free_count + len(self.users)
        if has_shares and not may_take_slot(held=self._held[user], remaining=remaining, total=total):
            return False
        self._return(connection)
        self._take(connection, user)
        return True

    def remove(self, connection: Connection) -> None:
        """Free a slot. Idempotent."""
        if connection in self.users:
            self._return(connection)
            del self.users[connection]

    def _return(self, connection: Connection) -> None:
        self.displaceable.pop(connection, None)
        self.shared.count -= 1
        self._held[user := self.users[connection]] -= 1
        if not self._held[user]:
            del self._held[user]

    def _take(self, connection: Connection, user: str | None) -> None:
        self.users[connection] = user
        self._held[user] += 1
        self.shared.count += 1
