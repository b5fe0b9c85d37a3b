"""The requests and responses of classic group members, as plain values.

In Kafka's classic protocol, the members assign partitions themselves. The coordinator groups them into generations and
relays their messages as opaque bytes. Such a group has the same offsets, events and name as one with server-side
assignment.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, Literal

from logcluster.model.errors import LogClusterError

NO_GENERATION: Final = -1
"""Of a commit by somebody who is no member."""
ClassicState = Literal["empty", "preparing-rebalance", "completing-rebalance", "stable"]
"""empty: no members; preparing-rebalance: members may join; completing-rebalance: the leader's assignment is due."""


@dataclass(frozen=True, slots=True, kw_only=True)
class JoinGroup:
    """A request to join a group, or to rejoin it during a rebalance or to trigger one.

    Attributes:
        member_id: empty for a new member.
        instance_id: identifies a static member; None for a dynamic one.
        protocols: names with the member's metadata, in its order of preference.
        must_know_member_id: a new member first receives its member ID, and then joins with it (KIP-394).
        can_skip_assignment: the member supports being the leader without computing an assignment (KIP-814).
    """

    group: str
    member_id: str
    instance_id: str | None = None
    client_id: str = ""
    client_host: str = ""
    session_timeout_ms: int
    rebalance_timeout_ms: int
    protocol_type: str
    protocols: tuple[tuple[str, bytes], ...]
    must_know_member_id: bool = True
    can_skip_assignment: bool = False
    principal: str = ""
    reason: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class JoinedMember:
    """A member, as it is described to the group leader."""

    member_id: str
    instance_id: str | None
    metadata: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class JoinResult:
    """The result of a completed round of joining. Only the leader receives `members`."""

    generation: int
    protocol_type: str
    protocol: str
    leader_id: str
    member_id: str
    members: tuple[JoinedMember, ...] = ()
    skips_assignment: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class SyncGroup:
    """A member's request for its assignment. The leader's request contains all assignments, by member ID."""

    group: str
    member_id: str
    generation: int
    instance_id: str | None = None
    protocol_type: str | None = None
    protocol: str | None = None
    assignments: Mapping[str, bytes]


@dataclass(frozen=True, slots=True, kw_only=True)
class SyncResult:
    """A member's assignment."""

    protocol_type: str
    protocol: str
    assignment: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class ClassicHeartbeat:
    """The heartbeat of a classic member. `RebalanceInProgress` means that it must rejoin."""

    group: str
    member_id: str
    generation: int
    instance_id: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class LeavingMember:
    """A member that leaves, identified by its member ID, or by its instance ID with an empty member ID."""

    member_id: str
    instance_id: str | None = None
    reason: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class LeaveGroup:
    """A request to remove members, sent by the members themselves or by a tool."""

    group: str
    members: tuple[LeavingMember, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class LeaveResult:
    """The result for each member, in order. None means that it has left."""

    errors: tuple[LogClusterError | None, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class ClassicMemberDescription:
    """The description of a classic member. The format of `metadata` and `assignment` depends on its protocol.

    Attributes:
        topics, partitions: decoded from those fields for the consumer protocol; None for other protocols.
    """

    member_id: str
    instance_id: str | None
    client_id: str
    client_host: str
    metadata: bytes
    assignment: bytes
    topics: tuple[str, ...] | None
    partitions: tuple[tuple[str, int], ...] | None
    silent_ms: int


@dataclass(frozen=True, slots=True, kw_only=True)
class ClassicDescription:
    """The part of a group's description that is specific to classic groups."""

    state: ClassicState
    generation: int
    protocol_type: str
    protocol: str
    members: tuple[ClassicMemberDescription, ...]
