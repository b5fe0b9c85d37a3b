"""A stream of Kafka clients, which refresh their metadata only after an error or a request timeout."""

from __future__ import annotations

from contextlib import closing
from functools import partial
from typing import Any, Final

from aiokafka.record.memory_records import MemoryRecords
from kafka.protocol.consumer import FetchRequest
from kafka.protocol.metadata import MetadataRequest
from kafka.protocol.producer import ProduceRequest

from logcluster.record.builder import BatchBuilder
from logcluster.record.compression import Compression
from logcluster_sim.event_loop import SimulationError
from logcluster_sim.lasting.stream import TIMEOUT_MS, Stream
from logcluster_sim.simulated_node import SimulatedNode
from logcluster_sim.workload.kafka.cluster import AGES, LEADER_NOT_AVAILABLE
from logcluster_sim.workload.kafka.connection import KafkaConnection, Refused

FETCH_WAIT_MS: Final = 500
SIZE_BYTES_MAX: Final = 1 << 20


class KafkaStream(Stream):
    """A producer with `acks=all`, and a consumer without a group."""

    kind = "kafka"
    _position = 0

    async def write(self, broker: SimulatedNode) -> None:
        with closing(await self.connect(await self.find_leader(broker))) as connection:
            while True:
                message = await self.next_message()
                request = self.produce_request(message)
                self._checked((await ask(connection, request)).responses[0].partition_responses[0])
                self.acknowledged(message)

    def produce_request(self, message: bytes, **producer: Any) -> ProduceRequest:
        builder = BatchBuilder(compression=Compression.NONE, size_bytes_max=SIZE_BYTES_MAX)
        builder.append(self.process.clock.now_ms(), None, message, ())
        part = ProduceRequest.TopicProduceData.PartitionProduceData(index=0, records=builder.build(**producer))
        topic = ProduceRequest.TopicProduceData(name=self.name, partition_data=[part])
        return ProduceRequest(transactional_id=self.owner or None, acks=-1, timeout_ms=TIMEOUT_MS, topic_data=[topic])

    async def read(self, broker: SimulatedNode) -> None:
        with closing(await self.connect(await self.find_leader(broker))) as connection:
            while True:
                part = FetchRequest.FetchTopic.FetchPartition(
                    partition=0, fetch_offset=self._position, partition_max_bytes=SIZE_BYTES_MAX
                )
                topic = FetchRequest.FetchTopic(topic=self.name, partitions=[part])
                request = FetchRequest(replica_id=-1, max_wait_ms=FETCH_WAIT_MS, min_bytes=1, topics=[topic])
                fetched = self._checked(self._checked(await ask(connection, request)).responses[0].partitions[0])
                batches = MemoryRecords(bytes(fetched.records or b""))
                while (batch := batches.next_batch()) is not None:
                    for record in batch:
                        if not batch.is_control_batch:
                            self.delivered(record.value or b"")
                        self._position = record.offset + 1

    async def _look_up(self, broker: SimulatedNode, request: Any) -> Any:
        if broker.is_paused:
            raise ConnectionError("real clients request metadata from a broker that has completed the handshake")
        with closing(await self.connect(broker)) as connection:
            return await ask(connection, request)

    async def find_leader(self, broker: SimulatedNode) -> SimulatedNode:
        topic = MetadataRequest.MetadataRequestTopic(name=self.name)
        response = await self._look_up(broker, MetadataRequest(topics=[topic], allow_auto_topic_creation=False))
        leader_id = self._checked(response.topics[0]).partitions[0].leader_id
        if leader_id < 0:
            raise Refused(LEADER_NOT_AVAILABLE, self.name)
        return self.world.nodes[leader_id]

    async def connect(self, broker: SimulatedNode) -> KafkaConnection:
        make = partial(KafkaConnection, self.name, lambda fault: self.world.loop.fail(SimulationError(fault)))
        return await self.process.network.connect(make, broker.kafka_endpoint, ssl_context=None)

    def _checked(self, response: Any) -> Any:
        if response.error_code:
            raise Refused(response.error_code, self.name)
        return response


async def ask(connection: KafkaConnection, request: Any) -> Any:
    version = AGES["old"][type(request).__name__.removesuffix("Request")]
    return await connection.ask(request, version, timeout_ms=TIMEOUT_MS)
