"""Starting, completing, redirecting and canceling partition moves on the controller."""

from __future__ import annotations

from dataclasses import replace

import pytest
from support.core.controller_bench import Bench

from logcluster.core.controller.move_requests import AlterReassignments, CompleteMoves, Reassignment
from logcluster.core.controller.partitions import LiveBrokers, PartitionRules
from logcluster.core.controller.reassignments import abandon_replicas, start_move
from logcluster.core.controller.requests import (
    AlterTopicConfig,
    CreatePartitions,
    DeleteTopics,
    DrainBroker,
    ElectLeaders,
    FenceBroker,
    UnregisterBroker,
)
from logcluster.core.metadata.move_transitions import move_transition
from logcluster.model.errors import (
    InvalidReplicaAssignment,
    InvalidRequest,
    LeaderNotAvailable,
    NoReassignmentInProgress,
    UnknownTopicOrPartition,
)
from logcluster.model.limits import PARTITIONS_PER_REQUEST_MAX
from logcluster.model.moves import MoveOrigin, PartitionMove
from logcluster.wire.records import decode_batch, decode_snapshot, encode_batch, encode_snapshot


def cluster(replicas=(0, 1, 2), *, partitions=1, changes_max=200, **config):
    bench = Bench(6, changes_per_entry_max=changes_max)
    bench.topic(assignments=(replicas,) * partitions, **config)
    return bench


def move(bench, target, *, index=0, topic="t", **options):
    (result,) = bench.do(AlterReassignments(partitions=(Reassignment(topic, index, target),), **options))
    return result


def state(bench):
    part = bench.part()
    return part.replicas, part.in_sync_replicas, part.leader_id, part.leader_epoch


def assert_refused(bench, target, text):
    before = bench.part()
    error = move(bench, target).error
    assert isinstance(error, InvalidReplicaAssignment)
    assert text in error.message
    assert bench.part() == before


def test_a_move_adds_the_target_replicas_and_keeps_the_leader_epoch():
    bench = cluster()
    result = move(bench, (3, 1, 2), throttle_bytes_per_second=5_000)
    assert state(bench) == ((0, 1, 2, 3), (0, 1, 2), 0, 0)
    assert bench.part().move == PartitionMove(original=(0, 1, 2), target=(3, 1, 2), throttle_bytes_per_second=5_000)
    assert (result.is_moving, result.partition_epoch) == (True, bench.part().partition_epoch)
    assert not bench.part().is_under_replicated
    assert bench.controller.state.moving_keys() == [(result.topic_id, 0)]


def test_the_entry_that_admits_the_last_adding_replica_completes_the_move():
    bench = cluster()
    move(bench, (4, 3, 0))
    bench.alter((0, 1, 2, 3))
    assert bench.part().move is not None
    entries = len(bench.log)
    bench.alter((0, 1, 2, 3, 4))
    assert len(bench.log) == entries + 1
    assert state(bench) == ((4, 3, 0), (4, 3, 0), 0, 1)
    assert bench.controller.state.moving_count == bench.controller.state.hosted_count(1) == 0


def test_a_removed_leader_is_succeeded_by_a_target_replica_that_is_not_draining():
    bench = cluster()
    bench.do(DrainBroker(broker_id=3, drain=True))
    move(bench, (3, 2, 1))
    bench.alter((0, 1, 2, 3))
    assert state(bench) == ((3, 2, 1), (3, 2, 1), 2, 1)


@pytest.mark.parametrize(("original", "leader_epoch"), [((0,), 1), ((0, 1), 0)])
def test_adding_replicas_raises_the_leader_epoch_only_if_the_effective_minimum_rises(original, leader_epoch):
    bench = cluster(original)
    move(bench, (0, 1, 2))
    bench.alter((0, 1, 2))
    assert state(bench) == ((0, 1, 2), (0, 1, 2), 0, leader_epoch)


