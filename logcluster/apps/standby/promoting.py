"""Promotes a standby: completes its last sealed cut, imports the state, and opens its topics."""

from __future__ import annotations

from collections.abc import AsyncIterable, Mapping
from dataclasses import replace
from typing import Final

from logcluster.apps.backup.leaders import PartitionLeader
from logcluster.apps.backup.state import StateRestore, sections
from logcluster.apps.backup.state.cloud_queues import read_cloud_queues, restore_cloud_queues
from logcluster.apps.backup.state.definitions import (
    HIDDEN,
    delete_outdated_bindings,
    delete_outdated_exchanges,
    read_definitions,
    restore_definitions,
)
from logcluster.apps.backup.state.outcomes import Outcomes, PartitionRestore
from logcluster.apps.backup.targets import CALLS_MAX
from logcluster.apps.routing.entries import with_topics
from logcluster.apps.standby.cluster_source import ClusterSource
from logcluster.apps.standby.copier import OPENS_MAX, sealed_sections
from logcluster.apps.standby.expiry import postpone_expiry
from logcluster.apps.standby.following import TIMEOUT_MS_DEFAULT, Follower
from logcluster.apps.standby.handover import end_handover
from logcluster.apps.standby.head import Head, Link, Seal
from logcluster.apps.standby.journal import Journal, claim_journal, read_head
from logcluster.apps.standby.logs import LogKey, StandbyLog, append_window, apply_seal
from logcluster.apps.standby.losses import Loss, find_losses
from logcluster.apps.standby.plans import Existing, followed_topics
from logcluster.apps.standby.selected_state import copy_queue_settings, mqtt_sections, without_other_prepared
from logcluster.apps.standby.source import Source
from logcluster.apps.standby.status import DEMOTED, demoted_topics
from logcluster.apps.standby.topics import alter_topic, delete_topics, survey
from logcluster.apps.standby.values import Promotion
from logcluster.client.admin.calls import AdminCalls
from logcluster.client.client import Client
from logcluster.client.connections import call
from logcluster.core.metadata.standby_topics import PROMOTING, PROMOTION_MARKS, STALE, UNSEALED, read_only_error
from logcluster.core.metadata.topic_config import QUEUE_GROUP_KEY, STANDBY_SOURCE_KEY
from logcluster.model.errors import BackupRefused, LogClusterError, StandbyFenced, StandbyRefused
from logcluster.model.ids import TopicId
from logcluster.model.internal_topics import QUEUE_TOPIC, SCHEDULE_TOPIC, TRANSACTION_TOPIC
from logcluster.record.header import iterate_headers
from logcluster.runtime.window import for_each
from logcluster.wire.gen.logcluster.v1.backup_state_pb2 import ClearStateRequest

STRICT_ROUNDS: Final = 3
ROUNDS_MAX: Final = 30
FORCE_HINT: Final = (
    "if the source is lost, run `logcluster standby promote --force`, which gives up what has not been copied"
)
_OMISSION_HINT: Final = "remove the cause in the source"


