"""The transactional IDs of the relays, and their calls to the transaction coordinators.

An ID names its broker's process, so that others can end its transaction once that broker is gone.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import count
from typing import Final

import grpc

from logcluster.broker.coordinators.internal_topic import CoordinatorAddress
from logcluster.broker.metadata.loader import MetadataLoader
from logcluster.broker.peers import Peers, RetryPolicy
from logcluster.broker.requests.transactions import TransactionHost
from logcluster.core.coordinators.transactions.records import ProducerKey
from logcluster.core.coordinators.transactions.requests import InitTransactions
from logcluster.core.metadata.image import MetadataDelta, MetadataImage
from logcluster.model.caller import NODE_USER
from logcluster.model.errors import (
    InvalidProducerEpoch,
    InvalidTransactionState,
    LogClusterError,
    ProducerFenced,
    TransactionAborted,
)
from logcluster.model.internal_topics import CATALOG_TOPIC, TRANSACTION_TOPIC
from logcluster.model.probes import probe
from logcluster.model.transactions import Outcome, TransactionIdentity
from logcluster.runtime.clock import Clock
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.v1 import transactions_pb2 as pb, transactions_pb2_grpc
from logcluster.wire.transaction_identity import OUTCOME_TO_MESSAGE, transaction_to_message

TIMEOUT_MS: Final = 30_000
"""Of a transaction, and of each call about it."""
TRUSTED_MS: Final = 60_000
"""A coordinator may have forgotten an ID that has been idle for longer."""
POLL_MS: Final = 500
SWEEP_MS: Final = 10_000
"""How long coordinators look for abandoned transactions after a broker has failed. Its requests may be on their way."""
RETRY_POLICY: Final = RetryPolicy(backoff_ms=20, attempt_timeout_ms=2_000)
_INSTANCE_ID: Final = "relay"
_NAME: Final = re.compile(r"__relay\.([0-9]{1,10})\.([0-9a-f]+)\.[0-9]+")


class TransactionIds:
    """Lends this broker's IDs, each to one transaction at a time. It must be subscribed to the metadata.

    Args:
        host: the coordinator on this broker.
        timeout_ms_max: returns the longest timeout that coordinators accept.
    """

    def __init__(
        self,
        host: TransactionHost,
        peers: Peers,
        *,
        process: tuple[int, bytes],
        timeout_ms_max: Callable[[], int],
        metadata: MetadataLoader,
        clock: Clock,
        scope: TaskScope,
    ) -> None:
        self._host = host
        self._peers = peers
        self._timeout_ms_max = timeout_ms_max
        self._metadata = metadata
        self._clock = clock
        self._scope = scope
        self._names = (f"__relay.{process[0]}.{process[1].hex()}.{number}" for number in count())
        self._idle: list[tuple[TransactionIdentity, int]] = []
        """The next transaction of each unused ID, and when the coordinator named it."""
        self._sweep_until_ms: int | None = None

    async def begin(self) -> TransactionIdentity:
        """Return the identity of a new transaction."""
        if not self._idle:
            return await self._init(next(self._names))
        transaction, named_ms = self._idle.pop()
        if self._clock.monotonic_ms() - named_ms < TRUSTED_MS:
            return transaction
        return await self._init(transaction.transactional_id)

    async def end(self, transaction: TransactionIdentity, wanted: Outcome) -> Outcome:
        """Decide a transaction, and return its outcome, which an earlier decision may have fixed."""

        async def end_locally(timeout_ms: int) -> None:
            await self._host.end(transaction, wanted, timeout_ms=timeout_ms)

        async def end_remotely(channel: grpc.aio.Channel, timeout_ms: int) -> None:
            identity, outcome = transaction_to_message(transaction), OUTCOME_TO_MESSAGE[wanted]
            request = pb.EndTransactionRequest(transaction=identity, outcome=outcome)
            await _stub(channel).EndTransaction(request, timeout=timeout_ms / 1000)

        locate = partial(self._locate, transaction.transactional_id)
        try:
            await self._peers.call(
                locate, local=end_locally, remote=end_remotely, policy=RETRY_POLICY, timeout_ms=TIMEOUT_MS
            )
        except LogClusterError as error:
            # These responses also cover earlier attempts, whose outcome `Peers` reports as unknown.
            responses = (error, error.__cause__)
            if any(isinstance(one, TransactionAborted) for one in responses):
                return "abort"
            if any(isinstance(one, InvalidTransactionState) for one in responses):
                return "abort" if wanted == "commit" else "commit"
            raise
        return wanted

    async def complete(self, transaction: TransactionIdentity) -> TransactionIdentity:
        """Wait until the durable queues know the outcome of a transaction. Return the next one of its ID."""
        return await self._init(transaction.transactional_id)

    def release(self, following: TransactionIdentity) -> None:
        """Take an ID back. Its coordinator will forget the last outcome, so no light queue may still need that."""
        self._idle.append((following, self._clock.monotonic_ms()))

    async def await_outcome(self, transaction: TransactionIdentity) -> Outcome:
        """For a light queue: wait until a transaction is abandoned or overdue, and abort it unless it has committed."""
        overdue_ms = self._clock.monotonic_ms() + TIMEOUT_MS
        while True:
            await self._clock.sleep_ms(POLL_MS)
            if self._is_abandoned(transaction.transactional_id) or self._clock.monotonic_ms() >= overdue_ms:
                try:
                    return await self.end(transaction, "abort")
                except InvalidProducerEpoch, ProducerFenced:  # it was aborted before its batch arrived
                    return "abort"
                except LogClusterError:
                    continue

    def on_metadata(self, image: MetadataImage, delta: MetadataDelta) -> None:
        """Abort the transactions of failed brokers, which would block their queues until the timeout."""
        if delta.changed_broker_ids and image.topic_by_name(TRANSACTION_TOPIC) and image.topic_by_name(CATALOG_TOPIC):
            if self._sweep_until_ms is None and not self._scope.is_closed:
                self._scope.spawn(self._sweep(), name="abandoned-transactions")
            self._sweep_until_ms = self._clock.monotonic_ms() + SWEEP_MS

    async def _sweep(self) -> None:
        while self._clock.monotonic_ms() < (self._sweep_until_ms or 0):
            with suppress(LogClusterError):
                listings, _ = await self._host.list_transactions(["ongoing"])
                for name, _, producer, *_ in listings:
                    if self._is_abandoned(name):
                        probe("relay.transaction.abandoned")
                        await self._host.end(_identity(name, producer), "abort", timeout_ms=2 * POLL_MS)
            await self._clock.sleep_ms(POLL_MS)
        self._sweep_until_ms = None

    def _is_abandoned(self, name: str) -> bool:
        if (found := _NAME.fullmatch(name)) is None:
            return False
        broker = self._metadata.image.brokers.get(int(found[1]))
        return broker is None or broker.is_fenced or broker.incarnation_id.hex() != found[2]

    async def _init(self, name: str) -> TransactionIdentity:
        """A repeated call changes nothing, and returns when the ID's last transaction is complete."""
        limit_ms = min(TIMEOUT_MS, self._timeout_ms_max())

        async def init_locally(timeout_ms: int) -> ProducerKey:
            request = InitTransactions(name, limit_ms, _INSTANCE_ID, principal=NODE_USER)
            return await self._host.init(request, timeout_ms=timeout_ms)

        async def init_remotely(channel: grpc.aio.Channel, timeout_ms: int) -> ProducerKey:
            request = pb.InitTransactionsRequest(transactional_id=name, timeout_ms=limit_ms, instance_id=_INSTANCE_ID)
            response = await _stub(channel).InitTransactions(request, timeout=timeout_ms / 1000)
            return ProducerKey(response.producer_id, response.producer_epoch)

        locate = partial(self._locate, name)
        producer = await self._peers.call(
            locate, local=init_locally, remote=init_remotely, policy=RETRY_POLICY, timeout_ms=TIMEOUT_MS
        )
        return _identity(name, producer)

    async def _locate(self, name: str) -> CoordinatorAddress:
        (found,) = await self._host.locate([name])
        if isinstance(found, LogClusterError):
            raise found
        return found


def _identity(name: str, producer: ProducerKey) -> TransactionIdentity:
    return TransactionIdentity(name, producer.producer_id, producer.producer_epoch)


def _stub(channel: grpc.aio.Channel) -> transactions_pb2_grpc.TransactionServiceAsyncStub:
    return transactions_pb2_grpc.TransactionServiceStub(channel)