def test_an_adding_replica_does_not_raise_the_effective_minimum():
    bench = cluster((0,))
    move(bench, (0, 1, 2))
    bench.alter((0, 1))
    bench.alter((0,))
    assert bench.part().eligible_leader_replicas == (), "the leader commits alone, so broker 1 may lack records"


@pytest.mark.parametrize("target", [(1, 2), (1, 2, 3)])
def test_a_move_waits_until_enough_target_replicas_are_in_sync(target):
    bench = cluster(min_insync_replicas="3")
    bench.alter((0, 1))
    move(bench, target)
    bench.alter((0, 1, *target[2:]))
    assert bench.part().move is not None
    bench.alter((0, *target))
    assert state(bench) == (target, target, 1, 1)


def test_a_fenced_broker_that_is_still_listed_as_in_sync_does_not_count():
    bench = cluster()
    part, live = bench.part(), LiveBrokers.of(bench.image.brokers, deactivated=2)
    record = start_move(
        part, (1, 2), live=live, rules=PartitionRules.of(bench.controller.state.config_of(part.topic_id))
    )
    assert record.assignment.move is not None


def test_removing_replicas_takes_effect_at_once_and_clears_them_from_the_eligible_ones():
    bench = cluster()
    bench.alter((0,))
    assert bench.part().eligible_leader_replicas == (1, 2)
    assert not move(bench, (0,)).is_moving
    assert (*state(bench), bench.part().eligible_leader_replicas) == ((0,), (0,), 0, 1, ())


def test_a_new_order_takes_effect_at_once_even_without_a_leader():
    bench = cluster()
    for broker_id in (2, 1, 0):
        bench.fence(broker_id)
    move(bench, (2, 0, 1))
    assert (bench.part().replicas, bench.part().move) == ((2, 0, 1), None)
    assert bench.controller.state.preferred_count(2) == 1


def test_a_new_controller_completes_a_move_that_a_lower_minimum_allows():
    bench = cluster()
    bench.alter((0, 1))
    move(bench, (1, 2))
    bench.do(AlterTopicConfig(topic="t", set_values={"min.insync.replicas": "1"}))
    successor = Bench(image=decode_snapshot(encode_snapshot(bench.image), offset=bench.index, term=1))
    assert successor.part().move == bench.part().move is not None
    successor.run_due()
    assert state(successor) == ((1, 2), (1,), 1, 1)


def test_cancel_restores_the_original_order_and_raises_the_leader_epoch():
    bench = cluster((2, 0, 1))
    move(bench, (3, 4, 0))
    bench.alter((2, 0, 1, 3))
    result = move(bench, None)
    assert (result.move.target, result.is_moving) == ((3, 4, 0), False)
    assert state(bench) == ((2, 0, 1), (2, 0, 1), 2, 1)
    assert isinstance(move(bench, None).error, NoReassignmentInProgress)


def test_cancel_takes_the_leadership_from_an_adding_replica():
    bench = cluster()
    move(bench, (3, 4, 5))
    bench.alter((0, 3))
    bench.fence(0)
    bench.alter((1, 2, 3))
    move(bench, None)
    assert state(bench) == ((0, 1, 2), (1, 2), 1, 2)


@pytest.mark.parametrize("target", [None, (0, 4, 5), (2, 1, 0)])
def test_an_adding_replica_is_not_dropped_while_the_minimum_depends_on_it(target):
    bench = cluster()
    move(bench, (3, 4, 5))
    bench.alter((0, 3))
    assert_refused(bench, target, "without broker 3, the partition would have 1 in-sync replica, but it needs 2")
    bench.alter((0,))
    assert bench.part().eligible_leader_replicas == (3,)
    assert_refused(bench, target, "too few copies")
    bench.alter((0, 1))
    assert move(bench, target).error is None


def test_an_adding_replica_with_the_only_copy_is_not_dropped():
    bench = cluster((0,))
    move(bench, (3, 4))
    bench.alter((0, 3))
    bench.fence(0)
    bench.fence(3)
    bench.beat(0)
    assert_refused(bench, None, "without broker 3")


