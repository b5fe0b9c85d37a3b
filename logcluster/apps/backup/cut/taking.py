"""Takes a cut: drives the brokers through one attempt after another, and keeps the lease until the cut is confirmed."""

from __future__ import annotations

import hashlib
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from logcluster.apps.backup.cut.assembly import CutAssembly, CutTopic, Report
from logcluster.apps.backup.state.export import StateExport, find_dead_letter_topics, is_exported
from logcluster.apps.backup.state.mqtt import save_mqtt
from logcluster.apps.backup.state.sections import Pair, WriteSection
from logcluster.client.connections import call
from logcluster.client.context import Context
from logcluster.client.retry import RetryPolicy, retry
from logcluster.core.compaction.plan import PassedOffset
from logcluster.core.metadata.records import MetadataRecord
from logcluster.model.errors import LogClusterError, NotReady
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.internal_topics import GROUP_TOPIC
from logcluster.model.limits import CUT_OWNER_SIZE_BYTES
from logcluster.runtime.scope import TaskScope
from logcluster.runtime.window import for_each
from logcluster.wire.gen.logcluster.v1 import backup_state_pb2 as pb
from logcluster.wire.records import decode_batch

if TYPE_CHECKING:
    from logcluster.client.client import Client

HOLD_MS_FIRST: Final = 250
"""The limit for the first hold. It doubles with each attempt, for a busy cluster or a distant client."""
HOLD_MS_MAX: Final = 1_000
CALL_MS: Final = 5_000
END_MS: Final = 1_000
RENEW_INTERVAL_MS: Final = 2_000
LOG_AFTER_MS: Final = 5_000
_POLICY: Final = RetryPolicy(backoff_ms=200, backoff_ms_max=2_000)

logger = logging.getLogger("logcluster.backup")


class _Selection(NamedTuple):
    """See `take_cut`. `checked` has the topics whose leaders are checked before each attempt; empty means all."""

    topics: Collection[str] | None
    selects: Callable[[str], bool] | None
    checked: Collection[str]


class _Lease:
    """A backup's lease on all brokers, and the calls to them."""

    def __init__(self, context: Context, owner: str) -> None:
        self.context = context
        self.cut_id = context.generator.randbytes(16)
        if owner:
            prefix = hashlib.sha256(owner.encode()).digest()[:CUT_OWNER_SIZE_BYTES]
            self.cut_id = prefix + self.cut_id[CUT_OWNER_SIZE_BYTES:]
        self.attempt = pb.CutAttempt(cut_id=self.cut_id)
        self.attempt_started_ms = 0
        self.is_exporting = False
        self.is_ended = False
        self.compacted: list[pb.CutPartition] = []
        self.overtaken: pb.CutPartition | None = None

    async def call(self, broker_id: int, method: str, request: object, timeout_ms: int = CALL_MS) -> Any:
        stub = self.context.connections.stubs(broker_id).backup_state
        return await call(getattr(stub, method), request, timeout_ms=timeout_ms)

    async def call_each(
        self, broker_ids: Iterable[int], method: str, request: object, timeout_ms: int = CALL_MS
    ) -> dict[int, Any]:
        """The response or the error of each broker."""
        responses: dict[int, Any] = dict.fromkeys(broker_ids)

        async def one(broker_id: int) -> None:
            try:
                responses[broker_id] = await self.call(broker_id, method, request, timeout_ms)
            except LogClusterError as error:
                responses[broker_id] = error

        await for_each(list(responses), one, count_max=len(responses) or 1)
        return responses

    async def call_all(
        self, broker_ids: Iterable[int], method: str, request: object, timeout_ms: int = CALL_MS
    ) -> dict[int, Any]:
        """The response of each broker; raises an error if there is one, and prefers one that a retry cannot cure."""
        responses = await self.call_each(broker_ids, method, request, timeout_ms)
        errors = {broker_id: item for broker_id, item in responses.items() if isinstance(item, LogClusterError)}
        for broker_id, error in sorted(errors.items(), key=lambda item: item[1].retriable):
            raise NotReady(f"broker {broker_id}: {error.message}") if error.retriable else error
        return responses

    def live_brokers(self) -> list[int]:
        return [broker_id for broker_id, broker in self.context.cache.brokers.items() if broker.state != "fenced"]

    async def renew(self) -> None:
        """Renew the lease on every broker that responds, including those that have joined or restarted."""
        with suppress(LogClusterError):
            await self.context.metadata.refresh()
        request = pb.KeepCutRequest(cut_id=self.cut_id, compacted=self.compacted, is_exporting=self.is_exporting)
        self.is_exporting = False
        for response in (await self.call_each(self.live_brokers(), "KeepCut", request, RENEW_INTERVAL_MS)).values():
            if not isinstance(response, LogClusterError) and response.overtaken:
                self.overtaken = response.overtaken[0]

    async def run_renewals(self) -> None:
        while True:
            await self.context.clock.sleep_ms(RENEW_INTERVAL_MS)
            await self.renew()

    async def end_attempt(self, *, ends_lease: bool = False) -> None:
        """A broker that does not respond ends the attempt, and the lease, by itself."""
        if not self.is_ended:
            self.is_ended = ends_lease
            request = pb.EndCutRequest(attempt=self.attempt, ends_lease=ends_lease)
            await self.call_each(self.live_brokers(), "EndCut", request, END_MS)

    async def read_metadata(self, broker_id: int) -> AsyncIterator[MetadataRecord]:
        request = pb.ReadCutMetadataRequest(attempt=self.attempt)
        while records := (await self.call(broker_id, "ReadCutMetadata", request)).records:
            self.is_exporting = True
            for record in decode_batch(records):
                yield record
            request = pb.ReadCutMetadataRequest(attempt=self.attempt, page=request.page + 1)

    async def read_state(self, shards: Sequence[Report], kinds: Sequence[bytes]) -> AsyncIterator[list[Pair]]:
        for shard in shards:
            (topic_id, index), start_key = shard.partition, b""
            while shard.end_offset:
                request = pb.ReadCutStateRequest(
                    attempt=self.attempt, topic_id=topic_id, partition=index, start_key=start_key, kinds=kinds
                )
                page = await self.call(shard.broker_id, "ReadCutState", request)
                self.is_exporting = True
                yield [(record.key, record.value) for record in page.records]
                if not (start_key := page.next_key):
                    break


