"""Elections among eligible replicas whose logs ended in a torn write."""

import pytest
from support.core.controller_bench import Bench

from logcluster.core.controller.requests import AlterTopicConfig, ElectLeaders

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
    bench.beat(broker_id, torn_logs={(bench.part().topic_id, partition): end_offset})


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


def test_the_wait_is_limited(waiting):
    waiting.now_ms += WAIT_MS - 1
    report(waiting, 0, 5)
    assert waiting.part().leader_id is None
    waiting.now_ms += 1
    report(waiting, 0, 5)
    assert waiting.part().leader_id == 0


def test_time_with_a_leader_does_not_count_as_waiting(waiting):
    waiting.restart(1)
    waiting.now_ms += WAIT_MS
    report(waiting, 0, 5)
    waiting.crash(1)
    report(waiting, 0, 5)
    assert waiting.part().leader_id is None
    waiting.now_ms += WAIT_MS
    report(waiting, 0, 5)
    assert waiting.part().leader_id == 0


def test_a_new_process_waits_anew(waiting):
    waiting.crash(0)
    waiting.now_ms += WAIT_MS
    return_torn(waiting, 0, 5, incarnation=b"c")
    assert waiting.part().leader_id is None


def test_a_replaced_disk_is_not_awaited(waiting):
    waiting.register(1, incarnation=b"b", directory=b"new")
    assert waiting.part().leader_id == 0


@pytest.mark.parametrize("partition", [None, 1])
def test_a_withdrawn_report_ends_the_wait(waiting, partition):
    waiting.beat(0, torn_logs={} if partition is None else {(waiting.part().topic_id, partition): 1})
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
