"""Raising the feature level: only with everybody, never back, and who comes too late with an old program."""

from __future__ import annotations

from dataclasses import replace

import pytest
from support.core.controller_bench import CLUSTER_ID, Bench

from logcluster.core.controller.requests import RegisterBroker, UpgradeCluster
from logcluster.core.controller.upgrades import VOTER_SILENCE_MS_MAX, Voters
from logcluster.core.metadata.image import EMPTY
from logcluster.core.metadata.records import FeatureLevelRecord
from logcluster.model.errors import InvalidRequest, UnsupportedVersion

ALL_KNOW = {0: 5, 1: 5, 2: 5}


def bench_of(*levels, **options):
    """One broker for each level, connected, knowing that level at most."""
    bench = Bench(len(levels), image=replace(EMPTY, feature_level=4), feature_level_max=5, **options)
    for broker_id, level in enumerate(levels):
        bench.beat(broker_id, feature_level_max=level)
    return bench


def raise_if_due(bench, voters):
    request = bench.controller.upgrade_due(voters)
    if request is not None:
        bench.do(request)
    return bench.image.feature_level


def test_the_level_rises_once_every_broker_and_every_voter_knows_it():
    bench = bench_of(5, 4, 5)
    assert raise_if_due(bench, ALL_KNOW) == 4
    bench.beat(1, feature_level_max=5)
    assert raise_if_due(bench, {**ALL_KNOW, 2: 4}) == 4
    assert raise_if_due(bench, {**ALL_KNOW, 9: 4}) == 4
    assert raise_if_due(bench, ALL_KNOW) == 5
    assert bench.log[-1][1] == (FeatureLevelRecord(feature_level=5),)
    assert bench.controller.upgrade_due(ALL_KNOW) is None


def test_nobody_is_left_behind_who_is_away():
    bench = bench_of(5, 5, 5)
    assert raise_if_due(bench, {**ALL_KNOW, 1: None}) == 4
    bench.crash(2)
    assert raise_if_due(bench, ALL_KNOW) == 4
    bench.register(2, incarnation=b"b")
    assert raise_if_due(bench, ALL_KNOW) == 4, "registered, but not heard yet: which program is it?"
    bench.beat(2, feature_level_max=5)
    assert raise_if_due(bench, ALL_KNOW) == 5


def test_the_level_never_exceeds_what_the_active_controller_knows():
    bench = bench_of(6, 6, 6)
    assert raise_if_due(bench, {0: 6, 1: 6, 2: 6}) == 5


def test_by_hand_means_by_hand():
    bench = bench_of(5, 5, 5, auto_upgrade=False)
    assert raise_if_due(bench, ALL_KNOW) == 4
    told = bench.do(UpgradeCluster(voters=ALL_KNOW, validate_only=True))
    assert (told.feature_level, told.feature_level_next, told.hindrance) == (4, 5, "")
    assert bench.image.feature_level == 4
    bench.do(UpgradeCluster(voters=ALL_KNOW))
    assert bench.image.feature_level == 5
    again = bench.do(UpgradeCluster(voters=ALL_KNOW))
    assert (again.feature_level, again.feature_level_next, again.hindrance) == (5, 5, "")


def test_who_stands_in_the_way_is_named():
    bench = bench_of(5, 4, 5, auto_upgrade=False)
    voters = {0: 5, 1: 4, 7: None}
    with pytest.raises(InvalidRequest, match=r"older version is running on node 1; .* version of node 7") as caught:
        bench.do(UpgradeCluster(voters=voters))
    assert caught.value.definite
    told = bench.do(UpgradeCluster(voters=voters, validate_only=True))
    assert told.hindrance == caught.value.message
    assert [(node.node_id, node.is_broker, node.is_voter, node.feature_level_max) for node in told.nodes] == [
        (0, True, True, 5),
        (1, True, True, 4),
        (2, True, False, 5),
        (7, False, True, None),
    ]


def registration(broker_id, level):
    return RegisterBroker(
        cluster_id=CLUSTER_ID,
        broker_id=broker_id,
        incarnation_id=b"new",
        directory_id=b"d",
        host="h",
        grpc_port=1,
        lane_port=2,
        http_port=3,
        feature_level_max=level,
    )


def test_a_broker_that_is_too_old_is_refused_and_changes_nothing():
    bench = bench_of(5, 5)
    bench.do_records([FeatureLevelRecord(feature_level=5)])
    before = bench.image
    with pytest.raises(UnsupportedVersion, match=r"too old .* feature level 4, .* is at level 5") as caught:
        bench.do(registration(1, 4))
    assert "the version that the other nodes run" in caught.value.hint
    assert bench.image is before
    assert bench.controller.sessions.is_live(1, now_ms=bench.now_ms)


def test_before_the_level_rises_an_old_program_may_come_back():
    bench = bench_of(5, 4)
    bench.crash(0)
    bench.do(registration(0, 4))
    bench.beat(0, feature_level_max=4)
    assert bench.image.brokers[0].is_active
    assert raise_if_due(bench, ALL_KNOW) == 4


def test_a_silent_voter_counts_as_away():
    voters = Voters()
    assert voters.level_of(1, now_ms=0) is None
    voters.heard(1, 2, now_ms=10)
    assert voters.level_of(1, now_ms=10 + VOTER_SILENCE_MS_MAX) == 2
    assert voters.level_of(1, now_ms=11 + VOTER_SILENCE_MS_MAX) is None


def test_a_voter_says_whether_it_tells_nodes_from_others():
    voters = Voters()
    assert voters.demands_proof(1, now_ms=0) is None
    voters.heard(1, 2, demands_proof_of_nodes=True, now_ms=0)
    assert voters.demands_proof(1, now_ms=0) is True
    assert voters.demands_proof(1, now_ms=1 + VOTER_SILENCE_MS_MAX) is None
    voters.heard(1, 2, now_ms=0)
    assert voters.demands_proof(1, now_ms=0) is False


def test_a_voter_is_not_away_between_two_slow_heartbeats():
    voters = Voters(heartbeat_interval_ms=2_000)
    voters.heard(1, 2, now_ms=0)
    assert voters.level_of(1, now_ms=2_500) == 2
    assert voters.level_of(1, now_ms=6_001) is None
