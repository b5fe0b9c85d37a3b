"""Reads and changes the registry's state, which any number of instances share through the topic alone.

A write is a transaction under the one transactional id of all instances. Before it commits, the writer reads the topic
up to its own first record, and aborts unless that is the state on which it decided. Its response waits for the commit
marker, so a reader needs only the last stable offset and never waits for an open transaction.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Awaitable, Callable
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar

from logcluster.apps.schema_registry.account import DENIALS, TOPIC, TRANSACTIONAL_ID
from logcluster.apps.schema_registry.errors import Code, RegistryError, StoreUnusable
from logcluster.apps.schema_registry.records import Origin, encode
from logcluster.apps.schema_registry.topic_log import TopicLog
from logcluster.model.backoff import Backoff
from logcluster.model.errors import (
    LogClusterError,
    OffsetNotAvailable,
    RequestError,
    UnknownTopicId,
    UnknownTopicOrPartition,
)
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX
from logcluster.model.printable import printable

if TYPE_CHECKING:
    from logcluster.apps.schema_registry.account import Account
    from logcluster.apps.schema_registry.state import Outcome, State
    from logcluster.client.producer import Producer
    from logcluster.runtime.clock import Clock

READ_TIMEOUT_MS: Final = 8_000
WRITE_TIMEOUT_MS: Final = 25_000
KNOWN_WAIT_MS: Final = 500
"""How long a read that the last known state can answer waits for the cluster."""
TRANSACTION_TIMEOUT_MS: Final = 15_000
BACKOFF_MS_MAX: Final = 500
FOLLOW_INTERVAL_MS: Final = 2_000
TOPIC_SPREAD_MS: Final = 250
"""The pause after creating the topic, so that other instances are not told that it does not exist after a write."""
BARRIER_KEY: Final = b"barrier"
"""The key of a tombstone that changes nothing. Only the current leader can acknowledge it."""
BARRIER_VALID_MS: Final = 1_000
"""Less than it takes to replace a leader that is cut off. It limits the writes that unknown ids can cause."""
BARRIER_TIMEOUT_MS: Final = 3_000
TOPIC_CONFIG: Final = {
    "cleanup.policy": "compact",
    "max.message.bytes": BATCH_SIZE_BYTES_MAX,
    "unclean.leader.election.enable": False,
}

Result = TypeVar("Result")
Decide = Callable[["State"], Awaitable["Outcome"]]
log = logging.getLogger("logcluster.registry")


@dataclass(slots=True)
class _Write:
    """A request's progress over its attempts."""

    decide: Decide
    commit: tuple[int, Outcome] | None = None
    """The first offset and the outcome of a transaction that may have been committed."""
    is_acknowledged: bool = False


