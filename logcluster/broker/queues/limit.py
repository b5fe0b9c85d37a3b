"""What a queue partition expects of its length limit, which `supervision.length_limit` implements."""

from __future__ import annotations

from typing import Protocol

from logcluster.model.errors import LogClusterError


class Limit(Protocol):
    """The length limit of one loaded queue partition."""

    is_holding_back: bool
    """No record may be delivered, because the oldest ones may have to end first."""
    failure: LogClusterError | None
    """Why the backlog cannot be measured at present."""

    @property
    def size_bytes(self) -> int:
        """The memory in use."""

    def on_change(self) -> None:
        """Records were committed, or the queue has changed."""

    async def settle(self) -> None:
        """Wait until the limit has been applied to all committed records."""
