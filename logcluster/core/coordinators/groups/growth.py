"""Tells the requests that make a group larger from those that only keep it running."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from logcluster.core.coordinators.groups.classic_requests import JoinGroup, SyncGroup
from logcluster.core.coordinators.groups.group import Group
from logcluster.core.coordinators.groups.offsets import locate
from logcluster.core.coordinators.groups.requests import JOIN_EPOCH, CommitOffsets, Heartbeat, Topics
from logcluster.core.coordinators.groups.sizes import METADATA_BYTES_MIN, size_of_metadata
from logcluster.model.errors import LogClusterError

OFFSET_METADATA_LENGTH_FREE: Final = 100

GroupRequest = Heartbeat | JoinGroup | SyncGroup | CommitOffsets


def adds_state(group: Group, request: GroupRequest, topics: Topics) -> bool:
    """Return whether the request adds a member, a subscribed topic, an offset or metadata."""
    match request:
        case Heartbeat():
            return _adds_subscription(group, request)
        case JoinGroup():
            known = group.classic_members.get(group.instances.get(request.instance_id or "", request.member_id))
            return known is None or size_of_metadata(request) > size_of_metadata(known)
        case SyncGroup():
            return sum(map(len, request.assignments.values())) > METADATA_BYTES_MIN * len(group.classic_members)
        case CommitOffsets():
            return _adds_offsets(group, request, topics)


def _adds_subscription(group: Group, request: Heartbeat) -> bool:
    member = group.members.get(group.instances.get(request.instance_id or "", request.member_id))
    if member is None:
        return request.member_epoch == JOIN_EPOCH
    wanted = request.subscription
    if wanted is None or request.member_epoch < JOIN_EPOCH:
        return False
    return wanted.topic_regex not in (None, "", member.topic_regex) or bool({*(wanted.topics or ())} - {*member.topics})


def _adds_offsets(group: Group, request: CommitOffsets, topics: Topics) -> bool:
    for item in request.items:
        with suppress(LogClusterError):  # the commit reports it for this partition
            partition = locate(item.topic, item.topic_id, item.partition, topics)[0]
            stored = group.offsets.get(partition)
            is_assigned = partition in group.holders or (item.topic, item.partition) in group.rounds.owners
            if stored is None and not is_assigned:
                return True
            if len(item.metadata) > max(OFFSET_METADATA_LENGTH_FREE, len(stored.metadata) if stored else 0):
                return True
    return False
