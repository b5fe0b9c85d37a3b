"""Restores the settings of groups and of the cluster, through the ordinary admin calls."""

from __future__ import annotations

from collections.abc import Sequence

from logcluster.apps.backup.state.dead_letters import group_settings
from logcluster.client.admin.calls import AdminCalls
from logcluster.client.context import Context
from logcluster.core.metadata.records import MetadataRecord, NodeSettingRecord
from logcluster.wire.gen.logcluster.v1 import admin_pb2

TIMEOUT_MS = 120_000


class SettingsRestore:
    """The settings of one backup. They are added to those that the cluster has."""

    def __init__(self, context: Context, records: Sequence[MetadataRecord]) -> None:
        self._calls = AdminCalls(context)
        self._groups = group_settings(records)
        self._cluster = {
            record.key: record.value
            for record in records
            if isinstance(record, NodeSettingRecord) and record.value is not None
        }

    async def run(self, *, validate_only: bool = False) -> dict[str, int]:
        """Set the values, and return how many there are."""
        for group, values in self._groups.items():
            request = admin_pb2.AlterGroupConfigRequest(group=group, set=values, validate_only=validate_only)
            await self._calls.ask(lambda stubs: stubs.admin.AlterGroupConfig, request, timeout_ms=TIMEOUT_MS)
        if self._cluster:
            change = admin_pb2.AlterSettingsRequest(set=self._cluster, validate_only=validate_only)
            await self._calls.ask(lambda stubs: stubs.admin.AlterSettings, change, timeout_ms=TIMEOUT_MS)
        return {"group_settings": sum(map(len, self._groups.values())), "cluster_settings": len(self._cluster)}
