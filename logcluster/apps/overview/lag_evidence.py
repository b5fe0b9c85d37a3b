"""Derives the facts behind a diagnosis of lag: how long each partition has waited, rates, and restarts of members.

A broker knows only what members commit. A partition has waited since the latest of three times: its last commit, the
arrival of its next record, and its assignment to the owner. Earlier samples are optional. They correct the two cases in
which those times mislead: clients that commit the same offset again, and records with a timestamp in the past.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, NamedTuple

from logcluster.client.admin.lag import LagReport, LagSample, PartitionLag, compare
from logcluster.model.ids import TopicPartition

if TYPE_CHECKING:
    from logcluster.client.admin.group_descriptions import GroupEvent, MemberFacts
    from logcluster.client.admin.group_progress import GroupProgress, PartitionProgress

DEPARTURES: Final = frozenset({"left", "evicted"})
_SAME_COMMIT_MS: Final = 2_000
"""Times that differ by less than this are treated as the same round of commits."""

_Samples = Sequence[tuple[int, Mapping[tuple[str, int], PartitionLag]]]


class Place(NamedTuple):
    """The address of a record."""

    topic: str
    partition: int
    offset: int


class Life(NamedTuple):
    """A membership that has ended, with the event that ended it."""

    joined_ms: int
    end: GroupEvent


@dataclass(frozen=True, slots=True, kw_only=True)
class Backlog:
    """A partition with unread records.

    Attributes:
        offset: the next record to read.
        moved_ms: when the committed offset last changed, at the latest; None without a commit.
        since_ms: since when that record has been next.
        is_certain: False if the record may have arrived after `since_ms`, or may be none.
        waited_ms: how long the present owner has had it.
    """

    progress: PartitionProgress
    offset: int
    count: int
    owner: MemberFacts | None
    moved_ms: int | None
    since_ms: int
    is_certain: bool
    waited_ms: int

    @property
    def name(self) -> TopicPartition:
        """The partition."""
        return TopicPartition(self.progress.lag.topic, self.progress.lag.partition)

    @property
    def place(self) -> Place:
        """The next record."""
        return Place(*self.name, self.offset)

    @property
    def is_committed(self) -> bool:
        """Whether the group has an offset here. Without one, a member may have started at the end of the log."""
        return self.progress.lag.committed is not None

    @property
    def is_in_open_transaction(self) -> bool:
        """Whether `read_committed` consumers have read all that they can."""
        return self.progress.stable_offset is not None and self.offset >= self.progress.stable_offset


def sample_of(progress: GroupProgress) -> LagSample:
    """The sample to keep for a later diagnosis. Its time is wall-clock time."""
    return LagSample(at_ms=progress.time_ms, lags=tuple(item.lag for item in progress.partitions))


def backlogs(progress: GroupProgress, events: Sequence[GroupEvent], earlier: Sequence[LagSample]) -> list[Backlog]:
    """The partitions in which records wait. Transaction markers and aborted records do not count."""
    members = {member.member_id: member for member in progress.facts.members}
    joined = join_times(progress, events)
    reassigned_ms = max((event.time_ms for event in events if event.kind == "rebalanced" and event.moved), default=0)
    samples = [(sample.at_ms, {(lag.topic, lag.partition): lag for lag in sample.lags}) for sample in earlier]
    found = []
    for item in progress.partitions:
        lag = item.lag
        offset = max(lag.committed or 0, lag.log_start_offset or 0) if item.next_offset is None else item.next_offset
        if lag.end_offset is None or offset >= lag.end_offset:
            continue
        moved_ms, arrived_ms = _moved_ms(item, samples), _arrived_ms(item, offset, samples)
        since_ms = max(moved_ms or 0, arrived_ms or 0)
        owned_ms = max(joined.get(lag.member_id, 0), reassigned_ms) if lag.member_id else 0
        found.append(
            Backlog(
                progress=item,
                offset=offset,
                count=lag.end_offset - offset if lag.records is None else lag.records,
                owner=members.get(lag.member_id or ""),
                moved_ms=moved_ms,
                since_ms=since_ms,
                # A single offset that could not be fetched may be a transaction marker.
                is_certain=arrived_ms is not None and (item.next_offset is not None or lag.end_offset - offset > 1),
                waited_ms=max(0, progress.time_ms - max(since_ms, owned_ms)),
            )
        )
    return found


def _moved_ms(item: PartitionProgress, samples: _Samples) -> int | None:
    moved_ms = item.commit_time_ms
    for at_ms, lags in reversed(samples):
        before = lags.get((item.lag.topic, item.lag.partition))
        if moved_ms is None or before is None or before.committed != item.lag.committed:
            break
        moved_ms = min(moved_ms, at_ms)
    return moved_ms


def _arrived_ms(item: PartitionProgress, offset: int, samples: _Samples) -> int | None:
    """When the record became readable: its timestamp, unless samples contradict it."""
    arrived_ms = item.next_time_ms if item.next_time_ms is not None and item.next_time_ms >= 0 else None
    for at_ms, lags in reversed(samples):
        before = lags.get((item.lag.topic, item.lag.partition))
        if before is None or before.end_offset is None:
            continue
        if before.end_offset <= offset:
            return max(arrived_ms or 0, at_ms)
        arrived_ms = at_ms if arrived_ms is None else min(arrived_ms, at_ms)
    return arrived_ms


def join_times(progress: GroupProgress, events: Iterable[GroupEvent]) -> dict[str, int]:
    """When each present member joined, or 0. Only the events tell for members of classic groups."""
    logged = {event.member_id: event.time_ms for event in events if event.kind in {"joined", "replaced"}}
    return {item.member_id: item.joined_ms or logged.get(item.member_id, 0) for item in progress.facts.members}


def lives(events: Iterable[GroupEvent]) -> list[Life]:
    """The memberships that began and ended within the events, in the order of their ends."""
    present: dict[str, int] = {}
    found = []
    for event in events:
        # A static member that restarts gets a new member id, and its predecessor may never have left.
        who = event.instance_id or event.member_id or ""
        if (event.kind in DEPARTURES or event.kind == "replaced") and who in present:
            found.append(Life(present.pop(who), event))
        if event.kind in {"joined", "replaced"}:
            present.setdefault(who, event.time_ms)
    return found


def restarts_since(ended: Iterable[Life], since_ms: int) -> list[Life]:
    """The longest series of memberships, one after the other, that began after a time.

    Members that run side by side and stop together count once, so scaling down is not a crash loop.
    """
    series = []
    for life in ended:
        if life.joined_ms >= since_ms:
            series.append(life)
            since_ms = life.end.time_ms
    return series


def by_suspicion(candidates: Sequence[Backlog]) -> list[Backlog]:
    """Sort the partitions of a member that has stopped, starting with the one that it most likely stopped in.

    One bad record stops all partitions of a member. Clients deliver whole batches, so an offset inside a batch is the
    best sign. Next is a partition that was being worked off in the last commit, then one in which anything was
    processed, and then the oldest record.
    """
    last_ms = max((item.moved_ms or 0 for item in candidates), default=0)

    def rank(item: Backlog) -> tuple[bool, bool, bool, int]:
        record_ms = item.progress.next_time_ms or last_ms
        is_last = item.moved_ms is not None and last_ms - item.moved_ms < _SAME_COMMIT_MS
        was_busy = is_last and record_ms < last_ms - _SAME_COMMIT_MS
        # Members also commit the start of a partition that they have not begun to read.
        has_begun = (item.progress.lag.committed or 0) > (item.progress.lag.log_start_offset or 0)
        return not item.progress.is_inside_batch, not (was_busy and has_begun), not has_begun, record_ms

    return sorted(candidates, key=rank)


def last_delivered(progress: GroupProgress, suspect: Backlog) -> Place | None:
    """The committed record that the suspect's owner most likely received last."""
    owned = [item for item in progress.partitions if item.lag.member_id == suspect.progress.lag.member_id]
    dated = [item for item in owned if item.previous_time_ms is not None]
    item = suspect.progress
    if dated and not item.is_inside_batch:
        newest = max(dated, key=lambda other: other.previous_time_ms or 0)
        # A member that has passed newer records is working off a backlog, one partition after the other.
        if (newest.previous_time_ms or 0) <= (item.next_time_ms or 0):
            item = newest
    lag = item.lag
    if lag.committed is None or lag.committed <= (lag.log_start_offset or 0):
        return None
    return Place(lag.topic, lag.partition, lag.committed - 1)


def measured(
    progress: GroupProgress, events: Sequence[GroupEvent], earlier: Sequence[LagSample], *, window_ms_min: int
) -> tuple[LagReport, int] | None:
    """The rates over the longest time in which the group was running and was not reset, and that time."""
    started_ms = min(join_times(progress, events).values(), default=0)
    reset_ms = max((event.time_ms for event in events if event.kind == "reset"), default=0)
    for sample in earlier:
        window_ms = progress.time_ms - sample.at_ms
        has_lag = any(lag.records is not None for lag in sample.lags)
        if has_lag and sample.at_ms >= max(started_ms, reset_ms) and window_ms >= max(1, window_ms_min):
            return compare(sample, sample_of(progress)), window_ms
    return None
