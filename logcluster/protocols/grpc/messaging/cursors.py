"""Cursors: what any broker needs to commit a subscriber's acknowledgement, or to continue after it.

A cursor grants nothing. The group coordinator checks the caller's permissions and the membership that it names.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from google.protobuf.message import DecodeError

from logcluster.model.errors import InvalidRequest
from logcluster.wire.gen.logcluster.internal.v1.messaging_subscribe_pb2 import SubscriptionCursor
from logcluster.wire.gen.logcluster.v1 import groups_pb2, messaging_pb2 as pb

VERSION: Final = 1
CURSOR_BYTES_MAX: Final = 1_024
_TOPIC_ID_BYTES: Final = 16
_HINT: Final = "acknowledge a record with the topic, partition and cursor that it arrived with"


class Cursor(NamedTuple):
    """See `SubscriptionCursor` in messaging_subscribe.proto."""

    group: str
    member_id: str
    member_epoch: int
    topic_id: bytes
    partition: int
    leader_epoch: int | None
    end_offset: int
    pass_id: str
    subscriber_id: str = ""

    def encode(self) -> bytes:
        return SubscriptionCursor(version=VERSION, **self._asdict()).SerializeToString()

    def offset_commit(self, topic: str, acknowledged_offset: int) -> groups_pb2.OffsetCommit:
        """Return the commit for the records up to and including an offset."""
        return groups_pb2.OffsetCommit(
            topic=topic,
            topic_id=self.topic_id,
            partition=self.partition,
            offset=acknowledged_offset + 1,
            leader_epoch=self.leader_epoch,
            metadata=self.pass_id,
        )


def cursor_of(acknowledgement: pb.Acknowledgement) -> Cursor:
    """Decode the cursor of an acknowledgement.

    Raises:
        InvalidRequest: the cursor is malformed, or does not cover the acknowledged record.
    """
    data = acknowledgement.cursor
    try:
        found = SubscriptionCursor.FromString(data if len(data) <= CURSOR_BYTES_MAX else b"")
    except DecodeError:
        found = SubscriptionCursor()
    if (
        found.version != VERSION
        or len(found.topic_id) != _TOPIC_ID_BYTES
        or min(found.partition, found.leader_epoch) < 0
        or (found.group and not (found.member_id and found.member_epoch > 0))
    ):
        raise InvalidRequest("an acknowledgement has an invalid cursor", hint=_HINT)
    if found.partition != acknowledgement.partition or not -1 <= acknowledgement.offset < found.end_offset:
        raise InvalidRequest(
            f"offset {acknowledgement.offset} of partition {acknowledgement.partition} was not sent with this cursor",
            hint=_HINT,
        )
    return Cursor(
        found.group,
        found.member_id,
        found.member_epoch,
        found.topic_id,
        found.partition,
        found.leader_epoch if found.HasField("leader_epoch") else None,
        found.end_offset,
        found.pass_id,
        found.subscriber_id,
    )
