"""Producer ids and transactions of Kafka clients.

There are two transaction protocols (KIP-890). Older clients keep their producer epoch, and add partitions and
groups to a transaction before they write to them. Newer clients, like the native ones, receive a new epoch when a
transaction completes. The request versions identify the protocol, so both can be used at the same time; see
docs/adr/0018.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from logcluster.api.kafka.codec.messages import MessageApi
from logcluster.api.kafka.errors import coordinator_error_code
from logcluster.api.kafka.requests import REQUEST_TIMEOUT_MS, Served
from logcluster.broker.requests.producers import ProducerIdRequests
from logcluster.broker.requests.transactions import TransactionRequests
from logcluster.core.coordinators.transactions.records import ProducerKey
from logcluster.core.coordinators.transactions.requests import InitTransactions
from logcluster.model.caller import Caller
from logcluster.model.errors import (
    InvalidProducerEpoch,
    InvalidTransactionTimeout,
    LogClusterError,
    ProducerFenced,
    TransactionAborted,
    TransactionalIdNotFound,
)
from logcluster.model.ids import TopicPartition
from logcluster.model.transactions import TransactionIdentity

INIT_PRODUCER_ID: Final = MessageApi("InitProducerId", (0, 5))
ADD_PARTITIONS: Final = MessageApi("AddPartitionsToTxn", (0, 3))
"""Versions above are only for brokers."""
ADD_OFFSETS: Final = MessageApi("AddOffsetsToTxn", (0, 4))
END_TXN: Final = MessageApi("EndTxn", (0, 5))
WITH_NEXT_EPOCH: Final = 5
"""From this version of EndTxn on a producer is told the epoch of its next transaction."""
INVALID_PRODUCER_ID_MAPPING: Final = 49
OPERATION_NOT_ATTEMPTED: Final = 55


class _Known(NamedTuple):
    """The first version of an API in which clients understand each transaction error."""

    fenced: int
    aborted: int | None = None


_KNOWN: Final = {
    INIT_PRODUCER_ID.api.key: _Known(fenced=4, aborted=5),
    ADD_PARTITIONS.api.key: _Known(fenced=2),
    ADD_OFFSETS.api.key: _Known(fenced=2, aborted=4),
    END_TXN.api.key: _Known(fenced=2, aborted=WITH_NEXT_EPOCH),
}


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

    def served(self) -> tuple[Served, ...]:
        """What is answered here."""
        return (
            INIT_PRODUCER_ID.served(self.init_producer_id),
            ADD_PARTITIONS.served(self.add_partitions),
            ADD_OFFSETS.served(self.add_offsets),
            END_TXN.served(self.end),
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
            return response(error_code=_code(INIT_PRODUCER_ID, request.version, error))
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

    async def add_partitions(self, request: Any, caller: Caller) -> Any:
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
            refused = await self._transactions.add_partitions(caller, transaction, named, timeout_ms=REQUEST_TIMEOUT_MS)
            codes = {key: coordinator_error_code(error) for key, error in refused.items()}
            others = OPERATION_NOT_ATTEMPTED if refused else 0
        except LogClusterError as error:
            others = _code(ADD_PARTITIONS, request.version, error)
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

    async def add_offsets(self, request: Any, caller: Caller) -> Any:
        """Make a group part of a transaction."""
        response = ADD_OFFSETS.response
        transaction = TransactionIdentity(request.transactional_id, request.producer_id, request.producer_epoch)
        try:
            await self._transactions.add_group(caller, transaction, request.group_id, timeout_ms=REQUEST_TIMEOUT_MS)
        except LogClusterError as error:
            return response(error_code=_code(ADD_OFFSETS, request.version, error))
        return response(error_code=0)

    # -- ends ------------------------------------------------------------------------------------------------------

    async def end(self, request: Any, caller: Caller) -> Any:
        """Commit or abort. Older versions cannot be told of another epoch: their producer goes on with the same one."""
        response = END_TXN.response
        transaction = TransactionIdentity(request.transactional_id, request.producer_id, request.producer_epoch)
        keeps_epoch = request.version < WITH_NEXT_EPOCH
        try:
            following = await self._transactions.end(
                caller,
                transaction,
                "commit" if request.committed else "abort",
                keeps_epoch=keeps_epoch,
                timeout_ms=REQUEST_TIMEOUT_MS,
            )
            if keeps_epoch and not following.is_of(ProducerKey(request.producer_id, request.producer_epoch)):
                raise ProducerFenced("the coordinator aborted the transaction and bumped the producer epoch")
        except LogClusterError as error:
            return response(error_code=_code(END_TXN, request.version, error))
        return response(error_code=0, producer_id=following.producer_id, producer_epoch=following.producer_epoch)


def _code(api: MessageApi, version: int, error: LogClusterError) -> int:
    """What a client of this version is told: clients take numbers that they do not know for final."""
    known = _KNOWN[api.api.key]
    if isinstance(error, TransactionalIdNotFound):
        return INVALID_PRODUCER_ID_MAPPING
    if isinstance(error, TransactionAborted) and (known.aborted is None or version < known.aborted):
        error = ProducerFenced("the producer epoch is no longer current")
    if isinstance(error, ProducerFenced) and version < known.fenced:
        return InvalidProducerEpoch.code
    return coordinator_error_code(error)
