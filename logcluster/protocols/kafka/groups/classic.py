"""JoinGroup, SyncGroup, Heartbeat and LeaveGroup: Kafka's classic group protocol."""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final

from logcluster.broker.requests.groups import GroupRequests
from logcluster.core.coordinators.groups.classic_requests import (
    ClassicHeartbeat,
    JoinGroup,
    LeaveGroup,
    LeavingMember,
    SyncGroup,
)
from logcluster.model.caller import Caller
from logcluster.model.errors import CoordinatorLoadInProgress, LogClusterError, MemberIdRequired
from logcluster.protocols.kafka.codec.messages import MessageApi
from logcluster.protocols.kafka.errors import CLASSIC_MEMBER_CODES, JOIN_GROUP_CODES
from logcluster.protocols.kafka.requests import REQUEST_TIMEOUT_MS, Served

JOIN_GROUP: Final = MessageApi("JoinGroup", (0, 9))
SYNC_GROUP: Final = MessageApi("SyncGroup", (0, 5), code_of=CLASSIC_MEMBER_CODES)
HEARTBEAT: Final = MessageApi("Heartbeat", (0, 4), code_of=CLASSIC_MEMBER_CODES)
LEAVE_GROUP: Final = MessageApi("LeaveGroup", (0, 5), code_of=CLASSIC_MEMBER_CODES)
KNOWS_MEMBER_ID_REQUIRED: Final = 4
"""First version of JoinGroup whose senders join again with the member id that they are told."""
KNOWS_NO_PROTOCOL: Final = 7
"""First version of JoinGroup whose answer may leave the protocol out."""
CAN_SKIP_ASSIGNMENT: Final = 9
"""First version of JoinGroup whose senders may lead without assigning."""
LEAVES_TOGETHER: Final = 3
"""First version of LeaveGroup with many members."""


class ClassicGroupRequests:
    """Handles the requests of classic group members."""

    def __init__(self, groups: GroupRequests) -> None:
        self._groups = groups

    def served(self) -> tuple[Served, ...]:
        """What is answered here."""
        return (
            JOIN_GROUP.served(self.join),
            SYNC_GROUP.served(self.sync),
            HEARTBEAT.served(self.heartbeat),
            LEAVE_GROUP.served(self.leave),
        )

    async def join(self, request: Any, caller: Caller) -> Any:
        """Let a member join; answered when everybody has."""
        response = JOIN_GROUP.response
        version = request.version
        # In version 0 the session timeout stands for both.
        rebalance_timeout_ms = request.rebalance_timeout_ms if version >= 1 else request.session_timeout_ms
        asked = JoinGroup(
            group=request.group_id,
            member_id=request.member_id,
            instance_id=request.group_instance_id,
            client_id=caller.client_id,
            client_host=caller.address,
            session_timeout_ms=request.session_timeout_ms,
            rebalance_timeout_ms=rebalance_timeout_ms,
            protocol_type=request.protocol_type,
            protocols=tuple((protocol.name, bytes(protocol.metadata)) for protocol in request.protocols),
            must_know_member_id=version >= KNOWS_MEMBER_ID_REQUIRED,
            can_skip_assignment=version >= CAN_SKIP_ASSIGNMENT,
            reason=request.reason or "",
        )
        try:
            result = await self._groups.join(caller, asked, timeout_ms=REQUEST_TIMEOUT_MS)
        except LogClusterError as error:
            member_id = error.facts["member_id"] if isinstance(error, MemberIdRequired) else request.member_id
            no_protocol = None if version >= KNOWS_NO_PROTOCOL else ""
            return response(
                error_code=JOIN_GROUP_CODES(error, version),
                member_id=member_id,
                protocol_name=no_protocol,
                leader="",
                members=[],
            )
        return response(
            generation_id=result.generation,
            protocol_type=result.protocol_type,
            protocol_name=result.protocol,
            leader=result.leader_id,
            skip_assignment=result.skips_assignment,
            member_id=result.member_id,
            members=[
                response.JoinGroupResponseMember(
                    member_id=member.member_id, group_instance_id=member.instance_id, metadata=member.metadata
                )
                for member in result.members
            ],
        )

    async def sync(self, request: Any, caller: Caller) -> Any:
        """Take the leader's assignment, and give each member its own; answered when it is there."""
        asked = SyncGroup(
            group=request.group_id,
            member_id=request.member_id,
            generation=request.generation_id,
            instance_id=request.group_instance_id,
            protocol_type=request.protocol_type,
            protocol=request.protocol_name,
            assignments={item.member_id: bytes(item.assignment) for item in request.assignments},
        )
        try:
            result = await self._groups.sync(caller, asked, timeout_ms=REQUEST_TIMEOUT_MS)
        except LogClusterError as error:
            return SYNC_GROUP.response(error_code=CLASSIC_MEMBER_CODES(error), assignment=b"")
        return SYNC_GROUP.response(
            protocol_type=result.protocol_type, protocol_name=result.protocol, assignment=result.assignment
        )

    async def heartbeat(self, request: Any, caller: Caller) -> Any:
        """Hear a member."""
        asked = ClassicHeartbeat(
            group=request.group_id,
            member_id=request.member_id,
            generation=request.generation_id,
            instance_id=request.group_instance_id,
        )
        # A coordinator that still loads the group cannot tell; Java's members would take its error for final.
        with suppress(CoordinatorLoadInProgress):
            await self._groups.classic_heartbeat(caller, asked, timeout_ms=REQUEST_TIMEOUT_MS)
        return HEARTBEAT.response()

    async def leave(self, request: Any, caller: Caller) -> Any:
        """Let members go; from version 3 on errors are each member's."""
        response = LEAVE_GROUP.response
        members = [
            LeavingMember(member_id=member.member_id, instance_id=member.group_instance_id, reason=member.reason or "")
            for member in request.members or ()
        ]
        if request.version < LEAVES_TOGETHER:
            members = [LeavingMember(member_id=request.member_id)]
        asked = LeaveGroup(group=request.group_id, members=tuple(members))
        result = await self._groups.leave(caller, asked, timeout_ms=REQUEST_TIMEOUT_MS)
        codes = [CLASSIC_MEMBER_CODES(error) for error in result.errors]
        if request.version < LEAVES_TOGETHER:
            return response(error_code=codes[0])
        return response(
            members=[
                response.MemberResponse(
                    member_id=member.member_id, group_instance_id=member.instance_id, error_code=code
                )
                for member, code in zip(members, codes, strict=True)
            ]
        )
