"""The topics that a restore writes to: checks that they hold no other data, creates them, and opens them at the end.

The `restore.id` setting of the topics is the only state of a restore, so it can be run again from any machine:

    ID.check   an existing topic, closed to clients so that it stays empty until it is replaced
    ID         created by this restore, and being filled
    ID.done    on the last topic: all records and state are restored, and the other topics are being opened
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from logcluster.apps.backup.appending import Writer, restored_range
from logcluster.apps.backup.dependents import RECORDS, find_dependents
from logcluster.apps.backup.leaders import PartitionLeader
from logcluster.apps.backup.manifest import StoredTopic
from logcluster.apps.backup.omissions import Omission
from logcluster.apps.backup.state.settings import read_topic_defaults
from logcluster.client.admin.calls import AdminCalls
from logcluster.client.client import Client
from logcluster.client.metadata_cache import TopicFacts
from logcluster.core.metadata.expansions import COPIED_BOUNDARIES_KEY, copied_boundaries, format_boundaries
from logcluster.core.metadata.named_queues import is_named_queue_topic
from logcluster.core.metadata.topic_config import TTL_START_KEY
from logcluster.core.metadata.topic_defaults import NO_DEFAULTS, overrides_of_copy
from logcluster.model.errors import (
    BackupRefused,
    ClusterAuthorizationFailed,
    InvalidConfig,
    TopicAlreadyExists,
    UnknownTopicOrPartition,
)
from logcluster.model.routing.entries import Definitions
from logcluster.runtime.window import for_each

SETTING: Final = "restore.id"
CALLS_MAX: Final = 16
_CHECKING: Final = ".check"
_DONE: Final = ".done"
_MIN_IN_SYNC: Final = "min.insync.replicas"
_DEFINED_KEYS: Final = ("queue.bytes.max", "queue.length.max", "queue.message.ttl.ms", "queue.overflow")
"""The settings that a named queue takes from its definition."""


def fit_replication(factor: int, config: Mapping[str, str], broker_count: int) -> tuple[int, dict[str, str]]:
    """Return a topic's replication factor and settings for a cluster that may have fewer brokers."""
    fitted = dict(config)
    if broker_count < min(factor, int(config.get(_MIN_IN_SYNC, 0))):
        fitted[_MIN_IN_SYNC] = str(broker_count)
    return min(factor, broker_count), fitted


@dataclass(slots=True)
class Target:
    """A topic of the backup, and the topic that it is restored to.

    Attributes:
        is_optional: it holds the dead letters of a selected topic, and is left out if the cluster has its own.
        existing: the topic that had the name when the restore began.
        restore_id: the `restore.id` of `existing`.
        has_ttl_start: the restore has restarted its time to live.
    """

    source: StoredTopic
    name: str
    is_optional: bool = False
    existing: TopicFacts | None = None
    restore_id: str = ""
    topic_id: bytes = b""
    has_ttl_start: bool = False

    @property
    def is_renamed(self) -> bool:
        return self.name != self.source.name

    @property
    def is_named_queue(self) -> bool:
        return is_named_queue_topic(self.name, self.source.config)


