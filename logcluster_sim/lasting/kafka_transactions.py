"""A stream of Kafka transactions. Like librdkafka, it looks for another broker only after the errors that say so."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from itertools import count
from typing import Any, Final

from kafka.protocol.metadata import FindCoordinatorRequest
from kafka.protocol.producer import (
    AddOffsetsToTxnRequest,
    AddPartitionsToTxnRequest,
    EndTxnRequest,
    InitProducerIdRequest,
    TxnOffsetCommitRequest,
)

from logcluster.model.errors import CoordinatorNotAvailable, NotCoordinator, NotLeaderOrFollower
from logcluster_sim.lasting.kafka import KafkaStream, ask
from logcluster_sim.lasting.stream import RETRY_MS
from logcluster_sim.simulated_node import SimulatedNode
from logcluster_sim.workload.kafka.connection import ConnectionEnded, KafkaConnection, Refused
from logcluster_sim.workload.kafka.member import GROUP
from logcluster_sim.workload.kafka.transactions import CONCURRENT_TRANSACTIONS, TRANSACTION

TRANSACTION_TIMEOUT_MS: Final = 60_000
MOVED: Final = frozenset(error.code for error in (CoordinatorNotAvailable, NotCoordinator, NotLeaderOrFollower))


class _Target:
    """A leader or a coordinator. A lookup first asks the broker that was used last, even if that one is cut off."""

    def __init__(
        self, stream: KafkaStream, broker: SimulatedNode, find: Callable[[SimulatedNode], Awaitable[SimulatedNode]]
    ) -> None:
        self._stream, self._broker, self._find = stream, broker, find
        self._connection: KafkaConnection | None = None

    async def call(self, request: Any, code_of: Callable[[Any], int] = lambda response: response.error_code) -> Any:
        """Repeat a request until it succeeds. Raises `Refused` for an error that is not retriable."""
        while True:
            if self._connection is None:
                self._connection = await self._connect()
            try:
                response = await ask(self._connection, request)
                code = code_of(response)
            except ConnectionEnded:
                code = NotCoordinator.code
            if not code:
                return response
            if code in MOVED:
                self._connection.close()
                self._connection = None
            elif code != CONCURRENT_TRANSACTIONS and not (error := Refused(code, self._stream.name)).retriable:
                raise error
            await self._stream.process.clock.sleep_ms(RETRY_MS)

    async def _connect(self) -> KafkaConnection:
        brokers = [node for node in self._stream.world.nodes.values() if node.is_broker]
        while True:
            try:
                self._broker = await self._find(self._broker)
                return await self._stream.connect(self._broker)
            except ConnectionEnded, Refused, OSError:
                self._broker = brokers[brokers.index(self._broker) - 1]
                await self._stream.process.clock.sleep_ms(RETRY_MS)


class KafkaTransactionStream(KafkaStream):
    """Each transaction has one message, and an offset of `group`."""

    kind = "kafka-transaction"
    group = ""

    async def write(self, broker: SimulatedNode) -> None:
        leader = _Target(self, broker, self.find_leader)
        coordinator = _Target(self, broker, partial(self._find_coordinator, TRANSACTION, self.owner))
        group = _Target(self, broker, partial(self._find_coordinator, GROUP, self.group))
        init = InitProducerIdRequest(transactional_id=self.owner, transaction_timeout_ms=TRANSACTION_TIMEOUT_MS)
        started = await coordinator.call(init)
        producer = {"producer_id": started.producer_id, "producer_epoch": started.producer_epoch}
        identity = {"transactional_id": self.owner, **producer}
        for sequence in count():
            message = await self.next_message()
            await self._add_partition(coordinator, identity)
            produce = self.produce_request(message, base_sequence=sequence, is_transactional=True, **producer)
            await leader.call(produce, lambda response: response.responses[0].partition_responses[0].error_code)
            await coordinator.call(AddOffsetsToTxnRequest(group_id=self.group, **identity))
            await self._commit_offset(group, identity, sequence)
            await coordinator.call(EndTxnRequest(committed=True, **identity))
            self.acknowledged(message)

    async def _add_partition(self, coordinator: _Target, identity: dict[str, Any]) -> None:
        topic = AddPartitionsToTxnRequest.AddPartitionsToTxnTopic(name=self.name, partitions=[0])
        fields = {f"v3_and_below_{name}": value for name, value in identity.items()}
        await coordinator.call(
            AddPartitionsToTxnRequest(v3_and_below_topics=[topic], **fields),
            lambda response: response.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code,
        )

    async def _commit_offset(self, group: _Target, identity: dict[str, Any], offset: int) -> None:
        topic = TxnOffsetCommitRequest.TxnOffsetCommitRequestTopic
        part = topic.TxnOffsetCommitRequestPartition(partition_index=0, committed_offset=offset, committed_metadata="")
        await group.call(
            TxnOffsetCommitRequest(group_id=self.group, topics=[topic(name=self.name, partitions=[part])], **identity),
            lambda response: response.topics[0].partitions[0].error_code,
        )

    async def _find_coordinator(self, key_type: int, key: str, broker: SimulatedNode) -> SimulatedNode:
        response = await self._look_up(broker, FindCoordinatorRequest(key=key, key_type=key_type))
        return self.world.nodes[self._checked(response).node_id]
