"""Routes requests about prepared transactions on one broker to the shard that owns the token."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator, Sequence

from logcluster.broker.coordinators.runtime import CoordinatorRuntime
from logcluster.broker.coordinators.transactions.check_back import CheckBacks, memory_of
from logcluster.core.coordinators.coverage import Coverage
from logcluster.core.coordinators.machine import Result
from logcluster.core.coordinators.transactions.coordinator import TransactionCoordinator
from logcluster.core.coordinators.transactions.prepared import (
    PreparedContent,
    PreparedTransactions,
    check_token,
    next_question_ms,
)
from logcluster.core.coordinators.transactions.records import PreparedRecord, PreparedValue, TransactionRecord
from logcluster.core.coordinators.transactions.transactional_id import TransactionalId, check_transactional_id
from logcluster.core.metadata.image import MetadataImage
from logcluster.core.metadata.standby_topics import check_writable
from logcluster.core.rights.pools import Pool
from logcluster.model.transactions import Outcome
from logcluster.runtime.clock import Clock
from logcluster.runtime.scope import TaskScope
from logcluster.wire.transaction_records import TransactionRecordCodec


class LocalPreparedHost:
    """The prepared transactions that this broker coordinates.

    Attributes:
        check_backs: the undecided transactions, and the clients that can resolve them.
    """

    def __init__(
        self,
        coordinator: TransactionCoordinator,
        runtime: CoordinatorRuntime,
        *,
        codec: TransactionRecordCodec,
        image: Callable[[], MetadataImage],
        clock: Clock,
        scope: TaskScope,
        pool: Pool,
    ) -> None:
        self._pool = pool
        self._image = image
        self._prepared = PreparedTransactions(coordinator)
        self._runtime = runtime
        self.check_backs = CheckBacks(self._prepared, runtime, codec=codec, clock=clock, scope=scope, pool=pool)

    async def prepare(
        self,
        token: str,
        content: bytes,
        record_count: int,
        *,
        topic_sizes: Sequence[tuple[str, int]] = (),
        user: str = "",
        timeout_ms: int,
    ) -> None:
        """Put records aside. Raises: as `PreparedTransactions.prepare`, `check_token` and `CoordinatorRuntime.submit`.

        Cancellation: it may be done.
        """
        check_token(token)

        def decide(entity: TransactionalId, now_ms: int, wall_ms: int) -> Result[TransactionRecord, None]:
            if entity.prepared is None:
                for topic, _ in topic_sizes:
                    check_writable(self._image().topic_by_name(topic))
            result = self._prepared.prepare(
                entity, content, record_count, now_ms, wall_ms, topic_sizes=topic_sizes, user=user
            )
            for record in result.records:
                if isinstance(record, PreparedRecord) and record.value is not None:
                    self._pool.check(user, memory_of(token, record.value))
            return result

        await self._runtime.submit(token, decide, timeout_ms=timeout_ms)

    async def describe(self, token: str, *, timeout_ms: int) -> PreparedContent:
        """Show one; no answer, and no refusal, comes from a leader that was deposed unawares.

        Raises: as `PreparedTransactions.describe`, `check_token` and `CoordinatorRuntime.submit`.
        """
        check_token(token)
        return await self._runtime.submit(token, self._prepared.describe, timeout_ms=timeout_ms, is_linearizable=True)

    async def content(self, token: str, *, timeout_ms: int) -> bytes:
        """What waits under a token that somebody has just begun to use.

        Raises: as `describe`.
        """
        return (await self._runtime.submit(token, self._prepared.describe, timeout_ms=timeout_ms)).content

    async def end(self, token: str, outcome: Outcome, *, timeout_ms: int) -> None:
        """Decide without appending anything.

        Raises: as `PreparedTransactions.end`, `check_token` and `CoordinatorRuntime.submit`.
        Cancellation: it may be done.
        """
        check_token(token)
        decide = self._prepared.end
        await self._runtime.submit(
            token, lambda entity, *now: decide(entity, outcome, *now), timeout_ms=timeout_ms, is_linearizable=True
        )

    def list_undecided(self) -> tuple[list[tuple[str, PreparedValue]], Coverage]:
        """Undecided ones that this broker coordinates, the oldest first, and the shards that they cover."""
        found = sorted(self.check_backs.undecided.items(), key=lambda item: (item[1].prepared_ms, item[0]))
        return found, self.check_backs.coverage

    def waiting_sizes(self) -> Iterator[tuple[str, int]]:
        """Topic and size of the undecided records here; for storage quotas."""
        for value in self.check_backs.undecided.values():
            yield from value.topic_sizes

    def next_question_ms(self, value: PreparedValue) -> int | None:
        """When a client is to be asked next, by the wall clock."""
        return next_question_ms(value, self._prepared.settings)

    def watch(self, name: str) -> AsyncIterator[str]:
        """Tokens to ask a client about; see `CheckBacks.watch`."""
        check_transactional_id(name)
        return self.check_backs.watch(name)
