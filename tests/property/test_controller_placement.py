"""Placement keeps its goals for any cluster."""

from __future__ import annotations

import sys
from collections import Counter
from random import Random

import pytest
from hypothesis import given, strategies as st

from logcluster.core.controller.placement import PlacementBroker, place as places
from logcluster.model.errors import InvalidReplicationFactor


def place(**arguments):
    return list(places(**arguments))


@st.composite
def clusters(draw):
    count = draw(st.integers(1, 12))
    rack_count = draw(st.integers(1, 4))
    brokers = [
        PlacementBroker(
            broker_id=broker_id * 3,
            rack=f"r{draw(st.integers(1, rack_count))}" if rack_count > 1 else "",
            replicas_elsewhere=draw(st.integers(0, 50)),
            leaders_elsewhere=draw(st.integers(0, 50)),
        )
        for broker_id in range(count)
    ]
    return brokers, draw(st.integers(1, min(count, 5))), draw(st.integers(1, 60)), draw(st.integers(0, 2**32))


@given(clusters())
def test_replicas_are_distinct_leaders_even_and_racks_different_where_possible(cluster):
    brokers, replication_factor, partitions, seed = cluster
    placed = place(brokers=brokers, partitions=partitions, replication_factor=replication_factor, rng=Random(seed))
    racks = {broker.broker_id: broker.rack for broker in brokers}
    assert len(placed) == partitions
    leaders = Counter(replicas[0] for replicas in placed)
    assert max(leaders.values()) - min(leaders.get(broker.broker_id, 0) for broker in brokers) <= 1
    for replicas in placed:
        assert len(set(replicas)) == replication_factor
        assert set(replicas) <= set(racks)
        different = len({racks[broker_id] for broker_id in replicas})
        assert different == min(replication_factor, len(set(racks.values())))


@given(clusters())
def test_replicas_are_even_in_a_cluster_of_one_rack(cluster):
    brokers, replication_factor, partitions, seed = cluster
    brokers = [PlacementBroker(broker_id=broker.broker_id) for broker in brokers]
    placed = place(brokers=brokers, partitions=partitions, replication_factor=replication_factor, rng=Random(seed))
    hosted = Counter(broker_id for replicas in placed for broker_id in replicas)
    assert max(hosted.values()) - min(hosted.get(broker.broker_id, 0) for broker in brokers) <= 2


@st.composite
def clusters_of_machines(draw):
    """Machines with as many brokers each, in racks or not."""
    machines, brokers_each, racks = draw(st.integers(1, 6)), draw(st.integers(1, 4)), draw(st.integers(1, 3))
    brokers = [
        PlacementBroker(
            broker_id=1000 * number + machine,
            machine=f"m{machine}",
            rack=f"r{machine % racks}",
            leaders_elsewhere=draw(st.integers(0, 50)),
        )
        for machine in range(machines)
        for number in range(brokers_each)
    ]
    factor = draw(st.integers(1, min(len(brokers), 5)))
    return brokers, factor, draw(st.integers(1, 60)), draw(st.integers(0, 2**32))


@given(clusters_of_machines())
def test_replicas_are_on_different_machines_where_possible_and_racks_come_first(cluster):
    brokers, replication_factor, partitions, seed = cluster
    placed = place(brokers=brokers, partitions=partitions, replication_factor=replication_factor, rng=Random(seed))
    machines = {broker.broker_id: broker.machine for broker in brokers}
    racks = {broker.broker_id: broker.rack for broker in brokers}
    for replicas in placed:
        assert len({racks[broker_id] for broker_id in replicas}) == min(replication_factor, len(set(racks.values())))
        used = Counter(machines[broker_id] for broker_id in replicas)
        by_rack = Counter(racks[broker_id] for broker_id in replicas)
        for rack, count in by_rack.items():
            there = {machines[broker_id] for broker_id in machines if racks[broker_id] == rack}
            assert len(there & used.keys()) == min(count, len(there))


