"""Copies the state that is useful before a promotion: rights, settings and committed offsets."""

from __future__ import annotations

from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from logcluster.apps.backup.state import sections
from logcluster.apps.backup.state.importer import Importer
from logcluster.apps.backup.state.outcomes import Outcomes
from logcluster.apps.backup.state.rights import RightsRestore, locked_keys_warning
from logcluster.apps.backup.state.sections import ReadSection, encode_pairs, read_metadata, read_records
from logcluster.apps.backup.state.settings import SettingsRestore
from logcluster.apps.backup.state.translation import RestoredPartition, Translation
from logcluster.apps.standby.head import Blob
from logcluster.apps.standby.journal import Journal, read_removals
from logcluster.apps.standby.topics import protect_own_topics
from logcluster.client.client import Client
from logcluster.client.context import Context
from logcluster.core.coordinators.groups.records import OffsetRecord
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
from logcluster.core.metadata.topic_defaults import TOPIC_KEYS
from logcluster.model.errors import LogClusterError, StandbyRefused
from logcluster.model.ids import TopicIdPartition
from logcluster.model.internal_topics import GROUP_TOPIC
from logcluster.wire.group_records import GroupRecordCodec
from logcluster.wire.records import encode_batch

RETRY_MS: Final = 10_000
NAMES_SHOWN_MAX: Final = 20

Offsets = dict[tuple[str, TopicIdPartition], OffsetRecord]
"""By group and partition."""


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

    It removes only what it has copied, or what the source once copied from this cluster. The journal lists that before
    it is written.
    """

    def __init__(self, client: Client, journal: Journal) -> None:
        self._client = client
        self._context = client._open()
        self._journal = journal
        self._copied: dict[MetadataRecord, MetadataRecord | None] | None = None
        self._retry_ms = 0
        self._operator = RemoveUserRecord(name="")
        """The key of the follower's own user, which the controller never changes."""
        self._is_operator_different = False
        self._own_users: list[str] = []
        self._locked_key_users: list[str] = []
        self._users_expire_ms = 0
        self._failures: list[str] = []

    @property
    def warnings(self) -> list[str]:
        """What differs from the source. That does not hold up the records."""
        found = list(self._failures)
        if self._is_operator_different:
            found.append(f"user {self._operator.name!r} runs the follower, so it is not changed")
        if self._locked_key_users:
            found.append(locked_keys_warning(self._locked_key_users, "the source"))
        if self._own_users:
            found.append(f"this cluster keeps users that the source does not have: {_listed(self._own_users)}")
        return found

    @property
    def is_new(self) -> bool:
        """Whether `run` has not been called, and no earlier follower has copied rights or settings."""
        head = self._journal.head
        return self._copied is None and (head.seal is None or not head.owned)

    async def run(self, read_section: ReadSection, returned: Sequence[MetadataRecord]) -> None:
        """Apply the changes since the last call.

        Args:
            returned: if `is_new`, what the source has copied from this cluster; see `Source.copied_from`.
        """
        if self._copied is None:
            self._operator = RemoveUserRecord(name=(await self._client.admin.who_am_i()).principal)
            self._copied = dict.fromkeys([*await read_removals(self._client, self._journal.head), *returned])
        records = [
            record
            for name in (sections.SETTINGS, sections.RIGHTS)
            for record in (await read_metadata(read_section, name))[1]
        ]
        wanted = {removal_of(record): record for record in records}
        # The removal of the follower's user stays pending, for a follower with another one.
        changes = [change for change in changes_between(self._copied, wanted) if change != self._operator]
        now_ms = self._context.clock.monotonic_ms()
        is_due = bool(changes) and now_ms >= self._retry_ms
        if is_due:
            self._copied |= dict.fromkeys(map(removal_of, changes))
            await self._change(changes, wanted)
        if is_due or now_ms >= self._users_expire_ms:
            self._users_expire_ms = now_ms + RETRY_MS
            names = [user.name for user in await self._client.admin.users() if user.name != self._operator.name]
            self._own_users = [name for name in names if RemoveUserRecord(name=name) not in wanted]
            if is_due or self._locked_key_users:
                await self._check_keys(records)
        if self._operator in self._copied and self._operator not in wanted:
            self._copied[self._operator], self._is_operator_different = None, True

    async def _check_keys(self, records: Sequence[MetadataRecord]) -> None:
        """Find the keys that do not work here. They do once the operator has added the source's secret."""
        owners = [
            record
            for record in records
            if isinstance(record, UserRecord) and record.user.access_keys and record.user.name != self._operator.name
        ]
        restore = RightsRestore(self._context, owners, self._journal.head.source_id)
        with suppress(LogClusterError):  # `_apply` reports a refusal
            if owners:
                await restore.check()
            self._locked_key_users = [*restore.locked_key_users]

    async def _change(self, changes: Sequence[MetadataRecord], wanted: Mapping[MetadataRecord, MetadataRecord]) -> None:
        await self._journal.write(owned=await self.store_owned())
        self._failures = []
        rights = [record for record in changes if isinstance(record, RightsRecord)]
        restore = RightsRestore(self._context, rights, self._journal.head.source_id)
        await self._apply("users, ACLs and quotas", restore, rights, wanted)
        if self._operator in map(removal_of, rights):
            self._is_operator_different = bool(restore.kept_users)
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
        defaults = {
            TOPIC_KEYS[one.key]: one.value
            for one in changes
            if isinstance(one, NodeSettingRecord) and one.key in TOPIC_KEYS
        }
        try:
            if defaults:
                await protect_own_topics(self._client, defaults)
            await restore.run()
        except LogClusterError as error:
            self._failures.append(f"the {what} are not up to date: {error.message}")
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


