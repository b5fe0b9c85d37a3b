"""Restores the settings of groups and of the cluster, through the ordinary admin calls."""

from __future__ import annotations

from collections.abc import Container, Mapping, Sequence

from logcluster.client.admin.calls import AdminCalls
from logcluster.client.context import Context
from logcluster.core.metadata.config_keys import REMOVED_GROUP_KEYS
from logcluster.core.metadata.records import GroupConfigRecord, MetadataRecord, NodeSettingRecord
from logcluster.core.metadata.topic_defaults import TOPIC_KEYS, defaults_in
from logcluster.wire.gen.logcluster.v1 import admin_pb2

TIMEOUT_MS = 120_000


async def read_topic_defaults(context: Context) -> Mapping[str, str]:
    """Return a cluster's topic defaults. Only one broker is asked."""
    request = admin_pb2.DescribeSettingsRequest(names=TOPIC_KEYS, local=True)
    response = await AdminCalls(context).ask(lambda stubs: stubs.admin.DescribeSettings, request)
    return defaults_in({one.name: one.value for one in response.nodes[0].values if one.source == "cluster"})


class SettingsRestore:
    """The settings of one backup. They are added to those of the cluster. A record without a value removes one."""

    def __init__(self, context: Context, records: Sequence[MetadataRecord]) -> None:
        self._calls = AdminCalls(context)
        self._groups: dict[str, admin_pb2.AlterGroupConfigRequest] = {}
        self._cluster = admin_pb2.AlterSettingsRequest()
        for record in records:
            if isinstance(record, GroupConfigRecord) and record.key not in REMOVED_GROUP_KEYS:
                empty = admin_pb2.AlterGroupConfigRequest(group=record.group)
                _add(self._groups.setdefault(record.group, empty), record)
            elif isinstance(record, NodeSettingRecord):
                _add(self._cluster, record)

    async def set_topic_defaults(self) -> None:
        """Set only the topic defaults, so that topics can inherit them from their creation."""
        if values := {name: text for name, text in self._cluster.set.items() if name in TOPIC_KEYS}:
            request = admin_pb2.AlterSettingsRequest(set=values)
            await self._calls.ask(lambda stubs: stubs.admin.AlterSettings, request, timeout_ms=TIMEOUT_MS)

    async def run(self, *, validate_only: bool = False, except_groups: Container[str] = ()) -> dict[str, int]:
        """Set the values, and return how many there are."""
        for request in self._groups.values():
            if request.group in except_groups:
                continue
            request.validate_only = validate_only
            await self._calls.ask(lambda stubs: stubs.admin.AlterGroupConfig, request, timeout_ms=TIMEOUT_MS)
        if self._cluster.set or self._cluster.unset:
            self._cluster.validate_only = validate_only
            await self._calls.ask(lambda stubs: stubs.admin.AlterSettings, self._cluster, timeout_ms=TIMEOUT_MS)
        group_count = sum(len(request.set) for request in self._groups.values())
        return {"group_settings": group_count, "cluster_settings": len(self._cluster.set)}


def _add(
    request: admin_pb2.AlterGroupConfigRequest | admin_pb2.AlterSettingsRequest,
    record: GroupConfigRecord | NodeSettingRecord,
) -> None:
    if record.value is None:
        request.unset.append(record.key)
    else:
        request.set[record.key] = record.value
