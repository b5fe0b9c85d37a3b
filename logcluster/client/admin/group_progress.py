"""Collects what explains a group's lag: its description, the state of its logs and the next record of each partition.

Operators ask when something is wrong, so a leader that does not respond makes its partitions unknown instead of failing
or delaying the call.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from typing import Final

from logcluster.client.admin.group_descriptions import CommittedOffset, GroupFacts
from logcluster.client.admin.group_plans import offsets_by_partition
from logcluster.client.admin.lag import PartitionLag, partition_lag
from logcluster.client.admin.log_positions import NextRecord, existing_topics, next_records
from logcluster.client.context import Context
from logcluster.client.offsets import Query, look_up_each
from logcluster.model.errors import LogClusterError
from logcluster.model.ids import TopicPartition
from logcluster.runtime.fan_out import together

PROBES_MAX: Final = 64
"""The number of partitions whose next record is fetched. Each costs a whole batch."""
_LOOKUP_MS: Final = 1_500
_BEHIND_MS: Final = 10_000


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionProgress:
    """The position of a consumer group in one partition, and the record that it reads next."""

    lag: PartitionLag
    """The offsets, the lag and the owner."""
    commit_time_ms: int | None = None
    """The time of the last commit, in milliseconds since 1970. Some clients repeat a commit of the same offset."""
    stable_offset: int | None = None
    """The offset at which `read_committed` consumers stop, or `None` if it is unknown."""
    next_offset: int | None = None
    """The offset of the first unread record, or `None` if it was not fetched.

    Transaction markers and aborted records are skipped, so it is the end offset if nothing else is unread. Without a
    committed offset, this is the first record of the log.
    """
    next_time_ms: int | None = None
    """The timestamp of that record, in milliseconds since 1970."""
    is_inside_batch: bool = False
    """Whether the group has stopped in the middle of a record batch."""
    previous_time_ms: int | None = None
    """The timestamp of the record before the committed offset. Fetched only if the owner is behind."""
    error: str | None = None
    """Why the offsets of the log are unknown, if they are."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupProgress:
    """The description of a consumer group, with its position in each partition."""

    facts: GroupFacts
    """The state, members and committed offsets."""
    partitions: tuple[PartitionProgress, ...]
    """The partitions with an owner, and all those of topics with a subscriber or an offset, in sorted order."""
    time_ms: int
    """When the positions were read, in milliseconds since 1970."""


async def group_progress(context: Context, facts: GroupFacts) -> GroupProgress:
    """Look up the logs that a group reads.

    Raises:
        LogClusterError: no broker provided metadata.
    """
    owners = {name: member.member_id for member in facts.members for name in member.assignment}
    subscribed = {topic for member in facts.members for topic in member.topics}
    used = {offset.topic for offset in facts.offsets} | {name.topic for name in owners}
    known = await existing_topics(context, subscribed | used)
    committed = offsets_by_partition(facts.offsets, known)
    names = {*committed, *(name for name in owners if name.topic in known)}
    for topic in (subscribed & known.keys()) | {name.topic for name in committed}:
        names.update(TopicPartition(topic, partition.partition) for partition in known[topic].partitions)
    (starts, start_failures), (stable, _), (ends, failures) = await together(
        lambda: _look_up(context, names, "earliest"),
        lambda: _look_up(context, names, "latest", isolation="read_committed"),
        lambda: _look_up(context, names, "latest"),
    )
    failures |= start_failures
    ends = {name: end for name, end in ends.items() if name in starts}
    stable = {name: min(offset, ends[name]) for name, offset in stable.items() if name in ends}
    positions = {name: max(starts[name], committed[name].offset if name in committed else 0) for name in ends}
    unread = [name for name in ends if positions[name] < ends[name]]
    # A single unread offset is usually a transaction marker, so those partitions come last.
    ordered = sorted(_by_commit_time(unread, committed), key=lambda name: ends[name] - positions[name] == 1)
    chosen = {name: positions[name] for name in ordered[:PROBES_MAX]}
    found = await next_records(context, chosen, ends=ends, stable=stable)
    now_ms = context.clock.now_ms()
    behind = {owners.get(name) for name, item in found.items() if now_ms - (item.time_ms or now_ms) >= _BEHIND_MS}
    read = [name for name in ends if name in owners and owners[name] in behind and starts[name] < positions[name]]
    last = {name: min(positions[name], ends[name]) - 1 for name in _by_commit_time(read, committed)[:PROBES_MAX]}
    previous = await next_records(context, last, ends=ends, stable={})
    previous_ms = {name: item.time_ms for name, item in previous.items() if item.offset == positions[name] - 1}
    partitions = []
    for name in sorted(names):
        offset, record = committed.get(name), found.get(name)
        lag = partition_lag(
            name,
            committed=None if offset is None else offset.offset,
            log_start_offset=min(starts[name], ends[name]) if name in ends else None,
            end_offset=ends.get(name),
            now_ms=now_ms,
            first_unread_ms=None if record is None else record.time_ms,
            member_id=owners.get(name),
        )
        lag = replace(lag, hidden_topic_count=facts.hidden_topic_count)
        item = _progress(lag, offset, record, stable.get(name), failures.get(name))
        partitions.append(replace(item, previous_time_ms=previous_ms.get(name)))
    return GroupProgress(facts=facts, partitions=tuple(partitions), time_ms=now_ms)


def _progress(
    lag: PartitionLag,
    offset: CommittedOffset | None,
    record: NextRecord | None,
    stable_offset: int | None,
    error: LogClusterError | None,
) -> PartitionProgress:
    return PartitionProgress(
        lag=lag,
        commit_time_ms=None if offset is None else offset.commit_time_ms,
        stable_offset=stable_offset,
        next_offset=None if record is None else record.offset,
        next_time_ms=None if record is None else record.time_ms,
        is_inside_batch=record is not None and offset is not None and record.is_inside_batch,
        error=None if error is None else error.message,
    )


def _by_commit_time(
    names: Collection[TopicPartition], committed: Mapping[TopicPartition, CommittedOffset]
) -> list[TopicPartition]:
    """The partitions with the oldest commits, then those without one."""
    return sorted(names, key=lambda name: (0, committed[name].commit_time_ms) if name in committed else (1, 0))


async def _look_up(
    context: Context, names: Collection[TopicPartition], query: Query, *, isolation: str = "read_uncommitted"
) -> tuple[dict[TopicPartition, int], dict[TopicPartition, LogClusterError]]:
    queries = dict.fromkeys(sorted(names), query)
    return await look_up_each(queries, context=context, isolation=isolation, timeout_ms=_LOOKUP_MS)
