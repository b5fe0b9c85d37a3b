"""The state of a producer, which its client carries from one `Send` to the next.

A token holds everything that decides how records become batches. Any broker therefore turns a retry into the same
batches with the same sequences, and the leaders recognize them as duplicates.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Mapping
from itertools import islice
from typing import Final, NamedTuple

from logcluster.core.metadata.image import TopicImage
from logcluster.model.errors import InvalidRequest
from logcluster.model.hashing import PARTITIONERS
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX, MIB

CALL_SIZE_BYTES_MAX: Final = 16 * MIB
KEYLESS_PARTITIONS: Final = 4
SEQUENCES_MAX: Final = 256
"""A producer that has written to more partitions starts a new epoch, so that its token stays small."""
EPOCH_MAX: Final = 2**15 - 1

_VERSION: Final = 1
"""A change of the rules in `messaging.batches` needs a new version, because a retry may reach an upgraded broker."""
_VERSION_WITH_SPARE: Final = 2
"""The spare producer ID follows the sequences. Release 0.14.0 refuses such a token."""
_SPARE: Final = struct.Struct(">q")
_HEAD: Final = struct.Struct(f">B8sQqqh16sI16pII?{KEYLESS_PARTITIONS}I")
_SEQUENCE: Final = struct.Struct(">Ii")
_CHECKSUM_SIZE_BYTES: Final = 4


class Layout(NamedTuple):
    """The properties of a topic and a client that decide the batches of a call."""

    topic_id: bytes
    partition_count: int
    partitioner: str
    batch_bytes_max: int
    call_bytes_max: int
    requires_key: bool
    keyless_partitions: tuple[int, ...]
    """Records without a key fill one batch of each, in turn."""


def batch_bytes_max_of(topic: TopicImage) -> int:
    return min(topic.settings.max_message_bytes, BATCH_SIZE_BYTES_MAX)


def layout_of(topic: TopicImage, *, rotation: int, call_bytes_max: int = CALL_SIZE_BYTES_MAX) -> Layout:
    """Return the current layout. `rotation` selects the partitions for keyless records, among those with a leader."""
    count, settings = len(topic.partitions), topic.settings
    candidates = (index % count for index in range(rotation, rotation + count))
    online = (index for index in candidates if topic.partitions[index].leader_id is not None)
    keyless = tuple(islice(online, KEYLESS_PARTITIONS)) or (rotation % count,)
    return Layout(
        topic.topic_id,
        count,
        settings.partitioner,
        batch_bytes_max_of(topic),
        call_bytes_max,
        settings.is_compacted,
        (keyless * KEYLESS_PARTITIONS)[:KEYLESS_PARTITIONS],
    )


class ProducerToken(NamedTuple):
    """A producer between two calls."""

    nonce: bytes
    call_number: int
    metadata_offset: int
    """Of the broker that issued the token."""
    producer_id: int
    producer_epoch: int
    layout: Layout
    sequences: Mapping[int, int]
    """The next sequence of each partition that has records in this epoch."""
    spare_id: int = -1
    """The producer ID for the records of a call that must move to added partitions; -1 if there is none."""

    def schedule_id(self, index: int) -> bytes:
        """Identify a delayed record of this call. IDs increase, because they order the records of the same time."""
        return self.nonce + ((self.call_number << 16 | index) % 2**64).to_bytes(8)

    def encode(self) -> bytes:
        *layout, keyless = self.layout
        layout[2] = self.layout.partitioner.encode()
        body = _HEAD.pack(_VERSION if self.spare_id < 0 else _VERSION_WITH_SPARE, *self[:5], *layout, *keyless)
        body += b"".join(_SEQUENCE.pack(*entry) for entry in self.sequences.items())
        if self.spare_id >= 0:
            body += _SPARE.pack(self.spare_id)
        return body + _checksum(body)


def decode_token(data: bytes) -> ProducerToken:
    """Reverse `ProducerToken.encode`, or raise `InvalidRequest`."""
    body, checksum = data[:-_CHECKSUM_SIZE_BYTES], data[-_CHECKSUM_SIZE_BYTES:]
    is_intact, spare_id = checksum == _checksum(body), -1
    if len(body) > _HEAD.size and body[0] == _VERSION_WITH_SPARE:
        body, (spare_id,) = body[: -_SPARE.size], _SPARE.unpack(body[-_SPARE.size :])
    sequence_count, rest = divmod(len(body) - _HEAD.size, _SEQUENCE.size)
    if rest or not 0 <= sequence_count <= SEQUENCES_MAX or not is_intact:
        raise _invalid()
    version, nonce, call_number, offset, producer_id, epoch, *fields = _HEAD.unpack_from(body)
    topic_id, count, partitioner, batch_bytes, call_bytes, requires_key, *keyless = fields
    layout = Layout(topic_id, count, partitioner.decode("latin-1"), batch_bytes, call_bytes, requires_key, (*keyless,))
    sequences = dict(_SEQUENCE.iter_unpack(body[_HEAD.size :]))
    if (
        version != (_VERSION if spare_id < 0 else _VERSION_WITH_SPARE)
        or min(producer_id, epoch, *sequences.values()) < 0
        or call_number >= 2**63
        or not max(keyless) < count < 2**31
        or layout.partitioner not in PARTITIONERS
        or batch_bytes > BATCH_SIZE_BYTES_MAX
        or call_bytes > CALL_SIZE_BYTES_MAX
    ):
        raise _invalid()
    return ProducerToken(nonce, call_number, offset, producer_id, epoch, layout, sequences, spare_id)


def _checksum(body: bytes) -> bytes:
    return zlib.crc32(body).to_bytes(_CHECKSUM_SIZE_BYTES)


def _invalid() -> InvalidRequest:
    return InvalidRequest("the producer's token is missing or invalid", hint="call OpenProducer to get one")
