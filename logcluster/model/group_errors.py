"""Errors of coordinators and consumer groups. Import them from `errors`, which describes the whole tree."""

from __future__ import annotations

from logcluster.model.error_families import (
    FencedError,
    OverloadedError,
    RequestError,
    StaleEpochError,
    UnavailableError,
)


class InvalidGroupId(RequestError):
    """The group name is invalid."""

    code = 24
    retriable = False
    definite = True
    default_hint = "use 1 to 255 bytes of printable characters"


class GroupIdNotFound(RequestError):
    """The group does not exist: it has no members and no committed offsets."""

    code = 69
    retriable = False
    definite = True
    default_hint = "check the name with `logcluster group ls`"


class NonEmptyGroup(RequestError):
    """The operation requires an empty group, but the group has members."""

    code = 68
    retriable = False
    definite = True
    default_hint = "stop the members first; `logcluster group describe NAME` lists them"


class GroupSubscribedToTopic(RequestError):
    """Members of the group are subscribed to the topic."""

    code = 86
    retriable = False
    definite = True
    default_hint = "stop the members of the group first"


class UnsupportedAssignor(RequestError):
    """The partition assignor is unknown."""

    code = 112
    retriable = False
    definite = True
    default_hint = "use uniform or range"


class InvalidRegularExpression(RequestError):
    """The regular expression of a subscription is invalid."""

    code = 128
    retriable = False
    definite = True
    default_hint = "use RE2 syntax, which has no look-around and no backreferences; see docs/protocol/groups.md"


class OffsetMetadataTooLarge(RequestError):
    """The metadata committed with an offset is too long."""

    code = 12
    retriable = False
    definite = True
    default_hint = "shorten the metadata, or increase `groups.offset_metadata_bytes_max`"


class PartitionNotAssigned(RequestError):
    """A member committed an offset for a partition that is not assigned to it."""

    code = 1007
    retriable = False
    definite = True
    default_hint = "commit only assigned partitions; a rebalance may have moved the partition to another member"


class InconsistentGroupProtocol(RequestError):
    """The member has no protocol in common with the other members, or the group is of another type."""

    code = 23
    retriable = False
    definite = True
    default_hint = "configure all members of a group with the same group protocol and a common assignor"


class InvalidSessionTimeout(RequestError):
    """The session timeout is outside the range that the cluster allows."""

    code = 26
    retriable = False
    definite = True
    default_hint = "use a value between `groups.session_timeout_min_ms` and `groups.session_timeout_max_ms`"


class MemberIdRequired(RequestError):
    """A new member of a classic group must join with a member id that the coordinator assigns."""

    code = 79
    retriable = False
    definite = True
    default_hint = "join again with the member id from this response"


class NotCoordinator(StaleEpochError):
    """The broker is not the coordinator of this group, transactional id or other key."""

    code = 16
    retriable = True
    definite = True
    refresh_metadata = True
    default_hint = "look up the coordinator again and retry"


class UnknownMemberId(FencedError):
    """The group has no member with this id: the member left or was evicted."""

    code = 25
    retriable = False
    definite = True
    default_hint = "rejoin the group with member epoch 0"


class FencedMemberEpoch(FencedError):
    """The member epoch does not match the epoch that the coordinator has for the member."""

    code = 110
    retriable = False
    definite = True
    default_hint = "give up all partitions and rejoin the group with member epoch 0"


class StaleMemberEpoch(FencedError):
    """The member epoch of an offset commit is older than the assignment of the partition."""

    code = 113
    retriable = False
    definite = True
    default_hint = "send a heartbeat first, and commit with the epoch that it returns"


class UnreleasedInstanceId(FencedError):
    """Another active member of the group uses this instance id."""

    code = 111
    retriable = False
    definite = True
    default_hint = "give each instance its own id, or wait until the session of the other member expires"


class IllegalGeneration(FencedError):
    """The generation in the request is not the current generation of the classic group."""

    code = 22
    retriable = False
    definite = True
    default_hint = "rejoin the group"


class FencedInstanceId(FencedError):
    """Another member with the same instance id has replaced this member."""

    code = 82
    retriable = False
    definite = True
    default_hint = "give each instance its own id"


class RebalanceInProgress(UnavailableError):
    """The classic group is rebalancing."""

    code = 27
    retriable = False
    definite = True
    default_hint = "rejoin the group"


class CoordinatorNotAvailable(UnavailableError):
    """The coordinator is currently unavailable."""

    code = 15
    retriable = True
    definite = True
    refresh_metadata = True
    default_hint = "retry later; `logcluster cluster health` shows whether partitions of an internal topic are offline"


class CoordinatorLoadInProgress(UnavailableError):
    """The coordinator has just taken over and is still loading its state."""

    code = 14
    retriable = True
    definite = True
    default_hint = "retry shortly"


class GroupMaxSizeReached(OverloadedError):
    """The group has reached its maximum number of members."""

    code = 81
    retriable = False
    definite = True
    default_hint = "increase `groups.members_max`, or use fewer consumers"
