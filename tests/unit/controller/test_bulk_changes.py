"""Changes of many partitions take entries of bounded size, and nothing is lost between two of them."""

from __future__ import annotations

from itertools import pairwise
from random import Random

import pytest
from support.core.controller_bench import CLUSTER_ID, Bench

from logcluster.core.controller.bulk_changes import STALL_MS_MAX
from logcluster.core.controller.decision_cache import DecisionCache
from logcluster.core.controller.leaders import MOVES_PAUSE_MS
from logcluster.core.controller.requests import (
    AlterPartition,
    AlterPartitions,
    BulkChangePurpose,
    ContinueSweep,
    DrainBroker,
    ElectLeaders,
    FenceBroker,
    Heartbeat,
    IsrMember,
    RegisterBroker,
)
from logcluster.core.metadata.records import PartitionChangeRecord, RegisterBrokerRecord
from logcluster.model.errors import DuplicateBrokerRegistration

PARTITIONS = 40
CHANGES_MAX = 8


def bench(changes_max=CHANGES_MAX, **options):
    """Four brokers; each leads ten partitions, and is a replica of thirty."""
    made = Bench(4, changes_per_entry_max=changes_max, **options)
    made.topic(assignments=[tuple((index + step) % 4 for step in range(3)) for index in range(PARTITIONS)])
    return made


def parts(made):
    return list(made.image.topic_by_name("t").partitions.values())


def changed(records):
    return [record for record in records if isinstance(record, PartitionChangeRecord)]


def die(made, broker_id):
    """The process is gone, and the controller knows it, but has done nothing yet."""
    made.controller.sessions.record_disconnect(broker_id, broker_epoch=made.epoch(broker_id), now_ms=made.now_ms)
    made.controller.sessions.record_exit(broker_id, broker_epoch=made.epoch(broker_id))


def fencing(made, broker_id=0):
    return FenceBroker(broker_id=broker_id, broker_epoch=made.epoch(broker_id), reason="test")


def propose(made, part, members):
    """Other in-sync replicas, as the leader would; the leader is one of them."""
    proposal = AlterPartition(
        topic_id=part.topic_id,
        partition=part.partition,
        leader_epoch=part.leader_epoch,
        partition_epoch=part.partition_epoch,
        new_in_sync_replicas=tuple(
            IsrMember(broker_id=member, broker_epoch=made.epoch(member)) for member in {part.leader_id, *members}
        ),
    )
    epoch = made.epoch(part.leader_id)
    made.do(AlterPartitions(broker_id=part.leader_id, broker_epoch=epoch, partitions=(proposal,)))


def test_a_dead_broker_is_left_in_entries_of_bounded_size_and_leaders_come_first():
    made = bench()
    first = len(made.log)
    made.do(fencing(made))
    entries = [changed(records) for _, records in made.log[first:]]
    assert max(map(len, entries)) == CHANGES_MAX
    assert sum(map(len, entries)) == 30
    elections = [record.leader_epoch > 0 for records in entries for record in records]
    assert elections == [True] * 10 + [False] * 20
    whole = bench(changes_max=500)
    whole.do(fencing(whole))
    assert [(part.leader_id, part.in_sync_replicas) for part in parts(made)] == [
        (part.leader_id, part.in_sync_replicas) for part in parts(whole)
    ]


@pytest.mark.parametrize("seed", range(20))
def test_partitions_that_stand_alike_are_changed_as_each_would_be_alone(monkeypatch, seed):
    def after_some_deaths():
        random = Random(seed)
        made = bench()
        for _ in range(6):
            broker_id = random.randrange(4)
            if made.image.brokers[broker_id].is_fenced:
                made.beat(broker_id)
            else:
                made.do(fencing(made, broker_id))
            for part in random.sample(parts(made), 10):
                members = [member for member in part.replicas if made.image.brokers[member].is_active]
                if part.leader_id is not None:
                    propose(made, part, random.sample(members, random.randint(1, len(members))))
        return made

    with_precedents = after_some_deaths()
    monkeypatch.setattr(DecisionCache, "change", lambda precedents, partition: precedents._decide(partition))
    assert with_precedents.log == after_some_deaths().log
    assert len({part.leader_epoch for part in parts(with_precedents)}) > 1