def _listed(names: Sequence[str]) -> str:
    more = len(names) - NAMES_SHOWN_MAX
    return ", ".join(map(repr, names[:NAMES_SHOWN_MAX])) + (f" and {more} more" if more > 0 else "")


async def _parts(records: Collection[MetadataRecord]) -> AsyncIterator[bytes]:
    if records:
        yield encode_pairs([(sections.METADATA_KEY, encode_batch(records))])


class OffsetMirror:
    """Copies committed offsets. Those that are pending in a transaction are left to the promotion."""

    def __init__(self, context: Context, standby_source: str) -> None:
        self._context = context
        self._standby_source = standby_source
        self._copied: dict[tuple[str, TopicIdPartition], OffsetRecord | None] = {}

    async def assume(self, read_section: ReadSection, partitions: Mapping[TopicIdPartition, RestoredPartition]) -> None:
        """Note the offsets that an earlier follower may have copied, so that their deletion is copied too."""
        self._copied = dict.fromkeys((await read_offsets(read_section, partitions))[0])

    async def run(self, wanted: Offsets, partitions: Mapping[TopicIdPartition, RestoredPartition]) -> None:
        """Apply the changes since the last call. The logs must hold the records below the offsets."""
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


async def read_offsets(
    read_section: ReadSection, partitions: Mapping[TopicIdPartition, RestoredPartition]
) -> tuple[Offsets, list[str]]:
    """Return the committed offsets of a cut as the standby stores them, and a warning if any had to be lowered."""
    translation = Translation(Outcomes({}, cut_time_ms=0), partitions)
    offsets, lowered = Offsets(), []
    async for record in read_records(read_section, sections.OFFSETS, GroupRecordCodec()):
        if (offset := translation.offset(record)) is None:
            continue
        offsets[offset.group, offset.partition] = offset
        if isinstance(record, OffsetRecord) and record.value and offset.value:
            before, after = record.value.offset, offset.value.offset
            if before > after:
                lowered.append(
                    f"group {offset.group!r} has offset {before} in {offset.value.topic}-{offset.partition.partition}, "
                    f"beyond its end, and continues at {after}"
                )
    more = f"; {len(lowered) - 1} more offsets are lowered too" if len(lowered) > 1 else ""
    return offsets, [first + more for first in lowered[:1]]
