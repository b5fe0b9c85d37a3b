"""Reads the form of a reset, counts its effect, and carries its plan from the preview to the POST. Performs no I/O."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from logcluster.apps.console.fields import INTEGER_MAX, Fields, InvalidInput
from logcluster.apps.console.formats import iso_time
from logcluster.client.admin.group_descriptions import GroupFacts, OffsetChange, ResetPoint, Shift
from logcluster.client.records import Timestamp
from logcluster.model.abbreviation import abbreviated

TARGETS: Final = ("beginning", "end", "time", "offset", "shift")
PARTITIONS_MAX: Final = 100_000
_RANGE: Final = re.compile(r"([0-9]{1,9})(?:-([0-9]{1,9}))?")
_TOPIC: Final = re.compile(r"([\w.-]{1,255}):((?:[0-9a-f]{2}){0,16})", re.ASCII)
_CHANGE: Final = re.compile(r"([0-9]{1,9}):(-?[0-9]{1,19})?:([0-9]{1,18})")


class Effect(NamedTuple):
    """The offsets that a change skips or repeats. Both are 0 if the partition had no committed offset."""

    skipped: int
    repeated: int


def effect_of(change: OffsetChange) -> Effect:
    """Count only offsets that are in the log: records that retention has deleted are not skipped by the reset."""
    if change.before is None:
        return Effect(0, 0)
    before = max(change.before, change.log_start_offset or 0)
    moved = change.after - (before if change.end_offset is None else min(before, change.end_offset))
    return Effect(max(0, moved), max(0, -moved))


def topics_of(facts: GroupFacts) -> list[str]:
    """The topics in which a group has offsets or assignments."""
    assigned = {name.topic for member in facts.members for name in member.assignment}
    return sorted(assigned | {offset.topic for offset in facts.offsets})


def reset_point(query: Fields) -> ResetPoint:
    """The chosen target.

    Raises:
        InvalidInput: It is unknown, or its value is missing or invalid.
    """
    match query.choice("to", TARGETS):
        case "time":
            if (time_ms := query.time_ms("time")) is None:
                raise InvalidInput("time is required", field="time")
            return Timestamp(time_ms)
        case "offset":
            return query.required_integer("offset")
        case "shift":
            return Shift(query.required_integer("shift", low=-INTEGER_MAX))
        case "end":
            return "end"
        case _:
            return "beginning"


def target_text(query: Fields) -> str:
    """The chosen target in words that follow `Reset 3 partitions`.

    Raises:
        InvalidInput: As for `reset_point`.
    """
    point = reset_point(query)
    if isinstance(point, Shift):
        return f"{'back' if point < 0 else 'forward'} by {abs(point):,}"
    if isinstance(point, Timestamp):
        return f"to {iso_time(point)}"
    return f"to offset {point}" if isinstance(point, int) else f"to the {point}"


def reset_partitions(query: Fields, facts: GroupFacts, point: ResetPoint) -> dict[str, list[int] | None]:
    """The chosen partitions by topic; None stands for all partitions of a topic.

    Raises:
        InvalidInput: The partitions are malformed, or it is unclear which topic is meant.
    """
    topics = [query.text("topic")] if query.text("topic") else topics_of(facts)
    if not topics:
        raise InvalidInput("name the topic in which to set the group's offsets", field="topic")
    if text := query.text("partitions"):
        if len(topics) != 1:
            raise InvalidInput("choose the topic that these partitions belong to", field="topic")
        return {topics[0]: _numbers(text)}
    if isinstance(point, Shift):  # a partition without a committed offset has nothing to shift
        committed: dict[str, list[int]] = {topic: [] for topic in topics}
        for offset in facts.offsets:
            committed.get(offset.topic, []).append(offset.partition)
        return dict(committed)
    return dict.fromkeys(topics)


def _numbers(text: str) -> list[int]:
    numbers: list[int] = []
    for word in text.replace(",", " ").split() or [text]:
        found = _RANGE.fullmatch(word)
        span = range(int(found[1]), int(found[2] or found[1]) + 1) if found else range(0)
        if not span or len(numbers) + len(span) > PARTITIONS_MAX:
            raise InvalidInput(
                f"'{abbreviated(word, 40)}' is not a valid partition or range of partitions",
                hint="write, for example, `0, 3, 8-11`",
                field="partitions",
            )
        numbers += span
    return numbers


def encode_plan(changes: Iterable[OffsetChange]) -> list[str]:
    """One form value for each topic. It needs no signature, because it lets users do only what they may do anyway."""
    words: dict[str, list[str]] = {}
    for change in changes:
        before = "" if change.before is None else change.before
        topic = f"{change.topic}:{change.topic_id.hex()}"
        words.setdefault(topic, [topic]).append(f"{change.partition}:{before}:{change.after}")
    return [" ".join(of_topic) for of_topic in words.values()]


def decode_plan(values: Sequence[str]) -> list[OffsetChange]:
    """The inverse of `encode_plan`.

    Raises:
        InvalidInput: The plan is empty or malformed.
    """
    invalid = InvalidInput(
        "the form does not contain a valid plan; nothing was changed", hint="preview the reset again"
    )
    changes: list[OffsetChange] = []
    for value in values:
        first, *words = value.split(" ", PARTITIONS_MAX)
        topic = _TOPIC.fullmatch(first)
        for word in words:
            found = _CHANGE.fullmatch(word)
            if topic is None or found is None or len(changes) >= PARTITIONS_MAX:
                raise invalid
            changes.append(
                OffsetChange(
                    topic=topic[1],
                    topic_id=bytes.fromhex(topic[2]),
                    partition=int(found[1]),
                    before=None if found[2] is None else int(found[2]),
                    after=int(found[3]),
                )
            )
    if not changes:
        raise invalid
    return changes
