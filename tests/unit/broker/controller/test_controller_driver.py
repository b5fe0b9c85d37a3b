"""The controller driver over a quorum that commits when the test says so."""

from __future__ import annotations

import asyncio

import pytest
from support.broker.controller_world import World, create, settle

from logcluster.broker.controller.driver import FOLLOWER_TICK_INTERVAL_MS, STEPS_UNCOMMITTED_MAX, TICK_INTERVAL_MS
from logcluster.broker.controller.probing import Outcome
from logcluster.broker.controller.sessions import CommittedTail
from logcluster.broker.controller.snapshot_parts import WrittenSnapshot
from logcluster.broker.raft.ports import CommittedEntry
from logcluster.core.controller.controller import ControllerConfig
from logcluster.core.controller.requests import CreateTopics, DrainBroker, Heartbeat, NewTopic
from logcluster.core.controller.rights_requests import CreateUser
from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_MAX, FEATURE_LEVEL_MIN
from logcluster.core.metadata.records import ClusterRecord, FeatureLevelRecord, PartitionChangeRecord
from logcluster.core.raft.messages import Snapshot, Voter
from logcluster.model.errors import (
    Disconnected,
    InvalidRequest,
    NotController,
    Overloaded,
    StaleBrokerEpoch,
    TopicAlreadyExists,
    UnsupportedVersion,
)
from logcluster.wire.gen.logcluster.internal.v1.records_pb2 import MetadataBatch
from logcluster.wire.records import decode_batch, encode_batch, snapshot_from_pb


async def test_a_node_that_does_not_lead_names_who_does():
    world = World()
    with pytest.raises(NotController):
        world.register()
    world.quorum.leader_id = 2
    with pytest.raises(NotController) as caught:
        world.register()
    assert caught.value.facts["leader_id"] == 2


async def test_an_answer_waits_for_the_commit_and_requests_in_flight_see_one_another():
    world = World()
    world.quorum.lead()
    world.join()
    first = world.driver.submit_nowait(create())
    second = world.driver.submit_nowait(create())
    assert not first.done()
    # The refusal rests on something uncommitted: it waits too.
    assert not second.done()
    assert "t" not in world.driver.committed.topic_ids
    world.quorum.commit()
    assert first.result()[0].error is None
    assert isinstance(second.result()[0].error, TopicAlreadyExists)
    third = world.driver.submit_nowait(create())
    assert third.done()


async def test_a_broker_epoch_is_the_index_of_the_registration():
    world = World()
    world.quorum.lead()
    future = world.register()
    world.quorum.commit()
    index = world.quorum.last_log_index
    assert future.result().broker_epoch == index
    assert decode_batch(world.quorum.log[-1][1])[-1].broker_epoch == index


async def test_losing_leadership_leaves_waiters_with_an_unknown_outcome_and_drops_what_is_uncommitted():
    world = World()
    world.quorum.lead()
    feed = world.join()
    future = world.driver.submit_nowait(create())
    world.quorum.lose(leader_id=2)
    with pytest.raises(Disconnected) as caught:
        await future
    assert not caught.value.definite
    while True:
        try:
            await feed.next_update()
        except NotController as error:
            assert error.facts["leader_id"] == 2
            break
    world.quorum.truncate()
    world.quorum.lead()
    again = world.driver.submit_nowait(create())
    world.quorum.commit()
    assert again.result()[0].error is None
    world.driver.controller.check()
    assert world.driver.controller.image == world.driver.committed
    await world.driver.__aexit__()


async def test_a_refused_proposal_ends_the_reign_since_the_working_state_holds_what_nobody_proposed():
    world = World()
    world.quorum.lead()
    world.join()
    world.quorum.refuse = NotController("transferring")
    with pytest.raises(NotController):
        world.driver.submit_nowait(create())
    assert not world.driver.is_active
    await world.driver.__aexit__()


