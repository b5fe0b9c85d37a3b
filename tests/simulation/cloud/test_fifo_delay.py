"""A FIFO queue's delay applies to every message that has not been received, whenever it was sent."""

import pytest
from support.sim.cloud_queues import CloudCluster

from logcluster.core.queues import parking
from logcluster.model.cloud.queues import Redrive

NAME = "jobs.fifo"


def by_group(numbers):
    return sorted(numbers, key=lambda number: number % 7)


def leader_of(cluster):
    return cluster.image().topic_by_name("sqs." + NAME).partitions[0].leader_id


@pytest.mark.parametrize("fails_over", [False, True])
@pytest.mark.parametrize(("before_s", "after_s"), [(900, 0), (900, 25), (0, 25), (2, 25)])
def test_a_change_applies_to_stored_messages(monkeypatch, before_s, after_s, fails_over):
    monkeypatch.setattr(parking, "RESIDENT_COUNT_MAX", 3)  # some groups are parked, and some are not

    async def run(cluster):
        await cluster.create(NAME, delay_s=before_s)
        await cluster.send(NAME, range(50), groups=7)
        assert await cluster.counts(NAME) == ((0, 0, 50) if before_s else (50, 0, 0))
        await cluster.world.sleep_ms(200)
        via = (leader_of(cluster) + 1) % len(cluster.nodes)
        await cluster.alter(NAME, delay_s=after_s)
        if fails_over:  # before the leader has stored new times
            cluster.nodes[leader_of(cluster)].crash()
            await cluster.world.sleep_ms(5_000)
        assert not (after_s and await cluster.receive(NAME, via=via, count_max=1))
        await cluster.send(NAME, range(50, 60), groups=7, via=via)
        if after_s:
            for pause_ms in (4_000, 21_500):
                assert await cluster.drain(NAME, via=via) == []
                assert await cluster.counts(NAME, via=via) == (0, 0, 60)
                await cluster.world.sleep_ms(pause_ms)
        assert by_group(await cluster.drain(NAME, via=via)) == by_group(range(60))

    CloudCluster(1, brokers=3 if fails_over else 1).run(run)


def test_received_messages_dead_letters_and_standard_queues_keep_their_times():
    async def run(cluster):
        await cluster.create("dead.fifo", delay_s=900)
        await cluster.create(NAME, delay_s=900, redrive=Redrive("dead.fifo", 2))
        await cluster.create("standard", delay_s=900)
        for name in (NAME, "standard"):
            await cluster.send(name, [1], groups=1)
            await cluster.alter(name, delay_s=0)
        assert await cluster.receive(NAME, hidden_s=0)
        await cluster.world.sleep_ms(100)
        await cluster.alter(NAME, delay_s=900)
        assert await cluster.receive(NAME, hidden_s=0)
        await cluster.world.sleep_ms(2_000)
        assert (await cluster.drain("dead.fifo"), await cluster.drain("standard")) == ([1], [])

    CloudCluster(1, brokers=1).run(run)


def test_counts_follow_a_change_also_for_messages_that_the_queue_has_not_read():
    async def run(cluster):
        await cluster.create(NAME)
        for start in range(0, 6_000, 500):
            if start == 5_500:
                await cluster.world.sleep_ms(11_000)
            await cluster.send(NAME, range(start, start + 500), groups=6_000)
        for delay_s, delayed_count in [(0, 0), (10, 500), (0, 0)]:
            await cluster.alter(NAME, delay_s=delay_s)
            assert await cluster.counts(NAME) == (6_000 - delayed_count, 0, delayed_count)

    CloudCluster(1, brokers=1).run(run)
