"""What holds up a follower's cuts, and what a cut catches in flight."""

import asyncio

import pytest
from support.sim.backups import send
from support.sim.standby_pair import play

from logcluster.apps.standby import ClusterSource
from logcluster.apps.standby.source import write_offsets
from logcluster.broker.forwarding import Forwarder
from logcluster.core.coordinators.groups.records import OffsetRecord, OffsetValue
from logcluster.model.errors import NotReady
from logcluster.model.ids import TopicIdPartition


def test_a_partition_without_a_leader_is_named_and_holds_up_nothing_once_it_is_excluded():
    async def script(east, west):
        await east.admin.create_topic("orders", partitions=1, replication_factor=3)
        await east.admin.create_topic("frail", assignments=[[2]])
        async with west.following(east):
            await east.world.nodes[2].stop()
            problem = (await west.status(lambda status: "frail-0 has no leader" in str(status.problem))).problem
            assert "--exclude" in problem.hint
        async with east.client.producer(transactional_id="t") as producer, producer.transaction() as transaction:
            await transaction.send("orders", b"a")
        await east.admin.groups.alter_offsets("g", {("orders", 0): 1})
        await west.follow_once(east, topics=("orders",))
        await west.follow_once(east, exclude=("frail",))
        (warning,) = (await west.promote(east)).warnings
        assert "'frail' stays read-only" in warning
        assert (await west.committed("orders"), await west.offsets("g")) == ([b"a"], {("orders", 0): 1})

    play(script, brokers=3)


def test_a_follower_takes_over_the_cut_of_its_predecessor_but_not_of_another_standby():
    async def script(east, west):
        is_cutting = asyncio.Event()

        async def hang(name, parts):
            is_cutting.set()
            await asyncio.Future()

        def stuck(source):
            original = source.cut
            source.cut = lambda _write_section: original(hang)
            return source

        await east.admin.create_topic("orders", partitions=1)
        process, _ = west.start_follower(east, wrap=stuck)
        await is_cutting.wait()
        process.kill()
        with pytest.raises(NotReady, match="another backup"):
            await ClusterSource(east.client, standby_id="north").cut(hang)
        await west.follow_once(east, timeout_ms=0)

    play(script)


def test_an_offset_beyond_the_end_of_its_partition_is_reported(monkeypatch):
    original = ClusterSource.cut

    async def cut_with_unchecked_offsets(self, write_section):
        """Kafka accepts any offset."""
        cut = await original(self, write_section)
        partition = TopicIdPartition(cut.topics[0].topic_id, 0)
        fields = {"leader_epoch": None, "metadata": "", "commit_time_ms": 1, "topic": "orders"}
        offsets = [
            OffsetRecord(group=group, partition=partition, value=OffsetValue(offset=offset, **fields))
            for group, offset in (("ahead", 500), ("done", 2))
        ]
        await write_offsets(write_section, cut.topics, offsets, time_ms=1)
        return cut

    async def script(east, west):
        monkeypatch.setattr(ClusterSource, "cut", cut_with_unchecked_offsets)
        await east.admin.create_topic("orders", partitions=1)
        await send(east.client, "orders", [b"a", b"b"])
        (warning,) = (await west.follow_once(east)).warnings
        assert warning == "group 'ahead' has offset 500 in orders-0, beyond its end, and continues at 2"
        assert (await west.promote(east)).warnings == (warning,)

    play(script)


@pytest.mark.parametrize("letter", ["unsent", "sent", "copied late"])
def test_a_dead_letter_in_flight_at_the_last_cut_arrives_once(monkeypatch, letter):
    original, is_in_flight, may_send = Forwarder.send, asyncio.Event(), asyncio.Event()

    async def send_without_response(self, topic, *arguments, **options):
        if topic != "dlq.workers":
            return await original(self, topic, *arguments, **options)
        is_in_flight.set()
        await may_send.wait()
        await original(self, topic, *arguments, **options)
        return await asyncio.Future()

    async def script(east, west):
        async def has_letter(side):
            while not await side.committed("dlq.workers"):
                await side.world.sleep_ms(100)

        await east.admin.create_topic("jobs", partitions=1)
        await send(east.client, "jobs", [b"bad"])
        async with east.client.queue("jobs", group="workers") as queue:
            await (await anext(aiter(queue))).reject()
        await is_in_flight.wait()
        if letter == "sent":
            may_send.set()
            await has_letter(east)
        async with west.following(east, interval_ms=10_000):
            if letter == "copied late":
                may_send.set()
                await has_letter(west)
        monkeypatch.undo()
        await west.promote()
        async with asyncio.timeout(60), west.client.queue("jobs", group="workers"):
            await has_letter(west)
            await west.world.sleep_ms(10_000)
        assert await west.committed("dlq.workers") == [b"bad"]

    monkeypatch.setattr(Forwarder, "send", send_without_response)
    play(script)
