"""Pure functions that choose the target offset of a reset. `groups` does the lookups and the commit.

Invariant: a chosen offset lies within its log, so the group's next consumer can read from it.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime

from logcluster.client.admin.group_descriptions import LastRecords, OffsetChange, ResetPoint, Shift
from logcluster.client.admin.log_positions import LogRange
from logcluster.client.metadata_cache import TopicFacts
from logcluster.client.records import Timestamp, normalize_point
from logcluster.model.errors import InvalidRequest, UnknownTopicOrPartition
from logcluster.model.ids import TopicPartition

ResetTopics = Sequence[str] | Mapping[str, Sequence[int] | None]
"""Names, each for all partitions of its topic; or partitions by topic, None for all."""
_SHIFT = re.compile(r"[+-]\d+")
_LAST = re.compile(r"end-(\d+)")


def normalize_reset_point(point: ResetPoint | str) -> ResetPoint:
    """Reduce what users may write to "earliest", "latest", an offset, a `Timestamp`, a `Shift` or `LastRecords`.

    Raises:
        InvalidRequest: it is none of what `ResetPoint` lists, and no text such as "+10" or "end-5" either.
    """
    if isinstance(point, Shift):
        return point
    if isinstance(point, LastRecords):
        if point < 0:
            raise InvalidRequest(
                f"the number of last records must not be negative: {int(point)}", hint="for example: LastRecords(5)"
            )
        return point
    if isinstance(point, str):
        if _SHIFT.fullmatch(point):
            return Shift(point)
        if match := _LAST.fullmatch(point):
            return LastRecords(match[1])
        if point not in {"beginning", "earliest", "end", "latest"}:
            raise InvalidRequest(
                f"{point!r} is not a valid reset target",
                hint='use "beginning", "end", an offset, a datetime, a Timestamp, a Shift or LastRecords',
            )
    if isinstance(point, str | int | datetime):
        return normalize_point(point)  # type: ignore[arg-type]  # the texts were checked above
    raise InvalidRequest(f"{point!r} is not a valid reset target")


def wanted_topics(topics: ResetTopics | None) -> dict[str, Sequence[int] | None] | None:
    """Partitions by topic, None for all of them; None when no topic was named.

    Raises:
        InvalidRequest: a single text, where a list of names is meant.
    """
    if topics is None:
        return None
    if isinstance(topics, str):
        raise InvalidRequest("`topics` must be a list of topic names", hint=f"topics=[{topics!r}]")
    return dict(topics) if isinstance(topics, Mapping) else dict.fromkeys(topics)


def chosen_partitions(
    wanted: Mapping[str, Sequence[int] | None] | None,
    committed: Iterable[TopicPartition],
    known: Mapping[str, TopicFacts],
) -> list[TopicPartition]:
    """The partitions that a reset is about, in order; without `wanted` those with a committed offset.

    Raises:
        UnknownTopicOrPartition: a topic or partition that was named does not exist.
    """
    if wanted is None:
        return sorted(committed)
    chosen: set[TopicPartition] = set()
    for topic, numbers in wanted.items():
        facts = known.get(topic)
        if facts is None:
            raise UnknownTopicOrPartition(f"topic {topic!r} does not exist", topic=topic)
        existing = {partition.partition for partition in facts.partitions}
        for number in existing if numbers is None else numbers:
            if number not in existing:
                raise UnknownTopicOrPartition(
                    f"topic {topic!r} has {len(existing)} partitions; partition {number} does not exist",
                    hint=f"`logcluster topic describe {topic}` lists them",
                    topic=topic,
                    partition=number,
                )
            chosen.add(TopicPartition(topic, number))
    return sorted(chosen)


def reset_change(
    name: TopicPartition, point: ResetPoint, before: int | None, found: int | None, log: LogRange
) -> OffsetChange:
    """What becomes of one partition.

    Args:
        point: as `normalize_reset_point` gives it.
        before: what is committed.
        found: the offset that belongs to a time; for other points it does not matter.

    Raises:
        InvalidRequest: a shift of a partition without a committed offset.
    """
    if isinstance(point, Shift):
        if before is None:
            raise InvalidRequest(
                f"{name} has no committed offset to shift by {int(point):+}",
                hint="reset it to beginning, end, an offset or a time",
                topic=name.topic,
                partition=name.partition,
            )
        asked = before + point
    elif isinstance(point, Timestamp):
        asked = log.end if found is None else found
    elif isinstance(point, LastRecords):
        asked = max(log.start, log.end - point)
    elif isinstance(point, int):
        asked = point
    else:
        asked = log.start if point == "earliest" else log.end
    after = int(min(max(asked, log.start), log.end))
    return OffsetChange(
        topic=name.topic,
        partition=name.partition,
        before=before,
        after=after,
        is_clamped=after != asked,
        log_start_offset=log.start,
        end_offset=log.end,
    )


def check_still_valid(planned: OffsetChange, current: OffsetChange) -> None:
    """Compare a planned change with a new plan for the same partition.

    Raises:
        InvalidRequest: the topic, the committed offset or the log has changed in a way that invalidates the plan.
    """
    name = TopicPartition(planned.topic, planned.partition)
    start, end = current.log_start_offset or 0, current.end_offset or 0
    if planned.topic_id not in {b"", current.topic_id}:
        problem = f"topic {planned.topic!r} was deleted and created again"
    elif planned.before != current.before:
        was, now = ("none" if offset is None else offset for offset in (planned.before, current.before))
        problem = f"the committed offset of {name} has changed from {was} to {now}"
    elif not start <= planned.after <= end:
        problem = f"offset {planned.after} is outside {name}, whose offsets are now {start} to {end}"
    else:
        return
    raise InvalidRequest(
        f"the reset is out of date: {problem}; nothing was changed",
        hint="preview the reset again",
        topic=planned.topic,
        partition=planned.partition,
    )
