"""Restores the settings of groups and of the cluster, through the ordinary admin calls."""

from __future__ import annotations

from collections.abc import Container, Sequence

from logcluster.client.admin.calls import AdminCalls
from logcluster.client.context import Context
from logcluster.core.metadata.records import GroupConfigRecord, MetadataRecord, NodeSettingRecord
from logcluster.wire.gen.logcluster.v1 import admin_pb2

TIMEOUT_MS = 120_000


class SettingsRestore:
    """The settings of one backup. They are added to those of the cluster. A record without a value removes one."""

    def __init__(self, context: Context, records: Sequence[MetadataRecord]) -> None:
        self._calls = AdminCalls(context)
        self._groups: dict[str, admin_pb2.AlterGroupConfigRequest] = {}
        self._cluster = admin_pb2.AlterSettingsRequest()
        for record in records:
            if isinstance(record, GroupConfigRecord):
                empty = admin_pb2.AlterGroupConfigRequest(group=record.group)
                _add(self._groups.setdefault(record.group, empty), record)
            elif isinstance(record, NodeSettingRecord):
                _add(self._cluster, record)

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