class Targets:
    """The target topics of one restore.

    Args:
        config: settings that replace those in the backup.
    """

    def __init__(
        self, client: Client, targets: Sequence[Target], restore_id: str, config: Mapping[str, str], *, timeout_ms: int
    ) -> None:
        self.topics = sorted(targets, key=lambda target: (not target.is_optional, target.name))
        self.restore_id = restore_id
        self.is_filled = False
        """An earlier attempt restored all records and state."""
        self.warnings: list[str] = []
        self._admin = client.admin
        self._context = client._open()
        self._config = config
        self._timeout_ms = timeout_ms
        self._broker_count = 0
        self._definitions = Definitions()
        self._defaults = NO_DEFAULTS

    def leader(self, target: Target, partition: int) -> PartitionLeader:
        return PartitionLeader(self._context, target.name, target.topic_id, partition, timeout_ms=self._timeout_ms)

    def is_resumed(self, target: Target) -> bool:
        return target.restore_id == self.restore_id

    async def check(self, definitions: Definitions, *, is_whole_cluster: bool, hint: str) -> None:
        """Look at the cluster without changing it.

        Args:
            definitions: the AMQP definitions that will be restored.

        Raises:
            BackupRefused: a topic is in use, or belongs to another restore.
        """
        existing, self._definitions = await self._admin.list_topics(), definitions
        self._broker_count = sum(not broker.is_gateway for broker in await self._admin.list_brokers())

        async def look(target: Target) -> None:
            if target.name in existing:
                with suppress(UnknownTopicOrPartition):
                    config = await self._admin.describe_config(target.name)
                    target.has_ttl_start = TTL_START_KEY in config and not config[TTL_START_KEY].is_default
                    setting = config.get(SETTING)
                    target.existing, target.restore_id = existing[target.name], "" if setting is None else setting.value

        await for_each(self.topics, look, count_max=CALLS_MAX)
        self.is_filled = any(target.restore_id == self.restore_id + _DONE for target in self.topics)
        if self.is_filled:
            return
        for target in self.topics:
            if target.restore_id not in {"", self.restore_id} and not target.restore_id.endswith(_CHECKING):
                raise BackupRefused(
                    f"topic {target.name!r} belongs to an unfinished restore of backup "
                    f"{target.restore_id.removesuffix(_DONE).rpartition('.')[0]} with other options",
                    hint="repeat that restore with `--backup ID` and the same options, or delete its topics",
                )
        resumed = {target.name for target in self.topics if self.is_resumed(target)}
        names = set(existing) if is_whole_cluster else set(existing) & {target.name for target in self.topics}
        await self._require_empty(sorted(names - resumed), is_whole_cluster=is_whole_cluster, hint=hint)
        await self._read_defaults()
        await for_each(self.topics, self._validate, count_max=CALLS_MAX)
        self._note_replication()
        if any(target.is_named_queue for target in self.topics):
            self.warnings += [
                f"{key} does not apply to AMQP and SQS queues" for key in _DEFINED_KEYS if key in self._config
            ]

    def settings(self, target: Target) -> dict[str, str]:
        """The settings of a topic in the backup, with those that replace them."""
        return {**target.source.config, **self._overrides(target)}

    def _overrides(self, target: Target) -> dict[str, str]:
        return {key: text for key, text in self._config.items() if not (target.is_named_queue and key in _DEFINED_KEYS)}

    async def _require_empty(self, names: list[str], *, is_whole_cluster: bool, hint: str) -> None:
        replaced = {target.name for target in self.topics}.intersection(names)
        used = await find_dependents(self._admin, replaced, self._definitions)

        async def look(name: str) -> None:
            with suppress(UnknownTopicOrPartition):
                starts = await self._admin.list_offsets(name, "earliest")
                ends = await self._admin.list_offsets(name, "latest", isolation="read_uncommitted")
                if starts != ends or any((await self._admin.schedules.count(name)).values()):
                    used[name] = RECORDS

        await for_each(names, look, count_max=CALLS_MAX)
        for target in [target for target in self.topics if target.is_optional and target.name in used]:
            reason = used.pop(target.name)
            self.warnings.append(
                Omission(f"dead letters are not restored, because topic {target.name!r} already has {reason}")
            )
            self.topics.remove(target)
        if used:
            first, *others = sorted(used)
            problem = f"topic {first!r} has {used[first]}" + (f", and {len(others)} more are in use" if others else "")
            raise BackupRefused(f"{'the cluster is not empty: ' if is_whole_cluster else ''}{problem}", hint=hint)

    async def _validate(self, target: Target) -> None:
        try:
            await self._create(target, validate_only=True)
        except TopicAlreadyExists:
            pass
        except InvalidConfig as error:
            if "missing_setting" not in error.facts:
                raise
            raise BackupRefused(
                f"topic {target.name!r} uses tiered storage, but no broker of this cluster has the setting tiering.url",
                hint="set it on every broker, or add `-c remote.storage.enable=false` to keep all records on the "
                "brokers' disks",
            ) from error

    def _note_replication(self) -> None:
        reduced = [target for target in self.topics if target.source.replication_factor > self._broker_count]
        if reduced:
            names = ", ".join(target.name for target in reduced[:3]) + (", ..." if len(reduced) > 3 else "")
            self.warnings.append(
                f"the replication factor and {_MIN_IN_SYNC} are limited to {self._broker_count}, the number of "
                f"brokers: {names}"
            )

    async def _read_defaults(self) -> None:
        with suppress(ClusterAuthorizationFailed):  # `_protect` needs no permission on the cluster
            self._defaults = await read_topic_defaults(self._context)

    def _config_under(self, defaults: Mapping[str, str], target: Target) -> dict[str, str]:
        source, given = target.source, self._overrides(target)
        _, config = fit_replication(source.replication_factor, source.config, self._broker_count)
        config.pop(TTL_START_KEY, None)  # of an earlier restore
        return overrides_of_copy(target.name, config | given, set(source.inherited_keys) - given.keys(), defaults)

    async def _protect(self, target: Target) -> None:
        """Correct a closed topic if it inherits other defaults than expected. The controller guards later changes."""
        entries = await AdminCalls(self._context).retry(
            lambda _left_ms: self._admin.describe_config(target.name),
            timeout_ms=self._timeout_ms,
            is_worth_it=lambda error: isinstance(error, UnknownTopicOrPartition),
        )
        defaults = {key: entry.default_value for key, entry in entries.items() if entry.has_cluster_default}
        wanted = self._config_under(defaults, target)
        if missing := {key: text for key, text in wanted.items() if key in entries and entries[key].is_default}:
            await self._admin.alter_topic(target.name, missing)

    async def _create(self, target: Target, *, validate_only: bool = False) -> TopicFacts:
        source = target.source
        return await self._admin.create_topic(
            target.name,
            partitions=len(source.partitions),
            replication_factor=min(source.replication_factor, self._broker_count),
            config={**self._config_under(self._defaults, target), SETTING: self.restore_id},
            validate_only=validate_only,
            timeout_ms=self._timeout_ms,
        )

    async def create(self) -> None:
        """Create the topics, closed to clients. An empty topic of the same name is replaced."""

        async def create(target: Target) -> None:
            if target.existing is not None and self.is_resumed(target):
                target.topic_id = target.existing.topic_id
            else:
                target.topic_id = (await self._create(target)).topic_id
            await self._protect(target)

        await self._delete_if_empty([one for one in self.topics if one.existing and not self.is_resumed(one)])
        await self._read_defaults()
        await for_each(self.topics, create, count_max=CALLS_MAX)
        self._context.metadata.add_topics(*(target.name for target in self.topics))

    async def _delete_if_empty(self, targets: list[Target]) -> None:
        """Clients may have used the topics since they were checked, so they are closed and checked again."""
        restore_id, used = self.restore_id + _CHECKING, dict[str, str]()

        async def close(target: Target) -> None:
            with suppress(UnknownTopicOrPartition):
                await self._admin.alter_topic(target.name, {SETTING: restore_id})
                facts = await self._admin.describe_topic(target.name)
                target.topic_id = facts.topic_id
                for index in range(len(facts.partitions)):
                    with (leader := self.leader(target, index)).unless_deleted():
                        found = await restored_range(leader, Writer(restore_id))
                        if found.log_start_offset < found.log_end_offset:
                            used[target.name] = "records"

        async def delete(target: Target) -> None:
            if target.topic_id:
                await self._admin.delete_topic(target.name, missing_ok=True, topic_id=target.topic_id)
                self.warnings.append(f"the empty topic {target.name!r} was replaced")

        try:
            await for_each(targets, close, count_max=CALLS_MAX)
            used |= await find_dependents(self._admin, {target.name for target in targets}, self._definitions)
            if used:
                raise BackupRefused(
                    f"topic {min(used)!r} has received {used[min(used)]} since the restore began",
                    hint="stop its clients, delete the topic, and run the restore again",
                )
            await for_each(targets, delete, count_max=CALLS_MAX)
        except BaseException:
            await for_each(targets, self._open, count_max=CALLS_MAX)
            raise

    async def _open(self, target: Target) -> None:
        with suppress(UnknownTopicOrPartition):
            await self._admin.alter_topic(target.name, unset=[SETTING])

    async def update_resumed(self) -> None:
        """Apply the given settings to the topics of an earlier attempt, which may have had other settings."""
        resumed = [
            target for target in self.topics if self.is_resumed(target) or (self.is_filled and not target.is_optional)
        ]
        await for_each(
            filter(self._overrides, resumed),
            lambda target: self._admin.alter_topic(target.name, self._overrides(target)),
            count_max=CALLS_MAX,
        )

    async def limit_boundaries(self) -> None:
        """Move boundaries that a restore to a point in time has not reached to the end, where new records follow."""

        async def limit(target: Target) -> None:
            if boundaries := copied_boundaries(self.settings(target).get(COPIED_BOUNDARIES_KEY, "")):
                leaders = (self.leader(target, index) for index in range(max(map(len, boundaries))))
                ends = [(await restored_range(one, Writer(self.restore_id))).log_end_offset for one in leaders]
                limited = format_boundaries([*map(min, offsets, ends, strict=False)] for offsets in boundaries)
                await self._admin.alter_topic(target.name, {COPIED_BOUNDARIES_KEY: limited})

        await for_each(self.topics, limit, count_max=CALLS_MAX)

    async def open(self) -> None:
        """Let clients use the topics. A time to live that the restore has restarted counts from now."""

        async def open_topic(target: Target) -> None:
            if target.has_ttl_start and TTL_START_KEY not in self._config:
                await self._admin.alter_topic(target.name, {TTL_START_KEY: self._context.cluster_time_ms()})
            await self._admin.alter_topic(target.name, unset=[SETTING])

        if not self.topics:
            return
        *others, last = self.topics
        if self.is_filled:
            others = [target for target in others if self.is_resumed(target)]
        else:
            await self._admin.alter_topic(last.name, {SETTING: self.restore_id + _DONE})
        await for_each(others, open_topic, count_max=CALLS_MAX)
        await open_topic(last)
