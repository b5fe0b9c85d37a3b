"""Creates, changes and deletes the topics of the standby."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

from logcluster.apps.backup.cut import CutTopic
from logcluster.apps.backup.selection import matches
from logcluster.apps.backup.state.settings import read_topic_defaults
from logcluster.apps.backup.targets import CALLS_MAX, fit_replication
from logcluster.apps.standby.head import Link
from logcluster.apps.standby.journal import Journal
from logcluster.apps.standby.plans import Existing, Recopy, plan_topics
from logcluster.client.admin.calls import AdminCalls
from logcluster.client.admin.topics import create_partitions, create_topic
from logcluster.client.client import Client
from logcluster.core.metadata.expansions import COPIED_BOUNDARIES_KEY, copied_boundaries, format_boundaries
from logcluster.core.metadata.topic_config import STANDBY_SOURCE_KEY
from logcluster.core.metadata.topic_defaults import NO_DEFAULTS, overrides_of_copy, protecting_overrides
from logcluster.model.errors import InvalidConfig, LogClusterError, UnknownTopicId, UnknownTopicOrPartition
from logcluster.model.internal_topics import STANDBY_JOURNAL_TOPIC
from logcluster.runtime.window import for_each
from logcluster.wire.gen.logcluster.v1.admin_pb2 import AlterTopicConfigRequest

_TIERING_PREFIXES: Final = ("remote.", "local.retention.")
_TIERED: Final = "remote.storage.enable"
_MIN_IN_SYNC: Final = "min.insync.replicas"
_DELETED: Final = "because the source has deleted it"

logger = logging.getLogger("logcluster.standby")


async def survey(client: Client, known: Mapping[str, Existing] | None = None) -> dict[str, Existing]:
    """Return the user topics of a cluster. The settings of those that are `known` are not read again."""
    listed = await client.admin.list_topics()
    found: dict[str, Existing] = {}

    async def look(name: str) -> None:
        topic_id, before = listed[name].topic_id.hex(), (known or {}).get(name)
        with suppress(UnknownTopicOrPartition):
            if before is not None and before.topic_id == topic_id:
                config = before.config
            else:
                entries = await client.admin.describe_config(name)
                config = {key: entry.value for key, entry in entries.items() if not entry.is_default}
            factor = min((len(partition.replicas) for partition in listed[name].partitions), default=0)
            found[name] = Existing(topic_id, len(listed[name].partitions), config, factor)

    await for_each(listed, look, count_max=CALLS_MAX)
    return dict(sorted(found.items()))


async def delete_topics(client: Client, topic_ids: Mapping[str, str], reasons: Mapping[str, str]) -> None:
    """Delete topics, unless their names belong to other topics by now. `reasons` are for the log."""

    async def delete(name: str) -> None:
        with suppress(UnknownTopicId):
            await client.admin.delete_topic(name, missing_ok=True, topic_id=bytes.fromhex(topic_ids[name]))
            reason = reasons.get(name, "to complete an interrupted deletion")
            logger.warning("deleted topic %r of the standby, %s", name, reason)

    await for_each(topic_ids, delete, count_max=CALLS_MAX)


async def alter_topic(
    client: Client, name: str, config: Mapping[str, str], *, unset: Sequence[str] = (), standby_source: str
) -> None:
    """Change the settings of a topic. The controller refuses unless it still has this `standby.source`."""
    request = AlterTopicConfigRequest(topic=name, set=config, unset=unset, if_standby_source=standby_source)
    await AdminCalls(client._open()).ask(lambda stubs: stubs.admin.AlterTopicConfig, request)


async def protect_own_topics(client: Client, changes: Mapping[str, str | None]) -> None:
    """Keep changes of the source's topic defaults from deleting records of the topics that are not copies."""
    before = await read_topic_defaults(client._open())
    after = {key: text for key, text in {**before, **changes}.items() if text is not None}
    for name, one in (await survey(client)).items() if after != before else ():
        if not one.standby_source and (kept := protecting_overrides(name, one.config, before=before, after=after)):
            await client.admin.alter_topic(name, kept)


