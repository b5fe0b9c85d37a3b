"""The head of the journal: everything that a follower, a promotion and `status` start from. Pure."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, field
from typing import Any, Final, Literal, NamedTuple

from logcluster.apps.backup.cut import CutPartition
from logcluster.apps.standby.values import FollowOptions, Problem, State, Status, TopicStatus
from logcluster.model.errors import StandbyRefused
from logcluster.model.header_names import CUT_TIME_HEADER, UNSEALED_HEADER

VERSION: Final = 1
SILENCE_MS_MAX: Final = 15_000
"""Whoever holds the journal writes to it much more often, so after this time it counts as stopped."""

Stage = Literal["following", "switching", "promoting", "opening", "promoted"]
"""`switching`: a planned promotion is copying the rest. From `promoting` on, no follower can start."""
Blob = tuple[tuple[int, int], ...]
"""Bytes in the journal, as the first offset and the length of each run of records."""

_FOLLOW_HINT: Final = "start `logcluster standby follow` again"


class Link(NamedTuple):
    """Says which topic of the source a topic of the standby copies. The IDs are in hexadecimal."""

    source_id: str
    """Empty if it is unknown."""
    standby_id: str
    divergence: str = ""
    """Why the copy cannot be continued."""


class Seal(NamedTuple):
    """A cut whose records are all in the standby's logs or in the journal.

    Attributes:
        marks: the offsets of each topic at the cut, by its ID on the standby.
        sections: the state at the cut.
        staged: the batches below the marks that may not be in the logs yet.
    """

    time_ms: int
    marks: Mapping[str, tuple[CutPartition, ...]]
    sections: Mapping[str, Blob]
    staged: Blob = ()

    def end_offset(self, topic_id: str, partition: int) -> int:
        """The mark of a partition of the standby; 0 if the cut lacks it."""
        marks = self.marks.get(topic_id, ())
        return marks[partition].end_offset if partition < len(marks) else 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Head:
    """The state of a standby.

    Attributes:
        links: by topic name.
        dropped: the names and IDs of the standby's topics that are to be deleted.
        owned: the rights and settings that were copied, as the metadata records that would remove them. It outlasts
            a promotion, so that the old primary can learn what was deleted since.
        is_stopped: whoever wrote this head has ended.
        unsealed_ms: for the copies that the seal lacks, by their ID: when the first copy began, or the time of the last
            seal that had them. It is stored in a record header, which the heads of 0.13.0 lack.
    """

    source_id: str
    stage: Stage = "following"
    options: FollowOptions = field(default_factory=FollowOptions)
    links: Mapping[str, Link] = field(default_factory=dict)
    dropped: Mapping[str, str] = field(default_factory=dict)
    seal: Seal | None = None
    owned: Blob = ()
    is_planned: bool = False
    reported_ms: int = 0
    is_stopped: bool = False
    topics: tuple[TopicStatus, ...] = ()
    problem: Problem | None = None
    warnings: tuple[str, ...] = ()
    unsealed_ms: Mapping[str, int] = field(default_factory=dict)

    @property
    def is_following(self) -> bool:
        """Whether no promotion has changed anything yet."""
        return self.stage in {"following", "switching"}

    @property
    def relies_on_source(self) -> bool:
        """Whether an unfinished promotion assumes that the source has accepted nothing since the sealed cut."""
        return self.is_planned and self.stage in {"promoting", "opening"}

    def is_attended(self, now_ms: int) -> bool:
        """Whether the process that wrote this head is probably running."""
        return not self.is_stopped and now_ms - self.reported_ms <= SILENCE_MS_MAX

    def current_at_ms(self, topic_id: str) -> int | None:
        """A time when the source still had every value that is current in this copy; None if it is unknown."""
        if self.seal is not None and topic_id in self.seal.marks:
            return self.seal.time_ms
        return self.unsealed_ms.get(topic_id)

    def left_out_of(self, seal: Seal) -> dict[str, int]:
        """The value of `unsealed_ms` that goes with the next seal."""
        left = (link.standby_id for link in self.links.values() if link.standby_id not in seal.marks)
        return {topic_id: time_ms for topic_id in left if (time_ms := self.current_at_ms(topic_id)) is not None}

    def first_needed_offset(self) -> int | None:
        """The oldest record of the journal that this head refers to."""
        blobs = [self.owned] if self.seal is None else [self.owned, self.seal.staged, *self.seal.sections.values()]
        return min((first for blob in blobs for first, _ in blob), default=None)


def blob_of(offsets: Iterable[int]) -> Blob:
    """The blob that consists of these records, in this order."""
    runs: list[tuple[int, int]] = []
    for offset in offsets:
        if runs and sum(runs[-1]) == offset:
            runs[-1] = runs[-1][0], runs[-1][1] + 1
        else:
            runs.append((offset, 1))
    return tuple(runs)


def encode_head(head: Head) -> bytes:
    """The value of a head's record."""
    values = {name: getattr(head, name) for name in Head.__dataclass_fields__ if name != "unsealed_ms"}
    return json.dumps({"version": VERSION, **values}, default=asdict, separators=(",", ":")).encode()


