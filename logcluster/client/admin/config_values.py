"""Converts topic and group settings to and from the strings that admin requests carry."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from logcluster.client.admin.descriptions import ConfigValue
from logcluster.wire.gen.logcluster.v1 import admin_pb2


def config_text(value: object) -> str:
    """What a setting's value is called: lists have commas in between, and maps `name=value`."""
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, Mapping):
        return ",".join(f"{name}={config_text(item)}" for name, item in value.items())
    if isinstance(value, list | tuple):
        return ",".join(map(str, value))
    return str(value)


def config_changes(config: Mapping[str, object] | None, unset: Sequence[str]) -> tuple[dict[str, str], list[str]]:
    """What is to be set, and what goes back to its default: what is in `unset`, or None."""
    config = config or {}
    return (
        {key: config_text(value) for key, value in config.items() if value is not None},
        [*(key for key, value in config.items() if value is None), *unset],
    )


def config_values(entries: Iterable[admin_pb2.ConfigEntry]) -> dict[str, ConfigValue]:
    """Read settings off the wire, by key."""
    return {
        entry.key: ConfigValue(
            key=entry.key,
            value=entry.value,
            is_default=entry.is_default,
            default_value=entry.default_value,
            description=entry.description,
            has_cluster_default=entry.has_cluster_default,
        )
        for entry in entries
    }
