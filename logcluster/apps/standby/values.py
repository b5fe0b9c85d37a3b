"""The options and results of following and promoting."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Literal

from logcluster.apps.backup.selection import matches

State = Literal[
    "none", "copying", "following", "stalled", "stopped", "diverged", "switching", "promoting", "promoted", "demoted"
]
ProblemKind = Literal["follower_stopped", "source_unreachable", "standby_unavailable", "denied", "diverged", "refused"]


@dataclass(frozen=True, slots=True, kw_only=True)
class FollowOptions:
    """What to follow. The journal stores these options, so that a planned promotion copies the same topics."""

    topics: tuple[str, ...] = ()
    """Names or shell patterns. If there are any, only these topics are followed, and nothing cluster-wide."""
    exclude: tuple[str, ...] = ()
    """Names or shell patterns of topics that are not followed."""
    interval_ms: int = 250
    """The time between two cuts of the source. It grows if a cut is expensive."""
    address: str = ""
    """The address of the source, for `status` and as the default of `promote`."""
    profile: str = ""
    """The name of the profile with the credentials for the source, as the default of `promote`."""
    config_path: str = ""
    """The file with the client properties for a Kafka source, as the default of `promote`."""

    def selects(self, topic: str) -> bool:
        """Whether a topic is followed."""
        return (not self.topics or matches(topic, self.topics)) and not matches(topic, self.exclude)


@dataclass(frozen=True, slots=True, kw_only=True)
class Problem:
    """Why a standby does not advance."""

    kind: ProblemKind
    message: str
    hint: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicStatus:
    """One followed topic."""

    name: str
    partitions: int
    lag_records: int
    """The offsets that the source had, and the standby lacked, when the follower last reached the source."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Status:
    """The state of a standby, according to its journal."""

    state: State
    """`none`: the cluster has never followed another. `copying`: the first copy is not complete."""
    source_id: str = ""
    """The ID of the cluster that is followed."""
    options: FollowOptions = field(default_factory=FollowOptions)
    lag_ms: int | None = None
    """The age of the newest complete cut: a forced promotion loses nothing older. None without one, or if promoted."""
    lag_records: int = 0
    """The sum over `topics`."""
    cut_time_ms: int | None = None
    """The time of the newest complete cut, in milliseconds since 1970."""
    reported_ms: int | None = None
    """When the follower or the promotion last wrote to the journal, in milliseconds since 1970."""
    topics: tuple[TopicStatus, ...] = ()
    problem: Problem | None = None
    warnings: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Promotion:
    """What a promotion did."""

    source_id: str
    is_planned: bool
    """The source was stopped and copied completely."""
    cut_time_ms: int | None
    """The time of the source's state that the cluster continues from, in milliseconds since 1970. None if a demoted
    primary continues from its own state."""
    topics: tuple[str, ...]
    counts: Mapping[str, int]
    """The numbers of imported offsets, queues and other objects, and of ended transactions, by kind."""
    warnings: tuple[str, ...]
