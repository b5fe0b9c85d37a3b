"""Copies the state that is useful before a promotion: rights, settings and committed offsets."""

from __future__ import annotations

from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from dataclasses import replace
from typing import Final

from logcluster.apps.backup.state import sections
from logcluster.apps.backup.state.importer import Importer
from logcluster.apps.backup.state.outcomes import Outcomes
from logcluster.apps.backup.state.rights import RightsRestore
from logcluster.apps.backup.state.sections import ReadSection, encode_pairs, read_metadata, read_records
from logcluster.apps.backup.state.settings import SettingsRestore
from logcluster.apps.backup.state.translation import RestoredPartition, Translation
from logcluster.apps.standby.head import Blob
from logcluster.apps.standby.journal import Journal
from logcluster.client.client import Client
from logcluster.client.context import Context
from logcluster.core.coordinators.groups.coordinator import GROUP_TOPIC
from logcluster.core.coordinators.groups.records import OffsetRecord
from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_MAX
from logcluster.core.metadata.records import (
    AclRecord,
    BlockedCertificateRecord,
    GroupConfigRecord,
    MetadataRecord,
    NodeSettingRecord,
    QuotaRecord,
    RemoveUserRecord,
    RightsRecord,
    UserRecord,
)
from logcluster.model.errors import LogClusterError, StandbyRefused
from logcluster.model.ids import TopicIdPartition
from logcluster.wire.group_records import GroupRecordCodec
from logcluster.wire.records import encode_batch

RETRY_MS: Final = 10_000


def removal_of(record: MetadataRecord) -> MetadataRecord:
    """The record that removes a right or a setting. It identifies it, and holds no secret."""
    match record:
        case UserRecord():
            return RemoveUserRecord(name=record.user.name)
        case AclRecord():
            return replace(record, is_removed=True)
        case BlockedCertificateRecord():
            return BlockedCertificateRecord(fingerprint=record.fingerprint, is_removed=True)
        case QuotaRecord() | GroupConfigRecord() | NodeSettingRecord():
            return replace(record, value=None)
    return record


def changes_between(
    copied: Mapping[MetadataRecord, MetadataRecord | None], wanted: Mapping[MetadataRecord, MetadataRecord]
) -> list[MetadataRecord]:
    """The records that turn one state into the other. Both are keyed by `removal_of`; None is an unknown value."""
    removed = [removal for removal in copied if removal not in wanted]
    return removed + [record for removal, record in wanted.items() if copied.get(removal) != record]


async def check_has_users(client: Client, read_section: ReadSection) -> None:
    """Raise `StandbyRefused` if the source has users and the standby has none, so that everybody could read it."""
    _, rights = await read_metadata(read_section, sections.RIGHTS)
    if any(isinstance(record, UserRecord) for record in rights) and not (await client.admin.who_am_i()).rights_apply:
        raise StandbyRefused(
            "the source has users, but this cluster has none, so everybody could read the copy",
            hint="create one with `logcluster user create NAME`, and follow as that user",
        )


class MetadataMirror:
    """Copies users, ACLs, quotas, blocked certificates, and the settings of groups and of the cluster.

    It removes only what it has copied. The journal lists that before it is written.

    Attributes:
        warnings: what could not be copied. That does not hold up the records.
    """

    def __init__(self, context: Context, journal: Journal) -> None:
        self.warnings: list[str] = []
        self._context = context
        self._journal = journal
        self._copied: dict[MetadataRecord, MetadataRecord | None] | None = None
        self._retry_ms = 0

    async def run(self, read_section: ReadSection) -> None:
        """Apply the changes since the last call."""
        journal = self._journal
        if self._copied is None:
            _, owned = await read_metadata(lambda _name: journal.read(journal.head.owned), "owned")
            self._copied = dict.fromkeys(owned)
        records = [
            record
            for name in (sections.SETTINGS, sections.RIGHTS)
            for record in (await read_metadata(read_section, name))[1]
        ]
        wanted = {removal_of(record): record for record in records}
        changes = changes_between(self._copied, wanted)
        if not changes or self._context.clock.monotonic_ms() < self._retry_ms:
            return
        self._copied |= dict.fromkeys(map(removal_of, changes))
        await journal.write(owned=await self.store_owned())
        self.warnings = []
        rights = [record for record in changes if isinstance(record, RightsRecord)]
        restore = RightsRestore(self._context, rights, journal.head.source_id)
        await self._apply("users, ACLs and quotas", restore, rights, wanted)
        self.warnings += [f"user {name!r} runs the follower, so it is not changed" for name in restore.kept_users]
        settings = [record for record in changes if not isinstance(record, RightsRecord)]
        await self._apply(
            "settings of groups and of the cluster", SettingsRestore(self._context, settings), settings, wanted
        )

    async def _apply(
        self,
        what: str,
        restore: RightsRestore | SettingsRestore,
        changes: Sequence[MetadataRecord],
        wanted: Mapping[MetadataRecord, MetadataRecord],
    ) -> None:
        assert self._copied is not None
        try:
            await restore.run()
        except LogClusterError as error:
            self.warnings.append(f"the {what} are not up to date: {error.message}")
            self._retry_ms = self._context.clock.monotonic_ms() + RETRY_MS
            return
        for removal in map(removal_of, changes):
            if removal in wanted:
                self._copied[removal] = wanted[removal]
            else:
                del self._copied[removal]

    async def store_owned(self) -> Blob:
        """Write the list of what was copied to the journal."""
        if self._copied is None:
            return self._journal.head.owned
        return await self._journal.store(_parts(self._copied))


async def _parts(records: Collection[MetadataRecord]) -> AsyncIterator[bytes]:
    if records:
        yield encode_pairs([(sections.METADATA_KEY, encode_batch(records, feature_level=FEATURE_LEVEL_MAX))])


class OffsetMirror:
    """Copies committed offsets. Those that are pending in a transaction are left to the promotion."""

    def __init__(self, context: Context, standby_source: str) -> None:
        self._context = context
        self._standby_source = standby_source
        self._copied: dict[tuple[str, TopicIdPartition], OffsetRecord | None] = {}

    async def assume(self, read_section: ReadSection, partitions: Mapping[TopicIdPartition, RestoredPartition]) -> None:
        """Note the offsets that an earlier follower may have copied, so that their deletion is copied too."""
        self._copied = dict.fromkeys(await _offsets(read_section, partitions))

    async def run(self, read_section: ReadSection, partitions: Mapping[TopicIdPartition, RestoredPartition]) -> None:
        """Apply the changes since the last call. The logs must hold the records below the offsets."""
        wanted = await _offsets(read_section, partitions)
        followed = {restored.partition for restored in partitions.values()}
        changes = [record for key, record in wanted.items() if self._copied.get(key) != record]
        changes += [
            OffsetRecord(group=group, partition=partition, value=None)
            for group, partition in self._copied
            if partition in followed and (group, partition) not in wanted
        ]
        importer, codec = Importer(self._context, GROUP_TOPIC, self._standby_source), GroupRecordCodec()
        for record in changes:
            key, value = codec.encode(record)
            await importer.add(record.group, [(key, value or b"")])
        await importer.flush()
        self._copied = dict(wanted)


async def _offsets(
    read_section: ReadSection, partitions: Mapping[TopicIdPartition, RestoredPartition]
) -> dict[tuple[str, TopicIdPartition], OffsetRecord]:
    translation = Translation(Outcomes({}, cut_time_ms=0), partitions)
    return {
        (offset.group, offset.partition): offset
        async for record in read_records(read_section, sections.OFFSETS, GroupRecordCodec())
        if (offset := translation.offset(record)) is not None
    }
