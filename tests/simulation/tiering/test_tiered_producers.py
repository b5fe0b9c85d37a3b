"""A replica still recognizes a repeated batch after a restart, although that batch is only in the store."""

import pytest
from support.sim.tiered_cluster import play_tiered, values

from logcluster.testing.simulated_disk import _FileNode


def remembered(replica):
    """The producers with their last batches."""
    return replica.producers.encode_snapshot(0)


@pytest.fixture
def unsynced_snapshots_are_lost(monkeypatch):
    def lose_power(self, rng, tear_probability):
        self.pending, self.volatile = [], bytearray(self.durable)

    monkeypatch.setattr(_FileNode, "lose_power", lose_power)


async def restarted(cluster, node, *, power_loss):
    node.crash(power_loss=power_loss)
    node.start()
    await cluster.wait(lambda: node in cluster.replica_nodes())
    return cluster.partition_on(node).replica


def first_segment_offset(replica):
    return replica.log.files.segments.segments[0].base_offset


@pytest.mark.parametrize("config", [{}, {"local.retention.ms": 1_000}], ids=["closed segments", "all segments"])
@pytest.mark.usefixtures("unsynced_snapshots_are_lost")
def test_producers_outlast_a_power_loss_after_their_batches_have_left_the_disk(config):
    async def script(cluster):
        await cluster.create(config)
        await cluster.send(values(3))
        await cluster.send(values(1, 3))
        await cluster.wait(lambda: first_segment_offset(cluster.leader) == (4 if config else 3))
        before = remembered(cluster.leader)
        await cluster.world.sleep_ms(6_000)  # until the start offset is in a checkpoint
        assert remembered(await restarted(cluster, cluster.leader_node(), power_loss=True)) == before

    play_tiered(script)


@pytest.mark.usefixtures("unsynced_snapshots_are_lost")
def test_a_snapshot_that_was_lost_earlier_is_written_again_before_the_batches_leave():
    async def script(cluster):
        await cluster.create({"local.retention.bytes": -1})
        await cluster.send(values(3))
        await cluster.send(values(1, 3))
        node, before = cluster.leader_node(), remembered(cluster.leader)
        assert (await restarted(cluster, node, power_loss=True)).log.latest_producer_snapshot() is None
        await cluster.client.admin.alter_topic("t", {"local.retention.bytes": 0})
        await cluster.wait(lambda: first_segment_offset(cluster.leader) == 3)
        await cluster.world.sleep_ms(6_000)
        assert remembered(await restarted(cluster, node, power_loss=True)) == before

    play_tiered(script)


def test_producers_are_found_below_a_start_offset_within_the_active_segment():
    """A follower adopts the leader's local start offset, but closes its segments elsewhere."""

    async def script(cluster):
        await cluster.create()
        await cluster.send(values(1))
        await cluster.send(values(1, 1))
        before = remembered(cluster.leader)
        cluster.leader.log.advance_log_start(1)
        await cluster.world.sleep_ms(6_000)
        replica = await restarted(cluster, cluster.leader_node(), power_loss=False)
        assert (replica.log.log_start_offset, remembered(replica)) == (1, before)

    play_tiered(script)


@pytest.mark.usefixtures("unsynced_snapshots_are_lost")
def test_the_producers_that_an_empty_replica_gets_from_its_leader_outlast_a_power_loss():
    async def script(cluster):
        await cluster.create()
        node = next(node for node in cluster.replica_nodes() if node is not cluster.leader_node())
        await node.stop()
        await cluster.send(values(3))
        await cluster.send(values(1, 3))
        await cluster.wait_until_only_the_tail_is_local()
        node.start()
        await cluster.wait(lambda: len(cluster.partition_on(cluster.leader_node()).leader.in_sync_replicas) == 3)
        before = remembered(cluster.leader)
        assert remembered(await restarted(cluster, node, power_loss=True)) == before

    play_tiered(script, brokers=3)
