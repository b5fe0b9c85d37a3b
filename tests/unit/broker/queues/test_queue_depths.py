"""What metrics say of queues, above all when nobody works on them."""

from __future__ import annotations

from typing import Any

import pytest
from support.broker.coordinator_bench import in_virtual_time
from support.broker.queue_broker import QueueBroker

from logcluster.broker.queues.group_queues import IDLE_MS
from logcluster.broker.queues.supervision import deletion
from logcluster.broker.queues.supervision.supervisors import Supervisors
from logcluster.core.metadata.topic_config import TopicConfig
from logcluster.node.metrics.queue_depths import QueueDepths


class Sink:
    def __init__(self) -> None:
        self.values: dict[str, float] = {}

    def put(self, name: str, value: float, *labels: str) -> None:
        self.values[" ".join((name.removeprefix("logcluster_"), *labels))] = value


def depths_of(bench: QueueBroker, *, has_queues: bool = True, series_max: int = 10) -> QueueDepths:
    return QueueDepths(
        bench.queues, has_queues=lambda: has_queues, clock=bench.clock, disk=bench.disk, series_max=series_max
    )


async def look(depths: QueueDepths) -> dict[str, float]:
    await depths.look()
    return shown(depths)


def shown(depths: QueueDepths) -> dict[str, float]:
    sink: Any = Sink()
    depths.collect(sink)
    return sink.values


@in_virtual_time
async def test_a_queue_is_shown_with_what_happens_in_it() -> None:
    async with QueueBroker(retry_delays_ms=(60_000,)) as bench:
        bench.produce(*[b"%d" % number for number in range(10)])
        await bench.join()
        await bench.take(count_max=5)
        await bench.settle("w1", 0, 1)
        await bench.settle("w1", 2, kind="release")
        found = await look(depths_of(bench))
        assert found["queue_depth_records g jobs"] == 8
        assert found["queue_in_flight_records g jobs"] == 2
        assert found["queue_delayed_records g jobs"] == found["queue_workers g jobs"] == 1
        assert found["queue_deliveries_total g jobs"] == 5
        assert found["queue_settlements_total g jobs accepted"] == 2
        assert found["queue_settlements_total g jobs failed"] == 1
        age_ms = bench.clock.now_ms() - 5_000
        assert found["queue_oldest_seconds g jobs"] == pytest.approx(max(0, age_ms) / 1000)


@in_virtual_time
async def test_a_queue_without_workers_stays_and_grows_with_its_topic() -> None:
    async with QueueBroker() as bench:
        bench.produce(b"a", b"b")
        (await bench.join()).close()
        depths = depths_of(bench)
        await depths.look()
        while bench.queue_count:
            await bench.pass_time(IDLE_MS)
        bench.produce(b"c", b"d", b"e")
        found = await look(depths)
        assert found["queue_depth_records g jobs"] == 5
        assert "queue_oldest_seconds g jobs" in found
        assert found["queue_workers g jobs"] == 0
        assert not bench.queue_count, "it is not woken for that"


@in_virtual_time
async def test_another_leader_finds_out_which_queues_there_are_and_which_are_gone() -> None:
    async with QueueBroker() as bench:
        bench.produce(b"a", b"b")
        await bench.join()
        await bench.take()
        await bench.settle("w1", 0)
        await bench.queues.close()
        bench.queues = bench.build()
        bench.lead()
        depths = depths_of(bench)
        assert (await look(depths))["queue_depth_records g jobs"] == 1
        bench.keeper.kept.clear()
        assert "queue_depth_records g jobs" not in await look(depths)


@in_virtual_time
async def test_of_many_queues_those_with_the_most_to_do_are_shown() -> None:
    async with QueueBroker() as bench:
        bench.produce(b"a", b"b")
        await bench.join(group="busy")
        await bench.join("w2", group="done")
        await bench.take("w2", group="done")
        await bench.settle("w2", 0, 1, group="done")
        found = await look(depths_of(bench, series_max=1))
        assert found["queue_depth_records busy jobs"] == 2
        assert found["series_left_out queue"] == 1
        assert "queue_depth_records done jobs" not in found


@in_virtual_time
async def test_a_cluster_without_queues_is_asked_nothing() -> None:
    async with QueueBroker() as bench:
        bench.produce(b"a")
        await bench.join()
        assert set(await look(depths_of(bench, has_queues=False))) <= {
            "series_left_out queue",
            *(name for name in shown(depths_of(bench)) if "_total" in name),
        }


@in_virtual_time
async def test_a_fault_that_stalls_a_queue_is_counted() -> None:
    async with QueueBroker() as bench:
        bench.letters.size_bytes_max = 10
        bench.produce(b"a")
        await bench.join()
        await bench.take()
        assert (await look(depths_of(bench)))["queue_partitions_stalled g jobs"] == 0
        await bench.settle("w1", 0, kind="reject")
        await bench.pass_time(5_000)
        assert (await look(depths_of(bench)))["queue_partitions_stalled g jobs"] == 1


@in_virtual_time
async def test_finished_records_behind_a_held_one_are_measured_and_its_worker_is_named(monkeypatch) -> None:
    monkeypatch.setattr(deletion, "PINNED_SIZE_BYTES_MIN", 1_000)
    async with QueueBroker() as bench:
        config = {"flush.mode": "async", "queue.group": "g", "queue.delete.finished": "true"}
        bench.partition.set_config(TopicConfig.from_overrides(config))
        Supervisors(bench.queues, on_deleted=lambda _: None).on_leadership(bench.partition.require_leader())
        bench.produce(*[bytes(1_000)] * 3)
        await bench.join()
        assert len(await bench.values(wait_ms=100)) == 3
        await bench.settle("w1", 1, 2)
        await bench.pass_time(10_000)
        assert 2_000 <= (await look(depths_of(bench)))["queue_pinned_bytes g jobs"] < 2_200
        assert "worker 'w1'" in bench.queues.stalls()[0].message
        await bench.settle("w1", 0)
        await bench.pass_time(7_000)
        assert (await look(depths_of(bench)))["queue_pinned_bytes g jobs"] == 0
