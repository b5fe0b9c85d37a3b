"""Translates the config changes of one resource: incremental operations, or a complete replacement."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from enum import IntEnum
from typing import NamedTuple

from logcluster.model.errors import InvalidConfig, InvalidRequest
from logcluster.protocols.kafka.admin.config_entries import ConfigType, SettingNames, type_of


class Change(IntEnum):
    """An incremental operation on a setting."""

    SET = 0
    DELETE = 1
    APPEND = 2
    SUBTRACT = 3


class Edit(NamedTuple):
    """An operation on one setting, which has its Kafka name."""

    name: str
    change: int
    value: str | None


class ConfigChanges(NamedTuple):
    """Config changes in the form of the controller's requests."""

    set_values: dict[str, str]
    unset_keys: tuple[str, ...]


def changes_of(edits: Iterable[Edit], names: SettingNames, overrides: Mapping[str, str]) -> ConfigChanges:
    """What operations change.

    Args:
        overrides: what is set at present.

    Raises:
        InvalidRequest: a setting stands there twice, lacks its value, or the operation is unknown.
        InvalidConfig: the value cannot be, or only lists can be changed so.
    """
    set_values: dict[str, str] = {}
    unset_keys: list[str] = []
    seen: set[str] = set()
    for edit in edits:
        key = names.key_of(edit.name)
        if key in seen:
            raise InvalidRequest(f"duplicate config key {edit.name} in the request")
        seen.add(key)
        if edit.change == Change.DELETE:
            if key in overrides:
                unset_keys.append(key)
            continue  # to take back what is not set changes nothing, whatever it is
        if edit.value is None:
            raise InvalidRequest(f"null value not supported for config {edit.name}")
        value = edit.value
        if edit.change in (Change.APPEND, Change.SUBTRACT):
            value = _changed_list(edit, value, names, overrides)
        elif edit.change != Change.SET:
            raise InvalidRequest(f"unknown config operation {edit.change}")
        taken = names.take(edit.name, value)
        if taken is not None:
            set_values[taken[0]] = taken[1]
    return ConfigChanges(set_values, tuple(unset_keys))


def _changed_list(edit: Edit, value: str, names: SettingNames, overrides: Mapping[str, str]) -> str:
    known = names.keys.get(names.key_of(edit.name))
    if known is None or type_of(known) is not ConfigType.LIST:
        raise InvalidConfig(
            f"config {edit.name} is not a list, so it does not support APPEND or SUBTRACT", key=edit.name
        )
    present = [part for part in overrides.get(known.name, known.default).split(",") if part]
    named = [part.strip() for part in value.split(",") if part.strip()]
    if edit.change == Change.APPEND:
        return ",".join([*present, *(part for part in named if part not in present)])
    return ",".join(part for part in present if part not in named)


def replacing(
    values: Mapping[str, str | None], key_of: Callable[[str], str], overrides: Mapping[str, str]
) -> list[Edit]:
    """The operations that leave these settings alone, and all others at their defaults."""
    given = {key_of(name) for name in values}
    return [
        *(Edit(name, Change.SET, value) for name, value in values.items()),
        *(Edit(key, Change.DELETE, None) for key in overrides if key not in given),
    ]
