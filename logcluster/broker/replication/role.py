"""The role of a replica in one leader epoch. A replica always has exactly one role, so callers need no None check."""

from __future__ import annotations

from typing import Final

from logcluster.model.errors import LogClusterError


class Role[Known: int | None]:
    """The empty role, in which a replica neither serves nor follows. `Leadership` and `Following` extend it.

    Those two know their leader and its epoch, and are a `Role[int]`. Every role is a `Role[int | None]`.

    Attributes:
        leader_id: the leader according to this broker's metadata.
        leader_epoch: the newest leader epoch known here.
    """

    __slots__ = ("leader_epoch", "leader_id")

    def __init__(self, leader_id: Known, leader_epoch: Known) -> None:
        self.leader_id: Final = leader_id
        self.leader_epoch: Final = leader_epoch

    def begin(self) -> None:
        """The replica has this role now, and the one before has ended."""

    def end(self, successor: Role[int | None], error: LogClusterError | None = None) -> None:
        """The replica has another role now.

        Args:
            error: why nothing can become of what is under way; None: the other role may yet complete it.
        """

    def on_config(self) -> None:
        """The topic's settings have changed."""

    def on_remote_log(self) -> None:
        """The committed state of the records in the object store has changed."""

    def on_flushed(self) -> None:
        """More of the log is on disk."""

    def check(self) -> None:
        """Check what must hold between calls.

        Raises:
            InvariantViolation: something does not.
        """

    def describe(self) -> str:
        """For transcripts."""
        return "no role"
