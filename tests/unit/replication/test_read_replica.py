"""The rule that chooses a consumer's replica. Broker 1 leads in rack `a`; brokers 2 and 3 follow in rack `b`."""

from __future__ import annotations

from dataclasses import replace

import pytest

from logcluster.core.metadata.registrations import BrokerRegistration, PartitionRegistration
from logcluster.core.replication.in_sync import LeaderSettings
from logcluster.core.replication.leader import LeaderState
from logcluster.core.replication.read_replica import (
    LEADER_ONLY_MS,
    RETURN_WINDOW_MS,
    ClientLocation,
    Redirects,
    select_read_replica,
)
from logcluster.model.ids import TopicId, TopicPartition

NAME = TopicPartition("t", 0)


def broker(broker_id, rack):
    ports = {"grpc_port": 1, "lane_port": 2, "http_port": 3, "kafka_port": 4}
    flags = {"is_fenced": False, "in_controlled_shutdown": False, "is_draining": False}
    ids = {"broker_id": broker_id, "broker_epoch": 1, "incarnation_id": b"", "directory_id": b""}
    return BrokerRegistration(**ids, **ports, **flags, host="h", rack=rack)


def make_leader(in_sync=(1, 2, 3)):
    """All logs have the offsets 0 to 19, of which 10 are committed."""
    registration = PartitionRegistration(TopicId(b"t" * 16), 0, (1, 2, 3), in_sync, (), (), 1, 5, 5, False)
    settings = LeaderSettings(
        local_broker_id=1,
        local_broker_epoch=1,
        min_in_sync_replicas=2,
        replica_lag_time_ms_max=10_000,
        active_broker_epochs={},
    )
    leader = LeaderState(registration, settings, log_end_offset=20, reported_offset=10, high_watermark=10, now_ms=0)
    for follower in (2, 3):
        report(leader, follower)
    return leader


def report(leader, follower, *, start=0, end=20):
    leader.on_replica_report(
        follower, broker_epoch=1, reported_offset=min(10, end), log_end_offset=end, log_start_offset=start, now_ms=0
    )


def select(leader, *, rack="b", is_kafka=False, partition=0, offset=5, racks="abb", **of_broker_2):
    brokers = {broker_id: broker(broker_id, name) for broker_id, name in enumerate(racks, 1)}
    brokers[2] = replace(brokers[2], **of_broker_2)
    client = ClientLocation(rack, is_kafka)
    return select_read_replica(leader, brokers, client, partition=partition, fetch_offset=offset)


def test_partitions_are_spread_over_the_followers_in_the_rack():
    assert [select(make_leader(), partition=partition) for partition in range(4)] == [2, 3, 2, 3]


def test_the_leader_serves_its_own_rack_and_racks_without_a_replica():
    assert select(make_leader(), racks="bbb") is None
    assert select(make_leader(), rack="c") is None


@pytest.mark.parametrize("state", ["is_fenced", "in_controlled_shutdown", "is_draining"])
def test_a_broker_that_is_leaving_is_not_chosen(state):
    assert select(make_leader(), **{state: True}) == 3


def test_a_kafka_client_needs_a_follower_with_a_kafka_listener():
    assert (select(make_leader(), kafka_port=0), select(make_leader(), kafka_port=0, is_kafka=True)) == (2, 3)


def test_a_follower_outside_the_isr_is_not_chosen_although_it_has_the_offset():
    assert select(make_leader(in_sync=(1, 3))) == 3


def test_a_follower_that_stopped_replicating_is_not_chosen():
    leader = make_leader()
    leader.on_replica_unsubscribed(2, now_ms=0)
    assert select(leader) == 3


@pytest.mark.parametrize("held", [{"start": 6}, {"end": 4}])
def test_a_follower_without_the_offset_is_not_chosen(held):
    leader = make_leader()
    report(leader, 2, **held)
    assert select(leader) == 3


def test_a_position_above_the_high_watermark_stays_at_the_leader():
    assert (select(make_leader(), offset=10), select(make_leader(), offset=11)) == (2, None)


def test_a_client_that_returns_without_progress_stays_at_the_leader_for_a_while():
    redirects = Redirects()
    redirects.on_redirect(NAME, 5, now_ms=0)
    assert not redirects.on_fetch(NAME, 5, now_ms=100)
    assert redirects.on_fetch(TopicPartition("t", 1), 5, now_ms=100)
    assert not redirects.on_fetch(NAME, 9, now_ms=99 + LEADER_ONLY_MS)
    assert redirects.on_fetch(NAME, 9, now_ms=100 + LEADER_ONLY_MS)


@pytest.mark.parametrize(("offset", "now_ms"), [(6, 100), (5, RETURN_WINDOW_MS)])
def test_a_client_that_made_progress_or_renews_its_lease_is_redirected_again(offset, now_ms):
    redirects = Redirects()
    redirects.on_redirect(NAME, 5, now_ms=0)
    assert redirects.on_fetch(NAME, offset, now_ms=now_ms)


def test_old_redirects_are_forgotten():
    redirects = Redirects()
    for index in range(100):
        name = TopicPartition("t", index)
        redirects.on_redirect(name, 0, now_ms=index * RETURN_WINDOW_MS)
        if index % 2:
            redirects.on_fetch(name, 0, now_ms=index * RETURN_WINDOW_MS)
    assert len(redirects) == 1