async def test_too_many_waiting_requests_are_refused(monkeypatch):
    monkeypatch.setattr("logcluster.broker.controller.driver.CONTROLLER_QUEUE_LENGTH_MAX", 2)
    world = World()
    world.quorum.lead()
    world.join()
    for name in ("a", "b"):
        world.driver.submit_nowait(create(name))
    with pytest.raises(Overloaded):
        world.driver.submit_nowait(create("c"))
    world.quorum.commit()
    world.driver.submit_nowait(create("c"))
    await world.driver.__aexit__()


async def test_a_feed_sends_what_is_committed_and_then_only_news():
    world = World()
    world.quorum.lead()
    broker_epoch = world.join().broker_epoch
    heartbeat = Heartbeat(broker_id=1, broker_epoch=broker_epoch, metadata_offset=0)
    feed = world.driver.open_session(heartbeat, metadata_term=0)
    update = await feed.next_update()
    assert [entry.index for entry in update.entries] == [1, 2, 3]
    assert not update.is_fenced
    pending = asyncio.ensure_future(feed.next_update())
    await settle()
    assert not pending.done()
    world.driver.submit_nowait(create())
    await settle()
    assert not pending.done(), "an uncommitted entry is not shown"
    world.quorum.commit()
    assert [entry.index for entry in (await pending).entries] == [4]
    feed.heard(7, wants_shutdown=False)
    assert (await feed.next_update()).sequence == 7


async def test_a_broker_beyond_the_tail_or_of_another_history_gets_a_snapshot():
    world = World()
    world.quorum.lead()
    world.join()
    broker_epoch = world.driver.committed.brokers[1].broker_epoch
    feed = world.driver.open_session(world.beat(1, broker_epoch), metadata_term=99)
    update = await feed.next_update()
    part = update.part
    assert snapshot_from_pb(part.snapshot, offset=part.index, term=part.term) == world.driver.committed
    assert update.entries == []


async def test_a_broker_whose_port_refuses_is_fenced_at_once():
    world = World()
    world.quorum.lead()
    await settle()
    feed = world.join()
    world.prober.outcome = Outcome(is_refused=True)
    world.driver.close_session(feed)
    await settle()
    world.quorum.commit()
    assert world.driver.committed.brokers[1].is_fenced
    await world.driver.__aexit__()


@pytest.mark.parametrize("incarnation", [None, b"i"])
async def test_a_broker_that_answers_or_is_silent_has_a_grace(incarnation):
    world = World()
    async with world.driver:
        world.quorum.lead()
        feed = world.join()
        world.prober.outcome = Outcome(incarnation_id=incarnation)
        await settle()
        world.driver.close_session(feed)
        await settle()
        await world.clock.advance(300 - TICK_INTERVAL_MS)
        world.quorum.commit()
        assert not world.driver.committed.brokers[1].is_fenced
        await world.clock.advance(TICK_INTERVAL_MS)
        world.quorum.commit()
        assert world.driver.committed.brokers[1].is_fenced


async def test_another_process_at_the_address_proves_that_the_registered_one_is_gone():
    world = World()
    world.quorum.lead()
    feed = world.join()
    world.prober.outcome = Outcome(incarnation_id=b"other")
    world.driver.close_session(feed)
    await settle()
    world.quorum.commit()
    assert world.driver.committed.brokers[1].is_fenced
    await world.driver.__aexit__()


async def test_a_new_reign_probes_brokers_and_fences_only_those_that_are_gone():
    world = World()
    world.quorum.lead()
    world.join(1)
    world.join(2)
    world.quorum.lose()
    world.prober.outcome = Outcome(is_refused=True)
    world.prober.probed = 0
    world.quorum.lead()
    epoch = world.driver.committed.brokers[2].broker_epoch
    world.driver.open_session(world.beat(2, epoch), metadata_term=1)
    await settle()
    world.quorum.commit()
    assert world.driver.committed.brokers[1].is_fenced
    assert not world.driver.committed.brokers[2].is_fenced
    await world.driver.__aexit__()


async def test_the_end_of_an_older_session_does_not_end_the_newer():
    world = World()
    world.quorum.lead()
    old = world.join()
    await settle()
    world.prober.outcome = Outcome(is_refused=True)
    new = world.driver.open_session(world.beat(1, old.broker_epoch), metadata_term=1)
    world.driver.close_session(old)
    await settle()
    world.quorum.commit()
    assert not world.driver.committed.brokers[1].is_fenced
    world.driver.heartbeat(new, world.beat(1, old.broker_epoch))
    await world.driver.__aexit__()


