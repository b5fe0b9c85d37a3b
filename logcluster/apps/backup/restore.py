"""Restores a backup: checks the cluster and every file, then writes records, state, and finally users and ACLs."""

from __future__ import annotations

import hashlib
import json
from collections.abc import AsyncGenerator, Collection, Iterable, Mapping
from contextlib import aclosing
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from logcluster.apps.backup.appending import PartitionAppender, Writer, restored_range
from logcluster.apps.backup.archive import Archive
from logcluster.apps.backup.expiry import RestoredAges, listed
from logcluster.apps.backup.late_records import LateRecords
from logcluster.apps.backup.leaders import TIMEOUT_MS_DEFAULT
from logcluster.apps.backup.letter_routes import check_letter_routes, check_owed_letters
from logcluster.apps.backup.manifest import OF_A_STANDBY, BackupFacts, FileReference, Manifest
from logcluster.apps.backup.omissions import Omission, omissions_in
from logcluster.apps.backup.policy_checks import check_policies, recheck_policies
from logcluster.apps.backup.progress import Meter, OnProgress
from logcluster.apps.backup.rewinding import Rewind
from logcluster.apps.backup.selection import (
    backup_before,
    choose_backup,
    has_records,
    older_backups_with_records,
    topic_names,
)
from logcluster.apps.backup.state import StateRestore, dead_letter_topics, mqtt, sections
from logcluster.apps.backup.state.cloud_queues import read_cloud_queues, restore_cloud_queues
from logcluster.apps.backup.state.definitions import (
    as_plain_topic,
    omitted_delays,
    read_definitions,
    restore_definitions,
)
from logcluster.apps.backup.stores import Location, open_store
from logcluster.apps.backup.targets import Target, Targets
from logcluster.apps.backup.upkeep import Verifier
from logcluster.apps.routing.entries import with_topics
from logcluster.client.admin.config_values import config_text
from logcluster.client.client import Client
from logcluster.model.errors import BackupDamaged, BackupRefused, InvalidRequest, LogClusterError
from logcluster.model.routing.entries import Definitions
from logcluster.model.routing.holding import (
    is_holding_topic,
    queue_topics,
)
from logcluster.runtime.window import Window, for_each
from logcluster.wire.gen.logcluster.v1.cloud_queues_pb2 import CloudQueueDefinition

PARTITIONS_MAX: Final = 4
REQUESTS_MAX: Final = 32
REQUESTS_SIZE_BYTES_MAX: Final = 8 << 20
_RIGHTS_HINT: Final = "`logcluster backup restore LOCATION --rights-only` restores only the users, ACLs and quotas"


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoreResult:
    """What a restore did."""

    backup: BackupFacts
    """The backup that was restored."""
    topics: tuple[str, ...]
    """The names of the restored topics in the cluster."""
    size_bytes: int
    """The size of the restored record batches."""
    counts: Mapping[str, int]
    """The numbers of restored committed offsets, queues, users and other objects, by kind."""
    warnings: tuple[str, ...]
    """Where the cluster differs from the backup, and what else an operator should know."""


