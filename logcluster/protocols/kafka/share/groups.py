"""ShareGroupHeartbeat, which assigns partitions to share consumers, and the APIs that describe share groups."""

from __future__ import annotations

from typing import Any, Final

from logcluster.broker.queues.all_queues import QueuedPartition
from logcluster.broker.requests.groups import check_count
from logcluster.core.coordinators.groups.share_groups import ShareHeartbeat, ShareMember
from logcluster.model.caller import Caller
from logcluster.model.errors import LogClusterError, TopicAuthorizationFailed
from logcluster.model.ids import TopicPartition
from logcluster.model.limits import GROUPS_PER_REQUEST_MAX
from logcluster.protocols.kafka.authorized_operations import NOT_ASKED
from logcluster.protocols.kafka.brokers import KafkaBrokers
from logcluster.protocols.kafka.codec.messages import MessageApi, to_uuid
from logcluster.protocols.kafka.errors import GROUP_HEARTBEAT_CODES, coordinator_error_code, error_code
from logcluster.protocols.kafka.requests import REQUEST_TIMEOUT_MS, Served
from logcluster.protocols.kafka.share.group_requests import ShareGroupAdmin

SHARE_GROUP_HEARTBEAT: Final = MessageApi("ShareGroupHeartbeat", (1, 1), code_of=GROUP_HEARTBEAT_CODES)
SHARE_GROUP_DESCRIBE: Final = MessageApi("ShareGroupDescribe", (1, 1))
DESCRIBE_SHARE_GROUP_OFFSETS: Final = MessageApi("DescribeShareGroupOffsets", (0, 1))
NO_TOPIC_ID: Final = bytes(16)
ASSIGNOR: Final = "all"
"""What tools show: every member may take from every partition."""