def test_cancel_is_allowed_below_the_minimum_if_it_drops_nothing_of_value():
    bench = cluster()
    bench.alter((0,))
    move(bench, (3, 4, 5))
    assert move(bench, None).error is None
    assert bench.part().eligible_leader_replicas == (1, 2)


def test_an_adding_replica_is_never_elected_uncleanly():
    bench = cluster((0,), unclean_leader_election_enable="true")
    move(bench, (3,))
    bench.fence(0)
    (result,) = bench.do(ElectLeaders(partitions=(("t", 0),), unclean=True))
    assert isinstance(result.error, LeaderNotAvailable)
    bench.beat(0)
    assert (bench.part().leader_id, bench.part().move.target) == (0, (3,))


def test_a_move_does_not_complete_until_an_uncleanly_elected_leader_has_recovered():
    bench = cluster((0, 1), unclean_leader_election_enable="true", min_insync_replicas="1")
    bench.alter((0,))
    move(bench, (1,))
    bench.fence(0)
    assert (bench.part().is_recovering, bench.part().replicas) == (True, (0, 1))
    assert not [request for request in bench.controller.due(0) if isinstance(request, CompleteMoves)]
    bench.alter((1,), recovering=False)
    assert bench.part().replicas == (1,)


def test_only_a_leaderless_partition_can_abandon_its_replicas():
    bench = cluster((0,))
    move(bench, (3, 4))

    def abandon(target):
        rules = PartitionRules.of(bench.controller.state.config_of(bench.part().topic_id))
        return abandon_replicas(bench.part(), target, live=LiveBrokers.of(bench.image.brokers), rules=rules)

    with pytest.raises(InvalidRequest):
        abandon((3,))
    bench.fence(0)
    bench.do_records((abandon((5, 4)),))
    assert (*state(bench), bench.part().is_recovering) == ((5, 4), (4,), 4, 2, True)


def test_a_new_target_keeps_the_original_replicas_and_the_throttle():
    bench = cluster()
    move(bench, (3, 4, 2), throttle_bytes_per_second=9_000)
    move(bench, (4, 5, 2))
    assert state(bench) == ((0, 1, 2, 4, 5), (0, 1, 2), 0, 1)
    assert bench.part().move == PartitionMove(original=(0, 1, 2), target=(4, 5, 2), throttle_bytes_per_second=9_000)


def test_the_same_target_changes_only_the_throttle():
    bench = cluster()
    move(bench, (3, 1, 2), throttle_bytes_per_second=9_000, origin=MoveOrigin.REBALANCE)
    before = bench.part()
    assert move(bench, (3, 1, 2)).is_moving
    assert bench.part() == before
    move(bench, (3, 1, 2), throttle_bytes_per_second=0)
    assert (bench.part().move, bench.part().leader_epoch) == (replace(before.move, throttle_bytes_per_second=0), 0)
    assert move_transition(before, bench.part()) is None


def test_changing_the_throttle_never_starts_or_cancels_a_move():
    bench = cluster()
    options = {"throttle_only": True, "throttle_bytes_per_second": 7}
    assert isinstance(move(bench, (3, 1, 2), **options).error, NoReassignmentInProgress)
    move(bench, (3, 1, 2))
    move(bench, None, **options)
    assert bench.part().move.throttle_bytes_per_second == 7


@pytest.mark.parametrize(
    ("target", "text"),
    [((), "from 1 to 15 replicas, not 0"), ((1, 3, 3), "broker 3 more than once"), ((1, 8, 9), "unknown brokers 8, 9")],
)
def test_an_invalid_target_is_refused(target, text):
    assert_refused(cluster(), target, text)


def test_a_full_broker_gains_no_replica_but_an_offline_one_is_waited_for():
    bench = cluster()
    bench.beat(2, disk_full=True)
    bench.beat(3, disk_full=True)
    bench.crash(4)
    assert_refused(bench, (1, 2, 3), "the disk of broker 3 is full")
    assert move(bench, (1, 2, 4)).is_moving
    with pytest.raises(InvalidRequest, match="hosts 1 replica"):
        bench.do(UnregisterBroker(broker_id=4))


