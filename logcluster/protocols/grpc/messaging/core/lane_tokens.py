"""The state of one partition of a producer, which its client carries from one batch of `SendBatches` to the next.

Any broker turns a retry into a batch with the same producer ID, epoch and sequence, which the leader recognizes.
"""

from __future__ import annotations

import struct
import zlib
from typing import Final, NamedTuple

from logcluster.model.errors import InvalidRequest
from logcluster.model.limits import SEQUENCE_MAX
from logcluster.protocols.grpc.messaging.core.producer_tokens import EPOCH_MAX, ProducerToken

_VERSION: Final = 1
_BODY: Final = struct.Struct(">B16s8sqqHQ")
_LANE: Final = struct.Struct(">i?")
_RECORD_COUNT_BITS: Final = 48


class Lane(NamedTuple):
    """A partition's ordinary or delayed records."""

    partition: int
    is_delayed: bool


class LaneToken(NamedTuple):
    """A lane before its next batch."""

    topic_id: bytes
    nonce: bytes
    metadata_offset: int
    """Of the broker that issued the token."""
    producer_id: int
    producer_epoch: int = 0
    record_count: int = 0
    """Of this epoch."""

    @property
    def sequence(self) -> int:
        return self.record_count % (SEQUENCE_MAX + 1)

    def is_usable(self, topic_id: bytes) -> bool:
        """If not, the lane needs a new producer ID. One for another topic may be from another cluster."""
        return self.topic_id == topic_id and self.producer_epoch <= EPOCH_MAX

    def after_stored(self, count: int) -> LaneToken:
        return self._replace(record_count=(self.record_count + count) % 2**_RECORD_COUNT_BITS)

    def after_unstored(self, batch_count: int) -> LaneToken:
        """Skip one epoch for each batch that may still arrive. The next stored batch then fences them."""
        if not batch_count:
            return self
        return self._replace(producer_epoch=min(self.producer_epoch + batch_count, EPOCH_MAX + 1), record_count=0)

    def schedule_id(self, index: int) -> bytes:
        """Identify a delayed record of the next batch. IDs increase, because they order records of the same time."""
        return self.nonce + ((self.producer_epoch << _RECORD_COUNT_BITS) + self.record_count + index).to_bytes(8)

    def encode(self, lane: Lane) -> bytes:
        body = _BODY.pack(_VERSION, *self)
        return body + _checksum(body, lane)


def first_lane_token(producer: ProducerToken) -> LaneToken:
    """Return what an empty token stands for."""
    if producer.call_number != 1:
        # Its epochs would collide with those of the lanes, and new records would be taken for duplicates.
        raise InvalidRequest("SendBatches needs a token from OpenProducer without `abandoned_token`")
    return LaneToken(producer.layout.topic_id, producer.nonce, producer.metadata_offset, producer.producer_id)


def decode_lane_token(data: bytes, lane: Lane) -> LaneToken:
    """Reverse `LaneToken.encode`, or raise `InvalidRequest`."""
    body, checksum = data[: _BODY.size], data[_BODY.size :]
    if checksum == _checksum(body, lane) and body[0] == _VERSION:
        token = LaneToken(*_BODY.unpack(body)[1:])
        if token.producer_id >= 0 and token.record_count < 2**_RECORD_COUNT_BITS:
            return token
    raise InvalidRequest(f"the lane token for partition {lane.partition} is invalid, or belongs to another lane")


def _checksum(body: bytes, lane: Lane) -> bytes:
    return zlib.crc32(body + _LANE.pack(*lane)).to_bytes(4)
