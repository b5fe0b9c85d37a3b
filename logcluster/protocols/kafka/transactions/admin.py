"""ListTransactions, DescribeTransactions and DescribeProducers."""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from logcluster.broker.requests.partitions import check_partition_count, in_turns
from logcluster.broker.requests.producers import ProducerRequests
from logcluster.broker.requests.transactions import TransactionRequests, VisibleTransaction, check_id_count
from logcluster.core.coordinators.transactions.requests import TransactionState
from logcluster.model.caller import Caller
from logcluster.model.errors import CoordinatorLoadInProgress, LogClusterError
from logcluster.protocols.kafka.codec.messages import MessageApi
from logcluster.protocols.kafka.errors import coordinator_error_code, error_code
from logcluster.protocols.kafka.requests import REQUEST_TIMEOUT_MS, Request, Served

LIST_TRANSACTIONS: Final = MessageApi("ListTransactions", (0, 1))
DESCRIBE_TRANSACTIONS: Final = MessageApi("DescribeTransactions", (0, 0))
DESCRIBE_PRODUCERS: Final = MessageApi("DescribeProducers", (0, 0))
STATES: Final[dict[TransactionState, str]] = {
    "empty": "Empty",
    "ongoing": "Ongoing",
    "committing": "PrepareCommit",
    "aborting": "PrepareAbort",
}
KAFKA_STATES: Final = {*STATES.values(), "CompleteCommit", "CompleteAbort", "Dead", "PrepareEpochFence"}
"""Those that we do not have are no mistake: nothing is in them."""


class _Named(NamedTuple):
    """A partition in the form that `broker.requests` expects."""

    topic: str
    partition: int
    topic_id: bytes = b""


class TransactionAdminRequests:
    """Describes the transactional ids that this broker coordinates, and the producers of its partitions."""

    def __init__(self, transactions: TransactionRequests, producers: ProducerRequests) -> None:
        self._transactions = transactions
        self._producers = producers

    def served(self) -> tuple[Served, ...]:
        """What is answered here."""
        return (
            LIST_TRANSACTIONS.served(self.list_transactions),
            DESCRIBE_TRANSACTIONS.served(self.describe_transactions),
            DESCRIBE_PRODUCERS.served_to(self.describe_producers),
        )

    async def list_transactions(self, request: Any, caller: Caller) -> Any:
        """List transactional ids."""
        response = LIST_TRANSACTIONS.response
        wanted, producer_ids = set(request.state_filters), set(request.producer_id_filters)
        states = [state for state, name in STATES.items() if name in wanted]
        listings, coverage = await self._transactions.list_transactions(caller, states if wanted else None)
        if coverage.loading:
            return response(error_code=CoordinatorLoadInProgress.code)
        return response(
            unknown_state_filters=sorted(wanted - KAFKA_STATES),
            transaction_states=[
                response.TransactionState(
                    transactional_id=listing.transactional_id,
                    producer_id=listing.producer.producer_id,
                    transaction_state=STATES[listing.state],
                )
                for listing in listings
                if (not producer_ids or listing.producer.producer_id in producer_ids)
                and (request.duration_filter < 0 or (listing.started_ms and listing.open_ms > request.duration_filter))
            ],
        )

    async def describe_transactions(self, request: Any, caller: Caller) -> Any:
        """Show transactional ids; errors are per id."""
        response = DESCRIBE_TRANSACTIONS.response
        check_id_count(request.transactional_ids)
        answers: list[Any] = []
        for name in request.transactional_ids:
            try:
                found = await self._transactions.describe(caller, name, timeout_ms=REQUEST_TIMEOUT_MS)
                answers.append(self._described(found))
            except LogClusterError as error:
                answers.append(
                    response.TransactionState(transactional_id=name, error_code=coordinator_error_code(error))
                )
        return response(transaction_states=answers)

    def _described(self, found: VisibleTransaction) -> Any:
        state = DESCRIBE_TRANSACTIONS.response.TransactionState
        description, listing, topics = found.description, found.description.listing, found.topic_names
        partitions: dict[str, list[int]] = {}
        for topic_id, partition in description.partitions:
            if topic_id in topics:
                partitions.setdefault(topics[topic_id], []).append(partition)
        return state(
            transactional_id=listing.transactional_id,
            transaction_state=STATES[listing.state],
            transaction_timeout_ms=description.timeout_ms,
            transaction_start_time_ms=listing.started_ms or -1,
            producer_id=listing.producer.producer_id,
            producer_epoch=listing.producer.producer_epoch,
            topics=[state.TopicData(topic=topic, partitions=numbers) for topic, numbers in partitions.items()],
        )

    async def describe_producers(self, message: Any, request: Request) -> Any:
        """Say who writes to partitions; errors are per partition."""
        response = DESCRIBE_PRODUCERS.response
        check_partition_count([index for topic in message.topics for index in topic.partition_indexes])
        return response(
            topics=[
                response.TopicResponse(
                    name=topic.name,
                    partitions=[
                        self._partition(request.caller, topic.name, index)
                        async for index in in_turns(topic.partition_indexes, request.turns)
                    ],
                )
                async for topic in in_turns(message.topics, request.turns)
            ]
        )

    def _partition(self, caller: Caller, topic: str, index: int) -> Any:
        part = DESCRIBE_PRODUCERS.response.TopicResponse.PartitionResponse
        try:
            producers = self._producers.describe(caller, _Named(topic, index))
        except LogClusterError as error:
            return part(partition_index=index, error_code=error_code(error), error_message=error.message)
        return part(
            partition_index=index,
            active_producers=[
                part.ProducerState(
                    producer_id=producer.producer_id,
                    producer_epoch=producer.producer_epoch,
                    last_sequence=producer.last_sequence,
                    last_timestamp=producer.last_timestamp_ms,
                    coordinator_epoch=producer.coordinator_epoch,
                    current_txn_start_offset=producer.open_offset,
                )
                for producer in producers
            ],
        )