@dataclass(frozen=True, kw_only=True)
class Cut:
    """The cluster at one instant.

    Attributes:
        time_ms: the instant, by the brokers' clocks.
        started_ms: a time just before it, by the client's clock.
        left_out: the topics that are missing because they are being restored.
        counts: how many offsets, queues, schedules and so on were exported.
    """

    cluster_id: str
    time_ms: int
    started_ms: int
    topics: tuple[CutTopic, ...]
    left_out: tuple[str, ...]
    counts: Mapping[str, int]
    _lease: _Lease
    _renewals: TaskScope

    async def confirm(self) -> None:
        """Let the brokers compact again. Call it once the compacted topics are copied, and before the cut is relied on.

        Raises:
            NotReady: a broker has compacted beyond the cut, so the copy may lack keys.
        """
        lease = self._lease
        await self._renewals.close()
        if lease.compacted and not lease.is_ended:
            await lease.renew()
        await lease.end_attempt(ends_lease=True)
        if lease.overtaken is not None:
            name = next(topic.name for topic in self.topics if topic.topic_id == lease.overtaken.topic_id)
            raise NotReady(
                f"partition {name}-{lease.overtaken.partition} was compacted during the backup by a broker that had "
                "lost contact with it, so the copy may lack keys",
                hint="run the backup again",
            )


@asynccontextmanager
async def take_cut(
    client: Client,
    write_section: WriteSection,
    *,
    topics: Collection[str] | None = None,
    selects: Callable[[str], bool] | None = None,
    owner: str = "",
    timeout_ms: int = 120_000,
    before_marks: Callable[[], Awaitable[None]] | None = None,
) -> AsyncIterator[Cut]:
    """Take a cut, and store the state that belongs to it. Brokers postpone compaction until `Cut.confirm`.

    Args:
        write_section: stores a section. After a failed attempt, it is called again with the same name.
        topics: only these topics, with their offsets, queues, schedules and dead-letter topics. None selects all.
        selects: whether a topic is wanted; the others need no leader. Without `topics`, the cluster-wide state is
            included.
        owner: a cut ends any unfinished one of the same owner, instead of waiting for it.
        timeout_ms: no new attempt starts after this time.
        before_marks: called in each attempt, just before its instant.

    Raises:
        NotReady: no attempt succeeded in time; the message names the last obstacle.
        LogClusterError: a broker refused, or `write_section` failed.
    """
    context = client._open()
    lease, checked = _Lease(context, owner), topics or ()
    if selects is not None:
        topics = None if topics is None else [*filter(selects, topics)]
        names = await client.admin.list_topics() if topics is None else topics
        checked = [*filter(selects, names), GROUP_TOPIC]  # never empty
    try:
        async with TaskScope("backup-lease") as renewals:
            renewals.spawn(lease.run_renewals(), name="renewals")
            selection = _Selection(topics, selects, checked)
            cut = await _attempt_until(lease, renewals, write_section, selection, timeout_ms, before_marks)
            lease.compacted = [
                pb.CutPartition(topic_id=topic.topic_id, partition=index, end_offset=partition.end_offset)
                for topic in cut.topics
                if topic.is_compacted
                for index, partition in enumerate(topic.partitions)
            ]
            yield cut
    finally:
        if not context.connections.is_closed:
            await lease.end_attempt(ends_lease=True)


