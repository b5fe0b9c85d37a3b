"""However large a change is, no turn of the event loop does much of it: work is counted, not timed."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager

import pytest
from support.broker.controller_world import World, settle

from logcluster.broker.controller import snapshots
from logcluster.broker.metadata.loader import MetadataLoader
from logcluster.broker.raft.ports import CommittedEntry
from logcluster.core.controller import bulk_changes, decision_cache, placement
from logcluster.core.controller.requests import CreateTopics, FenceBroker, Heartbeat, NewTopic
from logcluster.core.metadata.image import MetadataDraft
from logcluster.core.raft.messages import Snapshot
from logcluster.wire import records
from logcluster.wire.gen.logcluster.internal.v1.controller_pb2 import MetadataEntry, MetadataSnapshotTransfer

PARTITIONS = 4_000
TURN_MAX = 4 * bulk_changes.CHANGES_PER_ENTRY_MAX
"""Steps of `Work` in a turn; a partition that is changed takes some four."""


class Work:
    """Counts what is done with single partitions, and the most of it that was done in one turn."""

    def __init__(self, monkeypatch):
        self.total = self.heaviest = self._this_turn = 0
        for owner, name in (
            (MetadataDraft, "apply"),
            (records, "record_to_pb"),
            (records, "record_from_pb"),
            (bulk_changes, "change_partition"),
            (decision_cache, "follow"),
            (placement._Placement, "choose"),
        ):
            monkeypatch.setattr(owner, name, self._counted(getattr(owner, name), lambda _subject: 1))
        for name, count in (("changes_to_pb", len), ("changes_from_pb", lambda message: len(message.partitions))):
            monkeypatch.setattr(records, name, self._counted(getattr(records, name), count))

    def _counted(self, function, count):
        def counted(*arguments, **options):
            self.total += count(arguments[0])
            self._this_turn += count(arguments[0])
            self.heaviest = max(self.heaviest, self._this_turn)
            return function(*arguments, **options)

        return counted

    def next_turn(self):
        self._this_turn = 0

    @asynccontextmanager
    async def by_turns(self):
        self.total = self.heaviest = self._this_turn = 0

        async def mark():
            while True:
                self.next_turn()
                await asyncio.sleep(0)

        marker = asyncio.ensure_future(mark())
        yield self
        marker.cancel()


@pytest.fixture
def work(monkeypatch):
    return Work(monkeypatch)


def topic(partitions):
    return CreateTopics(topics=(NewTopic(name="t", partitions=partitions, replication_factor=2),))


async def cluster():
    world = World()
    world.quorum.lead()
    for broker_id in (1, 2, 3):
        world.join(broker_id)
    return world


async def finish(world, future):
    """Commit whatever is proposed until the answer is there."""
    while not future.done():
        if world.quorum.committed < world.quorum.last_log_index:
            world.quorum.commit()
        await asyncio.sleep(0)
    return future.result()


async def test_a_large_topic_is_created_in_many_turns_and_seen_at_once(work):
    world = await cluster()
    async with work.by_turns():
        future = asyncio.ensure_future(world.driver.submit(topic(PARTITIONS)))
        await settle()
        assert not world.driver.controller.image.topics
        (result,) = await finish(world, future)
    assert result.error is None
    assert len(world.driver.committed.topic_by_name("t").partitions) == PARTITIONS
    assert work.total >= 3 * PARTITIONS
    assert work.heaviest <= TURN_MAX
    await world.driver.__aexit__()


async def test_a_large_topic_is_made_again_when_a_broker_left_meanwhile():
    world = await cluster()
    future = asyncio.ensure_future(world.driver.submit(topic(PARTITIONS)))
    await settle()
    epoch = world.driver.committed.brokers[1].broker_epoch
    world.driver.submit_nowait(FenceBroker(broker_id=1, broker_epoch=epoch, reason="test"))
    await finish(world, future)
    parts = world.driver.committed.topic_by_name("t").partitions.values()
    assert not any(1 in part.in_sync_replicas for part in parts)
    world.driver.controller.check()
    await world.driver.__aexit__()


async def test_a_broker_with_many_partitions_is_lost_in_many_turns(work):
    world = await cluster()
    await finish(world, asyncio.ensure_future(world.driver.submit(topic(PARTITIONS))))
    epoch = world.driver.committed.brokers[1].broker_epoch
    async with work.by_turns():
        await finish(world, world.driver.submit_nowait(FenceBroker(broker_id=1, broker_epoch=epoch, reason="test")))
    assert not any(1 in part.in_sync_replicas for part in world.driver.committed.topic_by_name("t").partitions.values())
    assert work.total >= 2 * PARTITIONS
    assert work.heaviest <= TURN_MAX
    await world.driver.__aexit__()


async def test_other_voters_apply_and_load_in_steps_what_is_large(work):
    world = await cluster()
    await finish(world, asyncio.ensure_future(world.driver.submit(topic(PARTITIONS))))
    entries = [
        CommittedEntry(index=index, term=entry[0], payload=entry[1])
        for index, entry in enumerate(world.quorum.log, 1)
        if entry is not None
    ]
    payload = records.encode_snapshot(world.driver.committed)
    snapshot = Snapshot(index=world.driver.committed.offset, term=1, voters=(), payload=payload)
    for tell in (lambda driver: driver.on_committed(entries), lambda driver: driver.on_snapshot(snapshot)):
        voter = World().driver
        work.total = work.heaviest = 0
        work.next_turn()
        steps = tell(voter)
        work.next_turn()
        for _ in steps or ():
            work.next_turn()
            assert len(voter.committed.topics) == 0, "a topic appears when it is complete"
        assert voter.committed == world.driver.committed
        assert work.total >= 2 * PARTITIONS
        assert work.heaviest <= TURN_MAX
    await world.driver.__aexit__()


async def test_a_large_snapshot_is_written_in_many_turns_while_entries_come(work):
    world = World(snapshot_interval_entries=8)
    world.quorum.lead()
    for broker_id in (1, 2, 3):
        world.join(broker_id)
    async with work.by_turns():
        await finish(world, asyncio.ensure_future(world.driver.submit(topic(PARTITIONS))))
        epoch = world.driver.committed.brokers[1].broker_epoch
        future = world.driver.submit_nowait(FenceBroker(broker_id=1, broker_epoch=epoch, reason="test"))
        await finish(world, future)
        while not world.quorum.snapshots:
            await asyncio.sleep(0)
    assert work.heaviest <= TURN_MAX
    index, payload = world.quorum.snapshots[0]
    assert index < world.driver.committed.offset
    assert records.decode_snapshot(payload, offset=index, term=1).partition_count == PARTITIONS
    await world.driver.__aexit__()


def session(world, broker_id, *, offset=0):
    epoch = world.driver.committed.brokers[broker_id].broker_epoch
    heartbeat = Heartbeat(broker_id=broker_id, broker_epoch=epoch, metadata_offset=offset)
    return world.driver.open_session(heartbeat, metadata_term=9)


async def receive(feed, loader):
    """Give a broker what its session says, until it has all; returns how many messages had a part of a snapshot."""
    parts = 0
    while True:
        update = await feed.next_update()
        await asyncio.sleep(0)
        if update.part is not None:
            parts += 1
            part = update.part
            loader.load_snapshot(
                MetadataSnapshotTransfer(
                    index=part.index,
                    term=part.term,
                    snapshot=part.snapshot,
                    part=part.number,
                    has_more=part.has_more,
                )
            )
        for entry in update.entries:
            await asyncio.sleep(0)
            loader.apply_entries([MetadataEntry(index=entry.index, term=entry.term, payload=entry.payload)])
        if loader.image.offset == update.commit_index:
            return parts


async def test_brokers_that_begin_share_one_snapshot_and_take_it_in_parts(work, monkeypatch):
    world = await cluster()
    await finish(world, asyncio.ensure_future(world.driver.submit(topic(PARTITIONS))))
    written = []
    monkeypatch.setattr(snapshots, "encode", lambda image, encode=snapshots.encode: written.append(1) or encode(image))
    async with work.by_turns():
        first = session(world, 1)
        loaders = [MetadataLoader(), MetadataLoader()]
        (later,) = await asyncio.gather(receive(first, loaders[0]))
        epoch = world.driver.committed.brokers[3].broker_epoch
        change = FenceBroker(broker_id=3, broker_epoch=epoch, reason="test")
        await finish(world, world.driver.submit_nowait(change))
        assert await receive(session(world, 2), loaders[1]) == later > 10
        await receive(first, loaders[0])
    assert loaders[0].image == loaders[1].image == world.driver.committed
    assert written == [1]
    assert work.heaviest <= TURN_MAX
    await world.driver.__aexit__()


async def test_a_broker_whose_session_broke_amid_a_snapshot_begins_anew():
    world = await cluster()
    await finish(world, asyncio.ensure_future(world.driver.submit(topic(PARTITIONS))))
    loader = MetadataLoader()
    feed = session(world, 1)
    for _ in range(3):
        part = (await feed.next_update()).part
        loader.load_snapshot(
            MetadataSnapshotTransfer(
                index=part.index, term=part.term, snapshot=part.snapshot, part=part.number, has_more=part.has_more
            )
        )
    assert loader.image.offset == 0
    await receive(session(world, 1), loader)
    assert loader.image == world.driver.committed
    await world.driver.__aexit__()


@pytest.mark.parametrize(("limit_bytes", "gets_snapshot"), [(10, True), (1 << 20, False)])
async def test_a_broker_without_metadata_does_not_replay_a_long_log(monkeypatch, limit_bytes, gets_snapshot):
    monkeypatch.setattr("logcluster.broker.controller.sessions.FULL_REPLAY_BYTES_MAX", limit_bytes)
    world = await cluster()
    heartbeat = Heartbeat(broker_id=1, broker_epoch=world.driver.committed.brokers[1].broker_epoch, metadata_offset=0)
    update = await world.driver.open_session(heartbeat, metadata_term=0).next_update()
    assert (update.part is not None, bool(update.entries)) == (gets_snapshot, not gets_snapshot)
    await world.driver.__aexit__()