def test_a_step_looks_at_few_partitions_even_if_none_changes(monkeypatch):
    made = bench(changes_max=1)
    made.do(fencing(made))
    die(made, 0)
    looked_at = []
    partition = type(made.image).partition
    monkeypatch.setattr(
        type(made.image), "partition", lambda image, *key: looked_at.append(key) or partition(image, *key)
    )
    result = made.controller.handle(
        registration(0, incarnation=b"new", previous=made.epoch(0)), now_ms=0, index=made.index + 1
    )
    assert result.more is not None
    assert len(looked_at) <= 30


def test_what_a_controller_left_unfinished_the_next_one_finishes():
    made = bench()
    assert made.step(fencing(made)).more is not None
    successor = Bench(image=made.image, changes_per_entry_max=CHANGES_MAX)
    for broker_id in range(4):
        successor.beat(broker_id, offset=0)
    successor.run_due()
    assert all(0 not in part.in_sync_replicas for part in parts(successor))
    successor.controller.state.check()


def test_it_waits_for_a_broker_that_may_say_why_it_left():
    made = bench()
    made.step(fencing(made))
    successor = Bench(image=made.image, changes_per_entry_max=CHANGES_MAX)
    assert successor.controller.due(0) == []
    successor.now_ms = 2_000
    assert ContinueSweep(purpose=BulkChangePurpose.LEAVE, broker_id=0) in successor.controller.due(successor.now_ms)


def test_a_change_that_stands_still_is_taken_up_again():
    made = bench()
    assert made.step(fencing(made)).more is not None
    made.now_ms = STALL_MS_MAX
    assert made.controller.due(made.now_ms) == []
    made.now_ms = 2 * STALL_MS_MAX
    for broker_id in range(1, 4):
        made.beat(broker_id)
    made.run_due()
    assert all(0 not in part.in_sync_replicas for part in parts(made))


def test_who_comes_back_meanwhile_keeps_the_places_that_it_still_has():
    made = bench()
    result = made.step(fencing(made))
    made.beat(0)
    kept = sum(0 in part.in_sync_replicas for part in parts(made))
    assert kept == 30 - CHANGES_MAX
    assert made.step(result.more).records == ()
    assert sum(0 in part.in_sync_replicas for part in parts(made)) == kept


def registration(broker_id, *, incarnation=b"new", directory=None, previous=None):
    return RegisterBroker(
        cluster_id=CLUSTER_ID,
        broker_id=broker_id,
        incarnation_id=incarnation,
        directory_id=directory or b"disk%d" % broker_id,
        host="127.0.0.1",
        grpc_port=1,
        lane_port=2,
        http_port=3,
        previous_broker_epoch=previous,
    )


def test_a_broker_on_another_disk_is_registered_once_nothing_counts_on_the_old_one():
    made = bench()
    die(made, 0)
    first = len(made.log)
    request = registration(0, directory=b"another disk")
    result = made.step(request)
    assert made.image.brokers[0].is_fenced
    while result.more is not None:
        assert made.image.brokers[0].directory_id == b"disk0"
        result = made.step(result.more)
    assert made.image.brokers[0].directory_id == b"another disk"
    assert result.response.broker_epoch == made.epoch(0) == made.index
    assert all(0 not in (*part.in_sync_replicas, *part.eligible_leader_replicas) for part in parts(made))
    registrations = [
        index
        for index, (_, records) in enumerate(made.log[first:])
        if any(isinstance(record, RegisterBrokerRecord) for record in records)
    ]
    assert registrations == [len(made.log) - first - 1]


def test_of_two_processes_that_register_at_once_the_later_one_comes_in():
    made = bench()
    die(made, 0)
    waiting = [registration(0, incarnation=name, directory=b"another disk") for name in (b"earlier", b"later")]
    waiting = [made.step(request).more for request in waiting]
    assert all(waiting)
    with pytest.raises(DuplicateBrokerRegistration, match="another process"):
        made.step(waiting.pop(0))
    for _ in range(PARTITIONS):
        if waiting[0] is not None:
            waiting = [made.step(waiting[0]).more]
    assert waiting == [None] and made.image.brokers[0].incarnation_id == b"later"


def test_a_registration_that_an_earlier_controller_began_is_complete_under_the_next():
    made = bench()
    die(made, 0)
    assert made.step(registration(0, directory=b"another disk")).more is not None
    successor = Bench(image=made.image, changes_per_entry_max=CHANGES_MAX)
    die(successor, 0)
    successor.run_due()
    successor.do(registration(0, directory=b"another disk"))
    for part in parts(successor):
        assert 0 not in (*part.in_sync_replicas, *part.eligible_leader_replicas, *part.last_known_leaders)


