"""Translates between queue deliveries and the acquired ranges and acknowledgement batches of share consumers."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from logcluster.core.queues.deliveries import Acquired, Settlement
from logcluster.model.errors import InvalidRequest
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.limits import QUEUE_IN_FLIGHT_COUNT_MAX
from logcluster.model.queues import SettlementKind
from logcluster.protocols.kafka.codec.messages import from_uuid

DELIVERY_COUNT_MAX: Final = 2**15 - 1
_KINDS: Final[Mapping[int, SettlementKind]] = {
    0: "accept",  # the client found no record there, so there is nothing to do
    1: "accept",
    2: "release",
    3: "reject",
    4: "renew",
}


class AcquiredRange(NamedTuple):
    """A range of consecutive offsets that a member has acquired."""

    first_offset: int
    last_offset: int
    delivery_count: int


def acquired_ranges(acquired: Acquired, length_max: int) -> Iterator[AcquiredRange]:
    """What the member is told of its records. It also acknowledges them in such ranges, if it can.

    Args:
        length_max: of a range, as the client wants it; 0: any.
    """
    first_offset = last_offset = count = -1
    deliveries = iter(acquired.deliveries)
    delivery = next(deliveries)
    for offset in acquired.offsets:
        while offset > delivery.last_offset:
            delivery = next(deliveries)
        is_next = offset == last_offset + 1 and delivery.delivery_count == count
        if not is_next or offset - first_offset == length_max:
            if count > 0:
                yield AcquiredRange(first_offset, last_offset, min(count, DELIVERY_COUNT_MAX))
            first_offset, count = offset, delivery.delivery_count
        last_offset = offset
    if count > 0:
        yield AcquiredRange(first_offset, last_offset, min(count, DELIVERY_COUNT_MAX))


def acknowledged(message: Any) -> Mapping[TopicIdPartition, Sequence[Any]]:
    """Partitions of whose records the member says something, and its batches."""
    found: dict[TopicIdPartition, list[Any]] = {}
    for topic in message.topics:
        for part in topic.partitions:
            if part.acknowledgement_batches:
                # A partition may be named twice; its second entry must not replace the first.
                key = TopicIdPartition(TopicId(from_uuid(topic.topic_id)), part.partition_index)
                found.setdefault(key, []).extend(part.acknowledgement_batches)
    return found


def settlements(
    batches: Sequence[Any], deliveries: Callable[[Sequence[int]], Mapping[int, Sequence[int]]], *, may_renew: bool
) -> list[Settlement]:
    """What the member says of one partition.

    Args:
        deliveries: offsets by how often they were delivered, which the member does not say.

    Raises:
        InvalidRequest: it makes no sense.
    """
    by_kind: dict[SettlementKind, list[int]] = {}
    next_offset, left_count = 0, QUEUE_IN_FLIGHT_COUNT_MAX
    for batch in batches:
        offsets, types = range(batch.first_offset, batch.last_offset + 1), batch.acknowledge_types
        left_count -= len(offsets)
        if not offsets or offsets[0] < next_offset:
            raise InvalidRequest("acknowledgement batches must be non-empty, in ascending order, and must not overlap")
        if left_count < 0:
            raise InvalidRequest(f"a request may acknowledge at most {QUEUE_IN_FLIGHT_COUNT_MAX} records per partition")
        if len(types) not in (1, len(offsets)):
            raise InvalidRequest(
                "an acknowledgement batch must have either one acknowledge type, or one for each offset"
            )
        if any(kind not in _KINDS or (_KINDS[kind] == "renew" and not may_renew) for kind in types):
            raise InvalidRequest(
                "the acknowledge type must be gap, accept, release or reject, or renew in a request that sets "
                "IsRenewAck"
            )
        next_offset = offsets[-1] + 1
        if len(types) == 1:
            by_kind.setdefault(_KINDS[types[0]], []).extend(offsets)
        else:
            for offset, kind in zip(offsets, types, strict=True):
                by_kind.setdefault(_KINDS[kind], []).append(offset)
    return [
        Settlement(together, delivery_count, kind)
        for kind, offsets_of_kind in by_kind.items()
        for delivery_count, together in deliveries(offsets_of_kind).items()
    ]