async def promote(
    client: Client, source: Source | None, *, timeout_ms: int = TIMEOUT_MS_DEFAULT, allow_loss: bool = False
) -> Promotion:
    """Make a standby the primary. It fences the follower. After an interruption, call it again.

    Args:
        client: An open client of the standby.
        source: The cluster that it follows, whose topics are made read-only and copied completely. With `None`, the
            promotion is forced: the cluster continues from the last complete cut. A demoted primary that has not
            followed yet continues from its own state.
        timeout_ms: How long a partition may be unavailable, or the source in use, in milliseconds.
        allow_loss: Only warn, as a forced promotion does, if MQTT sessions, prepared transactions, recurring schedules,
            AMQP routes, the progress of a Kafka group or a topic that is being restored would be lost.

    Raises:
        StandbyRefused: The cluster is not a standby, the source cannot be reached, no copy is complete, or a planned
            promotion would lose state, or what the source has accepted since an interruption.
        StandbyDiverged: A topic cannot be copied completely.
        StandbyFenced: Another promotion has taken over.
    """

    newest = await read_head(client)
    demoted = await demoted_topics(client, newest)

    def start(head: Head | None) -> Head:
        if demoted and (head is None or head.stage == "promoted"):
            if source is not None:
                raise StandbyRefused(DEMOTED.message, hint=DEMOTED.hint)
            return _reopening(demoted)
        if head is None:
            raise StandbyRefused(
                "this cluster is not a standby", hint="the global --bootstrap or --profile must name the standby"
            )
        if not head.is_following:
            return _as_forced(head) if source is None and head.relies_on_source else head
        if source is not None:
            return replace(head, stage="switching", problem=None)
        if head.seal is None:
            raise StandbyRefused(
                "the first copy is not complete, so the topics may hold parts of transactions, and no offsets",
                hint=f"to use a topic nevertheless, run `logcluster topic alter NAME --unset {STANDBY_SOURCE_KEY}`",
            )
        return replace(head, stage="promoting", problem=None)

    first = start(newest)
    if source is not None and (first.is_following or first.relies_on_source):
        await _check_source(source, first.source_id)
    async with claim_journal(client, start) as journal:
        follower = Follower(client, source, journal)

        async def run() -> Promotion:
            is_late = True
            if source is not None and journal.head.relies_on_source:
                await _recheck_source(client, journal, source)
            if source is not None and journal.head.is_following:
                is_late = await _copy_the_rest(client, journal, follower, source, timeout_ms, allow_loss=allow_loss)
            return await _finish(client, journal, timeout_ms, is_late=is_late or first.relies_on_source)

        return await follower.attend(run())


async def _finish(client: Client, journal: Journal, timeout_ms: int, *, is_late: bool) -> Promotion:
    """Run the stages that no longer need the source."""
    try:
        if journal.head.is_following:
            await journal.write(stage="promoting", is_planned=True)
        return await _Promoter(client, journal, timeout_ms, is_late=is_late).run()
    except StandbyFenced:
        raise
    except LogClusterError as error:
        again = "keep applications away from both clusters, and run `logcluster standby promote` again"
        hint = "; ".join(filter(None, [error.hint, again]))
        raise type(error)(f"the promotion was interrupted: {error.message}", hint=hint, **error.facts) from error


def _as_forced(head: Head) -> Head:
    warning = "the source was not contacted: if it was reopened, this cluster lacks what it has accepted since"
    return replace(head, is_planned=False, warnings=(*head.warnings, warning))


def _reopening(topics: Mapping[str, Existing]) -> Head:
    """A demoted primary still has its own state, so its promotion begins at the last stage."""
    source_id = topics[min(topics)].standby_source
    links = {name: Link("", topic.topic_id) for name, topic in topics.items() if topic.standby_source == source_id}
    warning = f"this cluster has nothing that cluster {source_id} received after the switch"
    return Head(source_id=source_id, stage="opening", links=links, warnings=(warning,))


async def _check_source(source: Source, expected_id: str) -> None:
    try:
        source_id = await source.cluster_id()
    except LogClusterError as error:
        raise StandbyRefused(f"the source cannot be reached: {error.message}", hint=FORCE_HINT) from error
    if source_id != expected_id:
        raise StandbyRefused(
            f"this cluster is the standby of cluster {expected_id}, but the source is cluster {source_id}",
            hint=f"check the address of the source; {FORCE_HINT}",
        )


async def _recheck_source(client: Client, journal: Journal, source: Source) -> None:
    """Return to the stage `switching` if the source has been in use since the promotion was interrupted."""
    head = journal.head
    if (name := await _find_used_topic(client, head, source)) is None:
        return
    if head.stage == "opening":
        raise StandbyRefused(
            f"the source's topic {name!r} is writable or has new records, which cannot be copied, because this "
            "cluster has begun to open its topics",
            hint="to keep the source as the primary, run `logcluster standby promote --force` here, save anything that "
            "applications have written to this cluster, and run `logcluster standby follow` here with "
            "`--once --recopy '*'`; then promote again",
        )
    fences = {head.source_id + suffix for suffix in PROMOTION_MARKS}
    topics = await survey(client)

    async def unfence(name: str) -> None:
        await alter_topic(
            client, name, {STANDBY_SOURCE_KEY: head.source_id}, standby_source=topics[name].standby_source
        )

    # The stage changes last, because a follower takes a fenced topic for a diverged one.
    while fenced := [name for name, one in topics.items() if name in head.links and one.standby_source in fences]:
        await journal.write()
        await for_each(fenced, unfence, count_max=CALLS_MAX)
        topics = await survey(client)
    await journal.write(stage="switching", is_planned=False)