def head_headers(head: Head) -> list[tuple[str, bytes]]:
    """The headers of a head's record. With them, the brokers report the lag even if the follower has died."""
    headers = []
    if head.is_following and head.seal is not None:
        headers.append((CUT_TIME_HEADER, b"%d" % head.seal.time_ms))
    if head.is_following and head.unsealed_ms:
        headers.append((UNSEALED_HEADER, json.dumps(head.unsealed_ms, separators=(",", ":")).encode()))
    return headers


def decode_head(data: bytes, headers: Iterable[tuple[str, bytes | None]] = ()) -> Head:
    """Read a head's record.

    Raises:
        StandbyRefused: it is malformed, or of a later version.
    """
    try:
        values = json.loads(data)
        if (version := values.pop("version")) != VERSION:
            raise StandbyRefused(f"the standby's journal has version {version}", hint="upgrade logcluster")
        options: Any = {name: tuple(one) if isinstance(one, list) else one for name, one in values["options"].items()}
        values |= {
            "options": FollowOptions(**options),
            "links": {name: Link(*link) for name, link in values["links"].items()},
            "seal": values["seal"] and _seal(*values["seal"]),
            "owned": _blob(values["owned"]),
            "topics": tuple(TopicStatus(**topic) for topic in values["topics"]),
            "problem": values["problem"] and Problem(**values["problem"]),
            "warnings": tuple(values["warnings"]),
            "unsealed_ms": json.loads(dict(headers).get(UNSEALED_HEADER) or b"{}"),
        }
        return Head(**values)
    except (ValueError, TypeError, KeyError, AttributeError) as error:
        raise StandbyRefused(f"the standby's journal has a record that no follower wrote: {error!r}") from error


def _seal(time_ms: int, marks: dict[str, Any], sections: dict[str, Any], staged: Any) -> Seal:
    return Seal(
        time_ms,
        {topic_id: tuple(CutPartition(*mark) for mark in some) for topic_id, some in marks.items()},
        {name: _blob(blob) for name, blob in sections.items()},
        _blob(staged),
    )


def _blob(runs: Any) -> Blob:
    return tuple((first, count) for first, count in runs)


def status_of(head: Head | None, now_ms: int) -> Status:
    """What a head means to an operator."""
    if head is None:
        return Status(state="none")
    state, problem = _state_of(head, now_ms)
    cut_time_ms = None if head.seal is None else head.seal.time_ms
    return Status(
        state=state,
        source_id=head.source_id,
        options=head.options,
        lag_ms=None if cut_time_ms is None or not head.is_following else max(0, now_ms - cut_time_ms),
        lag_records=sum(topic.lag_records for topic in head.topics),
        cut_time_ms=cut_time_ms,
        reported_ms=head.reported_ms,
        topics=head.topics,
        problem=problem,
        warnings=(*_stale_warnings(head), *head.warnings),
    )


def _stale_warnings(head: Head) -> list[str]:
    names = [name for name in head.links if head.is_following and not head.options.selects(name)]
    if not names:
        return []
    more = f" (like {len(names) - 1} more)" if len(names) > 1 else ""
    return [f"topic {names[0]!r} is no longer followed{more}: its copy is stale, and a promotion leaves it read-only"]


def _state_of(head: Head, now_ms: int) -> tuple[State, Problem | None]:
    if head.stage == "promoted":
        return "promoted", None
    if not head.is_following:
        hint = "run `logcluster standby promote` again"
        interrupted = Problem(kind="follower_stopped", message="the promotion was interrupted", hint=hint)
        return "promoting", None if head.is_attended(now_ms) else interrupted
    if head.problem is not None and head.problem.kind == "diverged":
        return "diverged", head.problem
    if head.is_stopped:
        stopped = Problem(kind="follower_stopped", message="no follower is running", hint=_FOLLOW_HINT)
        return "stopped", head.problem or stopped
    if not head.is_attended(now_ms):
        message = f"the follower has not reported for {(now_ms - head.reported_ms) // 1000} s"
        return "stopped", Problem(kind="follower_stopped", message=message, hint=_FOLLOW_HINT)
    if head.stage == "switching":
        return "switching", head.problem
    if head.problem is not None:
        return "stalled", head.problem
    return "copying" if head.seal is None else "following", None


def check_may_follow(head: Head | None, source_id: str, now_ms: int) -> None:
    """Raise `StandbyRefused` if following this source would disturb a promotion, or mix two sources."""
    if head is None or head.stage == "promoted":
        return
    if not head.is_following or (head.stage == "switching" and head.is_attended(now_ms)):
        raise StandbyRefused(
            "this cluster is being promoted", hint="if that was interrupted, run `logcluster standby promote` again"
        )
    if head.source_id != source_id and head.links:
        raise StandbyRefused(
            f"this cluster is the standby of cluster {head.source_id}, but the source is cluster {source_id}",
            hint="check the address of the source; to keep the records, run `logcluster standby promote --force` first",
        )
