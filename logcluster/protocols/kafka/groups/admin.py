"""ListGroups, DescribeGroups and DeleteGroups, for groups of every type.

DescribeGroups is defined only for classic groups, and Kafka reports all others as dead. Many tools use no other
API, so this broker presents the members of other groups as those of a stable classic group.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from logcluster.broker.requests.groups import GroupRequests, check_count
from logcluster.core.coordinators.groups.classic_requests import ClassicMemberDescription
from logcluster.core.coordinators.groups.requests import GroupDescription, GroupListing, MemberDescription
from logcluster.model.caller import Caller
from logcluster.model.errors import CoordinatorLoadInProgress, GroupIdNotFound, LogClusterError
from logcluster.model.ids import TopicIdPartition
from logcluster.model.limits import GROUPS_PER_REQUEST_MAX
from logcluster.protocols.kafka.codec import consumer_protocol
from logcluster.protocols.kafka.codec.messages import MessageApi
from logcluster.protocols.kafka.errors import coordinator_error_code
from logcluster.protocols.kafka.requests import REQUEST_TIMEOUT_MS, Served
from logcluster.protocols.kafka.share.group_requests import ShareGroupAdmin

LIST_GROUPS: Final = MessageApi("ListGroups", (0, 5), code_of=coordinator_error_code)
DESCRIBE_GROUPS: Final = MessageApi("DescribeGroups", (0, 6))
DELETE_GROUPS: Final = MessageApi("DeleteGroups", (0, 3))
NOT_FOUND_FROM: Final = 6
"""First version of DescribeGroups that has an error for a group that is not there."""
DEAD: Final = "Dead"
SHARE: Final = "share"
SHARE_STATES: Final = ("Empty", "Stable")
SHARES_TIMEOUT_MS: Final = 5_000
"""To find out which there are; all brokers are asked, and one that does not answer must not hold up the others."""
_CLASSIC_STATES: Final = {
    "empty": "Empty",
    "preparing-rebalance": "PreparingRebalance",
    "completing-rebalance": "CompletingRebalance",
    "stable": "Stable",
    # Of other kinds, as the nearest that classic groups have.
    "assigning": "PreparingRebalance",
    "reconciling": "PreparingRebalance",
}

_Group: Final = DESCRIBE_GROUPS.response.DescribedGroup
_Member: Final = _Group.DescribedGroupMember


class GroupAdminRequests:
    """Handles admin requests for the groups that this broker coordinates."""

    def __init__(self, groups: GroupRequests, shares: ShareGroupAdmin) -> None:
        self._groups = groups
        self._shares = shares

    def served(self) -> tuple[Served, ...]:
        """What is answered here."""
        return (
            LIST_GROUPS.served(self.list_groups),
            DESCRIBE_GROUPS.served(self.describe),
            DELETE_GROUPS.served(self.delete),
        )

    async def list_groups(self, request: Any, caller: Caller) -> Any:
        """Groups in one of the states and of one of the types that are asked for; none asked for: any."""
        response = LIST_GROUPS.response
        states = {state.lower() for state in request.states_filter or ()}
        types = {group_type.lower() for group_type in request.types_filter or ()}
        listings, coverage = await self._groups.list_groups(caller)
        is_loading = bool(coverage.loading)
        groups = [
            response.ListedGroup(
                group_id=listing.group,
                protocol_type=listing.protocol_type,
                group_state=_state(listing),
                group_type=listing.kind,
            )
            for listing in listings
            if (not types or listing.kind in types) and (not states or _state(listing).lower() in states)
        ]
        if not types or SHARE in types:
            try:
                shares = await self._shares.list_groups(caller, timeout_ms=SHARES_TIMEOUT_MS)
            except LogClusterError:
                shares, is_loading = {}, True
            groups += [
                response.ListedGroup(
                    group_id=group, protocol_type=SHARE, group_state=SHARE_STATES[is_active], group_type=SHARE
                )
                for group, is_active in shares.items()
                if not states or SHARE_STATES[is_active].lower() in states
            ]
        # Clients ask again: a group that is still being loaded must not seem to be gone.
        return response(error_code=CoordinatorLoadInProgress.code if is_loading else 0, groups=groups)

    async def describe(self, request: Any, caller: Caller) -> Any:
        """Show groups with their members; errors are per group."""
        groups = []
        for group in request.groups:
            try:
                check_count(len(request.groups), GROUPS_PER_REQUEST_MAX, "groups")
                shown = _described(await self._groups.describe_members(caller, group, timeout_ms=REQUEST_TIMEOUT_MS))
                if request.include_authorized_operations:
                    shown.authorized_operations = self._groups.allowed_operations(caller, group)
            except GroupIdNotFound as error:
                code = error.code if request.version >= NOT_FOUND_FROM else 0
                shown = _Group(group_id=group, group_state=DEAD, error_code=code, error_message=error.message)
            except LogClusterError as error:
                shown = _Group(group_id=group, error_code=coordinator_error_code(error), error_message=error.message)
            groups.append(shown)
        return DESCRIBE_GROUPS.response(groups=groups)

    async def delete(self, request: Any, caller: Caller) -> Any:
        """Forget groups without members; errors are per group."""
        result = DELETE_GROUPS.response.DeletableGroupResult
        results = []
        for group in request.groups_names:
            try:
                check_count(len(request.groups_names), GROUPS_PER_REQUEST_MAX, "groups")
                await self._delete(caller, group)
                results.append(result(group_id=group))
            except LogClusterError as error:
                told = coordinator_error_code(error)
                results.append(result(group_id=group, error_code=told, error_message=error.message))
        return DELETE_GROUPS.response(results=results)

    async def _delete(self, caller: Caller, group: str) -> None:
        try:
            await self._groups.delete(caller, group, timeout_ms=REQUEST_TIMEOUT_MS)
        except GroupIdNotFound:
            await self._shares.delete(caller, group, timeout_ms=REQUEST_TIMEOUT_MS)


def _state(listing: GroupListing) -> str:
    """As Kafka calls it."""
    return listing.state.capitalize() if listing.classic_state is None else _CLASSIC_STATES[listing.classic_state]


def _described(group: GroupDescription) -> Any:
    classic = group.classic
    if classic is None:
        return _Group(
            group_id=group.group,
            group_state=_CLASSIC_STATES[group.state],
            protocol_type="consumer",
            protocol_data=group.assignor if group.members else "",
            members=[_as_if_classic(member, group) for member in group.members],
        )
    return _Group(
        group_id=group.group,
        group_state=_CLASSIC_STATES[classic.state],
        protocol_type=classic.protocol_type,
        protocol_data=classic.protocol,
        members=[_classic(member, is_filtered=bool(group.hidden_topic_count)) for member in classic.members],
    )


def _classic(member: ClassicMemberDescription, *, is_filtered: bool) -> Any:
    """A consumer's bytes are encoded anew if topics were removed from them."""
    metadata, assignment = member.metadata, member.assignment
    if is_filtered and member.topics is not None:
        metadata = consumer_protocol.subscription(member.topics)
    if is_filtered and member.partitions is not None:
        assigned: dict[str, list[int]] = {}
        for topic, partition in member.partitions:
            assigned.setdefault(topic, []).append(partition)
        assignment = consumer_protocol.assignment(assigned)
    return _Member(
        member_id=member.member_id,
        group_instance_id=member.instance_id,
        client_id=member.client_id,
        client_host=member.client_host,
        member_metadata=metadata,
        member_assignment=assignment,
    )


def _as_if_classic(member: MemberDescription, group: GroupDescription) -> Any:
    value = member.value
    assigned = _by_name(member.assigned, group)
    topics = {*value.topics, *assigned, *_by_name(member.target, group)}
    return _Member(
        member_id=member.member_id,
        group_instance_id=value.instance_id,
        client_id=value.client_id,
        client_host=value.client_host,
        member_metadata=consumer_protocol.subscription(sorted(topics)),
        member_assignment=consumer_protocol.assignment(assigned),
    )


def _by_name(partitions: Iterable[TopicIdPartition], group: GroupDescription) -> dict[str, list[int]]:
    topics: dict[str, list[int]] = {}
    for topic_id, partition in sorted(partitions):
        topics.setdefault(group.topic_names.get(topic_id, ""), []).append(partition)
    return topics
