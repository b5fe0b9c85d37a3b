"""Shortens text that may contain a caller's input, before it goes into an error or a log."""

from __future__ import annotations

from typing import Final

NAME_LENGTH_MAX: Final = 300
"""Longer than every valid name of a topic, a group or a transactional id."""


def truncated(text: str, length_max: int) -> str:
    """`text`, or as many of its words as fit, followed by an ellipsis. Only a single overlong word is split."""
    if len(text) <= length_max:
        return text
    room = length_max - len(" ...")
    return f"{text[: room + 1].rpartition(' ')[0] or text[:room]} ..."


def abbreviated(text: str, length_max: int = NAME_LENGTH_MAX) -> str:
    """`text`, or its beginning and its end with its length in between."""
    if len(text) <= length_max:
        return text
    gap = f"...[{len(text):,} characters]..."
    end_length = length_max // 4
    return f"{text[: length_max - end_length - len(gap)]}{gap}{text[-end_length:]}"