class Store:
    """The registry's state. Its methods raise only `RegistryError`.

    Attributes:
        problem: Why the last periodic check failed, or None if the instance is ready.
    """

    def __init__(self, account: Account, clock: Clock, generator: random.Random) -> None:
        self.problem: RegistryError | None = RegistryError(Code.STORE_FAILED, "The registry is starting.")
        self._account = account
        self._clock = clock
        self._generator = generator
        self._log = TopicLog(account, clock)
        self._write_lock = asyncio.Lock()
        self._is_failing = False
        self._barrier_lock = asyncio.Lock()
        self._barrier_due_ms = clock.monotonic_ms()

    async def read(self, *, is_enough: Callable[[State], bool] | None = None) -> State:
        """A state with every write that was acknowledged before the call, unless the leader is deposed and cut off.

        Args:
            is_enough: Whether a state can answer the request. If the last known one can, it serves during an outage.
        """
        if is_enough is None or not is_enough(self._log.state):
            return await self._retry(self._log.catch_up, READ_TIMEOUT_MS)
        if not self._is_failing:
            with suppress(RegistryError):
                await self._retry(self._log.catch_up, KNOWN_WAIT_MS)
        return self._log.state

    async def read_confirmed(self) -> State:
        """As `read`, but never the last known state, and from a leader that has just acknowledged a record."""
        return await self._retry(self._read_after_barrier, READ_TIMEOUT_MS)

    async def _read_after_barrier(self) -> State:
        async with self._barrier_lock:
            now_ms = self._clock.monotonic_ms()
            # Reading first keeps the barrier out of a topic that is absent, foreign or damaged.
            if now_ms >= self._barrier_due_ms and (await self._log.catch_up()).has_origin:
                client = await self._account.client()
                async with client.producer(idempotent=False, delivery_timeout_ms=BARRIER_TIMEOUT_MS) as producer:
                    await producer.send(TOPIC, None, BARRIER_KEY, partition=0)
                self._barrier_due_ms = now_ms + BARRIER_VALID_MS
        return await self._log.catch_up()

    async def write(self, decide: Decide) -> tuple[State, Any]:
        """Commit a decision, and return the state after it and its response. `decide` may be called repeatedly."""
        state = await self.read()
        outcome = await decide(state)
        if not outcome.records:
            return state, outcome.response
        last = (state, outcome)

        async def decide_once(current: State) -> Outcome:
            nonlocal last
            if current is not last[0]:
                last = (current, await decide(current))
            return last[1]

        write = _Write(decide_once)
        outcome = await self._retry(partial(self._attempt, write), WRITE_TIMEOUT_MS, is_write=True)
        return last[0].applied(outcome.records), outcome.response

    async def _attempt(self, write: _Write) -> Outcome:
        client = await self._account.client()
        await self._log.catch_up()  # fails if the topic was deleted or is not the registry's
        if not self._log.exists:
            await client.admin.create_topic(TOPIC, partitions=1, config=TOPIC_CONFIG, exist_ok=True)
            await self._clock.sleep_ms(TOPIC_SPREAD_MS)
        if not write.is_acknowledged:
            # Opening the producer fences the previous writer, and ends the transaction that it left open.
            async with client.producer(
                transactional_id=TRANSACTIONAL_ID,
                transaction_timeout_ms=TRANSACTION_TIMEOUT_MS,
                delivery_timeout_ms=TRANSACTION_TIMEOUT_MS,
            ) as producer:
                if write.commit is not None:
                    await self._log.read_to(write.commit[0] + 1)
                    if self._log.is_committed(write.commit[0]):
                        return write.commit[1]
                    write.commit = None
                state = await self._log.catch_up()
                outcome = await write.decide(state)
                if not outcome.records:
                    return outcome
                await self._commit(producer, state, outcome, write)
        assert write.commit is not None
        await self._log.read_to(write.commit[0] + 1)
        return write.commit[1]

    async def _commit(self, producer: Producer, state: State, outcome: Outcome, write: _Write) -> None:
        records = outcome.records if state.has_origin else (Origin(), *outcome.records)
        async with producer.transaction() as transaction:
            sent = [transaction.send_nowait(TOPIC, value, key, partition=0) for key, value in map(encode, records)]
            await transaction.flush()
            offset = (await sent[0]).offset
            await self._verify(state, offset)
            write.commit = (offset, outcome)
        write.is_acknowledged = True

    async def _verify(self, state: State, offset: int) -> None:
        """Only an acknowledged offset is certainly past all earlier commits: a deposed leader reports an old end."""
        if await self._log.read_to(offset) is not state:
            raise OffsetNotAvailable("other instances keep changing the registry")

    async def _retry(
        self, attempt: Callable[[], Awaitable[Result]], timeout_ms: int, *, is_write: bool = False
    ) -> Result:
        reason, backoff = "the cluster did not answer", Backoff(20, BACKOFF_MS_MAX)
        with suppress(TimeoutError):
            # A writer keeps the lock while it backs off, or the next one would fence the other instance at once.
            async with asyncio.timeout(timeout_ms / 1000), self._write_lock if is_write else nullcontext():
                while True:
                    try:
                        return await attempt()
                    except LogClusterError as error:
                        await self._raise_if_lasting(error)
                        reason = error.message
                    await self._clock.sleep_ms(self._generator.randint(1, backoff.next_ms()))
        if is_write:
            raise RegistryError(Code.TIMED_OUT, f"The change timed out, and may or may not be stored: {reason}.")
        raise RegistryError(Code.STORE_FAILED, f"The registry cannot read the topic {TOPIC}: {reason}.")

    async def _raise_if_lasting(self, error: LogClusterError) -> None:
        if isinstance(error, DENIALS):
            with suppress(LogClusterError):
                await self._account.check_rights(must_create=not self._log.exists)
        await self._account.note(error)
        if isinstance(error, RequestError) and not isinstance(error, UnknownTopicOrPartition | UnknownTopicId):
            raise StoreUnusable(f"The cluster refuses a request of the registry: {error.message}.") from error

    async def check(self) -> None:
        """Read the topic and check the account's rights. A change of the result is logged."""

        async def attempt() -> None:
            await self._log.catch_up()
            await self._account.check_rights(must_create=not self._log.exists)

        problem = None
        try:
            await self._retry(attempt, READ_TIMEOUT_MS)
        except RegistryError as error:
            problem = error
        self._is_failing = problem is not None and not isinstance(problem, StoreUnusable)
        if problem is None and self.problem is not None:
            log.info("ready, with %d subjects", len(self._log.state.subjects))
        elif problem is not None and (self.problem is None or self.problem.message != problem.message):
            log.warning("%s", printable(problem.message))
        self.problem = problem

    async def follow(self) -> None:
        """Keep the state and `problem` current, so that an outage finds this instance with all schemas."""
        while True:
            await self.check()
            await self._clock.sleep_ms(FOLLOW_INTERVAL_MS if self.problem is None else BACKOFF_MS_MAX)
