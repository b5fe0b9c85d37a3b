"""The admin calls that describe and change the settings of nodes, and their result types."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final

from logcluster.client.admin.calls import AdminCalls
from logcluster.client.admin.config_values import config_changes
from logcluster.client.admin.rights import name_list
from logcluster.model.errors import InvalidRequest, LogClusterError
from logcluster.wire.gen.logcluster.v1 import admin_pb2

_ID_MAX: Final = 2**31 - 1


@dataclass(frozen=True, slots=True, kw_only=True)
class SettingValue:
    """The value of a node setting on one node."""

    value: str
    """The value in effect, as text."""
    source: str
    """Where it comes from, from the highest precedence to the lowest: `"broker"`, `"cluster"`, `"command line"`,
    `"environment"`, `"file"` or `"default"`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SettingFacts:
    """One node setting, and its value on each node."""

    name: str
    """The name, as `section.key`."""
    default_value: str | None
    """The default, or `None` if there is none."""
    is_dynamic: bool
    """Whether it can be changed without a restart."""
    is_per_broker: bool
    """Whether a dynamic value can be set for a single broker."""
    nodes: Mapping[int, SettingValue]
    """The value on each node that responded, by node ID."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterSettings:
    """The node settings of a cluster."""

    settings: Mapping[str, SettingFacts]
    """The settings by name."""
    cluster: Mapping[str, str] = field(default_factory=dict)
    """The cluster-wide dynamic values by name."""
    overrides: Mapping[int, Mapping[str, str]] = field(default_factory=dict)
    """The dynamic values of single nodes, by node ID and name."""
    ignored: Mapping[int, Mapping[str, str]] = field(default_factory=dict)
    """Why a node does not use a dynamic value, by node ID and name."""
    unreachable: Mapping[int, str] = field(default_factory=dict)
    """Why a node did not report its values, by node ID. It applies the dynamic values when it reconnects."""


async def describe(
    calls: AdminCalls, names: Iterable[str], broker_id: int | None, *, metadata_offset_min: int = 0
) -> ClusterSettings:
    """See `Admin.describe_settings`."""
    request = admin_pb2.DescribeSettingsRequest(
        names=map(_sendable, name_list(names)), node_id=_node_id(broker_id), metadata_offset_min=metadata_offset_min
    )
    return settings_from_wire(await calls.ask(lambda stubs: stubs.admin.DescribeSettings, request))


def settings_from_wire(response: admin_pb2.DescribeSettingsResponse) -> ClusterSettings:
    """Convert a response."""
    values: dict[str, dict[int, SettingValue]] = {}
    for node in response.nodes:
        for one in node.values:
            values.setdefault(one.name, {})[node.node_id] = SettingValue(value=one.value, source=one.source)
    return ClusterSettings(
        settings={
            one.name: SettingFacts(
                name=one.name,
                default_value=one.default_value if one.HasField("default_value") else None,
                is_dynamic=one.is_dynamic,
                is_per_broker=one.is_per_node,
                nodes=values.get(one.name, {}),
            )
            for one in response.settings
        },
        cluster=dict(sorted(response.cluster.items())),
        overrides={node.node_id: dict(sorted(node.overrides.items())) for node in response.nodes if node.overrides},
        ignored={node.node_id: dict(sorted(node.ignored.items())) for node in response.nodes if node.ignored},
        unreachable={node.node_id: node.error for node in response.nodes if node.error},
    )


async def alter(
    calls: AdminCalls,
    values: Mapping[str, object] | None,
    unset: Iterable[str],
    *,
    broker_id: int | None,
    validate_only: bool,
) -> ClusterSettings:
    """See `Admin.alter_settings`."""
    set_values, unset_keys = config_changes(values, name_list(unset))
    request = admin_pb2.AlterSettingsRequest(
        node_id=_node_id(broker_id),
        set={_sendable(name): _sendable(text) for name, text in set_values.items()},
        unset=map(_sendable, unset_keys),
        validate_only=validate_only,
    )
    response = await calls.ask(lambda stubs: stubs.admin.AlterSettings, request)
    names = {*set_values, *unset_keys}
    try:
        # All settings are requested, because one of another version is unknown once it has been removed.
        found = await describe(calls, (), broker_id, metadata_offset_min=response.metadata_offset)
    except LogClusterError as error:
        # The change is committed, so this must not look like a refusal.
        return ClusterSettings(settings={}, unreachable=_all_unreachable(calls, broker_id, error))
    return ClusterSettings(
        settings={name: facts for name, facts in found.settings.items() if name in names},
        cluster=found.cluster,
        overrides=found.overrides,
        ignored=found.ignored,
        unreachable=found.unreachable,
    )


def _all_unreachable(calls: AdminCalls, broker_id: int | None, error: LogClusterError) -> dict[int, str]:
    broker_ids = calls.context.metadata.cache.brokers if broker_id is None else (broker_id,)
    return dict.fromkeys(broker_ids, error.message)


def _node_id(broker_id: int | None) -> int | None:
    if broker_id is not None and not 0 <= broker_id <= _ID_MAX:
        raise InvalidRequest(f"broker_id must be between 0 and {_ID_MAX}, got {broker_id}")
    return broker_id


def _sendable(text: str) -> str:
    """Escape what UTF-8 cannot encode, so that the broker can refuse it with its usual message."""
    return text.encode(errors="backslashreplace").decode()
