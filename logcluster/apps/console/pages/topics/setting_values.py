"""Converts the values of topic and group settings to and from the units that people use. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from logcluster.core.metadata.config_keys import DAY_MS, HOUR_MS, INT64_MAX, ConfigKey, parse_value
from logcluster.core.metadata.topic_config import CONFIG_KEYS
from logcluster.model.errors import InvalidConfig
from logcluster.model.text import count_text, format_size
from logcluster.model.units import parse_duration_ms, parse_size_bytes

NO_LIMIT: Final = "no limit"
_TIME_UNITS: Final = (("day", DAY_MS), ("hour", HOUR_MS), ("minute", 60_000), ("second", 1_000), ("millisecond", 1))
_PLAIN_NUMBER: Final = re.compile(r"-[0-9]+|[1-9][0-9]{3,}")
"""A field shows `7 days`, so a small number in its place is unlikely to mean milliseconds."""
_CHOICES: Final[Mapping[str, tuple[str, ...]]] = {"cleanup.policy": ("delete", "compact", "compact,delete")}


def duration_text(span_ms: int) -> str:
    """An exact duration in words, such as `1 day 12 hours`."""
    parts = []
    for unit, unit_ms in _TIME_UNITS:
        count, span_ms = divmod(span_ms, unit_ms)
        if count:
            parts.append(count_text(count, unit))
    return " ".join(parts) or "0 seconds"


def human_value(key: str, value: str) -> str | None:
    """A duration or size in words, or None if the setting is neither."""
    if not key.endswith((".ms", ".bytes")) or not value.removeprefix("-").isdecimal():
        return None
    number = int(value)
    if number in (-1, INT64_MAX):
        return NO_LIMIT
    if number < 0:
        return _inherited_text(key)
    return duration_text(number) if key.endswith(".ms") else format_size(number)


def _inherited_text(key: str) -> str | None:
    """The meaning of -2 for a setting that then follows another one."""
    return f"same as {key.removeprefix('local.')}" if key.startswith("local.retention.") else None


def editable_value(key: str, value: str) -> str:
    """The text for a setting's field: in words, unless rounding would change the value when it is saved."""
    if key.endswith(".ms") and "," in value:
        return ", ".join(editable_value(key, part) for part in value.split(","))
    if (words := human_value(key, value)) is not None:
        words = words.replace(",", "")
        if str(_number(key, words)) == value:
            return words
    return value


def choices_of(key: str, keys: Mapping[str, ConfigKey] = CONFIG_KEYS) -> tuple[str, ...]:
    """All values of a setting that has only a few; otherwise nothing."""
    if key in _CHOICES or key not in keys:
        return _CHOICES.get(key, ())
    parser = keys[key].parse
    if parser.type_name == "boolean":
        return ("false", "true")
    return tuple(re.findall(r"`(\w+)`", parser.allowed)) if re.fullmatch(r"(`\w+`(, )?)+", parser.allowed) else ()


def input_hint(key: str) -> str:
    """What the field of a setting accepts."""
    if key.endswith(".ms"):
        return "A duration such as 500ms, 30m, 12h or 7d, or at least 1000 milliseconds as a number."
    if key.endswith(".bytes"):
        return "Bytes, or a size such as 512MiB or 10GB."
    allowed = CONFIG_KEYS[key].parse.allowed.replace("`", "") if key in CONFIG_KEYS and not choices_of(key) else ""
    return f"Allowed: {allowed}." if allowed else ""


def parse_setting(key: str, text: str, keys: Mapping[str, ConfigKey] = CONFIG_KEYS, *, is_named: bool = True) -> str:
    """The value to store for what a person typed, which may have a unit.

    Args:
        is_named: Whether the form shows the name of the setting, which states the unit of a bare number.

    Raises:
        InvalidConfig: The setting is unknown, or the value is not allowed.
    """
    text = text.strip()
    if key.endswith((".ms", ".bytes")) and key in keys:
        parts = [part.strip() for part in text.split(",")] if keys[key].parse.type_name == "list" else [text]
        try:
            text = ",".join(str(_number(key, part, is_named=is_named)) for part in parts)
        except ValueError as error:
            raise InvalidConfig(str(error), hint="", key=key) from None
    parse_value(keys, "topic" if keys is CONFIG_KEYS else "group", key, text)
    return keys[key].canonical(text)


def _number(key: str, text: str, *, is_named: bool = True) -> int | str:
    word = text.lower()
    if word == NO_LIMIT:
        return -1 if key.startswith(("retention.", "local.retention.", "queue.")) else INT64_MAX
    if word == _inherited_text(key):
        return -2
    if _PLAIN_NUMBER.fullmatch(text) and (is_named or text.startswith("-")):
        return text
    return parse_duration_ms(text) if key.endswith(".ms") else parse_size_bytes(text)
