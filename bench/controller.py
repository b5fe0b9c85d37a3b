"""Measures the controller of a large cluster in one process. Takes minutes, and prints one JSON object.

python bench/controller.py [--brokers N] [--topics N] [--partitions N]

Times are CPU time. `turn_ms_max` is the longest turn of the event loop: for so long nobody gets a heartbeat.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import json
import resource
import sys
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from random import Random
from typing import Any

from logcluster.broker.controller.driver import ControllerDriver
from logcluster.broker.controller.probing import Outcome
from logcluster.broker.raft.ports import CommittedEntry, Leadership
from logcluster.core.controller.controller import ControllerConfig
from logcluster.core.controller.placement import PlacementBroker, place
from logcluster.core.controller.requests import CreateTopics, FenceBroker, NewTopic
from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_MAX
from logcluster.core.metadata.image import EMPTY, MetadataDraft, MetadataImage
from logcluster.core.metadata.records import (
    ClusterRecord,
    FeatureLevelRecord,
    MetadataRecord,
    PartitionRecord,
    RegisterBrokerRecord,
    TopicRecord,
)
from logcluster.core.metadata.registrations import BrokerRegistration
from logcluster.core.raft.messages import Snapshot, Voter
from logcluster.model.ids import TopicId
from logcluster.runtime.clock import SystemClock
from logcluster.runtime.process import tune_garbage_collector
from logcluster.wire.records import encode_snapshot_pieces

REPLICATION_FACTOR = 3


class MeasuredLoop(asyncio.SelectorEventLoop):
    """Knows its longest turn, and what all of them took."""

    turn_ms_max = total_ms = 0.0

    def _run_once(self) -> None:
        before = time.thread_time()
        super()._run_once()  # type: ignore[misc]
        turn_ms = (time.thread_time() - before) * 1000
        self.total_ms += turn_ms
        self.turn_ms_max = max(self.turn_ms_max, turn_ms)


class Quorum:
    """A quorum of one without a disk: what is proposed is committed in the next turn."""

    def __init__(self, driver: ControllerDriver, applied_index: int) -> None:
        self.is_leader = self.is_transferring = False
        self.leader_id: int | None = None
        self.term = 1
        self.applied_index = self.last_log_index = applied_index
        self.voters = (Voter(0, b"0" * 16),)
        self.entries: list[CommittedEntry] = []
        self.snapshot_size_bytes = 0
        self.has_snapshot = asyncio.Event()
        self._driver = driver
        driver.attach(self)

    def lead(self) -> None:
        self.is_leader, self.leader_id = True, 0
        self._driver.on_leadership(Leadership(term=self.term, leader_id=0, is_leader=True))

    def propose_nowait(self, payload: bytes) -> tuple[int, asyncio.Future[int]]:
        self.last_log_index += 1
        entry = CommittedEntry(index=self.last_log_index, term=self.term, payload=payload)
        asyncio.get_running_loop().call_soon(self._commit, entry)
        return entry.index, asyncio.get_running_loop().create_future()

    def _commit(self, entry: CommittedEntry) -> None:
        self.applied_index = entry.index
        self.entries.append(entry)
        for _ in self._driver.on_committed([entry]) or ():
            pass

    def compact(self, index: int, snapshot_payload: bytes) -> None:
        del index
        self.snapshot_size_bytes = len(snapshot_payload)
        self.has_snapshot.set()


class Prober:
    async def probe(self, broker: BrokerRegistration) -> Outcome:
        del broker
        return Outcome()


def new_driver(**options: Any) -> ControllerDriver:
    return ControllerDriver(
        node_id=0,
        config=ControllerConfig(cluster_id="bench", session_timeout_ms=3_600_000, leader_rebalance_interval_ms=None),
        clock=SystemClock(),
        prober=Prober(),
        random=Random(1),
        **options,
    )


def cluster_records(brokers: int, topics: int, partitions: int) -> Iterator[MetadataRecord]:
    """A cluster in which every broker is active and every replica in sync."""
    yield ClusterRecord(cluster_id="bench")
    yield FeatureLevelRecord(feature_level=FEATURE_LEVEL_MAX)
    for broker_id in range(brokers):
        yield RegisterBrokerRecord(
            broker_id=broker_id,
            broker_epoch=1 + broker_id,
            incarnation_id=b"process %8d" % broker_id,
            directory_id=b"disk %11d" % broker_id,
            host=f"broker-{broker_id}",
            grpc_port=9092,
            lane_port=9093,
            http_port=9094,
            rack=f"rack-{broker_id % 3}",
            fenced=False,
        )
    for number in range(topics):
        topic_id = TopicId(number.to_bytes(16, "big"))
        yield TopicRecord(name=f"topic-{number}", topic_id=topic_id)
        places = place(
            brokers=[
                PlacementBroker(broker_id=broker_id, rack=f"rack-{broker_id % 3}") for broker_id in range(brokers)
            ],
            partitions=partitions,
            replication_factor=REPLICATION_FACTOR,
            rng=Random(number),
        )
        for index, replicas in enumerate(places):
            yield PartitionRecord(
                topic_id=topic_id, partition=index, replicas=replicas, in_sync_replicas=replicas, leader_id=replicas[0]
            )


def make_image(arguments: argparse.Namespace) -> MetadataImage:
    draft = MetadataDraft(EMPTY, notes_changes=False)
    for record in cluster_records(arguments.brokers, arguments.topics, arguments.partitions):
        draft.apply(record)
    image, _ = draft.build(offset=arguments.brokers, term=1)
    return image


class Bench:
    def __init__(self) -> None:
        self.figures: dict[str, Any] = {}

    @asynccontextmanager
    async def measured(self, name: str) -> AsyncIterator[None]:
        """Put what the turns of the block took under `name`."""
        loop = asyncio.get_running_loop()
        assert isinstance(loop, MeasuredLoop)
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        loop.turn_ms_max = loop.total_ms = 0.0
        yield
        await asyncio.sleep(0)
        self.figures[name] = {"processor_ms": round(loop.total_ms, 1), "turn_ms_max": round(loop.turn_ms_max, 1)}
        print(name, self.figures[name], file=sys.stderr, flush=True)

    async def tell(self, steps: Iterator[None] | None) -> None:
        """As the quorum's driver does: one step in a turn."""
        for _ in steps or ():
            await asyncio.sleep(0)

    async def run(self, arguments: argparse.Namespace) -> None:
        image = make_image(arguments)
        payload = b"".join(encode_snapshot_pieces(image))
        snapshot = Snapshot(index=image.offset, term=1, voters=(), payload=payload)
        del image
        tune_garbage_collector()
        driver = new_driver()
        async with self.measured("load_snapshot"):
            await self.tell(driver.on_snapshot(snapshot))
        quorum = Quorum(driver, snapshot.index)
        tune_garbage_collector()
        async with self.measured("take_over"):
            quorum.lead()
        standby = new_driver()
        await self.tell(standby.on_snapshot(snapshot))
        tune_garbage_collector()
        request = CreateTopics(topics=(NewTopic(name="large", partitions=10_000, replication_factor=3),))
        async with self.measured("create_topic_of_10000_partitions"):
            (result,) = await driver.submit(request)  # type: ignore[misc, union-attr]
        assert result.error is None, result.error
        async with self.measured("lose_broker"):
            await driver.submit(FenceBroker(broker_id=7, broker_epoch=8, reason="bench"))
        state = driver.controller.state if driver.controller is not None else None
        assert state is not None
        assert state.in_sync_count(7) == state.led_count(7) == 0
        self.figures["lose_broker"]["partitions"] = state.hosted_count(7)
        async with self.measured("apply_both_on_standby"):
            await self.tell(standby.on_committed(quorum.entries))
        assert standby.committed == driver.committed
        driver._snapshots.interval_entries = 1
        async with self.measured("write_snapshot"):
            await driver.submit(CreateTopics(topics=(NewTopic(name="small", partitions=1),)))
            await quorum.has_snapshot.wait()
        self.figures["snapshot_size_bytes"] = quorum.snapshot_size_bytes
        async with self.measured("step_down"):
            lost = driver.submit_nowait(FenceBroker(broker_id=9, broker_epoch=10, reason="bench"))
            lost.add_done_callback(lambda future: future.exception())
            quorum.is_leader = False
            driver.on_leadership(Leadership(term=2, leader_id=1, is_leader=False))
        gc.collect()
        self.figures["memory_mb_max"] = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss // 1024


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--brokers", type=int, default=100)
    parser.add_argument(
        "--topics", type=int, default=989, help="more topics are created, to reach a million partitions"
    )
    parser.add_argument("--partitions", type=int, default=1_000, help="partitions per topic")
    arguments = parser.parse_args()
    bench = Bench()
    with asyncio.Runner(loop_factory=MeasuredLoop) as runner:
        runner.run(bench.run(arguments))
    print(json.dumps({"brokers": arguments.brokers, "topics": arguments.topics, **bench.figures}, indent=2))


if __name__ == "__main__":
    main()
