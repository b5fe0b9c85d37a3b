"""Parsing and validation for the settings that are stored in the metadata log.

`topic_config` defines those of topics, and `group_config` those of groups.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from difflib import get_close_matches
from functools import lru_cache
from typing import Any, Final, TypeVar, cast

from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_MIN
from logcluster.model.errors import InvalidConfig, InvalidRequest
from logcluster.model.units import parse_duration_ms, parse_size_bytes

HOUR_MS: Final = 60 * 60 * 1000
REMOVED_GROUP_KEYS: Final = {
    "queue.idle.expired.max": "expired records become dead letters; to discard them, set queue.expired.action=drop"
}
"""Settings that earlier releases may have stored, with what replaces them."""
DAY_MS: Final = 24 * HOUR_MS
INT64_MAX: Final = 2**63 - 1
_CACHED_TEXT_MAX: Final = 16 * 1024 * 1024
_DECIMAL: Final = re.compile(r"[0-9]+(\.[0-9]+)?")

ConfigValue = int | float | bool | str | tuple[object, ...]


Function = TypeVar("Function", bound=Callable[..., Any])


def settings_cache(entries_max: int) -> Callable[[Function], Function]:
    """As `lru_cache`, but also limit the text of the arguments. Refused and replaced settings count in no share."""

    def decorate(function: Function) -> Function:
        added = 0

        @lru_cache(maxsize=entries_max)
        def cached(*arguments: object) -> object:
            nonlocal added
            added += len(repr(arguments))
            if added > _CACHED_TEXT_MAX:
                cached.cache_clear()
                added = 0
            return function(*arguments)

        return cast(Function, cached)

    return decorate


@dataclass(frozen=True, slots=True)
class Parser[Value: ConfigValue]:
    """Converts the text of a setting to its value, and describes the accepted values for the settings reference."""

    type_name: str
    allowed: str
    convert: Callable[[str], Value]

    def __call__(self, text: str) -> Value:
        """Return the value, or raise `ValueError` with a message that says what is allowed."""
        return self.convert(text)


@dataclass(frozen=True, slots=True, kw_only=True)
class ConfigKey:
    """One setting: its name, default, parser and description."""

    name: str
    default: str
    parse: Parser[ConfigValue]
    description: str
    """Plain text, shown by describe commands and in the settings reference."""
    feature_level: int = FEATURE_LEVEL_MIN
    """The lowest level at which it can be set."""

    def canonical(self, text: str) -> str:
        """A stored value as it is reported: `parse` accepts numbers that other languages cannot read, as `1_000`."""
        value = self.parse(text)
        if isinstance(value, str) or (isinstance(value, float) and _DECIMAL.fullmatch(text)):
            return text
        if isinstance(value, tuple):
            return ",".join("=".join(map(str, part)) if isinstance(part, tuple) else str(part) for part in value)
        return str(value).lower()


def integer(low: int, high: int) -> Parser[int]:
    allowed = f"of at least {low}" if high == INT64_MAX else f"from {low} to {high}"

    def parse(text: str) -> int:
        try:
            value = int(text)
        except ValueError:
            raise ValueError(f"must be an integer {allowed}") from None
        if not low <= value <= high:
            raise ValueError(
                f"must be at least {low}" if value < low and high == INT64_MAX else f"must be from {low} to {high}"
            )
        return value

    return Parser("integer", f"at least {low}" if high == INT64_MAX else f"{low} to {high}", parse)


def _boolean(text: str) -> bool:
    if text.lower() not in ("true", "false"):
        raise ValueError("must be true or false")
    return text.lower() == "true"


def choice(*allowed: str) -> Parser[str]:
    def parse(text: str) -> str:
        if text not in allowed:
            raise ValueError(f"must be one of {', '.join(allowed)}")
        return text

    return Parser("string", ", ".join(f"`{value}`" for value in allowed), parse)


def _ratio(text: str) -> float:
    try:
        value = float(text)
    except ValueError:
        value = -1.0
    if not 0 <= value <= 1:
        raise ValueError("must be a number from 0 to 1")
    return value


boolean: Final = Parser("boolean", "", _boolean)
ratio: Final = Parser("number", "0 to 1", _ratio)


def parse_value(keys: Mapping[str, ConfigKey], owner: str, name: str, text: str) -> ConfigValue:
    """Parse one setting.

    Args:
        owner: whose settings `keys` are, in a word: "topic".

    Raises:
        InvalidConfig: the key is unknown (the hint names the closest one) or the value not allowed; says what is.
    """
    key = keys.get(name)
    if key is None:
        raise unknown_key(keys, owner, name)
    try:
        return key.parse(text)
    except ValueError as error:
        raise InvalidConfig(f"{name}={text!r} {error}", hint=unit_hint(name, text), key=name, value=text) from error


def unit_hint(name: str, text: str) -> str:
    """Return advice for a duration or size that is not a plain number, with the converted value if there is one."""
    for suffix, unit, parse in ((".ms", "milliseconds", parse_duration_ms), (".bytes", "bytes", parse_size_bytes)):
        if name.endswith(suffix) and not text.removeprefix("-").isdigit():
            example = ""
            with suppress(ValueError):
                example = f": {text} is {parse(text)}"
            return f"use a number of {unit} without a unit{example}"
    return ""


def unknown_key(keys: Mapping[str, ConfigKey], owner: str, name: str) -> InvalidConfig:
    """Return the error for an unknown setting. Its hint has the closest name and the command that lists all names."""
    if owner == "group" and name in REMOVED_GROUP_KEYS:
        return InvalidConfig(f"the group setting {name!r} was removed", hint=REMOVED_GROUP_KEYS[name], key=name)
    command = "queue policy show GROUP" if owner == "group" else "topic describe TOPIC"
    hint = f"`logcluster {command}` lists the settings"
    start = name[:200]  # comparing a long name is slow
    is_misspelled = bool(get_close_matches(start, keys, n=1, cutoff=0.9))
    if name.startswith("queue.") and not is_misspelled:
        hint += f". Some queue settings belong to the {'topic' if owner == 'group' else 'group'} instead"
    if close := get_close_matches(start, keys, n=1):
        hint = f"did you mean {close[0]}? {hint}"
    return InvalidConfig(f"unknown {owner} setting {name!r}", hint=hint, key=name)


def check_overrides(keys: Mapping[str, ConfigKey], owner: str, overrides: Mapping[str, str]) -> None:
    """Check every key and value that somebody asks for.

    Args:
        owner: as for `parse_value`.

    Raises:
        InvalidConfig: names the first key that is unknown or whose value is not allowed.
    """
    for name in sorted(overrides):
        parse_value(keys, owner, name, overrides[name])


def config_changes(
    keys: Mapping[str, ConfigKey],
    owner: str,
    config: Mapping[str, str],
    *,
    set_values: Mapping[str, str],
    unset_keys: Iterable[str],
) -> dict[str, str | None]:
    """What a request changes in the overrides that somebody has: new values by key, None for those taken back.

    Args:
        owner: as for `parse_value`.
        config: the overrides at present; those of another version can be taken back, too.

    Raises:
        InvalidConfig: as `check_overrides`, or an unknown key is to be taken back.
        InvalidRequest: a key is to be set and taken back.
    """
    unset = sorted(frozenset(unset_keys))
    both = [key for key in unset if key in set_values]
    if both:
        raise InvalidRequest(f"{', '.join(both)} cannot be set and unset in the same request")
    for key in unset:
        if key not in keys and key not in config:
            raise unknown_key(keys, owner, key)
    check_overrides(keys, owner, set_values)
    changes: dict[str, str | None] = {
        key: set_values[key] for key in sorted(set_values) if config.get(key) != set_values[key]
    }
    changes.update((key, None) for key in unset if key in config)
    return changes
