"""The options of `Client.queue`, and their validation."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Literal

from logcluster.client.queue.inbox import PREFETCH_MAX
from logcluster.model.errors import InvalidRequest
from logcluster.wire.gen.logcluster.v1 import queues_pb2 as pb

TIMEOUT_MS_MAX: Final = 24 * 60 * 60 * 1000
SETTLE_TIMEOUT_MS: Final = 120_000
"""So long the same is said again; as long as a producer tries to deliver."""
_ORDERS: Final = {None: pb.QUEUE_ORDER_NONE, "key": pb.QUEUE_ORDER_KEY}
Ordered = Literal["key"]


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueOptions:
    """The validated options of a queue worker; see `Client.queue`. Times are in milliseconds."""

    topics: tuple[str, ...]
    group: str
    order: pb.QueueOrder.ValueType
    prefetch: int | None
    processing_timeout_ms: int | None
    max_wait_ms: int
    fetch_size_bytes_max: int
    settle_timeout_ms: int = SETTLE_TIMEOUT_MS
    has_own_time_limit: bool = False
    """The application ends long jobs without `processing_timeout_ms`."""


def queue_options(  # the options of one call
    topics: Sequence[object],
    *,
    group: object,
    ordered: object,
    prefetch: object,
    processing_timeout_ms: object,
    max_wait_ms: int,
    fetch_size_bytes_max: int,
) -> QueueOptions:
    """Check and gather options.

    Raises:
        InvalidRequest: something is missing, or out of range.
    """
    names, group = check_queue_names(topics, group, call="client.queue")
    if ordered is not None and ordered != "key":
        raise InvalidRequest(f"ordered={ordered!r} is unknown", hint='use ordered="key", or omit it')
    return QueueOptions(
        topics=names,
        group=group,
        order=_ORDERS["key" if ordered else None],
        prefetch=_optional_number("prefetch", prefetch, PREFETCH_MAX),
        processing_timeout_ms=_optional_number("processing_timeout_ms", processing_timeout_ms, TIMEOUT_MS_MAX),
        max_wait_ms=max_wait_ms,
        fetch_size_bytes_max=fetch_size_bytes_max,
    )


def check_queue_names(topics: Sequence[object], group: object, *, call: str) -> tuple[tuple[str, ...], str]:
    """Return the distinct topics and the group, or raise `InvalidRequest` with an example of `call`."""
    hint = f'for example: {call}("jobs", group="workers")'
    names = tuple(dict.fromkeys(topic for topic in topics if isinstance(topic, str) and topic))
    if not names or len(names) < len(set(topics)):
        raise InvalidRequest("at least one topic is required", hint=hint)
    if not isinstance(group, str) or not group:
        raise InvalidRequest("`group` is required: it names the workers that share the records", hint=hint)
    return names, group


def whole_number(name: str, value: object, value_min: int, value_max: int) -> int:
    """Return an argument, or raise `InvalidRequest` if it is not an integer in the range."""
    if not isinstance(value, int) or isinstance(value, bool) or not value_min <= value <= value_max:
        raise InvalidRequest(f"{name} must be an integer from {value_min} to {value_max}, not {value!r}")
    return value


def _optional_number(name: str, value: object, value_max: int) -> int | None:
    return None if value is None else whole_number(name, value, 1, value_max)
