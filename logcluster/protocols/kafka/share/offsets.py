"""AlterShareGroupOffsets and DeleteShareGroupOffsets, for share groups without members."""

from __future__ import annotations

from typing import Any, Final

from logcluster.broker.requests.groups import check_count
from logcluster.model.caller import Caller
from logcluster.model.ids import TopicPartition
from logcluster.model.limits import OFFSETS_PER_REQUEST_MAX
from logcluster.protocols.kafka.codec.messages import MessageApi, to_uuid
from logcluster.protocols.kafka.errors import coordinator_error_code, error_fields
from logcluster.protocols.kafka.requests import REQUEST_TIMEOUT_MS, Served
from logcluster.protocols.kafka.share.groups import NO_TOPIC_ID
from logcluster.protocols.kafka.share.offset_requests import ShareOffsetAdmin

ALTER_SHARE_GROUP_OFFSETS: Final = MessageApi("AlterShareGroupOffsets", (0, 0), code_of=coordinator_error_code)
DELETE_SHARE_GROUP_OFFSETS: Final = MessageApi("DeleteShareGroupOffsets", (0, 0), code_of=coordinator_error_code)


class ShareOffsetRequests:
    """Serves the groups that this broker coordinates."""

    def __init__(self, admin: ShareOffsetAdmin) -> None:
        self._admin = admin

    def served(self) -> tuple[Served, ...]:
        """The APIs served here."""
        return ALTER_SHARE_GROUP_OFFSETS.served(self.alter), DELETE_SHARE_GROUP_OFFSETS.served(self.delete)

    async def alter(self, message: Any, caller: Caller) -> Any:
        """Set start offsets; errors are per partition."""
        check_count(sum(len(topic.partitions) for topic in message.topics), OFFSETS_PER_REQUEST_MAX, "partitions")
        offsets = {
            TopicPartition(topic.topic_name, one.partition_index): one.start_offset
            for topic in message.topics
            for one in topic.partitions
        }
        errors = await self._admin.alter(caller, message.group_id, offsets, timeout_ms=REQUEST_TIMEOUT_MS)
        result = ALTER_SHARE_GROUP_OFFSETS.response.AlterShareGroupOffsetsResponseTopic
        return ALTER_SHARE_GROUP_OFFSETS.response(
            responses=[
                result(
                    **self._identity(caller, topic.topic_name),
                    partitions=[
                        result.AlterShareGroupOffsetsResponsePartition(
                            partition_index=one.partition_index,
                            **error_fields(errors.get(TopicPartition(topic.topic_name, one.partition_index))),
                        )
                        for one in topic.partitions
                    ],
                )
                for topic in message.topics
            ]
        )

    async def delete(self, message: Any, caller: Caller) -> Any:
        """Delete a group's progress in topics; errors are per topic."""
        check_count(len(message.topics), OFFSETS_PER_REQUEST_MAX, "topics")
        topics = [topic.topic_name for topic in message.topics]
        errors = await self._admin.delete(caller, message.group_id, topics, timeout_ms=REQUEST_TIMEOUT_MS)
        result = DELETE_SHARE_GROUP_OFFSETS.response.DeleteShareGroupOffsetsResponseTopic
        return DELETE_SHARE_GROUP_OFFSETS.response(
            responses=[result(**self._identity(caller, topic), **error_fields(errors.get(topic))) for topic in topics]
        )

    def _identity(self, caller: Caller, topic: str) -> dict[str, Any]:
        return {"topic_name": topic, "topic_id": to_uuid(self._admin.topic_id(caller, topic) or NO_TOPIC_ID)}
