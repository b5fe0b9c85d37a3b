"""Copies one cut of the source after another, while the stream runs. After an error, a new copier starts over."""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterable, AsyncIterator, Mapping, Sequence
from contextlib import suppress
from typing import Final

from logcluster.apps.backup.cut import CutPartition, CutTopic
from logcluster.apps.backup.leaders import PartitionLeader
from logcluster.apps.backup.selection import matches
from logcluster.apps.backup.state import sections
from logcluster.apps.backup.state.sections import ReadSection
from logcluster.apps.backup.state.translation import RestoredPartition
from logcluster.apps.backup.targets import CALLS_MAX
from logcluster.apps.standby.head import Blob, Head, Seal, blob_of
from logcluster.apps.standby.journal import Journal
from logcluster.apps.standby.logs import LogKey, StandbyLog, append_window, apply_seal
from logcluster.apps.standby.mirror import MetadataMirror, OffsetMirror, check_has_users, read_offsets
from logcluster.apps.standby.plans import Recopy, followed_topics, is_stale_copy
from logcluster.apps.standby.source import Source, SourceCut, SourcePartition
from logcluster.apps.standby.stream import Flow, Stream
from logcluster.apps.standby.topics import TopicMirror
from logcluster.apps.standby.tracks import Track, diverged
from logcluster.apps.standby.values import TopicStatus
from logcluster.client.client import Client
from logcluster.core.metadata.records import MetadataRecord
from logcluster.core.metadata.topic_config import TopicConfig
from logcluster.model.errors import LogClusterError, StandbyRefused
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.runtime.window import Window, for_each

APPEND_TIMEOUT_MS: Final = 15_000
OPENS_MAX: Final = 64
WARNINGS_MAX: Final = 20
CUTS_TIMED: Final = 8
_MIRRORED: Final = (sections.OFFSETS, sections.SETTINGS, sections.RIGHTS)
_ANY_OFFSET: Final = 2**63


class SourceFailed(Exception):
    """The source did not deliver a cut or its records. The copier can continue."""

    def __init__(self, error: LogClusterError) -> None:
        super().__init__(error.message)
        self.error = error


class _State:
    """Receives the sections of one cut. The rights hold password verifiers, so they stay out of the journal.

    Attributes:
        writes: stores the sections that are in memory while the cut goes on. One at a time, so that the last one wins.
    """

    def __init__(self, journal: Journal) -> None:
        self.blobs: dict[str, Blob] = {}
        self.writes = Window(count_max=1)
        self._journal = journal
        self._kept: dict[str, list[bytes]] = {}

    async def write(self, name: str, parts: AsyncIterable[bytes]) -> None:
        if name not in _MIRRORED:
            await self._store(name, parts)
            return
        self._kept[name] = [part async for part in parts]
        if name != sections.RIGHTS:
            await self.writes.submit(lambda: self._store(name, self.read(name)))

    async def _store(self, name: str, parts: AsyncIterable[bytes]) -> None:
        self.blobs[name] = await self._journal.store(parts)

    async def read(self, name: str) -> AsyncIterator[bytes]:
        for part in self._kept.get(name, ()):
            yield part


def sealed_sections(journal: Journal, seal: Seal) -> ReadSection:
    """Reads the state of a sealed cut."""
    return lambda name: journal.read(seal.sections.get(name, ()))


def sealed_partitions(head: Head, seal: Seal) -> dict[TopicIdPartition, RestoredPartition]:
    """The standby's partitions at a sealed cut, by their identity in the source."""
    return {
        TopicIdPartition(TopicId(bytes.fromhex(link.source_id)), index): RestoredPartition(
            name, TopicIdPartition(TopicId(bytes.fromhex(link.standby_id)), index), mark.end_offset
        )
        for name, link in head.links.items()
        for index, mark in enumerate(seal.marks.get(link.standby_id, ()))
    }


