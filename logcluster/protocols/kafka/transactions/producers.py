"""Producer ids and transactions of Kafka clients.

There are two transaction protocols (KIP-890). Older clients keep their producer epoch, and add partitions and
groups to a transaction before they write to them. Newer clients, like the native ones, receive a new epoch when a
transaction completes. The request versions identify the protocol, so both can be used at the same time; see
docs/adr/0018.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final
from weakref import WeakKeyDictionary

from logcluster.broker.requests.producers import ProducerIdRequests
from logcluster.broker.requests.transactions import TransactionRequests
from logcluster.core.coordinators.transactions.records import ProducerKey
from logcluster.core.coordinators.transactions.requests import InitTransactions
from logcluster.model.caller import Caller
from logcluster.model.errors import (
    CoordinatorNotAvailable,
    InvalidTransactionState,
    InvalidTransactionTimeout,
    LogClusterError,
    NotCoordinator,
    ProducerFenced,
)
from logcluster.model.ids import TopicPartition
from logcluster.model.transactions import TransactionIdentity
from logcluster.protocols.kafka.codec.messages import MessageApi
from logcluster.protocols.kafka.errors import (
    ADD_OFFSETS_CODES,
    ADD_PARTITIONS_CODES,
    END_TXN_CODES,
    INIT_TRANSACTIONS_CODES,
    PRODUCER_ID_CODES,
)
from logcluster.protocols.kafka.requests import REQUEST_TIMEOUT_MS, Presence, Request, Served

INIT_PRODUCER_ID: Final = MessageApi("InitProducerId", (0, 5), code_of=PRODUCER_ID_CODES)
ADD_PARTITIONS: Final = MessageApi("AddPartitionsToTxn", (0, 3))
"""Versions above are only for brokers."""
ADD_OFFSETS: Final = MessageApi("AddOffsetsToTxn", (0, 4))
END_TXN: Final = MessageApi("EndTxn", (0, 5))
WITH_NEXT_EPOCH: Final = 5
"""From this version of EndTxn on a producer is told the epoch of its next transaction."""
OPERATION_NOT_ATTEMPTED: Final = 55


class KafkaTransactionRequests:
    """Handles producer requests. For a transactional id, this broker must be its coordinator.

    Args:
        ids: allocates ids to producers without a transactional id.
        new_instance_id: generates instance ids, which Kafka producers do not send.
    """

    def __init__(
        self, transactions: TransactionRequests, *, ids: ProducerIdRequests, new_instance_id: Callable[[], str]
    ) -> None:
        self._transactions = transactions
        self._ids = ids
        self._new_instance_id = new_instance_id
        self._refused: WeakKeyDictionary[Presence, int] = WeakKeyDictionary()
        """The hash of the producer whose last request on a connection failed to add partitions or a group."""

    def served(self) -> tuple[Served, ...]:
        """What is answered here."""
        return (
            INIT_PRODUCER_ID.served(self.init_producer_id),
            ADD_PARTITIONS.served_to(self.add_partitions),
            ADD_OFFSETS.served_to(self.add_offsets),
            END_TXN.served_to(self.end),
        )

    # -- producers -------------------------------------------------------------------------------------------------

    async def init_producer_id(self, request: Any, caller: Caller) -> Any:
        """Give a producer its id, and fence those before it that had the same transactional id.

        One without a transactional id gets a new id whenever it asks, as in Kafka: it begins again at sequence 0.
        """
        response = INIT_PRODUCER_ID.response
        if request.transactional_id is None:
            return response(producer_id=await self._ids.take(caller), producer_epoch=0)
        try:
            producer = await self._transactions.init(caller, self._init(request), timeout_ms=REQUEST_TIMEOUT_MS)
        except LogClusterError as error:
            return response(error_code=INIT_TRANSACTIONS_CODES(error, request.version))
        return response(producer_id=producer.producer_id, producer_epoch=producer.producer_epoch)

    def _init(self, request: Any) -> InitTransactions:
        if request.transaction_timeout_ms <= 0:
            raise InvalidTransactionTimeout("the transaction timeout must be larger than 0")
        resumes = request.producer_id >= 0
        return InitTransactions(
            transactional_id=request.transactional_id,
            timeout_ms=request.transaction_timeout_ms,
            instance_id="" if resumes else self._new_instance_id(),
            resumes=resumes,
            latest=ProducerKey(request.producer_id, request.producer_epoch) if resumes else None,
        )

    # -- participants ----------------------------------------------------------------------------------------------

    async def add_partitions(self, request: Any, origin: Request) -> Any:
        """Make partitions part of a transaction: all of them, or none."""
        response = ADD_PARTITIONS.response
        result = response.AddPartitionsToTxnTopicResult
        part = result.AddPartitionsToTxnPartitionResult
        transaction = TransactionIdentity(
            request.v3_and_below_transactional_id,
            request.v3_and_below_producer_id,
            request.v3_and_below_producer_epoch,
        )
        named = [
            TopicPartition(topic.name, index) for topic in request.v3_and_below_topics for index in topic.partitions
        ]
        codes: dict[tuple[str, int], int] = {}
        try:
            refused = await self._transactions.add_partitions(
                origin.caller, transaction, named, timeout_ms=REQUEST_TIMEOUT_MS
            )
            codes = {key: ADD_PARTITIONS_CODES(error, request.version) for key, error in refused.items()}
            others = OPERATION_NOT_ATTEMPTED if refused else 0
        except LogClusterError as error:
            others = ADD_PARTITIONS_CODES(error, request.version)
        self._note_addition(origin, transaction, others)
        return response(
            results_by_topic_v3_and_below=[
                result(
                    name=topic.name,
                    results_by_partition=[
                        part(partition_index=partition, partition_error_code=codes.get((topic.name, partition), others))
                        for partition in topic.partitions
                    ],
                )
                for topic in request.v3_and_below_topics
            ]
        )

    async def add_offsets(self, request: Any, origin: Request) -> Any:
        """Make a group part of a transaction."""
        response = ADD_OFFSETS.response
        transaction = TransactionIdentity(request.transactional_id, request.producer_id, request.producer_epoch)
        code = 0
        try:
            await self._transactions.add_group(
                origin.caller, transaction, request.group_id, timeout_ms=REQUEST_TIMEOUT_MS
            )
        except LogClusterError as error:
            code = ADD_OFFSETS_CODES(error, request.version)
        self._note_addition(origin, transaction, code)
        return response(error_code=code)

    def _note_addition(self, origin: Request, transaction: TransactionIdentity, code: int) -> None:
        if origin.presence is None:
            return
        if code in (0, CoordinatorNotAvailable.code, NotCoordinator.code):
            self._refused.pop(origin.presence, None)  # the transaction may start, here or on another connection
        else:
            self._refused[origin.presence] = hash(transaction)

    # -- ends ------------------------------------------------------------------------------------------------------

    async def end(self, request: Any, origin: Request) -> Any:
        """Commit or abort. Older versions cannot be told of another epoch: their producer goes on with the same one."""
        response = END_TXN.response
        transaction = TransactionIdentity(request.transactional_id, request.producer_id, request.producer_epoch)
        keeps_epoch = request.version < WITH_NEXT_EPOCH
        was_refused = origin.presence is not None and self._refused.pop(origin.presence, None) == hash(transaction)
        try:
            following = await self._transactions.end(
                origin.caller,
                transaction,
                "commit" if request.committed else "abort",
                keeps_epoch=keeps_epoch,
                timeout_ms=REQUEST_TIMEOUT_MS,
            )
            if keeps_epoch and not following.is_of(ProducerKey(request.producer_id, request.producer_epoch)):
                raise ProducerFenced("the coordinator aborted the transaction and bumped the producer epoch")
        except LogClusterError as error:
            if was_refused and keeps_epoch and not request.committed and isinstance(error, InvalidTransactionState):
                # librdkafka aborts a transaction that never started. The coordinator takes that for an attempt to abort
                # the previous, committed one, and its error would be fatal.
                return response(error_code=0)
            if keeps_epoch and error.facts.get("cause") == "refusal":
                return response(error_code=InvalidTransactionState.code)  # the usual code would blame another producer
            return response(error_code=END_TXN_CODES(error, request.version))
        return response(error_code=0, producer_id=following.producer_id, producer_epoch=following.producer_epoch)
