"""A node applies each entry of the metadata log once, whether its voter or its broker gets it first."""

from __future__ import annotations

import asyncio
from random import Random

import pytest
from support.broker.controller_world import World, create, settle

from logcluster.broker.controller.committed import CommittedMetadata
from logcluster.broker.metadata.loader import RECORDS_PER_TURN, MetadataLoader
from logcluster.broker.metadata.shared_images import STEPS_MAX, SharedImages, Step
from logcluster.broker.raft.ports import CommittedEntry
from logcluster.core.controller.requests import CreateTopics, FenceBroker, NewTopic
from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_MAX
from logcluster.core.metadata.image import EMPTY, MetadataDraft
from logcluster.wire.gen.logcluster.internal.v1.controller_pb2 import MetadataEntry, MetadataSnapshotTransfer
from logcluster.wire.records import decode_batch, snapshot_to_pb


async def written_log():
    """Small and large entries, as an active controller writes them."""
    world = World()
    world.quorum.lead()
    for broker_id in (1, 2, 3):
        world.join(broker_id)
    topic = NewTopic(name="large", partitions=500, replication_factor=2)
    futures = [asyncio.ensure_future(world.driver.submit(CreateTopics(topics=(topic,))))]
    for number in range(5):
        await settle()
        world.quorum.commit()
        futures.append(world.driver.submit_nowait(create(f"small-{number}")))
    epoch = world.driver.committed.brokers[2].broker_epoch
    futures.append(world.driver.submit_nowait(FenceBroker(broker_id=2, broker_epoch=epoch, reason="test")))
    futures.append(world.driver.submit_nowait(create("last")))
    while not all(future.done() for future in futures):
        world.quorum.commit()
        await asyncio.sleep(0)
    entries = [
        CommittedEntry(index=index, term=term, payload=payload) for index, (term, payload) in world.quorum.entries()
    ]
    image = world.driver.committed
    await world.driver.__aexit__()
    return entries, image


class Node:
    """A voter and a broker that are given the same entries."""

    def __init__(self):
        self.voter = CommittedMetadata(feature_level_max=FEATURE_LEVEL_MAX)
        self.loader = MetadataLoader(shared=self.voter.shared)
        self.told = {}
        self.loader.subscribe(self)

    def on_metadata(self, _image, delta):
        self.told.update({(one.topic_id, one.partition): one for one in delta.changed_partitions})

    def commit(self, entries):
        for entry in entries:
            for _ in self.voter.replay(entry):
                pass
        for _ in self.voter.publish():
            pass

    def receive(self, entries):
        self.loader.apply_entries(
            [MetadataEntry(index=entry.index, term=entry.term, payload=entry.payload) for entry in entries]
        )


@pytest.fixture
def applied(monkeypatch):
    """Every record that a draft takes."""
    records = []
    apply = MetadataDraft.apply
    monkeypatch.setattr(MetadataDraft, "apply", lambda draft, record: records.append(record) or apply(draft, record))
    return records


@pytest.mark.parametrize("is_voter_first", [True, False])
async def test_who_comes_second_applies_nothing(applied, is_voter_first):
    entries, image = await written_log()
    node = Node()
    applied.clear()
    for entry in entries:
        for give in (node.commit, node.receive) if is_voter_first else (node.receive, node.commit):
            give([entry])
    assert len(applied) == sum(len(decode_batch(entry.payload)) for entry in entries)
    assert node.loader.image is node.voter.image
    assert node.voter.image == image
    node.voter.state.check()


async def test_the_active_controllers_own_broker_applies_nothing(applied):
    shared = SharedImages()
    world, loader = World(shared=shared), MetadataLoader(shared=shared)
    world.quorum.lead()
    world.join(1)
    world.driver.submit_nowait(create())
    assert world.driver.controller.image.topic_by_name("t") is not None
    assert shared.voters.topic_by_name("t") is None, "it is not committed yet"
    world.quorum.commit()
    applied.clear()
    entries = [
        MetadataEntry(index=index, term=term, payload=payload) for index, (term, payload) in world.quorum.entries()
    ]
    loader.apply_entries(entries)
    assert applied == []
    assert loader.image is world.driver.committed
    await world.driver.__aexit__()


@pytest.mark.parametrize("seed", range(30))
async def test_however_entries_come_together_both_know_the_same_in_the_end(seed):
    entries, image = await written_log()
    random, node = Random(seed), Node()
    positions = {node.commit: 0, node.receive: 0}
    while any(position < len(entries) for position in positions.values()):
        give = random.choice(list(positions))
        count = random.choice((1, 1, 2, 5))
        some = entries[positions[give] : positions[give] + count]
        if some:
            give(some)
        positions[give] += count
    assert node.loader.image == node.voter.image == image
    assert node.told == {
        (one.topic_id, one.partition): one for topic in image.topics.values() for one in topic.partitions.values()
    }
    node.voter.state.check()


async def test_every_image_that_a_broker_takes_has_a_turn_of_its_own():
    entries, _ = await written_log()
    node = Node()
    for entry in entries:
        node.commit([entry])
    shown_by_turn, work = [0], 0
    node.on_metadata = lambda _image, _delta: shown_by_turn.append(shown_by_turn.pop() + 1)
    messages = [MetadataEntry(index=entry.index, term=entry.term, payload=entry.payload) for entry in entries]
    for cost in node.loader.applying(messages):
        work += cost
        if work >= RECORDS_PER_TURN:
            work = 0
            shown_by_turn.append(0)
    assert node.loader.image is node.voter.image
    assert set(shown_by_turn) == {1}


async def test_a_broker_that_is_sent_a_snapshot_takes_what_its_voter_knows():
    entries, image = await written_log()
    node = Node()
    earlier = image.offset - 1
    part = MetadataSnapshotTransfer(index=earlier, term=image.term, snapshot=snapshot_to_pb(image), has_more=True)
    node.receive(entries[:1])
    node.loader.load_snapshot(part)
    assert node.loader.image.offset == entries[0].index, "the voter is behind, and there is more to come"
    node.commit(entries)
    node.loader.load_snapshot(part)
    assert node.loader.image is node.voter.image
    assert len(node.told) == image.partition_count


def test_what_nobody_takes_makes_room():
    shared = SharedImages()
    images = [EMPTY]
    for index in range(1, 2 * STEPS_MAX):
        image, delta = images[-1].apply((), offset=index, term=1)
        shared.note(images[-1], Step(image, delta))
        images.append(image)
    kept = [image.offset for image in images if shared.take(image, index=image.offset + 1, term=1)]
    assert kept == [image.offset for image in images[-1 - STEPS_MAX : -1]]