@pytest.mark.parametrize(("topic", "index"), [("u", 0), ("t", 1), ("t", -1)])
def test_an_unknown_partition_is_refused(topic, index):
    assert isinstance(move(cluster(), (3,), topic=topic, index=index).error, UnknownTopicOrPartition)


def test_an_invalid_request_changes_nothing():
    bench, item = cluster(), Reassignment("t", 0, (3,))
    entries = len(bench.log)
    for request, text in (
        (AlterReassignments(partitions=(item, item)), "more than once"),
        (AlterReassignments(partitions=(item,), throttle_bytes_per_second=-1), "negative"),
        (AlterReassignments(partitions=(item,) * (PARTITIONS_PER_REQUEST_MAX + 1)), "at most"),
    ):
        with pytest.raises(InvalidRequest, match=text):
            bench.do(request)
    assert move(bench, (3,), validate_only=True).error is None
    assert len(bench.log) == entries


def test_a_move_survives_the_metadata_log():
    bench = cluster()
    move(bench, (3,), origin=MoveOrigin.DEAD_BROKER)
    records = bench.log[-1][1]
    assert decode_batch(encode_batch(records)) == records


def test_added_partitions_get_the_target_factor_and_deletion_ends_the_move():
    bench = cluster()
    move(bench, (3, 4))
    bench.do(CreatePartitions(topic="t", partitions=2))
    assert len(bench.part(index=1).replicas) == 2
    bench.do(DeleteTopics(names=("t",)))
    assert bench.controller.state.moving_count == bench.controller.state.hosted_count(3) == 0


def test_many_moves_start_in_bounded_entries():
    bench = cluster((0, 1), partitions=25, changes_max=10)
    bench.fence(1)
    first = len(bench.log)
    results = bench.do(AlterReassignments(partitions=tuple(Reassignment("t", index, (0, 3)) for index in range(25))))
    assert [result.partition for result in results] == list(range(25))
    assert [len(records) for _, records in bench.log[first:]] == [10, 10, 5]


def test_the_scan_for_moves_that_can_complete_takes_bounded_steps():
    bench = cluster(partitions=25, changes_max=10)
    bench.fence(2)
    bench.do(AlterReassignments(partitions=tuple(Reassignment("t", index, (1, 2)) for index in range(25))))
    bench.do(AlterTopicConfig(topic="t", set_values={"min.insync.replicas": "1"}))
    remaining = []
    for _ in range(3):
        bench.run_due()
        remaining.append(bench.controller.state.moving_count)
    assert remaining == [15, 5, 0]


def test_a_fence_treats_partitions_with_the_same_replicas_but_different_moves_separately():
    bench = cluster()
    bench.topic("u", assignments=((0, 3), (0, 3)), min_insync_replicas="1", unclean_leader_election_enable="true")
    bench.alter((0,), name="u")
    move(bench, (0,), topic="u", index=1)
    move(bench, (3,), topic="u", index=1)
    bench.fence(0)
    assert [bench.part("u", index).leader_id for index in (0, 1)] == [3, None]


def test_a_bulk_change_misses_no_partition_while_moves_remove_others_from_the_broker():
    bench = cluster(partitions=12, changes_max=4)
    result = bench.step(FenceBroker(broker_id=2, broker_epoch=bench.epoch(2), reason="test"))
    for index in range(4):
        move(bench, (0, 1), index=index)
    bench.do(result.more)
    assert bench.controller.state.in_sync_count(2) == 0


def test_transitions_are_named_for_events_and_metrics():
    bench, found = cluster(), []
    for target in ((3, 1, 2), (4, 1, 2), None, (1, 0, 2), (1, 0)):
        before = bench.part()
        move(bench, target)
        found.append(move_transition(before, bench.part()))
    assert found == ["started", "started", "canceled", "completed", "completed"]