async def restore_backup(  # noqa: PLR0913
    client: Client,
    location: Location,
    *,
    backup_id: str | None = None,
    topics: Iterable[str] | Mapping[str, str] | None = None,
    until_ms: int | None = None,
    config: Mapping[str, object] | None = None,
    rights_only: bool = False,
    rewind: bool = False,
    allow_loss: bool = False,
    dry_run: bool = False,
    endpoint: str | None = None,
    timeout_ms: int = TIMEOUT_MS_DEFAULT,
    on_progress: OnProgress | None = None,
) -> RestoreResult:
    """Restore a backup into a running cluster without records. After an interruption, call it again.

    Args:
        client: An open client of the target cluster.
        location: A folder, or `s3://BUCKET/PREFIX`.
        backup_id: The backup to restore. Defaults to the newest that has the topics, or with `until_ms` to the oldest
            that reaches that time.
        topics: Restore only these topics, with their dead letters, committed offsets and queue progress. Only they must
            be absent or empty. A mapping gives each a new name.
        until_ms: Restore each partition up to its first batch with a record after this time, in milliseconds since
            1970. Later dead letters of earlier messages are kept, and queues that delete finished records are rewound.
        config: Topic settings that replace those in the backup, such as `{"retention.ms": -1}`.
        rights_only: Restore only users, ACLs and quotas, which are the last step of a whole restore.
        rewind: With `until_ms`, move every group back to where it was in the newest backup before that time, or else
            to the start of the log.
        allow_loss: Only warn if the backup is incomplete, or if dead letters, recurring schedules, or AMQP or SQS
            definitions cannot be restored.
        dry_run: Check the cluster and the files, and write nothing. The result has no size and no counts, and lacks
            the warnings about expiry and conflicting definitions.
        endpoint: The URL of an S3 service other than Amazon's. Defaults to `AWS_ENDPOINT_URL`.
        timeout_ms: How long a partition may be unavailable before the restore fails, in milliseconds.
        on_progress: Called after each step.

    Raises:
        NotFound: There is no such backup.
        BackupDamaged: A file is missing or damaged. All files are checked before anything is written.
        BackupRefused: The target is not empty, lacks the dead-letter route of a selected queue, or has AMQP policies
            that could drop messages; or something would be left out. No records were written.
        RequestTimedOut: A partition was unavailable.
    """
    selected = topic_names(topics)
    names = None if selected is None else {name: name for name in selected}
    if isinstance(topics, Mapping):
        names = dict(topics)
    if rights_only and (topics is not None or until_ms is not None or config):
        raise InvalidRequest("a restore of only the rights takes no topics, time or topic settings")
    if rewind and until_ms is None:
        raise InvalidRequest("groups are rewound only in a restore to a point in time", hint="add `--until TIME`")
    async with open_store(location, endpoint=endpoint) as store:
        archive = Archive(store)
        manifest = await choose_backup(archive, backup_id=backup_id, topics=selected, until_ms=until_ms)
        restore = _Restore(
            client,
            archive,
            manifest,
            until_ms=until_ms,
            rewind=rewind,
            allow_loss=allow_loss,
            dry_run=dry_run,
            on_progress=on_progress,
        )
        if rights_only:
            return await restore.run_rights()
        overrides = {key: config_text(value) for key, value in (config or {}).items()}
        older = {} if backup_id or not selected else await older_backups_with_records(archive, manifest, selected)
        result = await restore.run(names, overrides, timeout_ms=timeout_ms)
    warnings = [
        f"topic {name!r} is empty in this backup; to restore its older records, repeat with `--backup {older_id}`"
        for name, older_id in older.items()
    ]
    return replace(result, warnings=(*result.warnings, *warnings))