async def test_a_session_of_an_earlier_registration_is_refused():
    world = World()
    world.quorum.lead()
    with pytest.raises(StaleBrokerEpoch):
        world.driver.open_session(Heartbeat(broker_id=1, broker_epoch=1, metadata_offset=0), metadata_term=0)


async def test_a_quorum_that_stopped_without_a_word_ends_the_reign():
    world = World()
    async with world.driver:
        await settle()
        world.quorum.lead()
        world.quorum.is_leader = False
        await world.clock.advance(FOLLOWER_TICK_INTERVAL_MS)
        assert not world.driver.is_active


async def test_snapshots_are_taken_and_a_restart_from_one_goes_on():
    world = World(snapshot_interval_entries=4)
    world.quorum.lead()
    world.join()
    for number in range(6):
        world.driver.submit_nowait(create(f"t{number}"))
        world.quorum.commit()
    ((index, payload), *_) = world.quorum.snapshots
    successor = World()
    successor.driver.on_snapshot(Snapshot(index=index, term=1, voters=(), payload=payload))
    successor.driver.on_committed(
        [
            CommittedEntry(index=position, term=entry[0], payload=entry[1])
            for position, entry in enumerate(world.quorum.log, 1)
            if entry is not None and position > index
        ]
    )
    assert successor.driver.committed == world.driver.committed
    await world.driver.__aexit__()


def test_the_tail_is_bounded_and_knows_what_it_no_longer_holds(monkeypatch):
    monkeypatch.setattr("logcluster.broker.controller.sessions.TAIL_ENTRIES_MAX", 3)
    tail = CommittedTail()
    for index in (2, 3, 5, 6, 7):
        tail.append(index, 1, b"x")
    assert [entry.index for entry in tail.after(5)] == [6, 7]
    assert [entry.index for entry in tail.after(3)] == [5, 6, 7]
    assert tail.can_continue(3, 1)
    assert tail.can_continue(7, 1)
    assert not tail.can_continue(2, 1)
    assert not tail.can_continue(4, 1), "no broker stands at an index that is no entry"
    assert not tail.can_continue(5, 2)
    assert not tail.can_continue(8, 1)
    tail.restart(9, 2)
    assert (tail.last_index, tail.last_term) == (9, 2)
    assert tail.can_continue(9, 2)


def test_a_message_carries_a_bounded_number_of_entries(monkeypatch):
    monkeypatch.setattr("logcluster.broker.controller.sessions.MESSAGE_SIZE_BYTES_MAX", 10)
    tail = CommittedTail()
    for index in (1, 2, 3):
        tail.append(index, 1, b"x" * 6)
    assert [entry.index for entry in tail.after(0)] == [1]
    assert [entry.index for entry in tail.after(2)] == [3]


async def test_a_hand_over_that_fails_leaves_the_reign_as_it_was():
    # Found by the simulator (seed 3): a change that came during the hand-over ended the reign; the target was down, so
    # the node went on leading the quorum, and nobody was active controller ever again.
    world = World()
    async with world.driver as driver:
        world.quorum.lead()
        world.quorum.is_transferring = True
        with pytest.raises(NotController):
            world.register()
        assert driver.is_active
        assert world.quorum.last_log_index == 1
        world.quorum.is_transferring = False
        answer = world.register()
        world.quorum.commit()
        assert answer.done()
        assert 1 in driver.committed.brokers


async def test_a_leader_whose_proposal_was_refused_reigns_again():
    world = World()
    async with world.driver as driver:
        world.quorum.lead()
        first = world.register(1)
        world.quorum.refuse = Overloaded("too much is uncommitted")
        with pytest.raises(Overloaded):
            world.register(2)
        assert not driver.is_active
        world.quorum.refuse = None
        await world.clock.advance(TICK_INTERVAL_MS)
        assert not driver.is_active, "an entry of the first reign is still open"
        world.quorum.commit()
        await world.clock.advance(TICK_INTERVAL_MS)
        assert driver.is_active
        assert driver.controller is not None
        assert sorted(driver.controller.image.brokers) == [1]
        with pytest.raises(Disconnected):
            await first


