"""Tracks undecided prepared transactions, and decides when to request their outcome from which client.

Clients that can resolve transactions keep a stream open for their name, so they need not accept connections. A
check-back goes to the client that has waited longest. It is recorded before it is sent, so that neither a client that
crashes on it nor a change of coordinator can exceed the limit on check-backs.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator
from heapq import heappop, heappush
from typing import Any, Final, NamedTuple

from logcluster.broker.coordinators.listeners import Listener, ShardState
from logcluster.broker.coordinators.runtime import CoordinatorRuntime
from logcluster.broker.coordinators.shard import Shard
from logcluster.core.coordinators.coverage import Coverage
from logcluster.core.coordinators.machine import Result
from logcluster.core.coordinators.transactions.prepared import PreparedTransactions, next_question_ms
from logcluster.core.coordinators.transactions.records import PreparedRecord, PreparedValue
from logcluster.core.rights.pools import Pool
from logcluster.model.errors import LogClusterError, NotCoordinator
from logcluster.model.ids import TopicIdPartition, TopicPartition
from logcluster.model.probes import probe
from logcluster.model.transactions import name_of
from logcluster.runtime.clock import Clock
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.scope import TaskScope
from logcluster.storage.shard_store import ShardStore
from logcluster.wire.transaction_records import TransactionRecordCodec

log = get_logger("transactions")

ASK_TIMEOUT_MS: Final = 5_000
RETRY_PAUSE_MS: Final = 1_000


class Undecided(NamedTuple):
    """A prepared transaction that waits for a decision."""

    value: PreparedValue
    shard: int
    due_ms: int | None
    """When to ask (monotonic); None: never again."""


def memory_of(token: str, value: PreparedValue) -> int:
    """Estimate what an undecided transaction keeps in memory. Its records are in the store."""
    return 600 + len(token) + len(value.user) + sum(150 + len(topic) for topic, _ in value.topic_sizes)


class _Name:
    """The clients that can resolve transactions of one name, and their pending check-backs.

    Attributes:
        due: the time and token of each check-back. Entries that no longer match `CheckBacks` are skipped.
        waiting: the idle clients, longest waiting first.
        stream_count: the number of clients, including those that are handling a check-back.
    """

    __slots__ = ("due", "shard", "stream_count", "timer", "waiting")

    def __init__(self, shard: int) -> None:
        self.shard = shard
        self.due: list[tuple[int, str]] = []
        self.waiting: deque[asyncio.Future[str]] = deque()
        self.stream_count = 0
        self.timer: asyncio.TimerHandle | None = None


class CheckBacks(Listener):
    """Schedules the check-backs of one broker, as a listener of the runtime.

    Args:
        scope: owns the tasks that search for undecided transactions when a leadership starts.
    """

    def __init__(
        self,
        prepared: PreparedTransactions,
        runtime: CoordinatorRuntime,
        *,
        codec: TransactionRecordCodec,
        clock: Clock,
        scope: TaskScope,
        pool: Pool,
    ) -> None:
        self._pool = pool
        self._prepared = prepared
        self._runtime = runtime
        self._codec = codec
        self._clock = clock
        self._scope = scope
        self._undecided: dict[str, Undecided] = {}
        self._names: dict[str, _Name] = {}
        self._changed: dict[int, set[str]] = {}
        """By shard that is being looked through: what has changed meanwhile."""
        runtime.listen(self)

    @property
    def undecided(self) -> dict[str, PreparedValue]:
        """What waits for a decision here, by token."""
        return {token: item.value for token, item in self._undecided.items()}

    @property
    def coverage(self) -> Coverage:
        """The shards whose undecided transactions are all known."""
        active = {shard.index for shard in self._runtime.shards if shard.state == "active"}
        return self._runtime.coverage(active.difference(self._changed))

    # -- clients ---------------------------------------------------------------------------------------------------

    async def watch(self, name: str) -> AsyncIterator[str]:
        """Give tokens of a name whose transactions are undecided, each when it is time to ask.

        Raises:
            NotCoordinator: the name is coordinated elsewhere, or has moved.
            LogClusterError: there is no coordinator yet.
        Cancellation: the client is not asked any more; a question that is under way counts.
        """
        asked = self._join(name)
        try:
            while self._is_here(name):
                token = await self._next(asked)
                if await self._may_ask(token):
                    yield token
        finally:
            asked.stream_count -= 1
            if not asked.stream_count:
                del self._names[name]
                if asked.timer is not None:
                    asked.timer.cancel()
        raise NotCoordinator("this broker is not the coordinator")

    def _is_here(self, name: str) -> bool:
        return self._runtime.shard_of(f"{name}#").state != "standby"

    def _join(self, name: str) -> _Name:
        asked = self._names.get(name)
        if asked is None:
            asked = self._names[name] = _Name(self._runtime.shard_of(f"{name}#").index)
            for token, item in self._undecided.items():
                if item.due_ms is not None and name_of(token) == name:
                    heappush(asked.due, (item.due_ms, token))
        asked.stream_count += 1
        return asked

    async def _next(self, asked: _Name) -> str:
        """Wait until there is something to ask."""
        waiter: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        asked.waiting.append(waiter)
        self._hand_out(asked)
        try:
            return await waiter
        except asyncio.CancelledError:
            if waiter.done() and not waiter.cancelled() and waiter.exception() is None:
                probe("transactions.question.client_gone")
                self._postpone(waiter.result())
            raise

    async def _may_ask(self, token: str) -> bool:
        """Write down that a client is about to be asked; False: there is nothing to ask any more, or not now."""
        try:
            return await self._runtime.submit(token, self._prepared.ask, timeout_ms=ASK_TIMEOUT_MS)
        except NotCoordinator:
            return False  # whoever is it now asks
        except LogClusterError as error:
            log.info("question_postponed", transactional_id=token, error=error.message)
            self._postpone(token)
            return False
        except asyncio.CancelledError:
            self._postpone(token)
            raise

    def _hand_out(self, asked: _Name) -> None:
        """Give what is due to who waits, and come again when something else will be."""
        if asked.timer is not None:
            asked.timer.cancel()
            asked.timer = None
        now_ms = self._clock.monotonic_ms()
        while asked.waiting and asked.due:
            due_ms, token = asked.due[0]
            item = self._undecided.get(token)
            if item is None or item.due_ms != due_ms:
                heappop(asked.due)
            elif due_ms > now_ms:
                loop = asyncio.get_running_loop()
                asked.timer = loop.call_later((due_ms - now_ms) / 1000, self._hand_out, asked)
                return
            else:
                heappop(asked.due)
                waiter = asked.waiting.popleft()
                if waiter.done():  # its client has gone
                    heappush(asked.due, (due_ms, token))
                else:
                    waiter.set_result(token)

    # -- what there is to ask --------------------------------------------------------------------------------------

    def _note(self, token: str, shard: int, value: PreparedValue | None) -> None:
        """A prepared transaction is like this now."""
        if value is None or value.outcome is not None:
            self._forget(token)
            return
        question_ms = next_question_ms(value, self._prepared.settings)
        due_ms: int | None = None
        if question_ms is not None:
            # A wall clock that has jumped back postpones it by no more than the longest pause.
            delay_ms = min(question_ms - self._clock.now_ms(), self._prepared.settings.check_back_delay_max_ms)
            due_ms = self._clock.monotonic_ms() + max(0, delay_ms)
        self._plan(token, Undecided(value, shard, due_ms))

    def _forget(self, token: str) -> None:
        if (item := self._undecided.pop(token, None)) is not None:
            self._pool.add(item.value.user, -memory_of(token, item.value))

    def _plan(self, token: str, item: Undecided) -> None:
        self._forget(token)
        self._pool.add(item.value.user, memory_of(token, item.value))
        self._undecided[token] = item
        asked = self._names.get(name_of(token))
        if asked is not None and item.due_ms is not None:
            heappush(asked.due, (item.due_ms, token))
            self._hand_out(asked)

    def _postpone(self, token: str) -> None:
        item = self._undecided.get(token)
        if item is not None:
            self._plan(token, item._replace(due_ms=self._clock.monotonic_ms() + RETRY_PAUSE_MS))

    def on_committed(self, shard: TopicPartition, key: str, entity: Any, result: Result[Any, Any]) -> None:
        """Follow what is committed."""
        for record in result.records:
            if isinstance(record, PreparedRecord):
                if shard.partition in self._changed:
                    self._changed[shard.partition].add(key)
                self._note(key, shard.partition, record.value)
                item = self._undecided.get(key)
                if item is not None and item.due_ms is None:
                    log.warning("transaction_left_undecided", transactional_id=key, questions=item.value.asked_count)

    # -- leaderships -----------------------------------------------------------------------------------------------

    def on_state(self, shard: TopicPartition, state: ShardState) -> None:
        """Look for what an earlier leader has left undecided; leave what the next one asks for."""
        if state == "standby":
            self._leave(shard.partition)
        elif state == "active":
            for served in self._runtime.shards:
                if served.index == shard.partition and served.epoch is not None:
                    self._changed[served.index] = set()
                    self._scope.spawn(self._load(served, served.epoch), name="undecided")

    def _leave(self, shard: int) -> None:
        self._changed.pop(shard, None)
        for token in [token for token, item in self._undecided.items() if item.shard == shard]:
            self._forget(token)
        for asked in self._names.values():
            if asked.shard == shard:
                for waiter in asked.waiting:
                    if not waiter.done():
                        waiter.set_exception(
                            NotCoordinator("the prepared transactions of this name have moved to another coordinator")
                        )

    async def _load(self, shard: Shard, epoch: int) -> None:
        key, codec = shard.partition.topic_id_partition, self._codec
        found = await self._runtime.store.read(lambda shards: _undecided(shards, codec, key))
        if shard.epoch != epoch:
            return
        changed = self._changed.pop(shard.index, set())
        for token, value in found:
            if token not in changed:
                self._note(token, shard.index, value)


def _undecided(
    store: ShardStore, codec: TransactionRecordCodec, shard: TopicIdPartition
) -> list[tuple[str, PreparedValue]]:
    """Every prepared transaction of a shard that nobody has decided about, without its records. Blocks."""
    found: list[tuple[str, PreparedValue]] = []
    start = b""
    while (first := store.first_key(shard, start)) is not None:
        entity = codec.entity_of(first)
        if "#" in entity:
            for key, data in store.read(shard, codec.prepared_key(entity)):
                record = codec.decode(key, data)
                if isinstance(record, PreparedRecord) and record.value is not None and record.value.outcome is None:
                    found.append((entity, record.value))
        start = codec.prefix(entity) + b"\xff" * 8
    return found
