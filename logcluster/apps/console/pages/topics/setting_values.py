"""Converts the values of topic and group settings to and from the units that people use. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from logcluster.core.metadata.config_keys import DAY_MS, HOUR_MS, INT64_MAX, ConfigKey, parse_value
from logcluster.core.metadata.topic_config import CONFIG_KEYS
from logcluster.model.errors import InvalidConfig
from logcluster.model.sizes import format_size
from logcluster.model.units import parse_duration_ms, parse_size_bytes

NO_LIMIT: Final = "no limit"
_TIME_UNITS: Final = (("day", DAY_MS), ("hour", HOUR_MS), ("minute", 60_000), ("second", 1_000), ("millisecond", 1))
_UNIT_WORDS: Final = re.compile(r"(milli(?=second)|[wdhms])(?:second|eek|ay|our|inute|econd)s?")
_NUMBER_LENGTH_MAX: Final = 100
"""Longer text is no duration or size, and could overflow a float."""
_CHOICES: Final[Mapping[str, tuple[str, ...]]] = {"cleanup.policy": ("delete", "compact", "compact,delete")}


def duration_text(span_ms: int) -> str:
    """An exact duration in words, such as `1 day 12 hours`."""
    parts = []
    for unit, unit_ms in _TIME_UNITS:
        count, span_ms = divmod(span_ms, unit_ms)
        if count:
            parts.append(f"{count:,} {unit}{'' if count == 1 else 's'}")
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
    words = human_value(key, value)
    return words if words is not None and str(_with_unit(key, words)) == value else value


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
        return "Milliseconds, or a duration such as 30m, 12h or 7d."
    if key.endswith(".bytes"):
        return "Bytes, or a size such as 512MiB or 10GB."
    allowed = CONFIG_KEYS[key].parse.allowed.replace("`", "") if key in CONFIG_KEYS and not choices_of(key) else ""
    return f"Allowed: {allowed}." if allowed else ""


def parse_setting(key: str, text: str, keys: Mapping[str, ConfigKey] = CONFIG_KEYS) -> str:
    """The value to store for what a person typed, which may have a unit.

    Raises:
        InvalidConfig: The setting is unknown, or the value is not allowed.
    """
    text = text.strip()
    if key.endswith((".ms", ".bytes")) and key in keys:
        parts = [part.strip() for part in text.split(",")] if keys[key].parse.type_name == "list" else [text]
        text = ",".join(part if re.fullmatch(r"-?\d+", part) else str(_with_unit(key, part)) for part in parts)
    parse_value(keys, "topic" if keys is CONFIG_KEYS else "group", key, text)
    return keys[key].canonical(text)


def _with_unit(key: str, text: str) -> int:
    word = text.lower()
    if word == NO_LIMIT:
        return -1 if key.startswith(("retention.", "local.retention.", "queue.")) else INT64_MAX
    if word == _inherited_text(key):
        return -2
    number = None
    if len(word) <= _NUMBER_LENGTH_MAX and key.endswith(".ms"):
        word = re.sub(r"(?<=\d),(?=\d{3}\b)", "", word)
        short = _UNIT_WORDS.sub(lambda found: "ms" if found[1] == "milli" else found[1], word)
        number = parse_duration_ms(re.sub(r"(?<=\d) +(?=[a-z])|(?<=[a-z]) +(?=\d)", "", short))
    elif len(word) <= _NUMBER_LENGTH_MAX and word[-1:].isalpha():
        number = parse_size_bytes(word)
    if number is None:
        what = "duration" if key.endswith(".ms") else "size"
        raise InvalidConfig(f"{text[:_NUMBER_LENGTH_MAX]!r} is not a {what}", hint=input_hint(key), key=key)
    return number
