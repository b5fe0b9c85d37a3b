"""A scripted transactional producer that runs one step at a time, optionally as a read-process-write member."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from logcluster.client.client import Client
from logcluster.client.group.consumer import GroupConsumer
from logcluster.client.producer import Producer
from logcluster.client.transactions.transaction import Transaction
from logcluster.model.errors import LogClusterError
from logcluster_sim.check.payload import encode
from logcluster_sim.recording.consuming import polled
from logcluster_sim.recording.records import SentRecord
from logcluster_sim.scenarios.actors import Actor
from logcluster_sim.workload.ledger import Ledger
from logcluster_sim.workload.transacting import TransactionNote

if TYPE_CHECKING:
    from collections.abc import Coroutine

    from logcluster_sim.world import World

CHAIN: Final = "chain"


class TransactionalActor(Actor):
    """One scripted instance of a transactional id.

    Args:
        source: the topic that it reads as a member of `CHAIN`. If empty, it only writes.
    """

    def __init__(
        self,
        world: World,
        ledger: Ledger,
        name: str,
        transactional_id: str = "accounts",
        *,
        timeout_ms: int = 20_000,
        source: str = "",
    ) -> None:
        super().__init__(world, ledger, name)
        self._id = transactional_id
        self._timeout_ms = timeout_ms
        self._source = source
        self._count = 0
        self._client: Client | None = None
        self._producer: Producer | None = None
        self._consumer: GroupConsumer | None = None
        self._transaction: Transaction | None = None
        self._note: TransactionNote | None = None
        self.error: LogClusterError | None = None
        """How its last step failed."""

    async def _use(self, client: Client) -> None:
        start = self.voice.invoke("init_transactions", self._id, instance=self.name)
        producer = client.producer(transactional_id=self._id, transaction_timeout_ms=self._timeout_ms, linger_ms=0)
        async with producer:
            self.voice.ok(start, self._id)
            self._client, self._producer = client, producer
            if not self._source:
                await self._stay()
                return
            consumer = client.consumer(
                self._source, group=CHAIN, isolation="read_committed", session_timeout_ms=2_000, max_wait_ms=50
            )
            assert isinstance(consumer, GroupConsumer)
            async with consumer:
                self._consumer = consumer
                await self._stay()

    async def _do(self, step: Coroutine[Any, Any, None]) -> bool:
        """A step in the process of the client; returns whether it succeeded."""
        self.error = None
        try:
            await self.process.spawn(step, name="step")
        except LogClusterError as error:
            self.error = error
            return False
        return True

    async def begin(self, *, prepare: bool = False) -> bool:
        """Begin a transaction."""
        assert self._producer is not None, "open() must be called first"
        meta: dict[str, Any] = {"chain": CHAIN} if self._consumer is not None else {}
        self._note = TransactionNote(self.ledger, self.voice, transactional_id=self._id, instance=self.name, **meta)
        self._transaction = self._producer.transaction(self._consumer, prepare=prepare)

        async def enter() -> None:
            assert self._transaction is not None
            await self._transaction.__aenter__()

        if not await self._do(enter()):
            self._note.taken_back()
            return False
        return True

    async def send(self, topic: str, partition: int = 0) -> bool:
        """Write a record, and wait until it is in the log."""
        return await self._do(self._send(topic, partition))

    async def _send(self, topic: str, partition: int) -> None:
        assert self._transaction is not None and self._note is not None, "begin() must be called first"
        self._count += 1
        value = f"{self.name}-{self._count}"
        self.ledger.sent[value] = SentRecord(None, None, ())
        future = self._transaction.send_nowait(topic, encode(value), partition=partition)
        self._note.sends(f"{topic}-{partition}", value, future)
        await future

    async def process_some(self, target: str, *, timeout_ms: int = 3_000) -> int:
        """Read, and write one record for each that was read; returns how many."""
        count = 0

        async def work() -> None:
            nonlocal count
            assert self._consumer is not None and self._note is not None, "begin() must be called first"
            records = await self._consumer.read(100, timeout_ms=timeout_ms)
            count = len(records)
            if records:
                self._note.processes(polled(self.voice, records))
            for _ in records:
                await self._send(target, 0)

        await self._do(work())
        return count

    async def commit(self) -> bool:
        """Ask for the commit, and write down how it ended."""
        assert self._transaction is not None and self._note is not None, "begin() must be called first"
        transaction, note = self._transaction, self._note
        note.asks_for_commit()
        if await self._do(transaction.commit()):
            await note.committed()
            return True
        assert self.error is not None
        note.failed(self.error)
        return False

    async def prepare_and_decide(self, *, is_committed: bool) -> bool:
        """Prepare the transaction, then commit or abort its token."""
        assert self._client is not None and self._transaction is not None and self._note is not None, (
            "begin() must be called first"
        )
        client, transaction, note = self._client, self._transaction, self._note

        async def work() -> None:
            prepared = client.resume(await transaction.prepare())
            if is_committed:
                note.asks_for_commit()
                await prepared.commit()
                await note.committed()
            else:
                await prepared.abort()
                note.taken_back()

        return await self._do(work())

    async def abort(self) -> bool:
        """Abort."""
        assert self._transaction is not None and self._note is not None, "begin() must be called first"
        done = await self._do(self._transaction.abort())
        self._note.taken_back()
        return done