async def test_the_feature_level_rises_by_itself_when_all_voters_have_told_theirs():
    world = World(level=FEATURE_LEVEL_MIN)
    world.quorum.voters = (Voter(0, b"0" * 16), Voter(1, b"1" * 16))
    world.quorum.lead()
    world.join()
    async with world.driver:
        await settle()
        await world.clock.advance(TICK_INTERVAL_MS)
        world.quorum.commit()
        assert world.driver.committed.feature_level == FEATURE_LEVEL_MIN, "voter 1 has not said anything yet"
        world.driver.voter_answered(1, FEATURE_LEVEL_MAX)
        await world.clock.advance(TICK_INTERVAL_MS)
        world.quorum.commit()
        assert world.driver.committed.feature_level == FEATURE_LEVEL_MAX
        assert MetadataBatch.FromString(world.quorum.log[-1][1]).version == FEATURE_LEVEL_MAX


async def test_the_first_user_is_refused_for_what_a_voter_says():
    world = World()
    world.quorum.voters = (Voter(0, b"0" * 16), Voter(5, b"5" * 16))
    world.quorum.lead()
    world.join()
    async with world.driver:
        await settle()
        world.driver.voter_answered(5, FEATURE_LEVEL_MAX, True)
        await world.clock.advance(TICK_INTERVAL_MS)
        world.quorum.commit()
        for demands_proof, named in ((True, "node 1"), (False, "nodes 1, 5")):
            world.driver.voter_answered(5, FEATURE_LEVEL_MAX, demands_proof)
            with pytest.raises(InvalidRequest, match=rf"disabled on {named}\n"):
                await world.driver.create_user(CreateUser(name="root"))


async def test_metadata_above_its_level_stop_a_node():
    newer = FEATURE_LEVEL_MAX + 1
    payload = encode_batch([FeatureLevelRecord(feature_level=newer)], feature_level=newer)
    with pytest.raises(UnsupportedVersion, match="too old"):
        World().driver.on_committed([CommittedEntry(index=1, term=1, payload=payload)])


async def test_a_raise_that_the_quorum_refuses_is_tried_again():
    world = World(level=FEATURE_LEVEL_MIN)
    world.quorum.lead()
    world.join()
    world.quorum.refuse = Overloaded("not now")
    async with world.driver:
        await settle()
        for _ in range(2):
            await world.clock.advance(TICK_INTERVAL_MS)
        assert world.driver.committed.feature_level == FEATURE_LEVEL_MIN
        world.quorum.refuse = None
        await world.clock.advance(TICK_INTERVAL_MS)
        world.driver.open_session(world.beat(1, 2), metadata_term=0)
        await world.clock.advance(TICK_INTERVAL_MS)
        world.quorum.commit()
        assert world.driver.committed.feature_level == FEATURE_LEVEL_MAX


@pytest.mark.parametrize(("auto_upgrade", "level"), [(True, FEATURE_LEVEL_MAX), (False, FEATURE_LEVEL_MIN)])
async def test_a_new_cluster_has_its_level_before_the_controller_is_active(auto_upgrade, level):
    world = World(level=None, config=ControllerConfig(cluster_id="c", auto_upgrade=auto_upgrade))
    world.quorum.lead()
    await settle()
    with pytest.raises(NotController):
        world.register()
    world.quorum.commit()
    await settle()
    assert (world.driver.is_active, world.driver.committed.feature_level) == (True, level)


def world_of_an_older_release(**options):
    world = World(level=None, **options)
    world.quorum.log.append((0, encode_batch([ClusterRecord(cluster_id="c")], feature_level=1)))
    world.quorum.voters = (Voter(0, b"0" * 16), Voter(1, b"1" * 16))
    return world


