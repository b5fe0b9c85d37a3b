"""The planner: examples for each goal, and properties of the plans for random clusters."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from random import Random

import pytest
from hypothesis import given, settings, strategies as st

from logcluster.core.balance.plan import BrokerState, Goal, PlanBroker, PlanOptions, PlanPartition, PlanTopic
from logcluster.core.balance.planner import plan_moves
from logcluster.core.controller.placement import PlacementBroker, place
from logcluster.model.balance import BlockCause
from logcluster.model.limits import MIB
from logcluster.model.steps import run_all, run_one

GIB = 1024 * MIB
REBALANCE = PlanOptions(rebalance=True)
LEAVING, OFFLINE, DEAD = BrokerState.DECOMMISSIONING, BrokerState.OFFLINE, BrokerState.DEAD


def broker(broker_id, state=BrokerState.ONLINE, *, disk=1000 * GIB, used=0, limit=None, **fields):
    limit = disk if limit is None else limit
    return PlanBroker(broker_id=broker_id, state=state, disk_bytes=disk, used_bytes=used, limit_bytes=limit, **fields)


def topic(name, assignments, sizes=0, **fields):
    sizes = [sizes] * len(assignments) if isinstance(sizes, int) else sizes
    partitions = [PlanPartition(index, tuple(one), sizes[index]) for index, one in enumerate(assignments)]
    return PlanTopic(name.encode(), partitions, **fields)


def placed(name, partitions, *, brokers=3, factor=3, sizes=0):
    hosts = [PlacementBroker(broker_id=broker_id) for broker_id in range(brokers)]
    assignments = list(place(brokers=hosts, partitions=partitions, replication_factor=factor, rng=Random(name)))
    return topic(name, assignments, sizes)


def plan(brokers, topics, options=PlanOptions()):  # noqa: B008
    return run_all(plan_moves(brokers, topics, options))


def applied(brokers, topics, result):
    """Return the brokers and topics after the moves."""
    targets = {(move.topic_id, move.partition): move.target for move in result.moves}
    gained = {
        new.broker_id: new.size_bytes - old.size_bytes for old, new in zip(result.before, result.after, strict=True)
    }
    return [replace(one, used_bytes=one.used_bytes + gained[one.broker_id]) for one in brokers], [
        one._replace(
            partitions=[
                part._replace(replicas=targets.get((one.topic_id, part.partition), part.replicas))
                for part in one.partitions
            ]
        )
        for one in topics
    ]


def spread(values):
    return max(values) - min(values)


def test_new_brokers_get_their_share_of_each_topic_and_nothing_else_moves():
    brokers = [broker(number) for number in range(5)]
    topics = [placed("orders", 10, sizes=GIB), placed("internal", 50)]
    result = plan(brokers, topics, REBALANCE)
    orders = applied(brokers, topics, result)[1][0].partitions
    assert set(Counter(member for one in orders for member in one.replicas).values()) == {6}
    assert set(Counter(one.replicas[0] for one in orders).values()) == {2}
    assert {(load.replicas, load.leaders) for load in result.after} == {(36, 12)}
    assert result.bytes_to_move == 12 * GIB


def test_topics_with_one_partition_are_spread():
    topics = [topic(f"t{number}", [(0, 1)]) for number in range(12)]
    result = plan([broker(number) for number in range(4)], topics, REBALANCE)
    assert {(load.replicas, load.leaders) for load in result.after} == {(6, 3)}
    assert sum(len(move.adding) for move in result.moves) == 12


def test_leaders_are_balanced_without_copying():
    result = plan([broker(number) for number in range(3)], [topic("t", [(0, 1, 2)] * 9, GIB)], REBALANCE)
    assert [load.leaders for load in result.after] == [3, 3, 3]
    assert (result.bytes_to_move, result.reorder_count) == (0, 6)


def test_leadership_is_passed_along_a_chain():
    assignments = [(0, 1), (0, 1), (0, 1), (1, 2), (1, 2), (2, 0)]
    topics = [topic(f"t{number}", [one]) for number, one in enumerate(assignments)]
    brokers = [broker(number, limit=-1) for number in range(3)]
    assert [load.leaders for load in plan(brokers, topics, REBALANCE).after] == [2, 2, 2]


def test_a_draining_broker_keeps_its_preferred_leaderships_and_gains_none():
    brokers = [broker(0, may_lead=False), broker(1), broker(2)]
    result = plan(brokers, [topic("t", [(0, 1, 2)] + [(1, 0, 2)] * 6)], REBALANCE)
    assert [load.leaders for load in result.after] == [1, 3, 3]


def test_large_replicas_are_exchanged_for_small_ones():
    topics = [topic("t", [(0,)] * 4 + [(1,)] * 4, [10 * GIB] * 4 + [0] * 4)]
    result = plan([broker(0), broker(1)], topics, REBALANCE)
    assert {(load.replicas, load.size_bytes) for load in result.after} == {(4, 20 * GIB)}
    assert result.bytes_to_move == 20 * GIB


def test_replicas_in_one_rack_are_separated():
    brokers = [broker(number, rack="aab"[number]) for number in range(3)]
    (move,) = plan(brokers, [topic("t", [(0, 1)])], REBALANCE).moves
    assert (move.adding, move.goal) == ((2,), Goal.DIVERSITY)


def test_a_nearly_full_disk_is_relieved_without_filling_another():
    brokers = [broker(number, disk=100 * GIB, used=used * GIB) for number, used in enumerate((90, 79, 10))]
    topics = [topic("t", [(0,)] * 20, 2 * GIB)]
    assert not plan(brokers, topics, PlanOptions(full_disk_percent=91)).moves
    moves = plan(brokers, topics, PlanOptions(full_disk_percent=85)).moves
    assert [(move.target, move.goal) for move in moves] == [((2,), Goal.FULL_DISK)] * 5


def test_a_rebalance_does_not_undo_the_relief_of_a_disk():
    brokers = [broker(0, disk=100 * GIB, used=99 * GIB), broker(1)]
    steps = plan_moves(brokers, [topic("t", [(0,)] * 4, GIB)], PlanOptions(rebalance=True, full_disk_percent=80))
    result = next(filter(None, (run_one(steps) for _ in range(100))))
    assert [move.target for move in result.moves] == [(1,)] * 4


@pytest.mark.parametrize(
    ("others", "has_leader", "cause"),
    [
        ([], True, BlockCause.TOO_FEW_BROKERS),
        ([broker(2, rack="a", limit=GIB - 1)], True, BlockCause.NO_ROOM),
        ([broker(2, OFFLINE, rack="a")], True, BlockCause.BROKERS_OFFLINE),
        ([broker(2, OFFLINE, rack="a"), broker(3, rack="b")], True, BlockCause.RACK_RULE),
        ([broker(2, rack="a")], False, BlockCause.ONLY_REPLICA_OFFLINE),
    ],
)
def test_a_partition_that_cannot_move_is_named_with_its_cause(others, has_leader, cause):
    brokers = [broker(0, LEAVING, rack="a"), broker(1, rack="b"), *others]
    result = plan(brokers, [PlanTopic(b"t", [PlanPartition(7, (0, 1), GIB, has_leader)])])
    assert (list(result.moves), result.blocked) == ([], [(b"t", 7, 0, cause)])


def test_the_last_broker_of_a_rack_can_leave():
    brokers = [broker(0, LEAVING, rack="a"), broker(1, rack="b"), broker(2, rack="b")]
    assert [move.target for move in plan(brokers, [topic("t", [(0, 1)])]).moves] == [(2, 1)]


def test_a_decommission_gets_scarce_space_before_a_dead_broker():
    brokers = [broker(0, DEAD), broker(1, LEAVING), broker(2, limit=GIB), broker(3, limit=0)]
    result = plan(brokers, [topic("t", [(3, 0), (3, 1)], GIB)])
    assert [(move.partition, move.goal) for move in result.moves] == [(1, Goal.DECOMMISSION)]
    assert result.blocked == [(b"t", 0, 0, BlockCause.NO_ROOM)]


def test_a_move_in_progress_is_left_alone_and_uses_up_room():
    moving = PlanPartition(0, (0, 1), GIB, is_moving=True, adding=(1,))
    result = plan([broker(0, LEAVING), broker(1, limit=GIB)], [PlanTopic(b"t", [moving, PlanPartition(1, (0,), GIB)])])
    assert (list(result.moves), result.blocked) == ([], [(b"t", 1, 0, BlockCause.NO_ROOM)])


def test_internal_topics_shrink_only_if_nothing_else_lacks_brokers_and_grow_again():
    brokers, internal = [broker(0, LEAVING), broker(1), broker(2)], topic("i", [(0, 1, 2)], elastic_factor=3)
    assert not plan(brokers, [internal, topic("t", [(0, 1, 2)])]).moves
    assert not plan([broker(0, DEAD), *brokers[1:]], [internal]).moves
    result = plan(brokers, [internal])
    assert ([move.target for move in result.moves], result.lowered_topic_ids) == ([(1, 2)], [b"i"])
    grown = plan([*brokers[1:], broker(3)], applied(brokers, [internal], result)[1], REBALANCE)
    assert [move.target for move in grown.moves] == [(1, 2, 3)]


@pytest.mark.parametrize("seed", range(5))
def test_live_writes_do_not_move_replicas_back_and_forth(seed):
    random = Random(seed)
    brokers = [broker(number) for number in range(6)]
    topics = [placed(name, 24, sizes=[random.randrange(GIB, 9 * GIB) for _ in range(24)]) for name in "abc"]
    brokers, topics = applied(brokers, topics, plan(brokers, topics, REBALANCE))
    for _ in range(5):
        grown = [
            one._replace(
                partitions=[
                    part._replace(size_bytes=int(part.size_bytes * random.uniform(0.97, 1.03)))
                    for part in one.partitions
                ]
            )
            for one in topics
        ]
        assert not plan(brokers, grown, REBALANCE).moves


@st.composite
def clusters(draw, *, is_tight=False):
    count = draw(st.integers(1, 8))
    states = st.sampled_from([BrokerState.ONLINE] * 6 + [LEAVING, OFFLINE, DEAD])
    racks, machines = draw(st.integers(1, 4)), draw(st.integers(1, 3))
    sizes = st.sampled_from([0, MIB, 100 * MIB, GIB, 3 * GIB, 20 * GIB])
    topics = []
    for number in range(draw(st.integers(0, 5))):
        factor = draw(st.integers(1, min(3, count)))
        hosts = st.permutations(range(draw(st.integers(factor, count))))
        partitions = [
            PlanPartition(index, tuple(draw(hosts)[:factor]), draw(sizes), is_moving=draw(st.integers(0, 15)) == 7)
            for index in range(draw(st.integers(1, 12)))
        ]
        topics.append(PlanTopic(bytes([number]), partitions, draw(st.sampled_from([0, 0, 3]))))
    brokers = []
    for number in range(count):
        used = sum(part.size_bytes for one in topics for part in one.partitions if number in part.replicas)
        disk = used + draw(st.integers(1, 40)) * GIB if is_tight else draw(st.sampled_from([2_000, 4_000])) * GIB
        rack = str(draw(st.integers(1, racks)))
        machine = f"{rack}/{draw(st.integers(1, machines))}"
        brokers.append(broker(number, draw(states), disk=disk, used=used, rack=rack, machine=machine))
    return brokers, topics


@settings(max_examples=60, deadline=None)
@given(clusters(), st.randoms(use_true_random=False))
def test_a_plan_is_deterministic_and_leaves_nothing_for_a_second_one(cluster, random):
    brokers, topics = cluster
    result = plan(brokers, topics, REBALANCE)
    assert plan(random.sample(brokers, len(brokers)), topics, REBALANCE) == result
    assert not plan(*applied(brokers, topics, result), REBALANCE).moves


@settings(max_examples=60, deadline=None)
@given(clusters(is_tight=True), st.sampled_from([0, 70]))
def test_a_plan_is_safe_and_repeated_plans_end(cluster, percent):
    brokers, topics = cluster
    options = PlanOptions(rebalance=True, full_disk_percent=percent)
    result = plan(brokers, topics, options)
    moving = {(one.topic_id, part.partition) for one in topics for part in one.partitions if part.is_moving}
    arriving = Counter()
    for move in result.moves:
        assert (move.topic_id, move.partition) not in moving
        assert len(set(move.target)) == len(move.target)
        assert len(move.target) == len(move.original) or topics[move.topic_id[0]].elastic_factor
        assert all(brokers[member].state is BrokerState.ONLINE for member in move.adding)
        arriving.update(dict.fromkeys(move.adding, move.size_bytes))
        kept = [brokers[member] for member in move.original if brokers[member].state not in (LEAVING, DEAD)]
        for domain in ("rack", "machine"):
            after = {getattr(brokers[member], domain) for member in move.target}
            assert len(after) >= len({getattr(one, domain) for one in kept})
    assert all(one.used_bytes + arriving[one.broker_id] <= one.limit_bytes for one in brokers)
    assert [move.goal for move in result.moves] == sorted(move.goal for move in result.moves)
    for _ in range(20):
        brokers, topics = applied(brokers, topics, result)
        if not (result := plan(brokers, topics, options)).moves:
            break
    assert not result.moves
    named = {one[:3] for one in result.blocked}
    for one in topics:
        for part in one.partitions:
            stuck = [member for member in part.replicas if brokers[member].state is DEAD and not part.is_moving]
            assert all((one.topic_id, part.partition, member) in named for member in stuck)


@settings(max_examples=30, deadline=None)
@given(st.integers(3, 6), st.integers(1, 4), st.lists(st.integers(1, 30), min_size=1, max_size=5))
def test_growth_evens_out_the_counts_and_copies_only_to_the_new_brokers(old, new, partition_counts):
    brokers = [broker(number) for number in range(old)]
    topics = [placed(f"t{number}", count, brokers=old) for number, count in enumerate(partition_counts)]
    brokers, topics = applied(brokers, topics, plan(brokers, topics, REBALANCE))
    result = plan(brokers + [broker(old + number) for number in range(new)], topics, REBALANCE)
    assert spread([load.replicas for load in result.after]) <= 1
    assert spread([load.leaders for load in result.after]) <= 2
    assert sum(len(move.adding) for move in result.moves) <= sum(load.replicas for load in result.after[old:]) + 1
