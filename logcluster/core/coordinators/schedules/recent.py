"""Recent changes of scheduled records. The state store lags behind, so its readers also check here.

There are two generations. The older one is dropped when the store has caught up with it, while the newer one keeps
growing.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from logcluster.core.coordinators.schedules.records import End

State = bytes | End | None
"""The content of a record that waits, how one ended, or None: it is not known."""


class RecentStates:
    """The newest state of each key that changed recently.

    Attributes:
        token: replaced by a new object whenever a generation is dropped. A caller has the current state if it read the
            store under the current token and checks here first.
    """

    __slots__ = ("_older", "_older_offset", "_younger", "token")

    def __init__(self) -> None:
        self.token = object()
        self._younger: dict[bytes, State] = {}
        self._older: dict[bytes, State] = {}
        self._older_offset = 0

    def __len__(self) -> int:
        return len(self._younger) + len(self._older)

    def put(self, key: bytes, state: State) -> None:
        """Something has happened to a record."""
        self._younger[key] = state

    def overlay(self) -> Iterator[tuple[bytes, State]]:
        """Every key and its newest state."""
        for key, state in self._older.items():
            if key not in self._younger:
                yield key, state
        yield from self._younger.items()

    def resolve(self, key: bytes, stored: Mapping[bytes, State]) -> State:
        """What a record is now, given what the store has."""
        if key in self._younger:
            return self._younger[key]
        return self._older[key] if key in self._older else stored.get(key)

    def on_stored(self, stored_to: int, *, last_offset: int) -> None:
        """The store has everything below `stored_to`; all that is here is below `last_offset`."""
        if self._older and self._older_offset <= stored_to:
            self._older = {}
            self.token = object()
        if not self._older and self._younger:
            self._older, self._younger = self._younger, {}
            self._older_offset = last_offset