def _kept_settings(topic: CutTopic, own: Existing) -> dict[str, str]:
    """Return the settings of this cluster's topic that the source may have weakened only because of its own limits."""
    kept: dict[str, str] = {}
    if own.config.get(_TIERED, "").lower() == "true" and _TIERED not in topic.config:
        kept = {
            key: one for key, one in own.config.items() if key.startswith(_TIERING_PREFIXES) and key not in topic.config
        }
    own_count = min(own.replication_factor, int(own.config.get(_MIN_IN_SYNC, 0)))
    if topic.replication_factor == int(topic.config.get(_MIN_IN_SYNC, 0)) < own_count:
        kept[_MIN_IN_SYNC] = own.config[_MIN_IN_SYNC]
    return kept


class TopicMirror:
    """Keeps the topics of the standby like those of the source.

    Attributes:
        warnings: by topic name.
    """

    def __init__(self, client: Client, journal: Journal, recopy: Recopy) -> None:
        self.warnings: dict[str, str] = {}
        self._client = client
        self._journal = journal
        self._recopy = recopy
        self._existing: dict[str, Existing] = {}
        self._mirrored: dict[str, object] | None = None
        self._broker_count = 0
        self._defaults = NO_DEFAULTS
        """The standby's own topic defaults."""
        self._doomed: dict[str, str] = {}
        """The copies of deleted topics that the sealed cut still needs, with their IDs."""

    async def run(self, topics: Sequence[CutTopic]) -> None:
        """Give each topic a link in the journal, and a copy with the same partitions and settings.

        Raises:
            LogClusterError: as `plan_topics`, or the standby refused a change.
        """
        shapes: dict[str, object] = {
            one.name: (one.topic_id, len(one.partitions), one.config, one.inherited_keys) for one in topics
        }
        if shapes != self._mirrored or self._defaults or any(one.inherited_keys for one in topics):
            defaults = await read_topic_defaults(self._client._open())
            if defaults != self._defaults:
                # The controller may have added overrides to the copies, and others are no longer needed.
                self._defaults, self._existing, self._mirrored = defaults, {}, None
        if shapes == self._mirrored:
            return
        client, journal = self._client, self._journal
        self._existing = await survey(client, self._existing)
        self._broker_count = sum(not broker.is_gateway for broker in await client.admin.list_brokers())
        dropped, links, recopied = plan_topics(
            topics, self._existing, journal.head, own_id=client.cluster_id or "", recopy=self._recopy
        )
        unfinished, seal = journal.head.dropped, journal.head.seal
        # ablation standby-topic-deletion-waits: {}
        self._doomed = {
            name: topic_id
            for name, topic_id in dropped.items()
            if seal is not None and topic_id in seal.marks and name in journal.head.links and name not in shapes
        }
        for name in self._doomed:
            del dropped[name]
            links[name] = journal.head.links[name]
        # A promotion completes these deletions, so a follower that is delayed from here on deletes nothing in use.
        await journal.write(dropped=dropped, links=dict(links))
        self._recopy.done.update(recopied)
        reasons = {name: _DELETED for name in dropped if name not in unfinished}
        reasons |= {name: f"to copy it again: {reason}" for name, reason in recopied.items()}
        await delete_topics(client, dropped, reasons)

        async def mirror(topic: CutTopic) -> None:
            if topic.name not in links:
                await (self._without_weakening if topic.name in recopied else self._with_fallback)(topic, self._create)
                links[topic.name] = Link(topic.topic_id.hex(), self._existing[topic.name].topic_id)
            elif shapes[topic.name] != (self._mirrored or {}).get(topic.name):
                await self._without_weakening(topic, self._update)

        await for_each(topics, mirror, count_max=CALLS_MAX)
        await journal.write(dropped={}, links=dict(sorted(links.items())))
        self.warnings = {name: text for name, text in self.warnings.items() if name in shapes}
        for name, one in self._existing.items():
            is_own = not one.standby_source and name != STANDBY_JOURNAL_TOPIC
            if is_own and name not in shapes and matches(name, self._recopy.patterns):
                self.warnings[name] = f"topic {name!r} is not copied from the source, so it is kept, and is writable"
            elif name in links and not links[name].source_id and journal.head.options.selects(name):
                self.warnings[name] = f"topic {name!r} is kept, because the source is not known to have taken it over"
        self._mirrored = shapes

    def deletions(self) -> dict[str, Any]:
        """The changes to the head that give up the copies of deleted topics. They belong to the next seal."""
        head = self._journal.head
        links = {name: link for name, link in head.links.items() if name not in self._doomed}
        return {"dropped": {**head.dropped, **self._doomed}, "links": links}

    async def finish_deletions(self) -> None:
        """Delete the topics that the seal has given up."""
        if self._doomed:
            await delete_topics(self._client, self._doomed, dict.fromkeys(self._doomed, _DELETED))
            await self._journal.write(dropped={})
            self._doomed = {}

    async def _without_weakening(
        self, topic: CutTopic, change: Callable[[CutTopic, int, dict[str, str]], Awaitable[None]]
    ) -> None:
        """Change or replace a topic. On the way back, the limits of a smaller cluster must not reach the original."""
        own = self._existing[topic.name]
        kept, verb = _kept_settings(topic, own), "keeps"
        topic = replace(topic, replication_factor=max(topic.replication_factor, own.replication_factor))
        try:
            await self._with_fallback(replace(topic, config={**topic.config, **kept}), change)
        except InvalidConfig:
            if not kept:
                raise
            verb = "cannot keep"  # they contradict what the source has changed since
            await self._with_fallback(topic, change)
        if kept:
            text = f"topic {topic.name!r} {verb} settings that differ from the source's: {', '.join(sorted(kept))}"
            self.warnings.setdefault(topic.name, text)

    async def _with_fallback(
        self, topic: CutTopic, change: Callable[[CutTopic, int, dict[str, str]], Awaitable[None]]
    ) -> None:
        """Make a change. A standby without an object store keeps all records on its disks."""
        factor, config = fit_replication(topic.replication_factor, topic.config, self._broker_count)
        config = overrides_of_copy(topic.name, config, topic.inherited_keys, self._defaults)
        config[STANDBY_SOURCE_KEY] = self._journal.head.source_id
        self.warnings.pop(topic.name, None)
        try:
            try:
                await change(topic, factor, config)
            except InvalidConfig as error:
                if "missing_setting" not in error.facts:
                    raise
                self.warnings[topic.name] = f"topic {topic.name!r} is not tiered here: no broker has tiering.url"
                local = {key: value for key, value in config.items() if not key.startswith(_TIERING_PREFIXES)}
                await change(topic, factor, local)
        except LogClusterError as error:
            message = f"topic {topic.name!r} cannot be copied: {error.message}"
            raise type(error)(message, hint=error.hint, **error.facts) from error

    async def _create(self, topic: CutTopic, factor: int, config: dict[str, str]) -> None:
        count, head = len(topic.partitions), self._journal.head
        facts = await create_topic(
            AdminCalls(self._client._open()),
            topic.name,
            partitions=count,
            replication_factor=factor,
            config=config,
            assignments=None,
            exist_ok=False,
            validate_only=False,
            timeout_ms=None,
            # A promotion takes the linked topics away. Without any, this is the first copy, which it would repeat.
            if_standby_source=head.source_id if head.links else "",
        )
        self._existing[topic.name] = Existing(facts.topic_id.hex(), count, config)

    async def _update(self, topic: CutTopic, _factor: int, config: dict[str, str]) -> None:
        found, count = self._existing[topic.name], len(topic.partitions)
        if known := found.config.get(COPIED_BOUNDARIES_KEY):  # the source forgets an offset that leaves its disks
            merged = copied_boundaries(known) + copied_boundaries(config.get(COPIED_BOUNDARIES_KEY, ""))
            config = {**config, COPIED_BOUNDARIES_KEY: format_boundaries(merged)}
        changed = {key: value for key, value in config.items() if found.config.get(key) != value}
        removed = [key for key in found.config if key not in config]
        if changed or removed:
            await alter_topic(self._client, topic.name, changed, unset=removed, standby_source=found.standby_source)
        if found.partition_count < count:
            await create_partitions(
                AdminCalls(self._client._open()),
                topic.name,
                count,
                assignments=None,
                validate_only=False,
                if_standby_source=found.standby_source,
            )
        self._existing[topic.name] = Existing(found.topic_id, count, config)