async def _find_used_topic(client: Client, head: Head, source: Source) -> str | None:
    """Return a followed topic of the source that may have more than the sealed cut."""

    async def discard(_name: str, parts: AsyncIterable[bytes]) -> None:
        async for _ in parts:
            pass

    try:
        cut = await AdminCalls(client._open()).retry(lambda _left_ms: source.cut(discard))
    except LogClusterError as error:
        raise StandbyRefused(f"the source cannot be checked: {error.message}", hint=FORCE_HINT) from error
    assert head.seal is not None
    own_id, copies = client.cluster_id or "", {link.source_id: link.standby_id for link in head.links.values()}
    for topic in followed_topics(cut.topics, head.options, own_id):
        if isinstance(source, ClusterSource) and topic.standby_source != own_id:
            return topic.name  # schedules and prepared transactions move no offset
        copy_id = copies.get(topic.topic_id.hex(), "")
        if any(mark.end_offset > head.seal.end_offset(copy_id, index) for index, mark in enumerate(topic.partitions)):
            return topic.name
    return None


async def _check_losses(client: Client, journal: Journal, follower: Follower, *, allow_loss: bool) -> list[str]:
    """Refuse a planned promotion that would lose state, or return the warnings if that is allowed."""
    losses = await find_losses(client, journal)
    losses += [Loss(text, _OMISSION_HINT) for text in follower.omissions]
    if not allow_loss:
        await _check_mqtt(client, journal)
        if losses:
            raise StandbyRefused(
                "it would lose state: " + "; ".join(loss.message for loss in losses),
                hint="; ".join([*dict.fromkeys(loss.hint for loss in losses), "or accept that with --allow-loss"]),
            )
    return [loss.message for loss in losses]


async def _check_mqtt(client: Client, journal: Journal) -> None:
    """Refuse a planned promotion that would leave the MQTT sessions behind."""
    seal = journal.head.seal
    if seal is not None and (
        found := await mqtt_sections(sealed_sections(journal, seal), seal.sections, journal.head.options)
    ):
        try:
            await (await StateRestore.open(client, sealed_sections(journal, seal), mqtt_sections=found)).check_mqtt()
        except BackupRefused as error:
            raise StandbyRefused(
                f"the MQTT sessions and retained messages cannot be copied: {error.message}",
                hint="run `logcluster standby follow` on a new cluster with the source's mqtt.partitions, or give up "
                "the sessions with --allow-loss",
            ) from error


