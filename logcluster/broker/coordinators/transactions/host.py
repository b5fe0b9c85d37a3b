"""Routes transaction requests on one broker to the shard that owns the transactional id."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final, TypeVar

from logcluster.broker.cluster_clock import expiry_ms
from logcluster.broker.coordinators.internal_topic import CoordinatorAddress, InternalTopic
from logcluster.broker.coordinators.listeners import Listener, ShardState
from logcluster.broker.coordinators.runtime import CoordinatorRuntime
from logcluster.broker.coordinators.shard import Shard
from logcluster.broker.coordinators.shard_leader import ShardLeader
from logcluster.broker.coordinators.transactions.add_batcher import AddBatcher
from logcluster.broker.coordinators.transactions.marker_sender import (
    MarkerSender,
    Participants,
    PendingMarkers,
    WaitResult,
)
from logcluster.broker.coordinators.transactions.resent_batches import ResentBatches
from logcluster.broker.coordinators.transactions.stored_ids import StoredIds
from logcluster.broker.metadata.producer_ids import ProducerIds
from logcluster.core.coordinators.coverage import Coverage
from logcluster.core.coordinators.machine import Result
from logcluster.core.coordinators.transactions.coordinator import REASONS, EndResponse, TransactionCoordinator
from logcluster.core.coordinators.transactions.records import (
    IdRecord,
    OpenRecord,
    OpenValue,
    ProducerKey,
    TransactionRecord,
)
from logcluster.core.coordinators.transactions.requests import (
    InitResult,
    InitTransactions,
    TransactionDescription,
    TransactionListing,
    UncheckedBatches,
)
from logcluster.core.coordinators.transactions.transactional_id import TransactionalId, check_transactional_id
from logcluster.core.metadata.image import MetadataImage
from logcluster.model.errors import (
    ConcurrentTransactions,
    CoordinatorNotAvailable,
    LogClusterError,
    NotCoordinator,
)
from logcluster.model.ids import TopicIdPartition, TopicPartition
from logcluster.model.limits import TRANSACTION_EPOCH_MAX
from logcluster.model.queues import QueuePartitionKey
from logcluster.model.transactions import Outcome, RefusalReport, RefusedBatch, TransactionIdentity
from logcluster.runtime.clock import Clock
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.interval import Interval
from logcluster.runtime.scope import TaskScope

log = get_logger("transactions")

ADD_WAIT_MS_MAX: Final = 2_000
"""How long an addition waits for the previous transaction. On a Kafka connection, other requests wait behind it."""
CHECK_TIMEOUT_MS_MAX: Final = 10_000
"""How long a commit waits for the leaders of partitions that have refused batches."""
RECHECK_MS: Final = 1_000
LIST_TIMEOUT_MS: Final = 10_000
RETRY_PAUSE_MS: Final = 5

Response = TypeVar("Response")
IdHandler = Callable[[TransactionalId, int, int], Result[TransactionRecord, Response]]


class LocalTransactionHost(Listener):
    """The transactional ids that this broker coordinates. It listens to the runtime, to send committed outcomes to
    participants.

    Args:
        ids: the source of producer IDs.
        scope: owns the tasks that notify participants.
        stored: reads transactional ids that are not in memory.
        sweep_interval_ms: the time between two searches for unused transactional ids.
    """

    def __init__(  # noqa: PLR0913 - the services of a node
        self,
        coordinator: TransactionCoordinator,
        runtime: CoordinatorRuntime,
        *,
        topic: InternalTopic,
        image: Callable[[], MetadataImage],
        participants: Participants,
        resent: ResentBatches,
        ids: ProducerIds,
        clock: Clock,
        scope: TaskScope,
        stored: StoredIds,
        sweep_interval_ms: int,
    ) -> None:
        self._coordinator = coordinator
        self._runtime = runtime
        self._topic = topic
        self._resent = resent
        self._ids = ids
        self._clock = clock
        self._stored = stored
        self.sweep_interval = Interval(clock, sweep_interval_ms)
        self.marker_sender = MarkerSender(
            participants, image=image, clock=clock, scope=scope, on_notified=self._on_notified
        )
        self.ended_counts: Counter[tuple[str, str]] = Counter()
        """Transactions with participants, by outcome and cause."""
        self._gathered = AddBatcher(self._add, scope=scope)
        self._leaders: dict[TopicPartition, ShardLeader] = {}
        """Of the shards that are served here."""
        runtime.listen(self)

    # -- where ids are ---------------------------------------------------------------------------------------------

    async def locate(self, transactional_ids: Sequence[str]) -> list[CoordinatorAddress | LogClusterError]:
        """Who coordinates these ids, in their order; makes the internal topic when it is first asked for.

        Raises:
            CoordinatorNotAvailable: there is no internal topic, and it cannot be made now.
        Cancellation: the topic may be made.
        """
        return await self._topic.locate(transactional_ids, _checked_id)

    def _ask(self, transactional_id: str, handler: IdHandler[Response], timeout_ms: int) -> Awaitable[Response]:
        """Let an id handle a request. No answer, and no refusal, comes from a leader that was deposed unawares.

        Raises:
            LogClusterError: as `CoordinatorRuntime.submit`, and what the handler raises.
        """
        return self._runtime.submit(transactional_id, handler, timeout_ms=timeout_ms, is_linearizable=True)

    # -- producers -------------------------------------------------------------------------------------------------

    async def init(self, request: InitTransactions, *, timeout_ms: int) -> ProducerKey:
        """Let an instance begin or go on; returns what its first transaction is called.

        Raises:
            ConcurrentTransactions: it has begun, but what was open is not ended everywhere; ask again.
            LogClusterError: as `TransactionCoordinator.check_init`, `init` and `CoordinatorRuntime.submit`.
        Cancellation: it may have begun.
        """
        self._coordinator.check_init(request)
        deadline_ms = self._clock.monotonic_ms() + timeout_ms
        # The id of a prepared transaction is new as a rule, and being told so would cost a record.
        new_producer_id = await self._new_producer_id(deadline_ms) if request.is_prepared else None
        result = await self._init(request, new_producer_id, timeout_ms=self._remaining_ms(deadline_ms))
        while result.producer is None:
            new_producer_id = await self._new_producer_id(deadline_ms)
            result = await self._init(request, new_producer_id, timeout_ms=self._remaining_ms(deadline_ms))
        if result.is_ending:
            outcome = await self._wait_for_markers(request.transactional_id, deadline_ms)
            if outcome == "moved":
                raise NotCoordinator("the transactional id has moved to another coordinator")
            if outcome == "late":
                raise ConcurrentTransactions("the previous transaction is still completing")
        return result.producer

    async def _init(self, request: InitTransactions, new_producer_id: int | None, *, timeout_ms: int) -> InitResult:
        transactional_id, decide = request.transactional_id, self._coordinator.init
        ask = partial(self._ask, transactional_id, lambda entity, *now: decide(entity, request, new_producer_id, *now))
        must_wait = self._is_continued(transactional_id)
        deadline_ms = self._clock.monotonic_ms() + timeout_ms
        return await self._behind_the_last(transactional_id, ask, deadline_ms, must_wait=must_wait)

    async def add(
        self,
        transaction: TransactionIdentity,
        *,
        partitions: Sequence[TopicIdPartition] = (),
        groups: Sequence[str] = (),
        queues: Sequence[QueuePartitionKey] = (),
        is_announced: bool = False,
        timeout_ms: int,
    ) -> int:
        """Make partitions, groups and queues part of a transaction; waits while the one before it is being ended.

        What `is_announced` must be part of it by now. Returns the transaction's number.

        Raises: as `TransactionCoordinator.add` or `verify`, and `CoordinatorRuntime.submit`.
        Cancellation: they may be part of it.
        """
        if is_announced:
            return await self._add(
                transaction, partitions=partitions, groups=groups, is_announced=True, timeout_ms=timeout_ms
            )

        async def ask(_wait_ms: int) -> int:
            remaining_ms = self._remaining_ms(deadline_ms)
            return await self._gathered(
                transaction, partitions=partitions, groups=groups, queues=queues, timeout_ms=remaining_ms
            )

        deadline_ms = self._clock.monotonic_ms() + timeout_ms
        must_wait = self.marker_sender.of(transaction.transactional_id) is not None
        until_ms = min(deadline_ms, self._clock.monotonic_ms() + ADD_WAIT_MS_MAX)
        return await self._behind_the_last(transaction.transactional_id, ask, until_ms, must_wait=must_wait)

    async def _behind_the_last(
        self, transactional_id: str, ask: Callable[[int], Awaitable[Response]], deadline_ms: int, *, must_wait: bool
    ) -> Response:
        """Ask for what the coordinator refuses while the last transaction is being ended.

        Args:
            ask: given the time that is left.
            must_wait: it is, and so not asked first: a refusal that is proved to be true costs a record.
        """
        while True:
            if must_wait:
                await self._wait_for_markers(transactional_id, deadline_ms)
            try:
                return await ask(self._remaining_ms(deadline_ms))
            except ConcurrentTransactions:
                if self._clock.monotonic_ms() + RETRY_PAUSE_MS >= deadline_ms:
                    raise
                await self._clock.sleep_ms(RETRY_PAUSE_MS)
                must_wait = True

    async def _wait_for_markers(self, transactional_id: str, deadline_ms: int) -> WaitResult:
        """Raises CoordinatorNotAvailable once this broker is cut off, because the markers would never arrive."""
        while True:
            remaining_ms = self._remaining_ms(deadline_ms)
            outcome = await self.marker_sender.wait(transactional_id, timeout_ms=min(remaining_ms, RECHECK_MS))
            if outcome != "late" or remaining_ms <= RECHECK_MS:
                return outcome
            self._runtime.serving_shard_of(transactional_id)

    def _is_continued(self, transactional_id: str) -> bool:
        """Is a transaction being ended that the next one continues?"""
        pending = self.marker_sender.of(transactional_id)
        return pending is not None and pending.continues

    async def _add(
        self,
        transaction: TransactionIdentity,
        *,
        partitions: Sequence[TopicIdPartition] = (),
        groups: Sequence[str] = (),
        queues: Sequence[QueuePartitionKey] = (),
        is_announced: bool = False,
        timeout_ms: int,
    ) -> int:
        if is_announced:
            verify = self._coordinator.verify
            return await self._ask(
                transaction.transactional_id,
                lambda entity, *now: verify(entity, transaction, partitions, groups, *now),
                timeout_ms=timeout_ms,
            )
        decide = self._coordinator.add
        return await self._ask(
            transaction.transactional_id,
            lambda entity, *now: decide(entity, transaction, partitions, groups, queues, *now),
            timeout_ms=timeout_ms,
        )

    async def note_refusals(self, report: RefusalReport, *, timeout_ms: int) -> None:
        """See `ReportRefusals`."""
        decide = self._coordinator.note_refusals
        await self._ask(
            report.transaction.transactional_id, lambda entity, *now: decide(entity, report, *now), timeout_ms
        )

    async def end(
        self,
        transaction: TransactionIdentity,
        outcome: Outcome,
        *,
        continues: bool = False,
        keeps_epoch: bool = False,
        timeout_ms: int,
    ) -> ProducerKey:
        """Commit or abort; returns what the next transaction is called.

        Args:
            continues, keeps_epoch: see `TransactionCoordinator.end`.

        Raises: as `TransactionCoordinator.end`, `ResentBatches.check` and `CoordinatorRuntime.submit`.
        Cancellation: it may be done.
        """
        deadline_ms = self._clock.monotonic_ms() + timeout_ms
        new_producer_id: int | None = None
        if transaction.producer_epoch >= TRANSACTION_EPOCH_MAX and not keeps_epoch:
            new_producer_id = await self._new_producer_id(deadline_ms)
        transactional_id = transaction.transactional_id
        stored: dict[RefusedBatch, bool] = {}

        def decide(entity: TransactionalId, now_ms: int, wall_ms: int) -> Result[TransactionRecord, EndResponse]:
            return self._coordinator.end(
                entity,
                transaction,
                outcome,
                new_producer_id,
                now_ms,
                wall_ms,
                continues=continues,
                keeps_epoch=keeps_epoch,
                stored=stored,
            )

        ask = partial(self._ask, transactional_id, decide)
        while True:
            must_wait = self._is_continued(transactional_id)
            response = await self._behind_the_last(transactional_id, ask, deadline_ms, must_wait=must_wait)
            if isinstance(response, ProducerKey):
                return response
            if not isinstance(response, UncheckedBatches):
                raise response
            stored |= await self._resent.check(
                transaction, response.batches, timeout_ms=min(self._remaining_ms(deadline_ms), CHECK_TIMEOUT_MS_MAX)
            )

    async def _new_producer_id(self, deadline_ms: int) -> int:
        try:
            async with asyncio.timeout(self._remaining_ms(deadline_ms) / 1000):
                return await self._ids.take()
        except (LogClusterError, TimeoutError) as error:
            raise CoordinatorNotAvailable(f"could not obtain a producer id from the controller: {error}") from error

    def _remaining_ms(self, deadline_ms: int) -> int:
        return max(1, deadline_ms - self._clock.monotonic_ms())

    # -- people ----------------------------------------------------------------------------------------------------

    async def abort(self, transactional_id: str, producer_epoch: int | None, *, timeout_ms: int) -> None:
        """Abort an open transaction. Raises: as `TransactionCoordinator.abort`."""
        decide = self._coordinator.abort
        await self._ask(
            transactional_id, lambda entity, *now: decide(entity, producer_epoch, *now), timeout_ms=timeout_ms
        )

    async def describe(self, transactional_id: str, *, timeout_ms: int) -> TransactionDescription:
        """Show an id; of a transaction that is being ended, who has not been told yet."""
        description = await self._ask(transactional_id, self._coordinator.describe, timeout_ms=timeout_ms)
        pending = self.marker_sender.of(transactional_id)
        if pending is None or description.listing.state in {"empty", "ongoing"}:
            return description
        return replace(
            description,
            partitions=tuple(pending.partitions),
            groups=tuple(pending.groups),
            queues=tuple(pending.queues),
        )

    async def list_transactions(self, states: Sequence[str] = ()) -> tuple[list[TransactionListing], Coverage]:
        """Ids that this broker coordinates, by name, and the shards that they cover.

        Args:
            states: only ids in one of these; none: in any. Without "empty" it takes little, however many ids there are.

        Raises:
            LogClusterError: a shard could not be read.
        """
        list_shard = partial(self._list_shard, with_empty=not states or "empty" in states)
        listings, coverage = await self._runtime.list_shards(list_shard)
        return sorted(found for found in listings if not states or found.state in states), coverage

    async def _list_shard(self, shard: Shard, *, with_empty: bool) -> list[TransactionListing]:
        found: list[TransactionListing] = []
        asked = {key: None for key, held in shard.held.items() if with_empty or held.entity.open is not None}
        if with_empty:
            async for page in self._stored.pages(shard.partition.topic_id_partition):
                for entity in page:
                    listing = self._coordinator.listing(entity, 0, 0).response
                    if entity.name in shard.held:
                        asked[entity.name] = None
                    elif listing is not None:
                        found.append(listing)
        for key in asked:
            listing = await self._runtime.submit(key, self._coordinator.listing, timeout_ms=LIST_TIMEOUT_MS)
            if listing is not None:
                found.append(listing)
        return found

    # -- what is committed -----------------------------------------------------------------------------------------

    def on_committed(self, shard: TopicPartition, key: str, entity: Any, result: Result[Any, Any]) -> None:
        """A decision is committed: tell the participants."""
        for record in result.records:
            if isinstance(record, OpenRecord) and record.value is not None and record.value.state != "ongoing":
                self._begin(shard, key, record.value)
                self._note_end(key, record.value.producer, result.records)

    def _note_end(self, key: str, producer: ProducerKey, records: Sequence[TransactionRecord]) -> None:
        """Count it, and tell people of one that was aborted otherwise than by its producer."""
        for record in records:
            if isinstance(record, IdRecord) and record.value is not None and record.value.last is not None:
                last = record.value.last
                if last.producer != producer:
                    continue  # nobody knows whether there was one
                self.ended_counts[last.outcome, last.cause] += 1
                if last.cause != "producer":
                    log.warning(
                        "transaction_aborted",
                        transactional_id=key,
                        producer_id=last.producer.producer_id,
                        producer_epoch=last.producer.producer_epoch,
                        reason=REASONS.get(last.cause, last.cause),
                    )

    def _begin(self, shard: TopicPartition, key: str, value: OpenValue) -> None:
        leader = self._leaders.get(shard)
        if leader is not None:  # otherwise the next leader tells them
            self.marker_sender.begin(shard, key, value, coordinator_epoch=leader.leadership.leader_epoch)

    def on_state(self, shard: TopicPartition, state: ShardState) -> None:
        """Go on with what an earlier leader decided; leave what the next one goes on with."""
        if state == "standby":
            self._leaders.pop(shard, None)
            self.marker_sender.leave(shard)
        elif state == "active":
            for served in self._runtime.shards:
                if served.index == shard.partition and served.leader is not None:
                    self._leaders[shard] = served.leader
                    for key, held in served.held.items():
                        # ablation ends-across-failovers: False
                        if held.entity.is_ending:
                            self._begin(shard, key, held.entity.open)

    def _on_notified(self, pending: PendingMarkers) -> None:
        """This is not recorded, so it needs no request."""
        leader, key = self._leaders[pending.shard], pending.transaction.transactional_id
        if key in leader.held:
            leader.held[key].entity.on_notified(pending.producer, self._clock.monotonic_ms())
            leader.reschedule(key)

    # -- ids that nobody uses ----------------------------------------------------------------------------------------

    async def run_sweeps(self) -> None:
        """Forget ids that nobody has used for long, from time to time, for ever."""
        await self._runtime.run_sweeps(self._sweep, interval=self.sweep_interval)

    async def _sweep(self, shard: Shard) -> None:
        decide = self._coordinator.forget_unused
        async for page in self._stored.pages(shard.partition.topic_id_partition):
            wall_ms = expiry_ms(self._clock)
            unused = [entity.name for entity in page if decide(entity, 0, wall_ms).response]
            for key in unused[:-1]:
                self._runtime.post(key, decide)
            if unused:  # one page after the other
                await self._runtime.submit(unused[-1], decide, timeout_ms=LIST_TIMEOUT_MS)


def _checked_id(transactional_id: str) -> str:
    check_transactional_id(transactional_id)
    return transactional_id
