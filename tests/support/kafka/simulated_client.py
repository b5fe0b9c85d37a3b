"""Sends single Kafka requests to the nodes of a simulated cluster, and never retries by itself."""

from __future__ import annotations

from contextlib import closing
from functools import partial
from typing import Any

from kafka.protocol.producer import ProduceRequest

from logcluster.record.builder import BatchBuilder
from logcluster.record.compression import Compression
from logcluster_sim.event_loop import SimulationError
from logcluster_sim.workload.kafka.connection import KafkaConnection
from logcluster_sim.world import World


def batch_of(*values: bytes, timestamp_ms: int, **producer: Any) -> bytes:
    builder = BatchBuilder(compression=Compression.NONE, size_bytes_max=1 << 20)
    for value in values:
        builder.append(timestamp_ms, None, value, ())
    return builder.build(**producer)


async def ask(world: World, node_id: int, request: Any, version: int) -> Any:
    make = partial(KafkaConnection, "test", lambda fault: world.loop.fail(SimulationError(fault)))
    endpoint = world.nodes[node_id].kafka_endpoint
    with closing(await world.driver.network.connect(make, endpoint, ssl_context=None)) as connection:
        return await connection.ask(request, version, timeout_ms=60_000)


async def produce(
    world: World,
    node_id: int,
    batches: dict[str, bytes],
    *,
    acks: int = -1,
    transactional_id: str | None = None,
    version: int = 7,
    timeout_ms: int = 5_000,
) -> list[int]:
    """Send a batch to partition 0 of each topic, and return the error codes."""
    data = ProduceRequest.TopicProduceData
    topics = [
        data(name=name, partition_data=[data.PartitionProduceData(index=0, records=batch)])
        for name, batch in batches.items()
    ]
    request = ProduceRequest(transactional_id=transactional_id, acks=acks, timeout_ms=timeout_ms, topic_data=topics)
    response = await ask(world, node_id, request, version)
    return [topic.partition_responses[0].error_code for topic in response.responses]