async def _copy_the_rest(
    client: Client, journal: Journal, follower: Follower, source: Source, timeout_ms: int, *, allow_loss: bool
) -> bool:
    """Catch up while the source is in use, and then until a cut has only topics that were frozen before it.

    Returns whether an earlier attempt had already frozen topics.
    """
    own_id, was_frozen, warnings = client.cluster_id or "", False, list[str]()
    frozen: set[tuple[TopicId, int]] | None = None
    try:
        for round_number in range(ROUNDS_MAX):
            topics = await follower.copy_cut(timeout_ms)
            if not round_number:
                was_frozen = any(topic.standby_source for topic in topics)
                await _check_losses(client, journal, follower, allow_loss=allow_loss)
                if isinstance(source, ClusterSource):
                    warnings = await source.hand_over(journal.head.options, own_id)
            shapes = {(topic.topic_id, len(topic.partitions)) for topic in topics}
            new = [topic for topic in topics if (topic.topic_id, len(topic.partitions)) not in (frozen or ())]
            if round_number >= STRICT_ROUNDS:  # where queues come and go, every cut has new ones
                new = [topic for topic in new if any(mark.end_offset for mark in topic.partitions)]
            if round_number and not new:
                await follower.stop_copying()
                warnings += await _check_losses(client, journal, follower, allow_loss=allow_loss)
                await journal.write(warnings=tuple(dict.fromkeys([*journal.head.warnings, *warnings])))
                return was_frozen
            frozen = shapes
            # ablation standby-source-frozen: skip
            # ablation standby-last-cut: first await follower.stop_copying()
            # ablation standby-last-cut: return await source.freeze(topics, own_id, timeout_ms=timeout_ms)
            await source.freeze(topics, own_id, timeout_ms=timeout_ms)
        raise StandbyRefused(
            f"clients of the source keep creating topics or queues, such as {new[0].name!r}",
            hint="stop those clients, or follow with `--exclude PATTERN` first",
        )
    except StandbyFenced:
        raise
    except LogClusterError as error:
        may_be_frozen = (was_frozen or frozen is not None) and isinstance(source, ClusterSource)
        state = "the follower has stopped" + (", and topics of the source may be read-only" if may_be_frozen else "")
        again = "then run `logcluster standby promote` again, or restart `logcluster standby follow`"
        has_choices = "--force" in error.hint and "standby follow" in error.hint
        steps = [error.hint, "" if has_choices else again, "" if "--force" in error.hint else FORCE_HINT]
        hint = "; ".join(filter(None, steps))
        raise type(error)(f"the cluster was not promoted ({state}): {error.message}", hint=hint) from error


def _stale_warning(name: str) -> str:
    hint = read_only_error(name, STALE).hint
    return f"topic {name!r} stays read-only: it was no longer followed, so it may lack records and offsets; {hint}"


