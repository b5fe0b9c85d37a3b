"""Clients of Apache Kafka on simulated clusters: sound runs are found sound, and what they would notice they do."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from logcluster.core.replication.producer_state import ProducerStates
from logcluster.protocols.kafka.connection import KafkaConnection
from logcluster_sim.check.checker import check
from logcluster_sim.check.history import Recorder
from logcluster_sim.check.registry import CheckOptions
from logcluster_sim.workload import Workload, WorkloadOptions
from logcluster_sim.workload.kafka.cluster import AGES
from logcluster_sim.workload.kafka.options import KafkaConsumerOptions, KafkaOptions, KafkaProducerOptions
from logcluster_sim.workload.options import TopicOptions
from logcluster_sim.world import World, WorldOptions

STRICT = TopicOptions(name="strict", partitions=2, config={"segment.ms": "100"})
PRODUCER = KafkaProducerOptions(name="kafka-producer-0", interval_ms=20, batch_size_bytes=300)
CONSUMER = KafkaConsumerOptions(name="kafka-consumer-0", is_committed_only=True, max_wait_ms=30, idle_ms_max=20)

Step = Callable[[World, Workload], Awaitable[None]]


def run(options: KafkaOptions, *, seed: int = 1, duration_ms: int = 1_000, then: Step | None = None) -> Workload:
    """A run without faults but those of `then`, which comes between the work and its end."""
    world = World(seed, WorldOptions(serves_kafka=True))
    recorder = Recorder(lambda: int(world.loop.time() * 1e9))
    workload = Workload(world, WorkloadOptions(topics=(STRICT,), producers=(), consumers=(), kafka=options), recorder)

    async def main() -> None:
        await world.start()
        await workload.prepare()
        await workload.start()
        await world.sleep_ms(duration_ms)
        if then is not None:
            await then(world, workload)
        await workload.stop()
        assert await workload.drain() == []

    world.run(main)
    return workload


def values(workload: Workload, name: str, client: str) -> list[Any]:
    events = workload.ledger.recorder.events
    return [event.value for event in events if (event.f, event.type, event.client) == (name, "ok", client)]


def findings(workload: Workload) -> set[str]:
    report = check(workload.checked_events(), CheckOptions(drain_required=True))
    return {finding.name for finding in workload.findings} | {anomaly.name for anomaly in report.anomalies}


@pytest.mark.parametrize("age", AGES)
def test_clients_of_every_age_write_and_read(age: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("logcluster_sim.workload.kafka.actor.AGES", {age: AGES[age]})
    workload = run(KafkaOptions(producers=(PRODUCER,), consumers=(CONSUMER,)))
    assert findings(workload) == set()
    sent = {value for _, offset, value in values(workload, "send", PRODUCER.name) if offset is not None}
    polls = values(workload, "poll", CONSUMER.name)
    read = {value for poll in polls for records in poll.values() for _, value in records}
    assert len(sent) > 50
    assert len(read & sent) > 50


def test_a_producer_goes_on_where_it_was_when_a_leader_dies() -> None:
    async def crash(world: World, workload: Workload) -> None:
        for node in world.nodes.values():
            node.crash()
            await world.sleep_ms(1_500)

    workload = run(KafkaOptions(producers=(PRODUCER,), consumers=(CONSUMER,)), duration_ms=300, then=crash)
    assert findings(workload) == set()
    assert workload.statistics.get("kafka-batch.retried")


def test_what_is_sent_again_and_appended_again_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    async def cut(world: World, workload: Workload) -> None:
        for _ in range(1_000):
            await world.sleep_ms(1)
            for node in world.nodes.values():
                if any(len(one.waiters) for one in node.node.context.replicas.awaited_leaderships()):
                    world.network.reset(node.name, "client-kafka-producer-0")  # appended, and not yet acknowledged

    options = KafkaOptions(producers=(PRODUCER,))
    assert findings(run(options, duration_ms=300, then=cut)) == set()
    monkeypatch.setattr(ProducerStates, "check_append", lambda *_args: None)
    assert findings(run(options, duration_ms=300, then=cut)) & {"duplicate", "nonmonotonic-send"}


def test_answers_in_another_order_are_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    put = KafkaConnection._put

    def misname(self: KafkaConnection, exchange: Any, answer: Any) -> None:
        exchange.correlation_id += 1
        put(self, exchange, answer)

    monkeypatch.setattr(KafkaConnection, "_put", misname)
    assert "kafka-protocol" in findings(run(KafkaOptions(consumers=(CONSUMER,)), duration_ms=200))