class ShareGroupRequests:
    """Handles share group requests for the groups that this broker coordinates."""

    def __init__(self, admin: ShareGroupAdmin, brokers: KafkaBrokers) -> None:
        self._admin = admin
        self._brokers = brokers

    def served(self) -> tuple[Served, ...]:
        """What is answered here."""
        return (
            SHARE_GROUP_HEARTBEAT.served(self.heartbeat),
            SHARE_GROUP_DESCRIBE.served(self.describe),
            DESCRIBE_SHARE_GROUP_OFFSETS.served(self.describe_offsets),
        )

    async def heartbeat(self, message: Any, caller: Caller) -> Any:
        """Let a consumer be a member."""
        result = self._admin.heartbeat(
            caller,
            ShareHeartbeat(
                group=message.group_id,
                member_id=message.member_id,
                member_epoch=message.member_epoch,
                topics=None if message.subscribed_topic_names is None else tuple(message.subscribed_topic_names),
                rack_id=message.rack_id or "",
                client_id=caller.client_id,
                client_host=caller.address,
            ),
        )
        assignment = SHARE_GROUP_HEARTBEAT.response.Assignment
        return SHARE_GROUP_HEARTBEAT.response(
            member_id=message.member_id,
            member_epoch=result.member_epoch,
            heartbeat_interval_ms=self._admin.heartbeat_interval_ms,
            assignment=None
            if result.assignment is None
            else assignment(
                topic_partitions=[
                    assignment.TopicPartitions(
                        topic_id=to_uuid(topic.topic_id), partitions=list(range(topic.partition_count))
                    )
                    for topic in result.assignment
                ]
            ),
        )

    async def describe(self, message: Any, caller: Caller) -> Any:
        """Show groups; errors are per group."""
        check_count(len(message.group_ids), GROUPS_PER_REQUEST_MAX, "groups")
        groups = [await self._describe(group, caller) for group in message.group_ids]
        if message.include_authorized_operations:
            for group in groups:
                group.authorized_operations = (
                    NOT_ASKED if group.error_code else self._admin.allowed_operations(caller, group.group_id)
                )
        return SHARE_GROUP_DESCRIBE.response(groups=groups)

    async def _describe(self, group: str, caller: Caller) -> Any:
        kind = SHARE_GROUP_DESCRIBE.response.DescribedGroup
        try:
            described = await self._admin.describe(caller, group, timeout_ms=REQUEST_TIMEOUT_MS)
        except LogClusterError as error:
            return kind(group_id=group, error_code=coordinator_error_code(error), error_message=error.message)
        epoch = max([member.member_epoch for member in described.members], default=0)
        members = [_member(kind.Member, member) for member in described.members]
        members += [
            kind.Member(
                member_id=worker.session_id,
                client_id=worker.client_id,
                client_host=worker.host,
                assignment=kind.Member.Assignment(),
            )
            for worker in described.workers
        ]
        return kind(
            group_id=group,
            group_state="Stable" if members else "Empty",
            group_epoch=epoch,
            assignment_epoch=epoch,
            assignor_name=ASSIGNOR,
            members=members,
        )

    async def describe_offsets(self, message: Any, caller: Caller) -> Any:
        """Show how far groups are; errors are per group and partition."""
        check_count(len(message.groups), GROUPS_PER_REQUEST_MAX, "groups")
        return DESCRIBE_SHARE_GROUP_OFFSETS.response(
            groups=[await self._describe_offsets(asked, caller) for asked in message.groups]
        )

    async def _describe_offsets(self, asked: Any, caller: Caller) -> Any:
        kind = DESCRIBE_SHARE_GROUP_OFFSETS.response.DescribeShareGroupOffsetsResponseGroup
        wanted = None
        if asked.topics is not None:
            wanted = [TopicPartition(topic.topic_name, index) for topic in asked.topics for index in topic.partitions]
        try:
            progress = await self._admin.progress(caller, asked.group_id, wanted, timeout_ms=REQUEST_TIMEOUT_MS)
        except LogClusterError as error:
            return kind(group_id=asked.group_id, error_code=coordinator_error_code(error), error_message=error.message)
        topics: dict[str, list[Any]] = {}
        for name, found in progress.items():
            topics.setdefault(name.topic, []).append(self._progress(kind, name, found))
        refused = {name.topic for name, found in progress.items() if isinstance(found, TopicAuthorizationFailed)}
        topic_ids = {topic: self._brokers.image.topic_ids.get(topic) for topic in topics.keys() - refused}
        return kind(
            group_id=asked.group_id,
            topics=[
                kind.DescribeShareGroupOffsetsResponseTopic(
                    topic_name=topic, topic_id=to_uuid(topic_ids.get(topic) or NO_TOPIC_ID), partitions=partitions
                )
                for topic, partitions in topics.items()
            ],
        )

    def _progress(self, kind: Any, name: TopicPartition, found: QueuedPartition | LogClusterError | None) -> Any:
        part = kind.DescribeShareGroupOffsetsResponseTopic.DescribeShareGroupOffsetsResponsePartition
        if isinstance(found, LogClusterError):
            return part(partition_index=name.partition, error_code=error_code(found), error_message=found.message)
        if found is None:
            return part(partition_index=name.partition, start_offset=-1, leader_epoch=-1)
        topic = self._brokers.image.topic_by_name(name.topic)
        registration = None if topic is None else topic.partitions.get(name.partition)
        return part(
            partition_index=name.partition,
            start_offset=found.start_offset,
            leader_epoch=-1 if registration is None else registration.leader_epoch,
            lag=found.depth,
        )


def _member(kind: Any, member: ShareMember) -> Any:
    return kind(
        member_id=member.member_id,
        rack_id=member.rack_id or None,
        member_epoch=member.member_epoch,
        client_id=member.client_id,
        client_host=member.client_host,
        subscribed_topic_names=list(member.topics),
        assignment=kind.Assignment(
            topic_partitions=[
                kind.Assignment.TopicPartitions(
                    topic_id=to_uuid(topic.topic_id),
                    topic_name=topic.name,
                    partitions=list(range(topic.partition_count)),
                )
                for topic in member.assignment
            ]
        ),
    )
