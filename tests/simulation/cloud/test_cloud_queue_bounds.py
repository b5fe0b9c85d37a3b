"""Queues with more waiting messages than they can track, in a simulated cluster with lowered limits."""

from __future__ import annotations

import pytest
from support.sim.backups import folder
from support.sim.cloud_queues import CloudCluster

from logcluster.apps.backup import create_backup, restore_backup
from logcluster.core.queues import pages, parking, read_ahead
from logcluster.node.components.queues import Queues
from logcluster.record.queue_records import decode_joined
from logcluster_sim.run import RunOptions, run_seed


@pytest.fixture(autouse=True)
def _low_limits(monkeypatch):
    monkeypatch.setattr(read_ahead, "KEPT_COUNT_MAX", 40)
    monkeypatch.setattr(read_ahead, "SPARE_COUNT_MIN", 4)
    monkeypatch.setattr(pages, "PAGE_LENGTH", 8)
    for name in ("RESIDENT_COUNT_MAX", "RESIDENT_COUNT_MIN", "RECALLED_COUNT_MAX"):
        monkeypatch.setattr(parking, name, 4)


@pytest.mark.parametrize("priority", [None, 3])
def test_delayed_messages_block_no_others_and_survive_a_failover(priority):
    async def scenario(cluster):
        old = cluster.leader_of(queue := await cluster.create("q"))
        via = (old + 1) % 3
        for first, delay_s in ((0, 900), (50, 0), (100, 12), (150, 0)):
            await cluster.send("q", range(first, first + 50), delay_s=delay_s, priority=priority)
        assert await cluster.counts("q") == (100, 0, 100)
        assert await cluster.drain("q") == [*range(50, 100), *range(150, 200)]
        cluster.nodes[old].crash()
        await cluster.wait(lambda: cluster.leader_of(queue, via) not in (old, None))
        assert await cluster.counts("q", via=via) == (0, 0, 100)
        (first,) = await cluster.messages("receive", "q", via=via, count_max=1, visibility_timeout_s=0, wait_s=20)
        assert 11_900 < first.first_received_ms - first.sent_ms < 12_100
        assert sorted(await cluster.drain("q", via=via)) == list(range(100, 150))
        assert await cluster.counts("q", via=via) == (0, 0, 50)

    CloudCluster().run(scenario)


def test_a_blocked_group_blocks_no_other(monkeypatch):
    monkeypatch.setattr(read_ahead, "OPEN_COUNT_MIN", 10)
    monkeypatch.setattr("logcluster.core.catalog.queue_topics.QUEUE_IN_FLIGHT_COUNT_MAX", 10)

    async def scenario(cluster):
        await cluster.create("q.fifo", is_content_deduplicated=True)
        for first in range(0, 200, 20):
            await cluster.send("q.fifo", range(first, first + 20), groups=1)
        await cluster.send("q.fifo", [201], groups=2)
        await cluster.receive("q.fifo", count_max=1, hidden_s=8)
        (other,) = await cluster.messages("receive", "q.fifo", count_max=1, visibility_timeout_s=60, wait_s=5)
        assert other.body == b"201"
        await cluster.world.sleep_ms(8_000)
        assert await cluster.drain("q.fifo") == list(range(200))

    CloudCluster(brokers=1).run(scenario)


def test_scattered_records_are_read_without_keeping_their_batches(monkeypatch):
    monkeypatch.setattr("logcluster.broker.queues.log_reader.WINDOW_SIZE_BYTES_MAX", 1)

    async def scenario(cluster):
        await cluster.create("q")
        for first in (0, 100, 200):
            await cluster.send("q", range(first, first + 100), delay_s=2)
        (queue,) = cluster.nodes[0].node.components.require(Queues).host.awake("sqs.q").queues.values()
        queue.reader.window.clear()
        portions, _, _ = await cluster.on(0, queue.reader.take([7, 107, 207, 209]))
        assert [len(portion.batch.cut.records) for portion in portions] == [100, 1, 2]
        assert [(one.offset, one.value) for one in decode_joined(portions[2].encode())] == [
            (207, b"207"),
            (209, b"209"),
        ]
        await cluster.world.sleep_ms(2_000)
        assert sorted(await cluster.drain("q")) == list(range(300))

    CloudCluster(brokers=1).run(scenario)


def test_parked_messages_are_restored_from_a_backup(tmp_path):
    async def source(cluster):
        await cluster.create("q")
        await cluster.send("q", range(60), delay_s=10)
        await cluster.send("q", [60])
        assert await cluster.drain("q") == [60]
        async with cluster.world.connect(cluster.world.driver) as client:
            await create_backup(client, folder(tmp_path))

    async def target(cluster):
        async with cluster.world.connect(cluster.world.driver) as client:
            await restore_backup(client, folder(tmp_path))
        assert await cluster.counts("q") == (0, 0, 60)
        await cluster.world.sleep_ms(11_000)
        assert sorted(await cluster.drain("q")) == list(range(60))

    CloudCluster(brokers=1).run(source)
    CloudCluster(brokers=1).run(target)


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.parametrize("workload", ["sqs", "queues"])
@pytest.mark.parametrize("seed", [1, 3])
def test_seeds_pass_when_every_waiting_record_is_parked(monkeypatch, seed, workload):
    written = []
    monkeypatch.setattr(
        "logcluster.core.queues.parked.encode_page", lambda rows: written.append(1) or pages.encode_page(rows)
    )
    monkeypatch.setattr("logcluster.broker.queues.group_queues.CHECK_INTERVAL_MS", 50)
    monkeypatch.setattr(read_ahead, "KEPT_COUNT_MAX", 100_000)
    monkeypatch.setattr(parking, "RESIDENT_COUNT_MAX", 1)
    monkeypatch.setattr(parking, "SOON_MS", 1)
    result = run_seed(RunOptions(seed=seed, duration_ms=4_000, **{workload: True}))
    assert [str(finding) for finding in result.findings] == []
    assert written or workload == "queues"  # its workers fail records only with some seeds
