"""What the controller does about a broker that the evidence implicates."""

import pytest
from support.core.controller_bench import Bench

from logcluster.core.controller.requests import DrainBroker, ElectLeaders, FenceBroker
from logcluster.core.health.evidence import Symptom
from logcluster.wire.records import decode_snapshot, encode_snapshot


def cluster(brokers=3):
    return Bench(brokers)


def run(bench, seconds=1, *, slow=None):
    """Let time pass while a broker's disk is slow. Return the impaired brokers."""
    for _ in range(seconds):
        bench.now_ms += 1_000
        for broker_id, broker in bench.image.brokers.items():
            if not broker.is_fenced:
                bench.beat(broker_id)
        symptoms = [] if slow is None else [Symptom(slow, slow)]
        if request := bench.controller.impairment_due(symptoms, controller_id=2, now_ms=bench.now_ms):
            bench.do(request)
        bench.run_due()
    return [broker_id for broker_id, broker in bench.image.brokers.items() if broker.impairment]


def state(bench):
    return bench.part().leader_id, bench.part().in_sync_replicas


@pytest.mark.parametrize(
    ("replicas", "in_sync", "minimum", "expected"),
    [
        ((0, 1, 2), (0, 1, 2), 2, (1, (1, 2))),
        ((1, 0, 2), (1, 0, 2), 2, (1, (1, 2))),
        ((0, 1, 2), (0, 2), 2, (2, (0, 2))),
        ((0, 1, 2), (0,), 2, (1, (1,))),
        ((0, 1, 2), (0,), 1, (0, (0,))),
        ((0,), (0,), 1, (0, (0,))),
    ],
)
def test_an_impaired_broker_keeps_only_what_needs_it(replicas, in_sync, minimum, expected):
    bench = cluster()
    bench.topic(assignments=(replicas,), min_insync_replicas=str(minimum))
    bench.alter(in_sync)
    assert run(bench, 30, slow=0) == [0]
    assert state(bench) == expected
    assert bench.part().leader_epoch <= 1


@pytest.mark.fails_without("hand-over-is-clean")
def test_an_impairment_never_causes_an_unclean_election():
    bench = cluster()
    bench.topic(min_insync_replicas="2", unclean_leader_election_enable="true")
    bench.alter((0, 1))
    bench.fence(1)
    assert run(bench, slow=0) == [0]
    assert state(bench) == (0, (0,))


def test_it_leaves_once_a_replacement_has_caught_up_also_under_the_next_controller():
    bench = cluster()
    bench.topic(min_insync_replicas="2")
    bench.alter((0, 1))
    run(bench, slow=0)
    image = bench.image
    bench = Bench(image=decode_snapshot(encode_snapshot(image), offset=image.offset, term=image.term))
    bench.alter((0, 1, 2))
    assert run(bench) == [0]
    assert state(bench) == (1, (1, 2))


def test_neither_a_drain_nor_a_preferred_election_makes_it_lead():
    bench = cluster()
    bench.topic(assignments=((0, 1),), min_insync_replicas="2")
    run(bench, slow=0)
    bench.do(ElectLeaders(partitions=None, unclean=False))
    bench.do(DrainBroker(broker_id=1, drain=True))
    assert state(bench) == (1, (0, 1))


def test_one_broker_at_a_time_is_impaired():
    bench = cluster()
    assert run(bench, slow=0) == [0]
    assert run(bench, slow=1) == [1]


def test_the_pause_doubles_with_each_relapse_and_is_forgotten():
    bench = cluster()
    for quiet_s, pause_s in [(0, 5), (0, 10), (60, 20), (600, 5)]:
        run(bench, quiet_s)
        run(bench, 3, slow=0)
        assert run(bench, pause_s - 1) == [0]
        assert run(bench) == []


def test_a_new_process_starts_with_the_shortest_pause():
    bench = cluster()
    for number in range(4):
        bench.fence(0)
        run(bench, 5)
        bench.join(0, incarnation=b"%d" % number)
        run(bench, 3, slow=0)
        assert run(bench, 4) == [0]
        assert run(bench) == []


def test_an_impaired_broker_that_falls_silent_has_not_recovered():
    bench = cluster()
    run(bench, slow=0)
    bench.fence(0)
    assert run(bench, 60) == [0]
    bench.join(0, incarnation=b"b")
    assert run(bench) == []


def test_nobody_is_impaired_without_a_replacement():
    assert run(cluster(1), slow=0) == []


@pytest.mark.parametrize(
    ("brokers", "heard", "running", "allowance_ms", "expected"),
    [
        (3, {0}, {0, 1, 2}, 0, []),
        (3, {0}, {0, 1}, 0, [2]),
        (3, {0, 1}, {0, 1, 2}, 0, [2]),
        (1, (), {0}, 0, []),
        (3, {0, 1}, (), 1_000, []),
    ],
)
def test_a_controller_suspects_itself_before_it_fences(brokers, heard, running, allowance_ms, expected):
    bench = cluster(brokers)
    bench.now_ms += 2_000
    for broker_id in heard:
        bench.beat(broker_id)
    due = bench.controller.due(bench.now_ms, allowance_ms=allowance_ms, is_running=running.__contains__)
    assert [request.broker_id for request in due if isinstance(request, FenceBroker)] == expected
