"""Parses the arguments of `logcluster group reset` into the values that the client expects.

Positions are those of `positions.py`, except that `-5` shifts the committed offset. `end-5` selects the last five
records.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import typer

from logcluster.cli.output import note
from logcluster.cli.positions import Position, PositionKind, position
from logcluster.model.errors import OffsetOutOfRange

if TYPE_CHECKING:
    from logcluster.client.admin.group_descriptions import OffsetChange, ResetPoint

_SHIFT: Final = re.compile(r"[+-]\d+")
_TOPIC: Final = re.compile(r"([^:\s]+)(?::(\d+(?:,\d+)*))?")


def reset_point(text: str, *, now_ms: int) -> ResetPoint:
    """Read a position as `consume --from` takes it, or a shift such as `+10` and `-10`.

    Raises:
        typer.BadParameter: it is none of these.
    """
    from logcluster.client.admin.group_descriptions import Shift

    if _SHIFT.fullmatch(text.strip()):
        return Shift(int(text))
    try:
        found = position(text, now_ms=now_ms)
    except typer.BadParameter as error:
        raise typer.BadParameter(f"--to: {error.message}; or use +N or -N to shift by a number of records") from error
    return "beginning" if found.kind is PositionKind.BEGINNING else found.point


def plain_offset(text: str) -> Position | None:
    """The position, when it is an offset that the user typed as a number."""
    word = text.strip()
    return position(word, now_ms=0) if word.isascii() and word.isdigit() else None


def check_reset_offset(wanted: Position, changes: Sequence[OffsetChange]) -> None:
    """Warn about an offset that no partition has reached: the group then skips to the end of all of them.

    Raises:
        OffsetOutOfRange: it also looks like a time without its @.
    """
    if not changes or not all(change.is_clamped and change.after < wanted.value for change in changes):
        return
    furthest = max(changes, key=lambda change: change.after)
    problem = (
        f"offset {wanted.typed} is beyond the end of every partition (the highest end offset is {furthest.after}, in "
        f"{furthest.topic}-{furthest.partition})"
    )
    if wanted.looks_like_a_time:
        raise OffsetOutOfRange(f"{problem}; nothing was changed", hint=wanted.hint)
    note(f"warning: {problem}; the end of each partition is used instead")


def reset_topics(texts: list[str] | None) -> dict[str, list[int] | None] | None:
    """Read a list of `TOPIC` and `TOPIC:0,3`; a topic without numbers means all of its partitions.

    Returns:
        Partitions by topic (None: all of them); None when nothing was named.

    Raises:
        typer.BadParameter: one of them is neither.
    """
    if not texts:
        return None
    found: dict[str, list[int] | None] = {}
    for text in texts:
        match = _TOPIC.fullmatch(text.strip())
        if match is None:
            raise typer.BadParameter(f"--topic must have the form TOPIC or TOPIC:0,3, not {text!r}")
        topic = match[1]
        numbers = None if match[2] is None else [int(number) for number in match[2].split(",")]
        known = found.get(topic, [])
        found[topic] = None if numbers is None or known is None else sorted({*known, *numbers})
    return found
