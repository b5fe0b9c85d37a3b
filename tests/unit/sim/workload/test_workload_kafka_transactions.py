"""Transactions of Kafka's clients on simulated clusters: of both kinds, beside rivals, and through crashes."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import replace

import pytest

from logcluster_sim.check.checker import check
from logcluster_sim.check.history import Recorder
from logcluster_sim.check.registry import CheckOptions
from logcluster_sim.workload import Workload, WorkloadOptions
from logcluster_sim.workload.kafka.cluster import AGES
from logcluster_sim.workload.kafka.options import (
    KafkaConsumerOptions,
    KafkaLinkOptions,
    KafkaOptions,
    KafkaTransferOptions,
)
from logcluster_sim.workload.options import TopicOptions
from logcluster_sim.world import World, WorldOptions

pytestmark = pytest.mark.medium

TOPIC = TopicOptions(name="topic-0", partitions=1, is_read_by_group=True, config={"segment.ms": "100"})
TRANSFER = KafkaTransferOptions(name="kafka-transfer-0", transactional_id="kafka-0", interval_ms=20)
RIVAL = replace(TRANSFER, name="kafka-transfer-1")
CONSUMER = KafkaConsumerOptions(name="kafka-consumer-0", is_committed_only=True, max_wait_ms=30, idle_ms_max=20)

Step = Callable[[World, Workload], Awaitable[None]]


def run(
    *transfers: KafkaTransferOptions, links: tuple[KafkaLinkOptions, ...] = (), then: Step | None = None
) -> Workload:
    """A run without faults but those of `then`, judged to its end."""
    world = World(1, WorldOptions(serves_kafka=True))
    recorder = Recorder(lambda: int(world.loop.time() * 1e9))
    kafka = KafkaOptions(consumers=(CONSUMER,), transfers=transfers, links=links)
    workload = Workload(world, WorkloadOptions(topics=(TOPIC,), producers=(), consumers=(), kafka=kafka), recorder)

    async def main() -> None:
        await world.start()
        await workload.prepare()
        await workload.start()
        await world.sleep_ms(1_000)
        if then is not None:
            await then(world, workload)
        assert await workload.catch_up_groups() == []
        await workload.stop()
        assert await workload.drain() == []

    world.run(main)
    assert workload.findings == []
    report = check(workload.checked_events(), CheckOptions(drain_required=True))
    assert report.passed, report.render()
    return workload


@pytest.mark.parametrize("age", AGES)
def test_transactions_of_both_kinds_are_whole(age: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("logcluster_sim.workload.kafka.actor.AGES", {age: AGES[age]})
    statistics = run(TRANSFER).statistics
    assert statistics["kafka-transaction.committed"] > 5
    assert statistics["kafka-transaction.aborted"] > 0


def test_rivals_for_a_transactional_id_drive_each_other_out() -> None:
    statistics = run(TRANSFER, RIVAL).statistics
    assert statistics["kafka-transaction.committed"] > 0
    assert sum(count for name, count in statistics.items() if name.startswith("kafka-transaction.")) > sum(
        statistics.get(f"kafka-transaction.{name}", 0) for name in ("committed", "aborted")
    ), "nobody was fenced"


def test_crashes_tear_no_transaction() -> None:
    async def crash(world: World, workload: Workload) -> None:
        for node in list(world.nodes.values()):
            node.crash()
            await world.sleep_ms(400)
            workload.kill_client(TRANSFER.name)
            await world.sleep_ms(1_500)

    assert run(TRANSFER, then=crash).statistics["kafka-transaction.committed"] > 5


def test_a_chain_counts_every_record_once_though_its_members_stand_still_and_die() -> None:
    links = tuple(KafkaLinkOptions(name=f"kafka-link-{number}", session_timeout_ms=1_000) for number in range(2))

    async def disturb(world: World, workload: Workload) -> None:
        for link in links:
            process = workload.client_process(link.name)
            assert process is not None
            process.pause()
            await world.sleep_ms(2_500)
            process.resume()
            await world.sleep_ms(500)
            workload.kill_client(link.name)
            await world.sleep_ms(1_000)

    seldom = replace(TRANSFER, interval_ms=100)
    assert run(seldom, links=links, then=disturb).statistics["kafka-link.committed"] > 5