async def test_a_migration_that_the_quorum_refuses_is_tried_again_without_waiting_for_absent_nodes():
    world = world_of_an_older_release()
    world.quorum.refuse = Overloaded("not now")
    async with world.driver:
        world.quorum.lead()
        await settle()
        await world.clock.advance(TICK_INTERVAL_MS)
        assert not world.driver.is_active
        world.quorum.refuse = None
        for _ in range(3):
            await world.clock.advance(TICK_INTERVAL_MS)
        assert (world.driver.is_active, len(world.quorum.proposed)) == (False, 1)
        world.quorum.commit()
        await settle()
        assert (world.driver.is_active, world.driver.committed.feature_level) == (True, FEATURE_LEVEL_MIN)


async def test_an_older_node_stops_the_leader_before_it_migrates():
    async def check(_image):
        raise UnsupportedVersion("node 1 is older")

    faults = []
    world = world_of_an_older_release(on_fault=lambda _name, error: faults.append(error.message))
    world.driver.check_no_older_node = check
    async with world.driver:
        world.quorum.lead()
        await settle()
        await world.clock.advance(TICK_INTERVAL_MS)
        assert (faults, world.quorum.proposed, world.driver.is_active) == (["node 1 is older"], {}, False)


def many(partitions, name="t"):
    return CreateTopics(topics=(NewTopic(name=name, partitions=partitions, replication_factor=2),))


async def commit_all(world, answer):
    """Commit what is proposed until the answer is there; returns how many partitions each entry changed."""
    first = world.quorum.committed
    while not answer.done():
        world.quorum.commit()
        await settle()
    batches = [decode_batch(payload) for _, payload in world.quorum.log[first:]]
    return [sum(isinstance(record, PartitionChangeRecord) for record in batch) for batch in batches]


async def test_a_large_change_is_committed_step_by_step_and_answered_at_its_end():
    world = World(config=ControllerConfig(cluster_id="c", changes_per_entry_max=4))
    world.quorum.lead()
    for broker_id in (1, 2):
        world.join(broker_id)
    world.driver.submit_nowait(many(10))
    world.quorum.commit()
    answer = world.driver.submit_nowait(DrainBroker(broker_id=1, drain=True))
    assert not answer.done()
    assert await commit_all(world, answer) == [4, 1]
    assert answer.result().leaders_remaining == 0
    await world.driver.__aexit__()


async def test_a_large_change_does_not_run_far_ahead_of_its_commits():
    world = World(config=ControllerConfig(cluster_id="c", changes_per_entry_max=1))
    world.quorum.lead()
    for broker_id in (1, 2):
        world.join(broker_id)
    creation = asyncio.ensure_future(world.driver.submit(many(60)))
    await settle()
    world.quorum.commit()
    await creation
    before = world.quorum.last_log_index
    answer = world.driver.submit_nowait(DrainBroker(broker_id=1, drain=True))
    for _ in range(5):
        await settle()
    assert world.quorum.last_log_index == before + STEPS_UNCOMMITTED_MAX
    assert not answer.done()
    assert sum(await commit_all(world, answer)) == 30
    assert answer.result().leaders_remaining == 0
    await world.driver.__aexit__()


async def test_a_large_change_that_loses_its_controller_has_an_unknown_outcome():
    world = World(config=ControllerConfig(cluster_id="c", changes_per_entry_max=2))
    world.quorum.lead()
    for broker_id in (1, 2):
        world.join(broker_id)
    world.driver.submit_nowait(many(10))
    world.quorum.commit()
    answer = world.driver.submit_nowait(DrainBroker(broker_id=1, drain=True))
    world.quorum.commit()
    world.quorum.is_transferring = True
    await settle()
    with pytest.raises(Disconnected):
        await answer
    await world.driver.__aexit__()


@pytest.mark.parametrize(("snapshot_kib", "limit_kib"), [(1, 256), (1_000, 4_000), (10_000, 20 * 1024)])
async def test_the_log_after_a_snapshot_is_bounded_by_the_size_of_the_metadata(snapshot_kib, limit_kib):
    snapshots = World().driver._snapshots
    snapshots.loaded(WrittenSnapshot(1, 1, bytes(snapshot_kib * 1024)))
    snapshots.note_entry(limit_kib * 1024 - 1)
    assert not snapshots.is_due
    snapshots.note_entry(1)
    assert snapshots.is_due
