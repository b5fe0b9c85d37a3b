"""Checks a consumer group by observing all of its members.

`ANOMALIES` lists the findings. Sources: KIP-848, KAFKA-5600, KAFKA-8104 (offsets of a former owner).

Partitions are tracked per topic incarnation: a topic that is recreated under the same name is a different topic.
Trimmed topics have gaps in their offsets, so the only check for them is that commits do not go backwards.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import Final

from logcluster.client.group.commits import Commits, Position
from logcluster.client.group.membership import AssignedPartition, Membership
from logcluster.client.records import ConsumerRecord
from logcluster.core.coordinators.groups.group import Group
from logcluster.model.errors import LogClusterError
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster_sim.workload.ledger import Ledger

ANOMALIES: Final[Mapping[str, str]] = MappingProxyType(
    {
        "skipped-records": (
            "a committed offset is past a record that no member has finished processing (at-least-once, P6)"
        ),
        "commit-went-back": "a commit below a previously acknowledged commit is accepted (zombie commit)",
        "commit-lost": "an offset fetch returns less than was acknowledged before it started",
        "commit-from-nowhere": "an offset fetch returns more than any member tried to commit",
        "resumed-elsewhere": "a member receives records below the committed offset that it was given",
        "double-ownership": "an active member reads a partition that the coordinator may assign to another member",
        "handled-again": "a record is redelivered although no member was evicted, killed or prevented from committing",
        "evicted-within-limits": (
            "a member is evicted although its process is running and its application polls in time"
        ),
        "group-behind": "acknowledged records are not delivered after the faults have ended",
    }
)


@dataclass(slots=True)
class _Progress:
    """The progress of a group in one partition."""

    handled: set[int] = field(default_factory=set)
    """Offsets of records that some member has come back from."""
    start_offset: int = 0
    """Everything below was handled, or skipped as was allowed."""
    acknowledged: int = 0
    """The highest commit that was acknowledged."""
    attempted: int = 0
    """The highest commit that anybody tried."""
    handed_out: int = 0
    """The record behind the last one that a member was given and must have committed before another one reads."""
    reader: str = ""


@dataclass(slots=True)
class _Suspicion:
    """A redelivery, which is legal only if one of the two members that received the record had been evicted.

    A stalled member learns of its eviction late. Until then it returns records that it had already fetched, which
    another member may be about to read or may have read long ago.
    """

    partition: AssignedPartition
    detail: str
    unheard: set[str]
    """Those of the two that have not left in peace yet."""


class GroupLedger:
    """Tracks the deliveries and commits of one group, and reports violations."""

    def __init__(self, group: str, ledger: Ledger) -> None:
        self.group = group
        self._ledger = ledger
        self._progress: dict[AssignedPartition, _Progress] = {}
        self._newest_epoch = -1
        self._suspicions: list[_Suspicion] = []

    def _of(self, partition: AssignedPartition) -> _Progress:
        return self._progress.setdefault(partition, _Progress())

    def _is_gapless(self, partition: AssignedPartition) -> bool:
        """Does every offset hold a record that must be handed out?"""
        topic = self._ledger.topics.get(partition.topic)
        return topic is not None and not topic.options.is_trimmed and topic.name not in self._ledger.excused_topics()

    def note_handled(self, topic_ids: Mapping[str, bytes], records: Iterable[ConsumerRecord]) -> None:
        """A member was given these records, and is done with them."""
        for record in records:
            partition = AssignedPartition(record.topic, topic_ids.get(record.topic, b""), record.partition)
            self._of(partition).handled.add(record.offset)

    def note_given(self, member: str, topic_ids: Mapping[str, bytes], records: Iterable[ConsumerRecord]) -> None:
        """A member has been given these now, in the order of each partition."""
        for record in records:
            partition = AssignedPartition(record.topic, topic_ids.get(record.topic, b""), record.partition)
            progress = self._of(partition)
            if record.offset < progress.handed_out and self._is_gapless(partition):
                detail = (
                    f"{member} received offset {record.offset}, but {progress.reader} had received all offsets "
                    f"below {progress.handed_out}"
                )
                self._suspicions.append(_Suspicion(partition, detail, {progress.reader, member}))
            progress.handed_out, progress.reader = record.offset + 1, member

    def note_lost(self, member: str) -> None:
        """What this member was given may be given again: it was killed or lost, or a commit of it was not heard."""
        self._suspicions = [again for again in self._suspicions if member not in again.unheard]
        for progress in self._progress.values():
            if progress.reader == member:
                progress.handed_out = 0

    def note_left(self, member: str) -> None:
        """It went in peace, so it had not been evicted before either, and is no reason to read again."""
        for again in self._suspicions:
            again.unheard.discard(member)
            if not again.unheard:
                self._find("handled-again", again.partition, again.detail)
        self._suspicions = [again for again in self._suspicions if again.unheard]

    def note_owned(self, member: str, membership: Membership, known: tuple[int, Group] | None) -> None:
        """What a member reads at this moment, and the group as its coordinator of this leader epoch knows it."""
        if known is None or known[0] < self._newest_epoch:
            return
        self._newest_epoch, group = known
        current = group.currents.get(membership.member_id)
        if current is None or not membership.is_member:
            return  # it was evicted, and will notice
        for item in sorted(membership.owned):
            partition = TopicIdPartition(TopicId(item.topic_id), item.partition)
            if partition not in current.assigned and partition not in current.revoking:
                self._find(
                    "double-ownership", item, f"{member} reads the partition while it may be assigned to another member"
                )

    def note_begun(self, member: str, partition: AssignedPartition, *, told: int, first: int) -> None:
        """A member was told that the group is at `told`, and `first` is the first record that it was handed then."""
        if first < told:
            self._find("resumed-elsewhere", partition, f"{member} started at offset {told} but received offset {first}")

    # -- commits -------------------------------------------------------------------------------------------------

    def note_attempt(self, positions: Mapping[AssignedPartition, Position]) -> None:
        """Somebody is about to commit."""
        for partition, position in positions.items():
            progress = self._of(partition)
            progress.attempted = max(progress.attempted, position.offset)

    def note_acknowledged(self, member: str, partition: AssignedPartition, offset: int, *, before: int) -> None:
        """A commit was acknowledged; `before` is what had been acknowledged when it began."""
        progress = self._of(partition)
        if offset < before:
            self._find("commit-went-back", partition, f"{member} committed {offset}, after {before} was acknowledged")
        progress.acknowledged = max(progress.acknowledged, offset)
        if not self._is_gapless(partition):
            return
        while progress.start_offset < offset and progress.start_offset in progress.handled:
            progress.handled.discard(progress.start_offset)
            progress.start_offset += 1
        if progress.start_offset < offset:
            self._find(
                "skipped-records",
                partition,
                f"{member} committed {offset}, but no member has processed offset {progress.start_offset}",
            )
            progress.start_offset = offset

    def partitions(self) -> list[AssignedPartition]:
        """Those of which some commit was acknowledged, in order."""
        return sorted(partition for partition, progress in self._progress.items() if progress.acknowledged)

    def acknowledged(self, partitions: Iterable[AssignedPartition]) -> dict[AssignedPartition, int]:
        """What is acknowledged of each now."""
        return {partition: self._of(partition).acknowledged for partition in partitions}

    def note_fetched(
        self, before: Mapping[AssignedPartition, int], found: Mapping[AssignedPartition, Position]
    ) -> None:
        """A client was told what is committed; `before` is what was acknowledged when it asked."""
        for partition, acknowledged in before.items():
            place = found.get(partition)
            offset = 0 if place is None else place.offset
            if offset < acknowledged:
                self._find("commit-lost", partition, f"{offset} was fetched, but {acknowledged} had been acknowledged")
            elif offset > self._of(partition).attempted and not self._may_be_stored_start(partition):
                self._find(
                    "commit-from-nowhere", partition, f"{offset} was fetched, but no member had committed that offset"
                )

    def _may_be_stored_start(self, partition: AssignedPartition) -> bool:
        """For a Kafka member, the coordinator commits the first offset of a partition whose records are all deleted."""
        topic = self._ledger.topics.get(partition.topic)
        return topic is not None and topic.options.is_trimmed and not self._of(partition).acknowledged

    def _find(self, name: str, partition: AssignedPartition, detail: str) -> None:
        label = f"{self.group}: {partition.topic}-{partition.partition}"
        self._ledger.find(name, f"{label}: {detail}", "history", topic=partition.topic)

    # -- the end -------------------------------------------------------------------------------------------------

    def behind(self) -> dict[str, str]:
        """Partitions of which something is not handed out that should be by now, with what is missing."""
        missing: dict[str, str] = {}
        for topic in self._ledger.promised_topics():
            if topic.options.is_trimmed or not topic.options.is_read_by_group:
                continue
            for state in topic.keys:
                progress = [
                    found
                    for partition, found in self._progress.items()
                    if (partition.topic, partition.partition) == (topic.name, state.partition)
                ]
                reached = max((_reach(found) for found in progress), default=0)
                if reached < state.committed_next_offset:
                    missing[state.key] = f"group {self.group} has processed {reached} of {state.committed_next_offset}"
        return missing


def _reach(progress: _Progress) -> int:
    offset = progress.start_offset
    while offset in progress.handled:
        offset += 1
    return offset


class WatchedCommits(Commits):
    """Wraps the commits of one member and records them in the ledger."""

    def __init__(self, inner: Commits, ledger: GroupLedger, member: str) -> None:
        super().__init__(inner._membership, inner._calls)
        self._group_ledger = ledger
        self._member = member

    async def commit(
        self, positions: Mapping[AssignedPartition, Position], *, timeout_ms: int | None = 10_000
    ) -> dict[AssignedPartition, LogClusterError]:
        """As `Commits.commit`."""
        ledger = self._group_ledger
        ledger.note_attempt(positions)
        before = ledger.acknowledged(positions)
        try:
            refused = await super().commit(positions, timeout_ms=timeout_ms)
        except BaseException:
            ledger.note_lost(self._member)
            raise
        if refused:
            ledger.note_lost(self._member)
        for partition, position in positions.items():
            if partition not in refused:
                ledger.note_acknowledged(self._member, partition, position.offset, before=before[partition])
        return refused

    async def fetch(
        self,
        partitions: Iterable[AssignedPartition],
        *,
        timeout_ms: int = 10_000,
        start_at_end: bool = False,
        on_refused: Callable[[str, LogClusterError], None] | None = None,
    ) -> dict[AssignedPartition, Position | None]:
        """As `Commits.fetch`."""
        wanted = list(partitions)
        before = self._group_ledger.acknowledged(wanted)
        found = await super().fetch(wanted, timeout_ms=timeout_ms, start_at_end=start_at_end, on_refused=on_refused)
        told = {key: offset for key, offset in before.items() if key in found}
        self._group_ledger.note_fetched(told, {key: place for key, place in found.items() if place is not None})
        return found
