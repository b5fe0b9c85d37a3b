"""One count of `calls.py`, with the code of one version: `calls_side.py PARTITIONS FLUSH_MODE CALLERS ROUNDS`."""

from __future__ import annotations

import json
import logging
import sys
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random
from types import FrameType
from typing import Any

from kafka.protocol.producer import ProduceRequest

import logcluster
import logcluster_sim
from logcluster.record.builder import build_batch
from logcluster.runtime.build import running_build
from logcluster_sim.event_loop import CURRENT_PROCESS
from logcluster_sim.workload.kafka.cluster import Cluster
from logcluster_sim.workload.kafka.producer import Identity, new_identity
from logcluster_sim.world import World, WorldOptions

PACKAGE = f"{Path(logcluster.__file__).parent}/"
SIMULATOR = (str(Path(logcluster_sim.__file__).parent), f"{PACKAGE}testing/")
TOPIC = "calls"
CHECKPOINT_INTERVAL_MS = 5_000
WARM_UP_ROUNDS = 3


@contextmanager
def counting(world: World) -> Iterator[dict[str, list[int]]]:
    """Yield the calls and bytecodes by function, for the brokers' code and the libraries that it calls."""
    functions: dict[str, list[int]] = defaultdict(lambda: [0, 0])
    brokers = {node.process for node in world.nodes.values()}

    def on_call(frame: FrameType, _event: str, _argument: object) -> Any:
        path = frame.f_code.co_filename
        if path.startswith(SIMULATOR) or CURRENT_PROCESS.get(None) not in brokers:
            return None
        if not path.startswith(PACKAGE) and frame.f_back.f_trace is None:
            return None
        counts = functions[f"{path.removeprefix(PACKAGE)}:{frame.f_code.co_qualname}"]
        counts[0] += 1

        def on_step(_frame: FrameType, event: str, _argument: object) -> None:
            counts[1] += event == "opcode"

        frame.f_trace, frame.f_trace_lines, frame.f_trace_opcodes = on_step, False, True
        return on_step

    sys._getframe().f_trace_opcodes = True  # Python 3.12 reports none unless a frame has asked before settrace
    sys.settrace(on_call)
    try:
        yield functions
    finally:
        sys.settrace(None)


class Callers:
    """An idempotent producer whose requests do not depend on the brokers' timing."""

    def __init__(self, cluster: Cluster, identity: Identity) -> None:
        self._cluster, self._identity = cluster, identity
        self._sequences: Counter[int] = Counter()

    async def write(self, partitions: Iterable[int]) -> int:
        """Write one record for each entry, and return the number of batches."""
        cluster, data = self._cluster, ProduceRequest.TopicProduceData
        record = (cluster.process.clock.now_ms(), bytes(19), bytes(1024), ())
        parts, records = defaultdict(list), Counter(partitions)
        for partition, count in records.items():
            connection, _ = await cluster.leader(TOPIC, partition)
            batch = build_batch(
                [record] * count,
                producer_id=self._identity.producer_id,
                producer_epoch=self._identity.epoch,
                base_sequence=self._sequences[partition],
            )
            parts[connection].append(data.PartitionProduceData(index=partition, records=batch))
        responses = []
        for connection, own in parts.items():
            topic = data(name=TOPIC, topic_id=cluster.topic_id(TOPIC), partition_data=own)
            request = ProduceRequest(transactional_id=None, acks=-1, timeout_ms=10_000, topic_data=[topic])
            responses.append(connection.ask(request, cluster.version("Produce")))
        for response in responses:
            for part in (await response).responses[0].partition_responses:
                if part.error_code or part.base_offset != self._sequences[part.index]:
                    raise RuntimeError(f"a batch was not appended: {part}")
        self._sequences += records
        return len(records)


async def count(world: World, partitions: int, flush_mode: str, caller_count: int, rounds: int) -> dict[str, Any]:
    await world.start()
    async with world.connect(world.driver) as client:
        await client.admin.create_topic(TOPIC, partitions=partitions, config={"flush.mode": flush_mode})
    await world.sleep_ms(1_000)
    endpoints, keys = [node.kafka_endpoint for node in world.nodes.values()], Random(0)
    cluster = Cluster(world.driver, endpoints, client_id="calls", age="new", rng=Random(0), on_fault=sys.exit)
    callers = Callers(cluster, await new_identity(cluster))
    for _ in range(WARM_UP_ROUNDS):
        await callers.write(range(partitions))
    with counting(world) as load:
        batches = sum([await callers.write(keys.choices(range(partitions), k=caller_count)) for _ in range(rounds)])
    with counting(world) as afterwards:
        await world.sleep_ms(CHECKPOINT_INTERVAL_MS)
    return {"batches": batches, "load": load, "afterwards": afterwards}


def main(partitions: str, flush_mode: str, callers: str, rounds: str) -> None:
    if running_build() != "pure":
        raise SystemExit("the calls of a compiled build cannot be counted")
    logging.disable()  # the end of a simulation logs an error for each open stream
    world = World(0, WorldOptions(serves_kafka=True, link_delay_ms=(0.02, 0.02), disk_latency_ms=(0.1, 0.1)))
    print(json.dumps(world.run(lambda: count(world, int(partitions), flush_mode, int(callers), int(rounds)))))


if __name__ == "__main__":
    main(*sys.argv[1:])