class _Restore:
    """One attempt to restore one backup."""

    def __init__(
        self,
        client: Client,
        archive: Archive,
        manifest: Manifest,
        *,
        until_ms: int | None,
        rewind: bool,
        allow_loss: bool,
        dry_run: bool,
        on_progress: OnProgress | None,
    ) -> None:
        self._client = client
        self._archive = archive
        self._manifest = manifest
        self._read_section: sections.ReadSection = partial(archive.section, manifest)
        self._until_ms = until_ms
        self._rewinds_all = rewind
        self._allows_loss = allow_loss
        self._is_dry_run = dry_run
        self._late: dict[tuple[str, int], LateRecords] = {}
        """Of the partitions that the time limit cuts."""
        self._on_progress = on_progress
        self._size_bytes = 0
        self._warnings: list[str] = []

    async def run_rights(self) -> RestoreResult:
        facts = self._manifest.facts
        if facts.selected_topics is not None:
            raise BackupRefused(f"backup {facts.backup_id} has only some topics, and no users, ACLs or quotas")
        state = await StateRestore.open(self._client, self._read_section)
        await state.check()
        counts = {} if self._is_dry_run else await state.import_rights()
        return RestoreResult(backup=facts, topics=(), size_bytes=0, counts=counts, warnings=tuple(state.warnings))

    async def run(
        self, names: Mapping[str, str] | None, config: Mapping[str, str], *, timeout_ms: int
    ) -> RestoreResult:
        facts = self._manifest.facts
        if names is None and facts.left_out_topics:
            self._warnings.append(
                Omission(
                    f"the backup lacks the topics that were being restored when it was taken: "
                    f"{listed(facts.left_out_topics)}; restore them from another backup with `--topic NAME`"
                )
            )
        if names is None and facts.excluded_patterns:
            self._warnings.append(f"the backup excludes the topics that match {listed(facts.excluded_patterns)}")
        self._warnings += [Omission(f"the backup is incomplete: {loss}") for loss in facts.losses]
        self._warnings += [Omission(warning) for warning in facts.warnings if warning.startswith(OF_A_STANDBY)]
        if names is None and facts.selected_topics is not None:
            names = {name: name for name in facts.selected_topics}
            self._warnings.append("this is a backup of single topics, not of the whole cluster")
        if self._until_ms is not None and self._until_ms > facts.time_ms:
            self._warnings.append("the backup was taken before the requested time, so later records are missing")
        if (rewind := await self._rewind(names)) is not None:
            self._read_section = rewind.section
        chosen = await self._targets(names)
        definitions = await self._definitions(chosen, is_whole_cluster=names is None)
        cloud_queues = await self._cloud_queues(chosen)
        targets = Targets(self._client, chosen, self._id(names), config, timeout_ms=timeout_ms)
        await targets.check(definitions, is_whole_cluster=names is None, hint=self._hint(names))
        state = await StateRestore.open(
            self._client,
            self._read_section,
            topics=None if names is None else {target.source.name: target.name for target in targets.topics},
            until_ms=self._until_ms,
            mqtt_sections=self._mqtt_sections(targets, is_whole_cluster=names is None),
        )
        await state.check()
        if not any(map(targets.is_resumed, targets.topics)):
            await state.require_no_mqtt_state()
        if rewind is not None or not targets.is_filled:  # an interrupted attempt has reported nothing
            await self._verify(targets, state)
            if rewind is not None:
                self._warnings += await rewind.plan(targets.topics, self._late, names)
        if not targets.is_filled:
            await state.check_schedules()
            self._refuse_omissions([*self._warnings, *targets.warnings, *state.warnings], "nothing was restored")
        counts = {} if self._is_dry_run else await self._write(targets, state, definitions, cloud_queues, config)
        return RestoreResult(
            backup=facts,
            topics=tuple(sorted(target.name for target in targets.topics)),
            size_bytes=self._size_bytes,
            counts=counts,
            warnings=tuple(dict.fromkeys(map(str, (*self._warnings, *targets.warnings, *state.warnings)))),
        )

    def _refuse_omissions(self, warnings: Iterable[str], outcome: str) -> None:
        if not self._allows_loss and (found := omissions_in(warnings)):
            raise BackupRefused(
                f"{outcome}, because the result would be incomplete: {'; '.join(found)}",
                hint="remove the cause and run the restore again, or accept the loss with --allow-loss",
            )

    async def _write(
        self,
        targets: Targets,
        state: StateRestore,
        definitions: Definitions,
        cloud_queues: Mapping[str, CloudQueueDefinition],
        config: Mapping[str, str],
    ) -> dict[str, int]:
        await targets.update_resumed()
        counts: dict[str, int] = {}
        if not targets.is_filled:
            await state.settings.set_topic_defaults()
            await targets.create()
            # A message for a closed queue is refused or waits, but one for a missing queue would be dropped.
            failures: list[str] = []
            counts |= await restore_definitions(self._client.admin.routing, definitions, failures)
            await recheck_policies(self._client, definitions, self._message_count(targets.topics), failures)
            self._warnings += failures
            adopting = [cloud_queues[target.name] for target in targets.topics if target.name in cloud_queues]
            counts |= await restore_cloud_queues(self._client._open(), adopting, self._warnings)
            self._refuse_omissions(self._warnings, "the restore has stopped and its topics stay closed")
            ages = RestoredAges(self._client, config, self._warnings)
            await self._fill(targets, state, ages)
            if self._until_ms is not None:
                await targets.limit_boundaries()
            if state.is_whole_cluster:
                await ages.note_prepared(targets.topics, self._read_section)
            gains_ms = await ages.apply()
            for target in targets.topics:
                target.has_ttl_start = target.name in gains_ms
            counts |= await state.import_state(gains_ms)
            if targets.topics:
                counts |= await state.import_mqtt(targets.topics[-1].topic_id)
        await targets.open()
        try:
            counts |= await state.import_rights()
        except LogClusterError as error:
            message = f"the topics are restored, but the users, ACLs and quotas may not be: {error.message}"
            raise type(error)(message, hint=_RIGHTS_HINT) from error
        return counts

    async def _rewind(self, names: Mapping[str, str] | None) -> Rewind | None:
        if self._until_ms is None or self._until_ms >= self._manifest.facts.time_ms:
            return None
        baseline = await backup_before(self._archive, self._manifest, names, self._until_ms)
        verifier = Verifier(self._archive, Meter("verify", 0, None))
        if baseline is not None and (problems := await verifier.problems_of(baseline._replace(topics=()))):
            self._warnings.append(f"backup {baseline.facts.backup_id} is damaged and was not used: {problems[0]}")
            baseline = None
        return Rewind(self._archive, self._manifest, baseline, self._until_ms, all_groups=self._rewinds_all)

    def _mqtt_sections(self, targets: Targets, *, is_whole_cluster: bool) -> list[str]:
        found = [name for name in mqtt.TOPICS if name in self._manifest.sections]
        if found and is_whole_cluster and not targets.topics:
            self._warnings.append(
                Omission("the MQTT sessions and retained messages are not restored: the backup has no topic")
            )
        return found if is_whole_cluster and targets.topics and not targets.is_filled else []

    def _id(self, names: Mapping[str, str] | None) -> str:
        """The same for every attempt that writes the same batches."""
        options = json.dumps(
            [names, self._until_ms, *(["rewind"] if self._rewinds_all else [])], sort_keys=True
        ).encode()
        return f"{self._manifest.facts.backup_id}.{hashlib.sha256(options).hexdigest()[:8]}"

    def _hint(self, names: Mapping[str, str] | None) -> str:
        if names is not None:
            return "delete the topic first, or restore it under another name with `--topic NAME=NEW_NAME`"
        hint = "restore into a new cluster, or restore single topics with `--topic NAME`"
        return f"{hint}; {_RIGHTS_HINT}" if self._manifest.facts.counts.get("users") else hint

    async def _targets(self, names: Mapping[str, str] | None) -> list[Target]:
        topics = self._manifest.topics
        if names is None:
            return [Target(topic, topic.name) for topic in topics]
        if len(set(names.values())) < len(names):
            raise InvalidRequest("two topics cannot be restored under the same name")
        # A dead letter names its topic, so those of a renamed topic would be redriven to the wrong one.
        letters = await dead_letter_topics(self._read_section, [name for name in names if names[name] == name])
        return [
            Target(topic, names.get(topic.name, topic.name), is_optional=topic.name not in names)
            for topic in topics
            if topic.name in names or (topic.name in letters and topic.name not in names.values())
        ]

    async def _definitions(self, targets: list[Target], *, is_whole_cluster: bool) -> Definitions:
        """The AMQP definitions that belong to the targets."""
        if sections.DEFINITIONS not in self._manifest.sections:
            return Definitions()
        saved = await read_definitions(self._read_section)
        names = self._unrenamed(targets, queue_topics(saved), "AMQP")
        restored = with_topics(saved, names, with_all_exchanges=is_whole_cluster)
        self._warnings += omitted_delays(restored, names)
        filled = {target.name for target in targets if has_records(target.source) or is_holding_topic(target.name)}
        warnings = await check_letter_routes(self._client.admin.routing, saved, restored, filled)
        if not is_whole_cluster or self._manifest.facts.excluded_patterns:  # otherwise, the original had no route
            self._warnings += warnings
            self._warnings += await check_owed_letters(self._client.admin.routing, self._read_section, saved, restored)
        self._warnings += await check_policies(self._client, restored, self._message_count(targets))
        return restored

    def _message_count(self, targets: list[Target]) -> int:
        """An upper bound for one queue, which may also receive dead letters and scheduled records."""
        partitions = [one for target in targets if target.is_named_queue for one in target.source.partitions]
        scheduled_count = self._manifest.facts.counts.get("schedules", 0)
        return scheduled_count + sum(one.end_offset - one.start_offset for one in partitions)

    async def _cloud_queues(self, targets: list[Target]) -> dict[str, CloudQueueDefinition]:
        """The cloud queues that belong to the targets, by topic."""
        if sections.CLOUD_QUEUES not in self._manifest.sections:
            return {}
        saved = await read_cloud_queues(self._read_section)
        return {name: saved[name] for name in self._unrenamed(targets, saved, "SQS") if name in saved}

    def _unrenamed(self, targets: list[Target], queue_topics: Collection[str], protocol: str) -> set[str]:
        """The names of the targets that keep their names. A queue's topic that is renamed becomes a plain topic."""
        for target in targets:
            if target.name != target.source.name and target.source.name in queue_topics:
                target.source = as_plain_topic(target.source)
                self._warnings.append(f"topic {target.name!r} has another name, so it is not an {protocol} queue")
        return {target.name for target in targets if target.name == target.source.name}

    async def _verify(self, targets: Targets, state: StateRestore) -> None:
        sources = tuple(target.source for target in targets.topics)
        meter = Meter("verify", _size_bytes(targets), self._on_progress)
        shortened: list[tuple[str, int]] = []

        async def survey(item: tuple[Target, int]) -> None:
            target, index = item
            surveyed = state.survey(target.source.name, index)
            async with aclosing(self._batches(*item)) as batches:
                async for data in batches:
                    surveyed.feed(data)
                    if surveyed.end_offset is not None and self._until_ms is not None:
                        late = LateRecords(
                            self._until_ms, target.source.partitions[index].start_offset, surveyed.end_offset
                        )
                        late = self._late.setdefault((target.name, index), late)
                        if not target.is_renamed:  # a copy is for reading, and takes over no messages
                            late.count(data)
                    meter.add(len(data), len(data))
            if surveyed.loses_earlier_records:
                shortened.append((target.name, index))

        if state.needs_survey:
            await for_each(_partitions(targets), survey, count_max=PARTITIONS_MAX)
            sources = ()
        if shortened:
            names = listed([f"{name}-{index}" for name, index in sorted(shortened)])
            self._warnings.append(
                f"records from before the time limit are missing from {names}: a partition ends before its first "
                "batch that has a later record; to get them, restore up to a later time"
            )
        problems = await Verifier(self._archive, meter).problems_of(self._manifest._replace(topics=sources))
        if problems:
            raise BackupDamaged(
                f"backup {self._manifest.facts.backup_id} is damaged, and nothing was restored: {problems[0]}",
                hint="`logcluster backup verify LOCATION` shows the intact backups; choose one with `--backup ID`",
            )

    async def _batches(self, target: Target, index: int) -> AsyncGenerator[bytes]:
        """Yield the chunks of a partition, reading one ahead."""
        stored = target.source.partitions[index]
        ready: list[bytes] = []

        async def read(chunk: FileReference) -> None:
            ready.append(await self._archive.read(chunk))

        async with Window(count_max=1) as reads:
            async for chunk in self._archive.chunks(stored.data, stored.start_offset):
                await reads.submit(partial(read, chunk))
                if ready:
                    yield ready.pop()
        if ready:
            yield ready.pop()

    async def _fill(self, targets: Targets, state: StateRestore, ages: RestoredAges) -> None:
        meter = Meter("restore", _size_bytes(targets), self._on_progress)

        async def fill(item: tuple[Target, int]) -> None:
            target, index = item
            stored, leader = target.source.partitions[index], targets.leader(target, index)
            present_offset, writer = 0, Writer(targets.restore_id)
            if targets.is_resumed(target):
                present_offset = (await restored_range(leader, writer)).log_end_offset
            start_offset = stored.start_offset
            appender = PartitionAppender(
                leader, writer, requests, start_offset=start_offset, present_offset=present_offset
            )
            cut = state.partition(target.source.name, index, start_offset=start_offset, end_offset=stored.end_offset)
            async with aclosing(self._batches(target, index)) as batches:
                async for chunk in batches:
                    data = cut.filter(chunk)
                    self._size_bytes += len(data)
                    ages.note(target, data)
                    await appender.append(data)
                    meter.add(len(chunk), len(data))
                    if cut.is_done:
                        break
            markers = cut.close()
            await appender.extend_to(cut.end_offset)
            await appender.append(markers)
            if (late := self._late.get((target.name, index))) is not None and late.letter_count:
                # All progress is clamped to the end of the cut, so the letters behind it are unfinished.
                async for file in self._archive.chunks(stored.data, late.end_offset):
                    data = late.letters(await self._archive.read(file), appender.end_offset)
                    self._size_bytes += len(data)
                    ages.note(target, data)
                    await appender.append(data)
            await appender.finish()

        async with Window(count_max=REQUESTS_MAX, size_bytes_max=REQUESTS_SIZE_BYTES_MAX) as requests:
            await for_each(_partitions(targets), fill, count_max=PARTITIONS_MAX)


def _partitions(targets: Targets) -> Iterable[tuple[Target, int]]:
    return ((target, index) for target in targets.topics for index in range(len(target.source.partitions)))


def _size_bytes(targets: Targets) -> int:
    return sum(partition.data.size_bytes for target in targets.topics for partition in target.source.partitions)