@given(clusters_of_machines())
def test_leaders_are_even_over_brokers_and_over_machines(cluster):
    brokers, replication_factor, partitions, seed = cluster
    placed = place(brokers=brokers, partitions=partitions, replication_factor=replication_factor, rng=Random(seed))
    machines = {broker.broker_id: broker.machine for broker in brokers}
    leaders = Counter(replicas[0] for replicas in placed)
    assert max(leaders.values()) - min(leaders.get(broker_id, 0) for broker_id in machines) <= 1
    by_machine = Counter(machines[replicas[0]] for replicas in placed)
    assert max(by_machine.values()) - min(by_machine.get(machine, 0) for machine in machines.values()) <= 1


@given(clusters())
def test_the_same_seed_gives_the_same_placement(cluster):
    brokers, replication_factor, partitions, seed = cluster
    placements = [
        place(brokers=brokers, partitions=partitions, replication_factor=replication_factor, rng=Random(seed))
        for _ in range(2)
    ]
    assert placements[0] == placements[1]


@given(clusters(), st.integers(1, 30))
def test_growing_a_topic_evens_out_what_is_there(cluster, added):
    brokers, _, partitions, seed = cluster
    first = place(brokers=brokers, partitions=partitions, replication_factor=1, rng=Random(seed))
    more = place(brokers=brokers, partitions=added, replication_factor=1, rng=Random(seed + 1), existing=first)
    leaders = Counter(replicas[0] for replicas in [*first, *more])
    assert max(leaders.values()) - min(leaders.get(broker.broker_id, 0) for broker in brokers) <= 1


def test_topics_of_one_partition_spread_over_the_cluster():
    totals: Counter[int] = Counter()
    for seed in range(30):
        brokers = [
            PlacementBroker(broker_id=broker_id, leaders_elsewhere=totals[broker_id], replicas_elsewhere=0)
            for broker_id in range(3)
        ]
        (replicas,) = place(brokers=brokers, partitions=1, replication_factor=3, rng=Random(seed))
        totals[replicas[0]] += 1
    assert sorted(totals.values()) == [10, 10, 10]


def test_followers_who_lead_next_are_spread_too():
    brokers = [PlacementBroker(broker_id=broker_id) for broker_id in range(3)]
    placed = place(brokers=brokers, partitions=60, replication_factor=3, rng=Random(1))
    successors = Counter(replicas[:2] for replicas in placed)
    assert len(successors) == 6
    assert set(successors.values()) == {10}


@pytest.mark.parametrize("replication_factor", [0, 3])
def test_an_impossible_factor_names_the_usable_brokers(replication_factor):
    brokers = [PlacementBroker(broker_id=broker_id) for broker_id in range(2)]
    with pytest.raises(InvalidReplicationFactor, match=r"available brokers \(2\)"):
        place(brokers=brokers, partitions=1, replication_factor=replication_factor, rng=Random(1))


def calls_made(action):
    """Functions called meanwhile: a measure of work that is the same on every machine."""
    calls = Counter()

    def count(_frame, event, _argument):
        calls[event] += 1

    sys.setprofile(count)
    try:
        action()
    finally:
        sys.setprofile(None)
    return calls["call"] + calls["c_call"]


def test_a_partition_costs_the_same_among_ten_brokers_and_a_thousand():
    def work(count):
        brokers = [PlacementBroker(broker_id=broker_id, rack=f"r{broker_id % 3}") for broker_id in range(count)]
        partitions = places(brokers=brokers, partitions=200, replication_factor=3, rng=Random(1))
        return calls_made(lambda: list(partitions))

    assert work(1_000) < 1.5 * work(10)


def test_a_partition_costs_the_same_with_many_brokers_on_each_machine():
    def work(count):
        brokers = [PlacementBroker(broker_id=broker_id, machine=f"m{broker_id % 5}") for broker_id in range(count)]
        partitions = places(brokers=brokers, partitions=200, replication_factor=3, rng=Random(1))
        return calls_made(lambda: list(partitions))

    assert work(1_000) < 1.5 * work(10)
