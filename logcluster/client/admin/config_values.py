"""Converts topic and group settings to and from the strings that admin requests carry."""

from __future__ import annotations

from collections.abc import Awaitable, Iterable, Mapping, Sequence
from typing import TypeVar

from logcluster.client.admin.descriptions import ConfigValue
from logcluster.model.errors import UnsupportedVersion
from logcluster.wire.gen.logcluster.v1 import admin_pb2

Answer = TypeVar("Answer")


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


async def of_groups(answer: Awaitable[Answer]) -> Answer:
    """Wait for an answer about the settings of groups.

    Raises:
        UnsupportedVersion: a node that was asked is too old to know any.
        LogClusterError: as `answer` does.
    """
    try:
        return await answer
    except UnsupportedVersion as error:
        raise UnsupportedVersion(
            "a node of the cluster runs a version that does not support group settings",
            hint="upgrade every node; `logcluster cluster upgrade --dry-run` lists the remaining ones",
        ) from error