class Copier:
    """One run of the stream."""

    def __init__(self, client: Client, source: Source, journal: Journal, recopy: Recopy) -> None:
        self._cuts_ms = deque([0], maxlen=CUTS_TIMED)
        self._client = client
        self._context = client._open()
        self._source = source
        self._recopy = recopy
        self._journal = journal
        self._requests = append_window()
        self._stream = Stream(source, self._context.clock, self._requests, journal.writer())
        self._stream.seal = journal.head.seal
        self._topics = TopicMirror(client, journal, recopy)
        self._metadata = MetadataMirror(client, journal)
        self._offsets: OffsetMirror | None = None
        self.source_warnings: tuple[str, ...] = ()
        self._has_missed_topics = False

    @property
    def cut_ms(self) -> int:
        """What a cut costs: the shortest of the last few. The others have waited for a busy broker, or an election."""
        return min(self._cuts_ms)

    async def close(self) -> None:
        """Stop. Appends that are in flight may still complete."""
        await self._stream.close()
        await self._stream.staged.close()
        await self._requests.close()

    def topic_statuses(self) -> tuple[TopicStatus, ...]:
        """The lag of each topic, as far as it is known."""
        lags: dict[str, list[int]] = {}
        for partition, flow in self._stream.flows.items():
            lags.setdefault(partition.topic, []).append(
                max(0, flow.track.source_end_offset - flow.log.committed_offset)
            )
        return tuple(
            TopicStatus(name=name, partitions=len(some), lag_records=sum(some)) for name, some in sorted(lags.items())
        )

    async def copy_cut(self) -> tuple[CutTopic, ...]:
        """Take a cut, copy everything up to it, and seal it. Returns its followed topics.

        Raises:
            SourceFailed: the next call continues.
            LogClusterError: the copier must be closed.
        """
        while True:
            if (topics := await self._try_cut()) is not None:
                return topics

    async def _try_cut(self) -> tuple[CutTopic, ...] | None:
        """None if the source has deleted a topic of the cut before it was copied, so that a later cut is better."""
        stream, journal = self._stream, self._journal
        await stream.check()
        ends = {partition: flow.track.end_offset for partition, flow in stream.flows.items()}
        state = _State(journal)
        cut = await self._cut(state)
        topics = followed_topics(cut.topics, journal.head.options, self._client.cluster_id or "")
        is_whole_cluster = not journal.head.options.topics
        if is_whole_cluster and not journal.head.links:
            await check_has_users(self._client, state.read)
        links = journal.head.links
        lasting = [one for one in topics if one.name not in links or links[one.name].source_id == one.topic_id.hex()]
        if len(lasting) < len(topics) and journal.head.seal is not None:
            # A topic that was created again needs the name of its predecessor, whose results are copied first.
            await self._copy_records(lasting, cut, ends)
        gone = await self._copy_records(topics, cut, ends, state if is_whole_cluster and topics else None)
        # Where queues come and go all the time, no cut outlasts them. This one follows a catch-up, so it was short.
        may_leave_out, self._has_missed_topics = self._has_missed_topics, bool(gone)
        if gone:
            sealed = {} if journal.head.seal is None else journal.head.seal.marks
            if not may_leave_out or any(journal.head.links[name].standby_id in sealed for name in gone):
                return None
            topics = tuple(topic for topic in topics if topic.name not in gone)
            await self._topics.run(topics)
            self.source_warnings += tuple(f"topic {name!r} was deleted before it was copied" for name in sorted(gone))
        await self._seal(topics, state, cut.time_ms)
        return topics

    async def _copy_records(
        self,
        topics: Sequence[CutTopic],
        cut: SourceCut,
        ends: Mapping[SourcePartition, int],
        rights: _State | None = None,
    ) -> set[str]:
        """Copy the topics up to their marks, and return those that the source has deleted meanwhile."""
        stream = self._stream
        marks = {
            SourcePartition(topic.name, topic.topic_id, index): mark
            for topic in topics
            for index, mark in enumerate(topic.partitions)
        }
        await stream.remove(partition for partition in stream.flows if partition not in marks)
        await self._topics.run(topics)
        await self._record_first_copies(topics, cut.time_ms)
        new = [partition for partition in marks if partition not in stream.flows]
        await self._open(new, cut.is_consistent)
        self._aim(topics, marks, ends, cut.time_ms)
        if new:
            await stream.hold()
        if rights is not None:
            await self._metadata.run(rights.read, await self._returned())
        gone: set[str] = set()
        # ablation standby-seal-waits: False
        while (error := await stream.reach_marks()) is not None:
            # Kafka cannot confirm a deletion.
            if not cut.is_consistent or not (deleted := await self._deleted(stream.failing_topics())):
                raise SourceFailed(error)
            gone |= deleted
            await stream.remove(partition for partition in stream.flows if partition.topic in gone)
        return gone

    async def _record_first_copies(self, topics: Sequence[CutTopic], time_ms: int) -> None:
        """An interrupted first copy of a compacted topic can miss tombstones too. A former primary makes none."""
        head, admin = self._journal.head, self._client.admin
        new: dict[str, int] = {}

        async def look(topic: CutTopic) -> None:
            topic_id = head.links[topic.name].standby_id
            has_gaps = topic.is_compacted or any(removed.offset for removed in topic.removed_tombstones)
            is_new = has_gaps and head.current_at_ms(topic_id) is None
            if is_new and not any(await admin.list_offsets(topic.name, "latest", isolation="read_uncommitted")):
                new[topic_id] = time_ms

        await for_each(topics, look, count_max=CALLS_MAX)
        if new:
            await self._journal.write(unsealed_ms={**head.unsealed_ms, **new})

    async def _deleted(self, topics: Mapping[str, bytes]) -> set[str]:
        deleted = set()

        async def ask(name: str) -> None:
            with suppress(LogClusterError):
                await self._source.confirm_deleted({name: topics[name]}, are_all=False)
                deleted.add(name)

        await for_each(topics, ask, count_max=OPENS_MAX)
        return deleted

    async def _cut(self, state: _State) -> SourceCut:
        clock, head = self._context.clock, self._journal.head
        started_ms, self._journal.failure = clock.monotonic_ms(), None
        try:
            async with state.writes:
                cut = await self._source.cut(state.write)
                self._cuts_ms.append(clock.monotonic_ms() - started_ms)
            if cut.cluster_id == head.source_id:
                await self._confirm_deletions(cut)
        except LogClusterError as error:
            if self._journal.failure is not None:
                raise  # a new copier finds out where the standby's logs end
            await self._journal.write()  # raises if the standby was the cause
            raise SourceFailed(error) from error
        if cut.cluster_id != head.source_id:
            raise StandbyRefused(f"the source has become cluster {cut.cluster_id}; it was cluster {head.source_id}")
        names = {topic.name for topic in cut.topics}
        unmatched = [one for one in head.options.topics if not any(matches(name, (one,)) for name in names)]
        self.source_warnings = (*cut.warnings, *(f"no topic of the source matches {one!r}" for one in unmatched))
        self.source_warnings += tuple(
            f"the source's topic {topic.name!r} is a stale copy of this cluster's, so it is not followed"
            for topic in cut.topics
            if is_stale_copy(topic, self._client.cluster_id or "")
        )
        return cut

    async def _returned(self) -> Sequence[MetadataRecord]:
        """On the way back, this cluster's rights and settings are the source's, and go when it deletes them."""
        try:
            return await self._source.copied_from(self._client.cluster_id or "") if self._metadata.is_new else ()
        except LogClusterError as error:
            raise SourceFailed(error) from error

    async def _confirm_deletions(self, cut: SourceCut) -> None:
        """A source that has lost its disks returns with the same cluster ID, and without its topics."""
        head, present = self._journal.head, {topic.topic_id.hex() for topic in cut.topics}
        followed = {name: link.source_id for name, link in head.links.items() if head.options.selects(name)}
        missing = {
            name: bytes.fromhex(topic_id)
            for name, topic_id in followed.items()
            if topic_id and topic_id not in present and not matches(name, self._recopy.patterns)
        }
        if missing:
            await self._source.confirm_deleted(missing, are_all=len(missing) == len(followed))

    async def _open(self, partitions: Sequence[SourcePartition], is_consistent: bool) -> None:
        """Add flows. Their logs first receive what an earlier follower has sealed but not applied."""
        if not partitions:
            return
        head = self._journal.head
        keys = {partition: (head.links[partition.topic].standby_id, partition.partition) for partition in partitions}
        logs: dict[LogKey, StandbyLog] = {}
        flows: dict[SourcePartition, Flow] = {}
        sealed = {} if head.seal is None else head.seal.marks

        async def open_log(partition: SourcePartition) -> None:
            topic_id, index = keys[partition]
            leader = PartitionLeader(
                self._context, partition.topic, bytes.fromhex(topic_id), index, timeout_ms=APPEND_TIMEOUT_MS
            )
            logs[topic_id, index] = await StandbyLog.open(leader, head.source_id, self._requests)

        async def add_flow(partition: SourcePartition) -> None:
            log = logs[keys[partition]]
            tail = await log.tail()
            # Going back in Kafka would mean reading again from the last stable offset.
            track = Track(partition, log.end_offset, tail.stable_offset, tail.batch, can_search=is_consistent)
            track.safe_offset = 0 if is_consistent else _ANY_OFFSET
            flows[partition] = Flow(track, log)

        self._context.metadata.add_topics(*dict.fromkeys(partition.topic for partition in partitions))
        await for_each(partitions, open_log, count_max=OPENS_MAX)
        if head.seal is not None and any(index < len(sealed.get(topic_id, ())) for topic_id, index in logs):
            await apply_seal(self._journal, head.seal, logs)
            await self._requests.wait_until(
                lambda: all(log.committed_offset >= log.end_offset for log in logs.values())
            )
        await for_each(partitions, add_flow, count_max=OPENS_MAX)
        self._stream.flows |= {partition: flows[partition] for partition in partitions}

    def _aim(
        self,
        topics: Sequence[CutTopic],
        marks: Mapping[SourcePartition, CutPartition],
        ends: Mapping[SourcePartition, int],
        time_ms: int,
    ) -> None:
        """Give each track its mark. `ends` are the offsets that had been copied before the cut."""
        head = self._journal.head
        compacted = {topic.name: TopicConfig.from_overrides(topic.config) for topic in topics if topic.is_compacted}
        removed = {topic.name: topic.removed_tombstones for topic in topics}
        for partition, (start_offset, mark) in marks.items():
            if mark < ends.get(partition, 0):
                reason = f"the source's partition {partition.partition} ends at offset {mark}, before {ends[partition]}"
                raise diverged(partition.topic, reason)
            track = self._stream.flows[partition].track
            # Before the first seal there is nothing to promote, so no marker has to wait.
            track.aim(mark, is_safe=head.seal is None, start_offset=start_offset)
            track.has_seal = head.seal is not None
            track.stops_at_mark = partition.topic in compacted
            track.needs_every_offset, track.overdue_ms = False, None
            current_at_ms = head.current_at_ms(head.links[partition.topic].standby_id)
            if (config := compacted.get(partition.topic)) is not None:
                age_ms = time_ms - (current_at_ms or time_ms)
                now_ms = self._context.clock.monotonic_ms()
                track.allow_gaps(now_ms, age_ms=age_ms, retention_ms=config.delete_retention_ms)
            if of_topic := removed[partition.topic]:
                track.note_removed_tombstones(of_topic[partition.partition], current_at_ms=current_at_ms or 0)
        self._stream.route()

    async def _seal(self, topics: Sequence[CutTopic], state: _State, time_ms: int) -> None:
        stream, journal = self._stream, self._journal
        if self._offsets is None:
            self._offsets = OffsetMirror(self._context, journal.head.source_id)
            if (earlier := journal.head.seal) is not None:
                await self._offsets.assume(sealed_sections(journal, earlier), sealed_partitions(journal.head, earlier))
        marks = {journal.head.links[topic.name].standby_id: topic.partitions for topic in topics}
        seal = Seal(time_ms, marks, state.blobs, blob_of(stream.staged.offsets))
        partitions = sealed_partitions(journal.head, seal)
        offsets, lowered = await read_offsets(state.read, partitions)
        warnings = (*self._metadata.warnings, *lowered, *self.source_warnings, *self._topics.warnings.values())
        await journal.write(
            seal=seal,
            unsealed_ms=journal.head.left_out_of(seal),
            **self._topics.deletions(),
            owned=await self._metadata.store_owned(),
            topics=self.topic_statuses(),
            problem=None,
            warnings=warnings[:WARNINGS_MAX],
        )
        stream.staged.offsets.clear()
        stream.seal = seal
        await apply_seal(journal, seal, {flow.log.key: flow.log for flow in stream.flows.values()})
        # ablation standby-seal-waits: skip
        await stream.reach_logs()
        for flow in stream.flows.values():
            flow.track.on_applied()
        await self._offsets.run(offsets, partitions)
        await self._topics.finish_deletions()
        await journal.trim()
