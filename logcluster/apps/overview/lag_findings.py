"""The result of a diagnosis of lag, the case that its rules work on, and the phrases that they share."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Literal

from logcluster.apps.overview.group_names import member_name, name_in_event, name_of_member, partitions_text
from logcluster.apps.overview.lag_evidence import (
    DEPARTURES,
    Backlog,
    Place,
    backlogs,
    measured,
)
from logcluster.apps.overview.text import span_text
from logcluster.client.admin.lag import LagSample
from logcluster.model.ids import TopicPartition
from logcluster.model.printable import printable
from logcluster.model.text import count_text

if TYPE_CHECKING:
    from logcluster.client.admin.group_descriptions import GroupEvent, MemberFacts
    from logcluster.client.admin.group_progress import GroupProgress

Level = Literal["problem", "warning", "notice", "ok"]
"""A problem does not go away by itself. A notice is not an alarm."""
LEVELS: Final[tuple[Level, ...]] = ("problem", "warning", "notice", "ok")

WAITING_MS: Final = 12_000
"""More than two of the 5 s intervals at which Kafka clients commit by default."""
STUCK_MS: Final = 45_000
"""More than the 30 s at which Kafka Streams commits by default."""
BEHIND_MS: Final = 30_000
_NAMES_LENGTH_MAX: Final = 120
_MEMBER: Final = re.compile(r"(?<=member )\S*[0-9a-f]{8}(?:(?:-[0-9a-f]{4}){3})?-[0-9a-f]{12}")


@dataclass(frozen=True, slots=True, kw_only=True)
class Cause:
    """One finding. All texts are printable sentences.

    Attributes:
        kind: a stable name for programs.
        caveats: why the first record may not be the cause.
        records: the records to look at, starting with the most likely one.
        previous: the last committed record, if the client may have committed it without processing it.
        is_blocking: whether the first record is suspected of stopping the group, so that skipping it may help.
    """

    kind: str
    level: Level
    title: str
    evidence: tuple[str, ...] = ()
    caveats: tuple[str, ...] = ()
    step: str = ""
    records: tuple[Place, ...] = ()
    previous: Place | None = None
    is_blocking: bool = False


class Case:
    """The evidence, and the partitions that no rule has explained yet."""

    def __init__(
        self, progress: GroupProgress, events: Sequence[GroupEvent], earlier: Sequence[LagSample], window_ms_min: int
    ) -> None:
        self.progress = progress
        self.facts = progress.facts
        self.events = events
        self.now_ms = progress.time_ms
        self.all = backlogs(progress, events, earlier)
        self._open = {item.name: item for item in self.all}
        self.rates = measured(progress, events, earlier, window_ms_min=window_ms_min)

    @property
    def open(self) -> list[Backlog]:
        """The partitions that are not explained yet."""
        return list(self._open.values())

    def take(self, items: Iterable[Backlog]) -> list[Backlog]:
        """Mark partitions as explained, and return them."""
        taken = list(items)
        for item in taken:
            self._open.pop(item.name, None)
        return taken

    def ago(self, time_ms: int) -> str:
        """The time since then."""
        return duration_text(self.now_ms - time_ms)

    @property
    def is_committing_without_members(self) -> bool:
        """Whether consumers that assign their own partitions commit in the group's name."""
        event_ms = max((item.time_ms for item in self.events if item.kind in {*DEPARTURES, "reset"}), default=0)
        commit_ms = max((item.commit_time_ms or 0 for item in self.progress.partitions), default=0)
        # A reset and its event have the same time.
        return not self.facts.members and commit_ms > event_ms and self.now_ms - commit_ms < STUCK_MS


def duration_text(span_ms: float) -> str:
    """A time in whole seconds, at least one."""
    return span_text(max(1, round(span_ms / 1000)) * 1000)


def names_text(names: Iterable[TopicPartition]) -> str:
    """The partitions by name, or their number if that is too long."""
    listed = list(names)
    if len(listed) == 1:
        return str(listed[0])
    topics = sorted({name.topic for name in listed})
    text = f"{count_text(len(listed), 'partition')} of {', '.join(topics)}"
    if len(topics) == 1:
        text = f"partitions {partitions_text(listed).rpartition(':')[2]} of {topics[0]}"
    return text if len(text) <= _NAMES_LENGTH_MAX else count_text(len(listed), "partition")


def where_text(items: Iterable[Backlog]) -> str:
    """As `names_text`."""
    return names_text(item.name for item in items)


def waiting_text(items: Sequence[Backlog]) -> str:
    """A sentence that says how many records wait, where, and for how long."""
    count = sum(item.count for item in items)
    ages = [item.progress.lag.seconds for item in items if item.progress.lag.seconds]
    oldest = f", the oldest for {duration_text(max(ages) * 1000)}" if ages else ""
    return f"{count_text(count, 'record')} {'is' if count == 1 else 'are'} waiting in {where_text(items)}{oldest}."


def member_text(member: MemberFacts) -> str:
    """A member's short name and host."""
    name = name_of_member(member)
    return printable(f"{name} on {member.client_host}" if member.client_host else name)


def event_reason(event: GroupEvent) -> str:
    """The reason of an event, with the short name of its member."""
    if not event.member_id:
        return printable(_MEMBER.sub(lambda found: member_name(found[0]), event.reason))
    return printable(event.reason.replace(event.member_id, name_in_event(event)))