async def _attempt_until(
    lease: _Lease,
    renewals: TaskScope,
    write_section: WriteSection,
    selection: _Selection,
    timeout_ms: int,
    before_marks: Callable[[], Awaitable[None]] | None,
) -> Cut:
    context = lease.context
    log_at_ms: int | None = context.clock.monotonic_ms() + LOG_AFTER_MS

    async def attempt(_left_ms: int) -> Cut:
        await context.metadata.refresh()
        broker_ids = lease.live_brokers()
        if not broker_ids:
            raise NotReady("the cluster has no active broker")
        request = pb.KeepCutRequest(cut_id=lease.cut_id, checks_leaders=True, topics=selection.checked)
        await lease.call_all(broker_ids, "KeepCut", request)
        try:
            if before_marks is not None:
                await before_marks()
            return await _export(lease, renewals, await _mark(lease, broker_ids), write_section, selection)
        finally:
            await lease.end_attempt()

    def on_failure(error: LogClusterError) -> None:
        nonlocal log_at_ms
        if error.retriable and log_at_ms is not None and context.clock.monotonic_ms() >= log_at_ms:
            log_at_ms = None
            logger.warning("the backup is waiting for a consistent cut: %s", error.message)

    try:
        return await retry(
            attempt,
            clock=context.clock,
            generator=context.generator,
            policy=_POLICY,
            timeout_ms=timeout_ms,
            on_failure=on_failure,
        )
    except LogClusterError as error:
        if not error.retriable:
            raise
        raise NotReady(
            f"no consistent cut could be taken within {timeout_ms / 1000:g} s: {error.message}",
            hint="every partition needs a leader; check with `logcluster cluster health`; if the internal topics are "
            "online, back up the healthy topics with `logcluster backup create LOCATION --topic NAME`",
        ) from error


async def _mark(lease: _Lease, broker_ids: Sequence[int]) -> dict[int, pb.ReleaseCoordinatorsResponse]:
    """Each step completes on all brokers before the next starts, so all marks fall within all holds."""
    hold_ms = min(HOLD_MS_MAX, HOLD_MS_FIRST << min(lease.attempt.number, 8))
    attempt = lease.attempt = pb.CutAttempt(cut_id=lease.cut_id, number=lease.attempt.number + 1)
    lease.attempt_started_ms = lease.context.clock.now_ms()
    hold = pb.HoldCoordinatorsRequest(attempt=attempt, hold_ms=hold_ms)
    await lease.call_all(broker_ids, "HoldCoordinators", hold, HOLD_MS_MAX)
    await lease.call_all(broker_ids, "MarkPartitions", pb.MarkPartitionsRequest(attempt=attempt), HOLD_MS_MAX)
    return await lease.call_all(broker_ids, "ReleaseCoordinators", pb.ReleaseCoordinatorsRequest(attempt=attempt))


async def _export(
    lease: _Lease,
    renewals: TaskScope,
    marks: Mapping[int, pb.ReleaseCoordinatorsResponse],
    write_section: WriteSection,
    selection: _Selection,
) -> Cut:
    assembly, wanted = CutAssembly(marks.keys(), _reports(marks)), selection.topics
    settings = []
    async for record in lease.read_metadata(max(marks, key=lambda broker_id: marks[broker_id].metadata_offset)):
        assembly.add(record)
        if is_exported(record):
            settings.append(record)

    def read_state(topic: str, kinds: Sequence[bytes]) -> AsyncIterator[list[Pair]]:
        return lease.read_state(assembly.shards.get(topic, ()), kinds)

    selected = None if selection.selects is None else assembly.selected(selection.selects)
    topics = assembly.finish(selected if wanted is None else wanted)
    if wanted is not None:
        letters = await find_dead_letter_topics(read_state, {topic.topic_id for topic in topics}, settings)
        topics = assembly.finish(
            {*wanted, *filter(assembly.has_topic, letters if selected is None else letters & selected)}
        )
    time_ms = max(response.time_ms for response in marks.values())
    export = StateExport(
        write_section,
        read_state,
        topic_ids={topic.name: topic.topic_id for topic in topics},
        is_whole_cluster=wanted is None,
    )
    await export.run(settings, time_ms=time_ms, feature_level=assembly.feature_level)
    if wanted is None:
        shards = {name: [partial(lease.read_state, [one]) for one in some] for name, some in assembly.shards.items()}
        export.counts |= await save_mqtt(write_section, shards)
    return Cut(
        cluster_id=assembly.cluster_id,
        time_ms=time_ms,
        started_ms=lease.attempt_started_ms,
        topics=topics,
        left_out=tuple(assembly.left_out),
        counts=export.counts,
        _lease=lease,
        _renewals=renewals,
    )


def _reports(marks: Mapping[int, pb.ReleaseCoordinatorsResponse]) -> Iterable[Report]:
    for broker_id, response in marks.items():
        for item in response.partitions:
            partition = TopicIdPartition(TopicId(item.topic_id), item.partition)
            removed = PassedOffset(item.removed_tombstones_end, item.removed_tombstones_ms)
            offsets, boundaries = (item.start_offset, item.end_offset), dict(item.boundary_offsets)
            yield Report(broker_id, partition, item.leader_epoch, *offsets, removed, boundaries)
