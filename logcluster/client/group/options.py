"""The group options of `Client.consumer`, and their validation."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Literal, TypedDict

from logcluster.client.group.membership import MemberOptions
from logcluster.client.records import Point, Points, normalize_point
from logcluster.model.errors import InvalidRequest
from logcluster.model.ids import TopicPartition

TIMEOUT_MS_MAX = 24 * 60 * 60 * 1000
Hook = Callable[[list[TopicPartition]], Awaitable[None] | None]
"""A callback that receives partitions that were assigned or are being revoked. It may be a coroutine function."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupOptions:
    """The validated group options of a consumer; see `ConsumerGroupOptions`. Times are in milliseconds."""

    member: MemberOptions
    start: Point
    auto_commit_interval_ms: int | None = 1_000
    """None: only `commit` commits."""
    manual_ack: bool = False
    stuck_after_ms: int = 60_000
    processing_timeout_ms: int | None = None
    on_assigned: Hook | None = None
    on_revoked: Hook | None = None


class ConsumerGroupOptions(TypedDict, total=False):
    """The keyword arguments of `Client.consumer` for a member of a consumer group."""

    group: str
    """The group name. The members of a group share the partitions of their topics. Required."""
    pattern: str
    """An RE2 regular expression. Also read every topic whose whole name matches, including future topics."""
    instance_id: str
    """Makes the consumer a static member: a restart within the session timeout causes no rebalance."""
    assignor: Literal["uniform", "range"]
    """How the coordinator assigns partitions. By default, the coordinator chooses."""
    session_timeout_ms: int
    """How long the member may miss heartbeats before it is evicted, in milliseconds.

    Defaults to the broker setting `groups.session_timeout_ms`.
    """
    rebalance_timeout_ms: int
    """How long the member may take to give up a revoked partition, in milliseconds.

    Defaults to the broker setting `groups.rebalance_timeout_ms`, or twice the application's slowest work if that is
    more.
    """
    auto_commit_interval_ms: int | None
    """How often processed records are committed, in milliseconds.

    Defaults to 1,000. With `None`, only `GroupConsumer.commit` commits records.
    """
    manual_ack: bool
    """Reading acknowledges nothing: call `GroupConsumer.ack` for each record, in any order. Defaults to false."""
    stuck_after_ms: int
    """How long the application may spend on a record before a warning is logged, in milliseconds.

    Defaults to 60,000. The member keeps its partitions.
    """
    processing_timeout_ms: int | None
    """How long the application may spend on a record, in milliseconds.

    After that, the member leaves the group and the next read raises an error. By default, there is no limit.
    """
    on_assigned: Hook
    """Called with the list of newly assigned partitions. May be a coroutine function."""
    on_revoked: Hook
    """Called with the list of partitions that are revoked or were lost.

    With automatic commits, processed records are committed first. May be a coroutine function.
    """
    rack_id: str
    """The rack of the member, which is reported to the coordinator. It and `rack` default to each other."""


def group_options(topics: Sequence[str], given: ConsumerGroupOptions, *, start: Points, process: str) -> GroupOptions:
    """Check and gather options.

    Raises:
        InvalidRequest: something is missing, or out of range.
    """
    if not given.get("group"):
        raise InvalidRequest(
            "`group` is required when group options are used",
            hint='for example: client.consumer("orders", group="billing")',
        )
    unknown = given.keys() - ConsumerGroupOptions.__annotations__.keys()
    if unknown:
        raise InvalidRequest(f"option {sorted(unknown)[0]!r} is unknown")
    if not all(isinstance(topic, str) for topic in topics) or not (topics or given.get("pattern")):
        raise InvalidRequest(
            "a group consumer requires at least one topic name or a `pattern`",
            hint='for example: client.consumer("orders", group="billing")',
        )
    if isinstance(start, Mapping):
        raise InvalidRequest("`start` cannot be set per partition for a group consumer")
    normalize_point(start)
    for name in ("session_timeout_ms", "rebalance_timeout_ms", "stuck_after_ms"):
        _check_time(name, given.get(name, 1))
    for name in ("auto_commit_interval_ms", "processing_timeout_ms"):
        _check_time(name, 1 if given.get(name) is None else given.get(name))
    if not isinstance(given.get("manual_ack", False), bool):
        raise InvalidRequest(f"manual_ack must be True or False, not {given['manual_ack']!r}")
    return GroupOptions(
        member=MemberOptions(
            group=given["group"],
            topics=tuple(dict.fromkeys(topics)),
            pattern=given.get("pattern"),
            instance_id=given.get("instance_id"),
            assignor=given.get("assignor", ""),
            session_timeout_ms=given.get("session_timeout_ms", 0),
            rebalance_timeout_ms=given.get("rebalance_timeout_ms", 0),
            rack_id=given.get("rack_id", ""),
            process=process,
        ),
        start=start,
        auto_commit_interval_ms=given.get("auto_commit_interval_ms", 1_000),
        manual_ack=given.get("manual_ack", False),
        stuck_after_ms=given.get("stuck_after_ms", 60_000),
        processing_timeout_ms=given.get("processing_timeout_ms"),
        on_assigned=given.get("on_assigned"),
        on_revoked=given.get("on_revoked"),
    )


def _check_time(name: str, value: object) -> None:
    if not isinstance(value, int) or not 1 <= value <= TIMEOUT_MS_MAX:
        raise InvalidRequest(f"{name} must be an integer from 1 to {TIMEOUT_MS_MAX}, not {value!r}")
