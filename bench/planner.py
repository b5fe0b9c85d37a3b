"""Measures the balance planner: its total time and its longest turn.

python bench/planner.py [--brokers 100] [--partitions 100000]
"""

from __future__ import annotations

import argparse
import time
from dataclasses import replace
from random import Random

from logcluster.core.balance.plan import BrokerState, PlanBroker, PlanOptions, PlanPartition, PlanTopic
from logcluster.core.balance.planner import plan_moves
from logcluster.core.controller.placement import PlacementBroker, place
from logcluster.model.ids import TopicId
from logcluster.runtime.process import tune_garbage_collector

DISK_BYTES = 4 << 40
RACKS = 3


def build(brokers: int, populated: int, partitions: int, per_topic: int) -> tuple[list[PlanBroker], list[PlanTopic]]:
    """Place topics of very different sizes on the first `populated` brokers, as the controller would."""
    random = Random(1)
    hosts = [PlacementBroker(broker_id=number, rack=str(number % RACKS)) for number in range(populated)]
    used = [0] * brokers
    topics = []
    for number in range(max(1, partitions // per_topic)):
        scale = random.lognormvariate(18, 1)
        placed = place(brokers=hosts, partitions=per_topic, replication_factor=3, rng=random)
        members = [
            PlanPartition(index, replicas, int(scale * random.uniform(0.5, 1.5)))
            for index, replicas in enumerate(placed)
        ]
        for member in members:
            for broker_id in member.replicas:
                used[broker_id] += member.size_bytes
        topics.append(PlanTopic(TopicId(number.to_bytes(16)), members))
    return [
        PlanBroker(
            broker_id=number,
            rack=str(number % RACKS),
            machine=str(number),
            disk_bytes=DISK_BYTES,
            used_bytes=used[number],
            limit_bytes=DISK_BYTES * 95 // 100,
        )
        for number in range(brokers)
    ], topics


def measure(name: str, brokers: list[PlanBroker], topics: list[PlanTopic], options: PlanOptions) -> None:
    """Run one plan, and print its CPU time and its result."""
    tune_garbage_collector()  # as a node does
    steps = plan_moves(brokers, topics, options)
    turns = []
    plan = None
    while plan is None:
        began = time.thread_time()
        try:
            next(steps)
        except StopIteration as end:
            plan = end.value
        turns.append(time.thread_time() - began)
    after = [load for load in plan.after if load.replicas]
    ranges = ", ".join(
        f"{label} {min(values)}-{max(values)}"
        for label, values in (
            ("replicas", [load.replicas for load in after]),
            ("leaders", [load.leaders for load in after]),
            ("GiB", [load.size_bytes >> 30 for load in after]),
        )
    )
    share = plan.bytes_to_move / sum(load.size_bytes for load in plan.before)
    print(f"{name}: {sum(turns):.2f} s, longest turn {max(turns) * 1000:.1f} ms, {len(turns)} turns")
    print(f"    {len(plan.moves)} moves copy {share:.1%} of the bytes; per broker: {ranges}")


def main() -> None:
    """Plan a growth by a tenth, for three sizes of topics, and a decommission."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--brokers", type=int, default=100)
    parser.add_argument("--partitions", type=int, default=100_000)
    arguments = parser.parse_args()
    count, partitions = arguments.brokers, arguments.partitions
    for per_topic in (10, 100, 5_000):
        brokers, topics = build(count, count * 9 // 10, partitions, min(per_topic, partitions))
        measure(f"rebalance, {per_topic} partitions per topic", brokers, topics, PlanOptions(rebalance=True))
    brokers, topics = build(count, count, partitions, min(100, partitions))
    brokers[0] = replace(brokers[0], state=BrokerState.DECOMMISSIONING)
    measure("decommission", brokers, topics, PlanOptions())


if __name__ == "__main__":
    main()