def test_a_broker_may_go_when_everybody_knows_the_last_of_its_successors():
    made = bench()
    result = made.step(
        Heartbeat(broker_id=0, broker_epoch=made.epoch(0), metadata_offset=made.index, want_shutdown=True)
    )
    while result.more is not None:
        for broker_id in range(1, 4):
            made.beat(broker_id)
        assert not made.controller.may_shut_down(0)
        result = made.step(result.more)
    assert not made.controller.may_shut_down(0)
    for broker_id in range(1, 4):
        made.beat(broker_id)
    assert made.controller.may_shut_down(0)


def test_leaders_that_nobody_elected_in_time_are_elected_by_the_next_controller():
    made = bench()
    for broker_id in range(4):
        made.do(fencing(made, broker_id))
    assert made.controller.state.leaderless_count == PARTITIONS
    assert made.step(Heartbeat(broker_id=3, broker_epoch=made.epoch(3), metadata_offset=made.index)).more is not None
    successor = Bench(image=made.image, changes_per_entry_max=CHANGES_MAX)
    successor.now_ms = STALL_MS_MAX
    successor.beat(3)
    successor.run_due()
    assert all((part.leader_id == 3) == (3 in part.replicas) for part in parts(successor))


def test_a_drain_says_at_the_end_how_many_leaderships_remain():
    made = bench()
    first = len(made.log)
    assert made.do(DrainBroker(broker_id=0, drain=True)).leaders_remaining == 0
    assert [len(changed(records)) for _, records in made.log[first:]] == [8, 2]


def test_elections_and_proposals_beyond_one_entry_are_all_answered():
    made = bench()
    made.do(DrainBroker(broker_id=0, drain=True))
    made.do(DrainBroker(broker_id=0, drain=False))
    results = made.do(ElectLeaders(partitions=None))
    assert len(results) == 10
    assert all(result.leader_id == 0 for result in results)
    first = len(made.log)
    proposals = tuple(
        AlterPartition(
            topic_id=part.topic_id,
            partition=part.partition,
            leader_epoch=part.leader_epoch,
            partition_epoch=part.partition_epoch,
            new_in_sync_replicas=(IsrMember(broker_id=0, broker_epoch=made.epoch(0)),),
        )
        for part in parts(made)
        if part.leader_id == 0
    )
    answers = made.do(AlterPartitions(broker_id=0, broker_epoch=made.epoch(0), partitions=proposals))
    assert [answer.partition for answer in answers] == [proposal.partition for proposal in proposals]
    assert all(answer.error is None for answer in answers)
    assert [len(changed(records)) for _, records in made.log[first:]] == [8, 2]


@pytest.mark.parametrize("limit", [3, 2_000])
def test_a_scan_for_leaderships_to_move_takes_several_turns(monkeypatch, limit):
    monkeypatch.setattr("logcluster.core.controller.leaders.SCANNED_PER_TURN_MAX", limit)
    made = bench(changes_max=500, leader_rebalance_interval_ms=200)
    made.do(DrainBroker(broker_id=0, drain=True))
    made.do(DrainBroker(broker_id=0, drain=False))
    turns = 0
    while made.part().leader_id != 0:
        turns += 1
        made.now_ms += 50
        for broker_id in range(4):
            made.beat(broker_id)
        made.run_due()
    assert (turns > 8) == (limit == 3)


def test_many_leaderships_go_back_some_at_a_time_and_not_some_per_scan(monkeypatch):
    monkeypatch.setattr("logcluster.core.controller.leaders.MOVES_AT_ONCE_MAX", 3)
    made = bench(changes_max=500, leader_rebalance_interval_ms=10_000)
    made.do(DrainBroker(broker_id=0, drain=True))
    made.do(DrainBroker(broker_id=0, drain=False))
    first = len(made.log)
    moved_ms = []
    while sum(part.leader_id == 0 for part in parts(made)) < 10:
        made.now_ms += 50
        for broker_id in range(4):
            made.beat(broker_id)
        before = len(made.log)
        made.run_due()
        moved_ms += [made.now_ms] * (len(made.log) - before)
    assert [len(changed(records)) for _, records in made.log[first:]] == [3, 3, 3, 1]
    assert {after - before for before, after in pairwise(moved_ms)} == {MOVES_PAUSE_MS}
    assert moved_ms[-1] - moved_ms[0] < 5_000, "less than to the next scan"
