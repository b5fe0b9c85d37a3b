"""The relay's session with a queue's core. It is one worker, which holds the records of all listeners' consumers."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple, Protocol

from logcluster.broker.queues.group_queues import DirectWorker
from logcluster.broker.queues.sessions import OpenSession
from logcluster.broker.queues.window import Portion
from logcluster.broker.relay.consuming.environment import Environment
from logcluster.broker.replication.leadership import Leadership
from logcluster.core.catalog.queue_topics import DELIVERY_COUNT_MAX
from logcluster.core.queues.deliveries import Refusal, Settlement, by_delivery_count
from logcluster.core.queues.queue_partition import QueuePartitionState
from logcluster.model.caller import NODE_USER, Caller
from logcluster.model.errors import InvalidRecordState, LogClusterError, NotLeaderOrFollower
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX, MIB
from logcluster.model.probes import probe
from logcluster.model.transactions import TransactionIdentity

LOAD_TIMEOUT_MS: Final = 30_000
JOIN_TIMEOUT_MS: Final = 3_000
READER_WAIT_MS: Final = 500
ROUND_COUNT_MAX: Final = 1_000
FIRST_ROUND_COUNT: Final = 16
ROUND_SIZE_BYTES: Final = 1 * MIB
RESERVED_AHEAD_MIN: Final = 8
RESERVED_AHEAD_MAX: Final = 4_096
_CALLER: Final = Caller(NODE_USER, "lane", "", "relay", is_node=True)

ACCEPT: Final = Settlement((), 0, "accept")
REJECT: Final = Settlement((), 0, "reject")
FAIL: Final = Settlement((), 0, "release")
RETURN: Final = Settlement((), 0, "release", is_returned=True)
GIVE_BACK: Final = Settlement((), 0, "release", is_returned=True, is_unseen=True)


class StockUser(DirectWorker, Protocol):
    """The owner of a `Stock`. Only one of its tasks uses the stock."""

    def wait(self) -> Awaitable[None]:
        """Return after the next `on_queue_changed` at the latest."""


class Taken(NamedTuple):
    """Locked records, and their delivery counts by offset in delivery order."""

    counts: dict[int, int]
    portions: Sequence[Portion]


_NOTHING: Final = Taken({}, ())


class Stock:
    """The records of one queue under one leadership. Creating it starts loading the queue."""

    def __init__(self, leadership: Leadership, environment: Environment, user: StockUser) -> None:
        self._environment = environment
        self._user = user
        self._session_id = f"relay-{environment.incarnation_id.hex()}"
        self._group = environment.queues.group(leadership.replica.topic)
        self._driver = self._group.open(leadership)
        self._group.direct_workers[self._driver] = user
        self._round_count = FIRST_ROUND_COUNT
        self.taking_count = 0
        """The records that `take` has locked and not returned yet."""
        self.is_awaited = False
        self.is_open = False

    @property
    def core(self) -> QueuePartitionState:
        """The loaded queue. Raises `NotLeaderOrFollower` after its end."""
        if self._driver.core is None:
            raise NotLeaderOrFollower("the leader has changed", topic=self._driver.topic, partition=0)
        return self._driver.core

    @property
    def has_delivery_limit(self) -> bool:
        """An AMQP policy can change this at any time."""
        return self._group.policy.failure_count_limit < DELIVERY_COUNT_MAX

    async def open(self) -> None:
        """Wait for the queue's state, and start the session."""
        driver = self._driver
        core = await driver.require_core(timeout_ms=LOAD_TIMEOUT_MS)
        core.relayed.session_id = self._session_id
        self._group.open_session(
            OpenSession(group=driver.topic, topics=(driver.topic,), session_id=self._session_id, order=driver.order),
            _CALLER,
        )
        self.is_open = True
        driver.reader.read_on()

    def close(self) -> None:
        """End the session. Records that it still holds are returned."""
        self._group.direct_workers.pop(self._driver, None)
        self.set_awaited(False)
        self._group.end_session(self._session_id)
        if self._driver.core is not None:
            self._driver.core.relayed.end_session()

    def abandon(self) -> None:
        """The broker is shutting down: leave the stored state as it is, so that the next leader accepts claims."""
        self._group.direct_workers.pop(self._driver, None)

    def note_consumer(self) -> None:
        """Store that the queue has had a consumer."""
        self.core.relayed.note_consumer()
        self._driver.touch()

    def set_awaited(self, is_awaited: bool) -> None:
        """See `QueuePartitionDriver.set_awaited`."""
        self.is_awaited = is_awaited
        self._driver.set_awaited(is_awaited)

    async def until(self, condition: Callable[[], bool]) -> None:
        """Wait until a condition on the queue holds."""
        while not condition():
            await self._user.wait()

    async def _read_past(self, offset: int) -> None:
        reader = self._driver.reader
        reader.read_on()
        await self.until(lambda: self.core.read_offset > offset or not reader.is_reading or reader.failure is not None)

    async def _scan_past(self, offsets: Sequence[int]) -> None:
        """Wait until a new leader has found records that may have been delivered out of turn."""
        reader = self._driver.reader

        def is_known() -> bool:
            return self.core.priorities is None or self.core.priorities.knows(offsets)

        if not is_known():
            reader.read_on()
            await self.until(lambda: is_known() or not reader.is_reading or reader.failure is not None)

    # Taking.

    @property
    def has_ready(self) -> bool:
        """Whether `take` may find a record now."""
        return self._driver.share(1) > 0

    @property
    def takeable_count(self) -> int:
        """The most records that `take` may find now."""
        return min(self._driver.share(1), self._round_count)

    @property
    def fitting_count(self) -> int:
        """About how many records have the size of a round."""
        return max(1, ROUND_SIZE_BYTES // self._driver.record_size_bytes)

    async def await_reader(self) -> None:
        """Wait briefly if a committed record is about to be ready."""
        driver = self._driver
        with suppress(TimeoutError):
            async with asyncio.timeout(READER_WAIT_MS / 1000):
                await self.until(
                    lambda: (
                        self.has_ready
                        or not self.ready_count
                        or not (driver.reader.is_reading or self.core.is_starting)
                    )
                )

    @property
    def is_holding_back(self) -> bool:
        """Whether ready records cannot be taken yet."""
        return self._driver.is_holding_back

    async def find_next(self) -> None:
        """Wait until a record is ready, or all that are committed now have been read."""
        driver, reader = self._driver, self._driver.reader
        end_offset = driver.leadership.replica.last_stable_offset
        if driver.limit is not None:
            await driver.limit.settle()
        reader.require_scan()
        while not self.has_ready:
            if (failure := reader.failure or reader.store_failure) is not None:
                raise failure
            is_reading = reader.is_reading and self.core.read_offset < end_offset
            if not (driver.is_holding_back or self.core.is_starting or is_reading):
                return
            await self._user.wait()

    def require_scan(self) -> None:
        """Take nothing until the priorities of all records that are committed now are known."""
        self._driver.reader.require_scan()

    async def take(self, count_max: int, credit: int) -> Taken:
        """Lock up to this many records, and return when they may be sent. The reservation grows with `credit`.

        Raises:
            LogClusterError: the log cannot be read; nothing is locked.
        """
        driver = self._driver
        count = min(count_max, self._round_count, self.fitting_count)
        acquired = driver.acquire(self._session_id, count) if self.has_ready else None
        if acquired is None:
            return _NOTHING
        offsets, core = acquired.offsets, self.core
        counts: dict[int, int] = {}
        if len(acquired.deliveries) == 1:
            counts = dict.fromkeys(offsets, acquired.deliveries[0].delivery_count)
        else:
            for part, delivery_count in by_delivery_count(acquired, offsets):
                counts.update(dict.fromkeys(part, delivery_count))
        window_count = core.held_count(self._session_id) + credit
        # ablation redelivery-reservation: skip
        core.relayed.reserve(offsets[-1], min(max(2 * window_count, RESERVED_AHEAD_MIN), RESERVED_AHEAD_MAX))
        core.relayed.pass_held(self._environment.clock.monotonic_ms())
        self.taking_count = len(offsets)
        try:
            portions, left = await driver.bodies(self._session_id, acquired)
        except LogClusterError:
            await self.settle(counts, GIVE_BACK)
            raise
        else:
            if left:
                await self.settle({offset: counts[offset] for offset in left}, GIVE_BACK)
            # ablation redelivery-reservation: False
            if not self.core.relayed.is_reserved(offsets[-1]):
                await self.until(lambda: self.core.relayed.is_reserved(offsets[-1]))
        finally:
            self.taking_count = 0
        if sum([len(portion.offsets) for portion in portions]) < len(offsets):  # some were deleted or given back
            counts = {offset: counts[offset] for portion in portions for offset in portion.offsets}
        return await self._limit_size(Taken(counts, portions))

    async def _limit_size(self, taken: Taken) -> Taken:
        """Adapt the next round to the size of these records, and give back what would make a frame too large."""
        portions = taken.portions
        size_bytes = batches_bytes = 0
        for batch, offsets in portions:
            size_bytes += batch.records_size_bytes * len(offsets) // len(batch.cut.offsets)
            batches_bytes += batch.records_size_bytes
        fitting_count = max(1, len(taken.counts) * ROUND_SIZE_BYTES // max(1, size_bytes))
        self._round_count = min(4 * self._round_count, fitting_count, ROUND_COUNT_MAX)
        if batches_bytes <= BATCH_SIZE_BYTES_MAX:
            return taken
        kept: dict[int, int] = {}
        rest, size_bytes = taken.counts, 0
        for offset, record_size_bytes in (item for portion in portions for item in portion.sizes()):
            if size_bytes >= BATCH_SIZE_BYTES_MAX or (kept and record_size_bytes > BATCH_SIZE_BYTES_MAX):
                probe("relay.consume.round_too_large")
                await self.settle(rest, GIVE_BACK)
                break
            kept[offset] = rest.pop(offset)
            size_bytes += record_size_bytes
        return Taken(kept, portions)

    @property
    def ready_count(self) -> int:
        """The number of records that nobody holds."""
        return self.core.waiting.counts(self._driver.leadership.replica.last_stable_offset).ready

    # Settling.

    async def settle(self, counts: Mapping[int, int], outcome: Settlement) -> None:
        """Apply one of this module's outcomes to deliveries, given their counts by offset. It is not stored yet."""
        if not counts:
            return
        if self.core.priorities is not None:
            await self._scan_past(sorted(counts))
        elif outcome is not ACCEPT and max(counts) >= self.core.read_offset:
            await self._read_past(max(counts))  # a claimed record gets a history only once it has been read
        settlements = [
            Settlement(offsets, count, outcome.kind, outcome.is_returned, is_unseen=outcome.is_unseen)
            for count, offsets in _by_count(counts).items()
        ]
        self._driver.settle_now(self._session_id, settlements)
        self._environment.turns.spend(len(counts) * (1 if outcome is ACCEPT else 10))

    async def accept(
        self,
        counts: Mapping[int, int],
        outcome: Settlement,
        transaction: TransactionIdentity,
        answer: Callable[[LogClusterError | None], None],
    ) -> None:
        """Accept or reject deliveries when a transaction commits. `answer` is called once that is stored or fails."""
        if self.core.priorities is not None:
            await self._scan_past(sorted(counts))
        elif max(counts) >= self.core.read_offset:
            await self._read_past(max(counts))

        def notify(refused: Sequence[Refusal], error: LogClusterError | None) -> None:
            if refused:
                error = InvalidRecordState(f"a message cannot be settled: {refused[0].reason}", hint="")
            answer(error)

        settlements = [Settlement(offsets, count, outcome.kind) for count, offsets in _by_count(counts).items()]
        accepting = self._environment.queues.transactions.accept(
            self._driver, self._session_id, settlements, transaction, notify, timeout_ms=JOIN_TIMEOUT_MS
        )
        self._environment.scope.spawn(accepting, name="accept")
        self._environment.turns.spend(10 * len(counts))

    def claim(self, offsets: Sequence[int], delivery_count: int) -> list[int]:
        """Lock records again that an earlier leader delivered. Return those that were still available."""
        core, now_ms = self.core, self._environment.clock.monotonic_ms()
        # Any other record was not delivered by an earlier leader: an unclean election has reused its offset.
        offsets = [offset for offset in offsets if offset < core.relayed.doubtful_offset]
        for first_offset, last_offset in _runs(offsets):
            core.claim(self._session_id, first_offset, last_offset, delivery_count, now_ms)
        self._driver.touch()
        return core.relayed.holding(offsets, delivery_count)


def _by_count(counts: Mapping[int, int]) -> dict[int, list[int]]:
    distinct = set(counts.values())
    if len(distinct) == 1:
        return {distinct.pop(): sorted(counts)}
    grouped: dict[int, list[int]] = {}
    for offset in sorted(counts):
        grouped.setdefault(counts[offset], []).append(offset)
    return grouped


def _runs(offsets: Iterable[int]) -> Iterator[tuple[int, int]]:
    """Yield the first and last offset of each run of consecutive offsets."""
    first = last = None
    for offset in sorted(offsets):
        if first is None or last is None:
            first = offset
        elif offset > last + 1:
            yield first, last
            first = offset
        last = offset
    if first is not None and last is not None:
        yield first, last
