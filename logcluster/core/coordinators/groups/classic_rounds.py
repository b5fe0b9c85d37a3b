"""The rebalance of a classic group: a round of joining, after which all members wait for the assignment.

This state is neither recorded nor replicated. Like `sessions`, it belongs to one leadership of the shard. Only the
result of a round is recorded. A member that waits for a response counts as alive while its connection is open, and has
no session meanwhile.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field

from logcluster.core.coordinators.groups.classic_requests import JoinGroup, SyncGroup
from logcluster.model.limits import REBALANCE_TIMEOUT_MS_MAX


def allowed_timeout_ms(request: JoinGroup) -> int:
    """The rebalance timeout of a member: what it asks for, or the longest one; clients may mean "for ever"."""
    return max(1, min(request.rebalance_timeout_ms, REBALANCE_TIMEOUT_MS_MAX))


@dataclass(slots=True, kw_only=True)
class Round:
    """A round of joining. Times are monotonic.

    Attributes:
        reason: a human-readable reason for the rebalance.
        not_before_ms: the earliest end, so that members that start together join the same generation.
        deadline_ms: members that have not joined by then are evicted.
        joined: the pending requests by member ID, in order of arrival.
    """

    reason: str
    began_ms: int
    not_before_ms: int
    deadline_ms: int
    joined: dict[str, JoinGroup] = field(default_factory=dict)

    def join(self, request: JoinGroup) -> None:
        """Have a member wait for the end; everybody has as long as the one that needs most."""
        self.joined[request.member_id] = request
        self.deadline_ms = max(self.deadline_ms, self.began_ms + allowed_timeout_ms(request))


class Rounds:
    """The current round, if any, and the members that wait for the assignment of the last one.

    Attributes:
        promised: member IDs that were issued to new members, and until when a round waits for them.
        syncing: requests that wait for the assignment, by member ID.
        unsynced: members that have not requested the assignment yet.
        owners: the last owner of each partition, by topic and number, as far as this leadership has seen.
    """

    def __init__(self) -> None:
        self.round: Round | None = None
        self.promised: dict[str, int] = {}
        self.syncing: dict[str, SyncGroup] = {}
        self.unsynced: set[str] = set()
        self.sync_deadline_ms = 0
        self.owners: dict[tuple[str, int], str] = {}

    @property
    def is_idle(self) -> bool:
        """Is there nothing to be remembered?"""
        return self.round is None and not self.promised

    @property
    def joined(self) -> dict[str, JoinGroup]:
        """Who waits for the end of the round."""
        return {} if self.round is None else self.round.joined

    def round_due_ms(self, members: Collection[str]) -> int | None:
        """When the round ends: as soon as it may once everybody has joined, at the latest at its deadline."""
        if self.round is None:
            return None
        is_complete = not self.promised and all(member_id in self.round.joined for member_id in members)
        # ablation classic-round-is-whole: first is_complete = bool(self.round.joined)
        return min(self.round.not_before_ms, self.round.deadline_ms) if is_complete else self.round.deadline_ms

    def next_deadline_ms(self, members: Collection[str]) -> int | None:
        """When something is due; None: nothing by itself."""
        deadlines = [] if self.round is None else [self.round_due_ms(members)]
        if self.promised:
            deadlines.append(min(self.promised.values()))
        if self.unsynced:
            deadlines.append(self.sync_deadline_ms)
        return min((deadline_ms for deadline_ms in deadlines if deadline_ms is not None), default=None)

    def forget(self, member_id: str) -> None:
        """A member is none any more."""
        self.joined.pop(member_id, None)
        self.promised.pop(member_id, None)
        self.syncing.pop(member_id, None)
        self.unsynced.discard(member_id)
