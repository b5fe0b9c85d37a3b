"""Elections among eligible replicas whose logs ended in a torn write."""

import pytest
from support.core.controller_bench import Bench

from logcluster.core.controller.requests import AlterTopicConfig, ElectLeaders
from logcluster.model.replica_reports import ReplicaReport

WAIT_MS = 1_000


def after_power_loss(**config):
    """Brokers 0 and 1 are down, and eligible for both partitions."""
    bench = Bench(2, torn_log_wait_ms=WAIT_MS)
    bench.topic(assignments=((0, 1), (0, 1)), **config)
    bench.crash(0)
    bench.crash(1)
    assert set(bench.part().eligible_leader_replicas) == {0, 1}
    return bench


def report(bench, broker_id, end_offset, partition=0):
    """Report one log as torn, and the other as verified."""
    logs = {
        (part.topic_id, part.partition): ReplicaReport(
            partition_leader_epoch=part.leader_epoch,
            end_offset=end_offset,
            leader_epochs=((0, 0),),
            is_verified=part.partition != partition,
        )
        for part in (bench.part(index=0), bench.part(index=1))
    }
    torn_logs = {(bench.part().topic_id, partition)}
    bench.beat(broker_id, has_unverified_logs=True, replica_reports=logs, torn_logs=torn_logs)


def return_torn(bench, broker_id, end_offset, incarnation=b"b"):
    bench.register(broker_id, incarnation=incarnation)
    report(bench, broker_id, end_offset)


@pytest.fixture
def waiting():
    bench = after_power_loss()
    return_torn(bench, 0, 5)
    assert bench.part().leader_id is None
    return bench


def test_the_brokers_other_partitions_do_not_wait(waiting):
    assert waiting.part(index=1).leader_id == 0


def test_an_intact_replica_is_elected_when_it_returns(waiting):
    waiting.restart(1)
    assert (waiting.part().leader_id, waiting.part().is_recovering) == (1, False)


@pytest.mark.parametrize(("end_offset", "leaders"), [(4, {0}), (5, {0, 1}), (6, {1})])
def test_the_longest_of_torn_logs_is_elected_at_once(waiting, end_offset, leaders):
    return_torn(waiting, 1, end_offset)
    assert waiting.part().leader_id in leaders


def test_a_longer_log_is_awaited_after_its_broker_fails_again(waiting):
    waiting.crash(0)
    return_torn(waiting, 1, 4)
    assert waiting.part().leader_id is None


@pytest.fixture
def with_third():
    """The eligible brokers 0 and 1 have reported torn logs, and broker 2 is running but has not reported."""
    bench = Bench(3, torn_log_wait_ms=WAIT_MS)
    bench.topic(assignments=((0, 1, 2), (0, 1, 2)))
    for broker_id in (2, 0, 1):
        bench.crash(broker_id)
    bench.restart(2)
    return_torn(bench, 1, 3)
    return_torn(bench, 0, 5)
    return bench


def test_the_wait_is_limited(with_third):
    with_third.now_ms += WAIT_MS - 1
    report(with_third, 0, 5)
    assert with_third.part().leader_id is None
    with_third.now_ms += 1
    report(with_third, 0, 5)
    assert with_third.part().leader_id == 0


def test_time_with_a_leader_does_not_count_as_waiting(with_third):
    with_third.beat(1)
    with_third.now_ms += WAIT_MS
    report(with_third, 0, 5)
    with_third.crash(1)
    return_torn(with_third, 1, 3, incarnation=b"c")
    report(with_third, 0, 5)
    assert with_third.part().leader_id is None
    with_third.now_ms += WAIT_MS
    report(with_third, 0, 5)
    assert with_third.part().leader_id == 0


def test_a_new_process_waits_anew(with_third):
    with_third.crash(0)
    with_third.now_ms += WAIT_MS
    report(with_third, 1, 3)
    with_third.crash(1)
    return_torn(with_third, 1, 3, incarnation=b"c")
    return_torn(with_third, 0, 5, incarnation=b"c")
    assert with_third.part().leader_id is None
    with_third.now_ms += WAIT_MS
    report(with_third, 0, 5)
    assert with_third.part().leader_id == 0


def test_a_replaced_disk_is_not_awaited_beyond_the_limit(waiting):
    waiting.register(1, incarnation=b"b", directory=b"new")
    waiting.now_ms += WAIT_MS
    report(waiting, 0, 5)
    assert waiting.part().leader_id == 0


def test_a_withdrawn_report_ends_the_wait(waiting):
    waiting.beat(0)
    assert waiting.part().leader_id == 0


@pytest.mark.parametrize(("unclean", "leader_id"), [(False, None), (True, 0)])
def test_only_an_unclean_election_ends_the_wait(waiting, unclean, leader_id):
    waiting.do(ElectLeaders(partitions=(("t", 0),), unclean=unclean))
    assert waiting.part().leader_id == leader_id


def test_a_changed_minimum_does_not_end_the_wait(waiting):
    waiting.do(AlterTopicConfig(topic="t", set_values={"min.insync.replicas": "1"}))
    assert waiting.part().leader_id is None


def test_a_topic_that_allows_unclean_elections_does_not_wait():
    bench = after_power_loss(unclean_leader_election_enable="true")
    return_torn(bench, 0, 5)
    assert (bench.part().leader_id, bench.part().is_recovering) == (0, False)


def test_a_new_controller_waits_for_the_first_heartbeat(waiting):
    successor = Bench(image=waiting.image)
    successor.now_ms = 1_000
    successor.run_due()
    assert successor.part().leader_id is None
    successor.beat(0)
    assert successor.part().leader_id == 0


@pytest.mark.parametrize("torn", [0, 1])
def test_a_failover_decides_a_torn_partition_separately(torn):
    bench = after_power_loss()
    bench.restart(1)
    bench.register(0, incarnation=b"b")
    report(bench, 0, 5, partition=torn)
    bench.crash(1)
    assert (bench.part(index=torn).leader_id, bench.part(index=1 - torn).leader_id) == (None, 0)
