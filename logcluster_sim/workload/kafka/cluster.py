"""State shared by the Kafka clients of one process: broker connections, partition leaders and coordinators."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Iterable, Mapping
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from kafka.protocol.metadata import FindCoordinatorRequest, MetadataRequest

from logcluster.model.ids import Endpoint
from logcluster.protocols.kafka.codec.messages import to_uuid
from logcluster_sim.workload.kafka.connection import ConnectionEnded, KafkaConnection, Refused

if TYPE_CHECKING:
    from logcluster_sim.process import Process

CONNECT_TIMEOUT_MS: Final = 1_000
UNKNOWN_SERVER_ERROR: Final = -1
LEADER_NOT_AVAILABLE: Final = 5
NO_ID: Final[Any] = to_uuid(bytes(16))

_VERSIONS: Final = {
    "Produce": (7, 9, 13),
    "Fetch": (11, 12, 18),
    "ListOffsets": (2, 5, 8),
    "Metadata": (4, 9, 13),
    "InitProducerId": (1, 3, 5),
    "AddPartitionsToTxn": (1, 3, 3),
    "AddOffsetsToTxn": (1, 3, 4),
    "TxnOffsetCommit": (3, 3, 5),
    "EndTxn": (1, 3, 5),
    "FindCoordinator": (1, 3, 6),
    "JoinGroup": (5, 7, 9),
    "SyncGroup": (3, 5, 5),
    "Heartbeat": (3, 4, 4),
    "LeaveGroup": (1, 4, 5),
    "OffsetCommit": (7, 8, 10),
    "OffsetFetch": (5, 7, 10),
}
AGES: Final[Mapping[str, Mapping[str, int]]] = MappingProxyType(
    {
        age: {name: versions[index] for name, versions in _VERSIONS.items()}
        for index, age in enumerate(("old", "middle", "new"))
    }
)
"""Versions that clients of some age speak."""


class PartitionLeader(NamedTuple):
    """The leader of a partition."""

    broker_id: int
    leader_epoch: int
    topic_id: Any


class Cluster:
    """One client process's view of the cluster.

    Args:
        bootstrap: the addresses of some brokers.
        age: the client's protocol generation, a key of `AGES`.
        on_fault: see `KafkaConnection`.
    """

    def __init__(
        self,
        process: Process,
        bootstrap: Iterable[Endpoint],
        *,
        client_id: str,
        age: str,
        rng: random.Random,
        on_fault: Callable[[str], None],
    ) -> None:
        self.process = process
        self._bootstrap = list(bootstrap)
        self._client_id = client_id
        self._versions = AGES[age]
        self._rng = rng
        self._on_fault = on_fault
        self._connections: dict[tuple[Endpoint, str], KafkaConnection] = {}
        self._brokers: dict[int, Endpoint] = {}
        self._leaders: dict[tuple[str, int], PartitionLeader] = {}
        self._coordinators: dict[tuple[int, str], int] = {}
        self.topic_names: dict[Any, str] = {}

    # -- connections ----------------------------------------------------------------------------------------------

    async def connection(self, endpoint: Endpoint, purpose: str = "") -> KafkaConnection:
        """An open connection; requests that wait long have one of their own, because all behind them waits, too.

        Raises:
            ConnectionEnded: there is none to be had.
        """
        known = self._connections.get((endpoint, purpose))
        if known is not None and not known.is_over:
            return known
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT_MS / 1000):
                made = await self.process.network.connect(self._make, endpoint, ssl_context=None)
        except (OSError, TimeoutError) as error:
            raise ConnectionEnded(f"{endpoint} cannot be reached: {error!r}") from error
        other = self._connections.get((endpoint, purpose))
        if other is not None and not other.is_over:
            made.close()  # somebody was faster
            return other
        self._connections[endpoint, purpose] = made
        return made

    def _make(self) -> KafkaConnection:
        return KafkaConnection(self._client_id, self._on_fault)

    async def broker(self, broker_id: int, purpose: str = "") -> KafkaConnection:
        """A connection to one broker.

        Raises:
            ConnectionEnded: it cannot be reached.
        """
        endpoint = self._brokers.get(broker_id)
        if endpoint is None:
            raise ConnectionEnded(f"the address of broker {broker_id} is unknown")
        return await self.connection(endpoint, purpose)

    async def any_broker(self) -> KafkaConnection:
        """A connection to some broker.

        Raises:
            ConnectionEnded: the one that was tried cannot be reached.
        """
        return await self.connection(self._rng.choice([*self._brokers.values(), *self._bootstrap]))

    def version(self, name: str) -> int:
        """Which version of a request this client speaks."""
        return self._versions[name]

    async def ask(self, connection: KafkaConnection, request: Any) -> Any:
        """Ask, and wait for the answer.

        Raises:
            ConnectionEnded: there will be none.
        """
        return await connection.ask(request, self.version(type(request).__name__.removesuffix("Request")))

    def refused(self, error_code: int, about: str) -> Refused:
        """The error of an answer; that a broker does not know what went wrong is a fault of its own."""
        error = Refused(error_code, about)
        if error_code == UNKNOWN_SERVER_ERROR:
            self._on_fault(error.message)
        return error

    def close(self) -> None:
        """End all connections."""
        for connection in self._connections.values():
            connection.close()

    # -- leaders --------------------------------------------------------------------------------------------------

    async def refresh(self, topics: Iterable[str]) -> None:
        """Ask where the partitions of these topics are.

        Raises:
            ConnectionEnded: the one that was asked did not say.
        """
        named = [MetadataRequest.MetadataRequestTopic(topic_id=NO_ID, name=name) for name in dict.fromkeys(topics)]
        request = MetadataRequest(topics=named, allow_auto_topic_creation=False)
        answer = await self.ask(await self.any_broker(), request)
        self._brokers = {broker.node_id: Endpoint(broker.host, broker.port) for broker in answer.brokers}
        for topic in answer.topics:
            if topic.error_code:
                self._leaders = {key: leader for key, leader in self._leaders.items() if key[0] != topic.name}
                continue
            topic_id = topic.topic_id or NO_ID
            self.topic_names[topic_id] = topic.name
            for partition in topic.partitions:
                leader = PartitionLeader(partition.leader_id, partition.leader_epoch, topic_id)
                self._leaders[topic.name, partition.partition_index] = leader

    def topic_id(self, topic: str) -> Any:
        """Of a topic that `refresh` was asked about; none in old versions of the protocol."""
        return next((topic_id for topic_id, name in self.topic_names.items() if name == topic), NO_ID)

    def partitions(self, topic: str) -> list[int]:
        """As far as known."""
        return sorted(index for name, index in self._leaders if name == topic)

    def forget(self, topic: str, partition: int) -> None:
        """The leader is another one than was known."""
        self._leaders.pop((topic, partition), None)

    async def leader(self, topic: str, partition: int) -> tuple[KafkaConnection, PartitionLeader]:
        """A connection to the leader of a partition.

        Raises:
            ConnectionEnded, Refused: it is not known, or cannot be reached; look again later.
        """
        leader = self._leaders.get((topic, partition))
        if leader is None:
            await self.refresh([topic])
            leader = self._leaders.get((topic, partition))
        if leader is None or leader.broker_id < 0:
            self.forget(topic, partition)
            raise Refused(LEADER_NOT_AVAILABLE, f"{topic}-{partition}")
        try:
            return await self.broker(leader.broker_id), leader
        except ConnectionEnded:
            self.forget(topic, partition)
            raise

    async def coordinator(self, kind: int, name: str) -> KafkaConnection:
        """A connection to the coordinator of a group (kind 0) or a transactional id (kind 1).

        Raises:
            ConnectionEnded, Refused: it is not known, or cannot be reached; look again later.
        """
        broker_id = self._coordinators.get((kind, name))
        if broker_id is None:
            broker_id = await self._find_coordinator(kind, name)
            self._coordinators[kind, name] = broker_id
        try:
            return await self.broker(broker_id, name)
        except ConnectionEnded:
            self.forget_coordinator(kind, name)
            raise

    def forget_coordinator(self, kind: int, name: str) -> None:
        """It is another one than was known."""
        self._coordinators.pop((kind, name), None)

    async def _find_coordinator(self, kind: int, name: str) -> int:
        request = FindCoordinatorRequest(key=name, key_type=kind, coordinator_keys=[name])
        answer = await self.ask(await self.any_broker(), request)
        found = answer.coordinators[0] if answer.coordinators else answer
        if found.error_code:
            raise self.refused(found.error_code, f"the coordinator of {name}")
        self._brokers.setdefault(found.node_id, Endpoint(found.host, found.port))
        return int(found.node_id)