class _Promoter:
    """The steps from the stage `promoting` on. Each may be repeated.

    Args:
        is_late: consumers may have been without the topics for longer than a switch takes.
    """

    def __init__(self, client: Client, journal: Journal, timeout_ms: int, *, is_late: bool) -> None:
        self._client = client
        self._is_late = is_late
        self._context = client._open()
        self._journal = journal
        self._timeout_ms = timeout_ms
        self._seal: Seal = journal.head.seal or Seal(0, {}, {})
        self._read_section = sealed_sections(journal, self._seal)
        self._source_id = journal.head.source_id
        self._token = self._source_id + PROMOTING
        self._is_whole_cluster = not journal.head.options.topics
        self._counts: dict[str, int] = {}
        self._warnings: list[str] = []

    async def run(self) -> Promotion:
        journal = self._journal
        if journal.head.stage == "promoted":
            self._warnings.append("the cluster had already been promoted")
        else:
            await delete_topics(self._client, journal.head.dropped, {})
            topics = await self._fence()
            if journal.head.stage == "promoting":
                await self._note_losses()
                await self._complete(topics)
                # From here on clients may use some topics, so no state is imported again.
                await journal.write(stage="opening")
            stale = [name for name, topic in topics.items() if topic.standby_source.endswith(STALE)]
            closed = {name: topic for name, topic in topics.items() if name not in stale}
            if self._is_late:  # otherwise every switch would prolong the delays that are built from times to live
                await postpone_expiry(self._client, closed, self._outage_ms())
            await end_handover(self._client, self._source_id)
            await self._open(closed)
            self._warnings += map(_stale_warning, stale)
            self._warnings += [text for text in journal.head.warnings if STANDBY_SOURCE_KEY not in text]
            seal = None if journal.head.seal is None else Seal(self._seal.time_ms, {}, {})
            links = {name: link for name, link in journal.head.links.items() if name not in stale}
            await journal.write(stage="promoted", links=links, seal=seal, topics=(), warnings=())
            await journal.trim()
        return Promotion(
            source_id=self._source_id,
            is_planned=journal.head.is_planned,
            cut_time_ms=None if journal.head.seal is None else self._seal.time_ms,
            topics=tuple(journal.head.links),
            counts=self._counts,
            warnings=tuple(self._warnings),
        )

    def _outage_ms(self) -> int:
        return max(0, self._context.clock.now_ms() - self._seal.time_ms) if self._seal.time_ms else 0

    async def _note_losses(self) -> None:
        """A forced or resumed promotion only warns. The journal keeps that, because the evidence is overwritten."""
        if not self._is_late:
            return  # it has just been checked
        try:
            found = [loss.message for loss in await find_losses(self._client, self._journal)]
        except LogClusterError as error:
            found = [f"this cluster's own state could not be compared with the source's: {error.message}"]
        if found:
            await self._journal.write(warnings=tuple(dict.fromkeys([*self._journal.head.warnings, *found])))

    async def _fence(self) -> dict[str, Existing]:
        """Take the standby's topics from the followers, and return them with their new settings."""
        own = {self._source_id, self._token, self._source_id + UNSEALED, self._source_id + STALE}

        async def fence(name: str) -> None:
            is_sealed = topics[name].topic_id in self._seal.marks
            suffix = UNSEALED if self._journal.head.options.selects(name) else STALE
            config = {STANDBY_SOURCE_KEY: self._token if is_sealed else self._source_id + suffix}
            await alter_topic(self._client, name, config, standby_source=self._source_id)

        # Until the last topic is fenced, a delayed follower can still create topics and partitions.
        while True:
            topics = {name: one for name, one in (await survey(self._client)).items() if one.standby_source in own}
            unfenced = [name for name, topic in topics.items() if topic.standby_source == self._source_id]
            await self._journal.write()
            if not unfenced:
                return topics
            await for_each(unfenced, fence, count_max=CALLS_MAX)

    async def _complete(self, topics: Mapping[str, Existing]) -> None:
        sealed = {name: topic for name, topic in topics.items() if topic.standby_source == self._token}
        self._note_incomplete(topics)
        state = await self._open_state()
        logs: dict[LogKey, StandbyLog] = {}
        self._context.metadata.add_topics(*topics)

        async def open_log(item: tuple[str, int]) -> None:
            topic = topics[item[0]]
            topic_id = bytes.fromhex(topic.topic_id)
            leader = PartitionLeader(self._context, item[0], topic_id, item[1], timeout_ms=self._timeout_ms)
            logs[topic.topic_id, item[1]] = await StandbyLog.open(leader, topic.standby_source, requests)

        async with append_window() as requests:
            partitions = [(name, index) for name, topic in topics.items() for index in range(topic.partition_count)]
            await for_each(partitions, open_log, count_max=OPENS_MAX)
            # ablation standby-seal-completed: skip
            await apply_seal(self._journal, self._seal, logs)
            await requests.drain()
            self._note_short(logs)
            await for_each(sorted(logs), lambda key: self._end_transactions(logs[key], state), count_max=OPENS_MAX)
        await self._journal.write()
        if sealed:
            # ablation standby-state-cleared: skip
            await self._clear_state()
            # ablation standby-state-imported: skip
            await self._import_state(state, sealed)

    def _note_short(self, logs: Mapping[LogKey, StandbyLog]) -> None:
        for (topic_id, index), log in sorted(logs.items()):
            marks = self._seal.marks.get(topic_id, ())
            if index < len(marks) and log.end_offset < marks[index].end_offset:
                self._warnings.append(
                    f"{log.leader} lacks the records from offset {log.end_offset} to {marks[index].end_offset - 1}, "
                    "which this cluster had copied and has since lost"
                )

    def _note_incomplete(self, topics: Mapping[str, Existing]) -> None:
        links = self._journal.head.links
        self._warnings += [
            f"topic {name!r} was not in the last complete cut, so it may lack records, and its state was not copied"
            for name, topic in topics.items()
            if topic.standby_source.endswith(UNSEALED)
        ]
        for name, link in links.items():
            if name not in topics:
                self._warnings.append(f"topic {name!r} no longer belonged to the standby, and was left as it is")
            elif link.divergence:
                self._warnings.append(f"topic {name!r} had diverged from the source: {link.divergence}")

    async def _open_state(self) -> StateRestore:
        options = self._journal.head.options
        found = await mqtt_sections(self._read_section, self._seal.sections, options)
        read_section = await without_other_prepared(self._read_section, options)

        async def opened(names: list[str]) -> StateRestore:
            state = await StateRestore.open(self._client, read_section, mqtt_sections=names, standby_source=self._token)
            await state.check()
            return state

        try:
            return await opened(found)
        except BackupRefused as error:
            self._warnings.append(f"the MQTT sessions and retained messages were not copied: {error.message}")
            return await opened([])

    async def _end_transactions(self, log: StandbyLog, state: StateRestore) -> None:
        """Append a marker for each open transaction: a commit if the cut had committed it, and otherwise an abort."""
        topic_id, index = log.key
        marks = self._seal.marks.get(topic_id, ())
        if index < len(marks):
            start_offset, end_offset = marks[index]
            partition = state.partition(log.leader.topic, index, start_offset=start_offset, end_offset=end_offset)
            partition.arrived |= await log.arrived(partition.in_flight)
        else:
            partition = PartitionRestore(Outcomes({}, cut_time_ms=self._seal.time_ms), start_offset=0, end_offset=0)
        async for batch in log.unstable_batches():
            partition.filter(batch)
        markers = partition.close(log_end_offset=log.end_offset)
        for _ in iterate_headers(markers):
            self._counts["ended_transactions"] = self._counts.get("ended_transactions", 0) + 1
        # ablation standby-transactions-ended: skip
        await log.append(markers)

    async def _clear_state(self) -> None:
        """Delete what the cluster has from its time as a primary."""
        internal = await self._client.admin.list_topics(include_internal=True)
        names = (QUEUE_TOPIC, SCHEDULE_TOPIC, TRANSACTION_TOPIC)

        async def clear(item: tuple[str, int]) -> None:
            name, index = item
            request = ClearStateRequest(topic=name, partition=index, standby_source=self._token)
            leader = PartitionLeader(self._context, name, internal[name].topic_id, index, timeout_ms=self._timeout_ms)
            await leader.ask(lambda stubs, left_ms: call(stubs.backup_state.ClearState, request, timeout_ms=left_ms))

        shards = [
            (name, index) for name in names if name in internal for index in range(len(internal[name].partitions))
        ]
        await for_each(shards, clear, count_max=CALLS_MAX)

    async def _import_state(self, state: StateRestore, sealed: Mapping[str, Existing]) -> None:
        if not self._is_whole_cluster:
            self._warnings += await copy_queue_settings(self._client, self._read_section, sealed)
        restarted = [name for name, topic in sealed.items() if self._is_late and topic.config.get(QUEUE_GROUP_KEY)]
        counts = await state.import_state(dict.fromkeys(restarted, self._outage_ms()))
        self._counts |= {kind: count for kind, count in counts.items() if not kind.endswith("_settings")}
        self._counts |= await state.import_mqtt(bytes.fromhex(sealed[max(sealed)].topic_id))
        if sections.DEFINITIONS in self._seal.sections:
            saved = await read_definitions(self._read_section)
            definitions = with_topics(saved, set(sealed), with_all_exchanges=self._is_whole_cluster)
            await delete_outdated_exchanges(self._client.admin.routing, definitions)  # from its time as a primary
            if HIDDEN not in self._journal.head.warnings:
                await delete_outdated_bindings(self._client.admin.routing, definitions)
            self._counts |= await restore_definitions(
                self._client.admin.routing, definitions, self._warnings, replaces_policies=True
            )
        queues = [queue for name, queue in (await read_cloud_queues(self._read_section)).items() if name in sealed]
        self._counts |= await restore_cloud_queues(self._context, queues, self._warnings, self._token)
        self._warnings += state.warnings

    async def _open(self, topics: Mapping[str, Existing]) -> None:
        """The MQTT shards stay closed for as long as the last sealed topic does, so that one comes last."""
        names = sorted(topics, key=lambda name: (topics[name].standby_source == self._token, name))

        async def open_topic(name: str) -> None:
            await alter_topic(
                self._client, name, {}, unset=[STANDBY_SOURCE_KEY], standby_source=topics[name].standby_source
            )

        await for_each(names[:-1], open_topic, count_max=CALLS_MAX)
        await for_each(names[-1:], open_topic, count_max=1)
