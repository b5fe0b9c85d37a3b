"""A follower that keeps rejecting its leader's batches."""

from __future__ import annotations

from logcluster.broker.replication.following import Following
from logcluster.model.errors import CorruptMessage
from logcluster_sim.world import World, WorldOptions


def test_a_lasting_refusal_is_logged_once_a_minute_and_retried_once_a_second(monkeypatch, caplog):
    world = World(1, WorldOptions(brokers=3))
    append, attempts_ms = Following.append, []

    def refuse(following, *arguments):
        if following.replica.topic_partition.topic != "t":
            return append(following, *arguments)
        attempts_ms.append(world.now_ms)
        raise CorruptMessage("the checksum is wrong")

    async def main():
        await world.start()
        async with world.connect(world.driver) as client, client.producer(acks="leader") as producer:
            await client.admin.create_topic("t", assignments=[[0, 1]], config={"min.insync.replicas": "1"})
            monkeypatch.setattr(Following, "append", refuse)
            await producer.send("t", b"v")
            await world.sleep_ms(10_000)
            assert caplog.text.count("replicated_batches_refused") == 1
            assert attempts_ms[1] - attempts_ms[0] < 500, "a batch that was damaged on the way is fetched again at once"
            assert 5 < len(attempts_ms) < 15
            await world.sleep_ms(55_000)
            assert caplog.text.count("replicated_batches_refused") == 2

            monkeypatch.setattr(Following, "append", append)
            await world.sleep_ms(5_000)
            assert len((await client.admin.describe_topic("t")).partitions[0].in_sync_replicas) == 2

    world.run(main)
