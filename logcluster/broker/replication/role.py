"""The role of a replica in one leader epoch. A replica always has exactly one role, so callers need no None check."""

from __future__ import annotations

from typing import Final

from logcluster.model.errors import LogClusterError


class Role[OptionalInt: int | None]:
    """The empty role, in which a replica neither serves nor follows. `Leadership` and `Following` extend it.

    The type parameter is that of both attributes. They are never None in those two subclasses, which are `Role[int]`.

    Attributes:
        leader_id: the leader according to this broker's metadata.
        leader_epoch: the newest leader epoch known here.
    """

    __slots__ = ("leader_epoch", "leader_id")

    def __init__(self, leader_id: OptionalInt, leader_epoch: OptionalInt) -> None:
        self.leader_id: Final = leader_id
        self.leader_epoch: Final = leader_epoch

    def begin(self) -> None:
        """Start the role. The previous role has already ended."""

    def end(self, successor: Role[int | None], error: LogClusterError | None = None) -> None:
        """End the role, because the replica has changed to `successor`.

        Args:
            error: the error for pending requests if the replica has failed. If None, they may still be committed.
        """

    def on_config(self) -> None:
        """Apply a change of the topic's settings."""

    def on_remote_log(self) -> None:
        """Apply a change of the committed state of the records in the object store."""

    def on_flushed(self) -> None:
        """React to an advance of the log's flushed offset."""

    def check(self) -> None:
        """Check the invariants that hold between calls.

        Raises:
            InvariantViolation: one of them is violated.
        """

    def describe(self) -> str:
        """Describe the state in one line, for transcripts."""
        return "no role"
