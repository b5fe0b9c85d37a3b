"""What becomes of records that fail: when they come again, and how they end."""

from dataclasses import replace

import pytest
from support.core.queue_batches import batch
from support.core.queue_bench import Bench

from logcluster.core.queues.retry import delay_after_failure
from logcluster.model.invariants import InvariantViolation
from logcluster.model.limits import SEQUENCE_MAX
from logcluster.model.queues import QueuePolicy


def delays(policy, count, chance=0.0, error=""):
    return [delay_after_failure(policy, number, error, lambda: chance) for number in range(1, count + 1)]


def test_delays_are_those_of_the_table_and_the_last_one_stays():
    assert delays(QueuePolicy(retry_delays_ms=(10, 50)), 4) == [10, 50, 50, 50]


def test_without_a_table_delays_double_up_to_the_longest_one():
    policy = QueuePolicy(retry_backoff_ms=100, retry_backoff_max_ms=350, retry_jitter=0.5)
    assert delays(policy, 4) == [100, 200, 350, 350]
    assert delays(policy, 4, chance=0.5) == [125, 250, 437, 437]
    assert delay_after_failure(QueuePolicy(failure_count_limit=2**40), 2**38, "", lambda: 0) == 600_000


def test_a_rule_for_an_error_comes_first_and_the_limit_holds_for_it():
    policy = QueuePolicy(errors={"Busy": 7, "BadJob": "reject"}, failure_count_limit=3)
    assert delays(policy, 3, error="Busy") == [7, 7, "failed"]
    assert delays(policy, 1, error="BadJob") == ["rejected"]


def test_a_failed_record_waits_and_says_why():
    bench = Bench([None], retry_delays_ms=(500,))
    bench.read()
    bench.acquire()
    bench.settle("release", [0], error="Busy", reason="no connection")
    assert bench.state(0) == "delayed"
    bench.wait(499)
    assert bench.acquire() == []
    assert bench.queue.next_deadline_ms(bench.now_ms, bench.wall_ms) == bench.now_ms + 1
    bench.wait(1)
    assert bench.deliveries() == [(0, 0, 2, 1, "no connection")]
    bench.settle("release", [0], count=2, delay_ms=0)
    assert bench.deliveries() == [(0, 0, 3, 2, "")]


@pytest.mark.parametrize("jump_ms", [-300_000, 300_000])
def test_a_delay_lasts_as_long_when_the_clock_is_set(jump_ms):
    bench = Bench([None], retry_delays_ms=(500,))
    bench.read()
    bench.acquire()
    bench.settle("release", [0])
    bench.wait(100)
    bench.wall_ms += jump_ms
    assert bench.queue.next_deadline_ms(bench.now_ms, bench.wall_ms) == bench.now_ms + 400
    bench.wait(399)
    assert bench.acquire() == []
    bench.wait(1)
    assert bench.acquire() == [0]


def test_a_leader_whose_clock_is_behind_lets_nobody_wait_longer_than_the_delay():
    bench = Bench([None], retry_delays_ms=(500,))
    bench.read()
    bench.acquire()
    bench.settle("release", [0])
    bench.wall_ms -= 300_000
    bench.load("s")
    bench.read()
    assert bench.acquire() == []
    bench.wait(499)
    assert bench.acquire() == []
    bench.wait(1)
    assert bench.acquire() == [0]


def test_a_worker_may_say_when_to_deliver_again():
    bench = Bench([None])
    bench.read()
    bench.acquire()
    bench.settle("release", [0], delay_ms=60_000)
    bench.load("s")
    bench.wait(59_999)
    assert bench.acquire() == []
    bench.wait(1)
    assert bench.acquire() == [0]


def test_counts_of_a_delivery_that_is_not_written_are_not_given_again():
    """Or the next leader would count less than a worker has seen."""
    bench = Bench([None])
    bench.read()
    bench.acquire()
    bench.settle("release", [0], is_returned=True, writes=False)
    assert bench.acquire() == []
    bench.write()
    assert bench.acquire() == [0]


def test_first_losses_wait_for_nothing_and_second_ones_are_handed_out_alone():
    bench = Bench([None] * 4, sessions=("s", "t"), retry_delays_ms=(0,))
    bench.read()
    assert bench.acquire(count=3) == [0, 1, 2]
    bench.queue.end_session("s", bench.now_ms, bench.wall_ms)
    bench.write()
    assert bench.acquire("t", count=2) == [0, 1]
    bench.queue.end_session("t", bench.now_ms, bench.wall_ms)
    bench.write()
    for session in "uv":
        bench.queue.open_session(session)
    assert bench.acquire("u") == [0]
    assert bench.acquire("u") == []
    assert bench.acquire("v") == [1]
    bench.settle("accept", [0], "u", 3)
    assert bench.acquire("u") == [2, 3]


@pytest.mark.parametrize(("limit", "failure_count"), [(2, 0), (3, 1), (5, 3)])
def test_a_record_that_was_lost_gets_its_last_attempt_alone(limit, failure_count):
    bench = Bench([None] * 3, retry_delays_ms=(0,), failure_count_limit=limit)
    bench.read()
    for delivery_count in range(1, failure_count + 1):
        bench.settle("release", bench.acquire(), "s", delivery_count)
        bench.write()
    for _ in range(4):  # record 1 crashes every worker that holds it
        while (held := bench.acquire()) and 1 not in held:
            bench.settle("accept", held, "s", failure_count + 2)
        bench.queue.end_session("s", bench.now_ms, bench.wall_ms)
        bench.write()
        bench.queue.open_session("s")
    assert [(state.offset, state.failure_count) for state in bench.queue.letters.waiting(9)] == [(1, limit)]


@pytest.mark.parametrize(("before", "after", "held"), [(5, 2, [0]), (2, 5, [0, 1, 2])])
def test_a_changed_limit_decides_which_waiting_records_are_delivered_alone(before, after, held):
    bench = Bench([None] * 3, sessions=("s", "t"), failure_count_limit=before)
    bench.read()
    bench.acquire()
    bench.queue.end_session("s", bench.now_ms, bench.wall_ms)
    bench.write()
    bench.queue.policy = QueuePolicy(failure_count_limit=after)
    assert bench.acquire("t") == held


def test_a_last_attempt_after_ordinary_failures_is_not_delivered_alone():
    bench = Bench([None] * 2, retry_delays_ms=(0,), failure_count_limit=2)
    bench.read()
    bench.settle("release", bench.acquire())
    bench.write()
    assert bench.acquire() == [0, 1]


def test_a_worker_becomes_free_for_a_record_that_is_handed_out_alone():
    bench = Bench([None] * 9, sessions=("s", "t", "u"), retry_delays_ms=(0,), lock_duration_ms=100)
    bench.read()
    for session in "st":
        assert bench.acquire(session, 1) == [0]
        bench.queue.end_session(session, bench.now_ms, bench.wall_ms)
        bench.write()
    bench.queue.open_session("v")
    bench.queue.open_session("w")
    assert bench.acquire("u", 1) == [0]
    bench.settle("release", [0], "u", 3, is_returned=True)
    # All have work when it comes back.
    bench.queue.open_session("x")
    assert bench.acquire("x", 1) == [0]
    assert bench.acquire("v", 1) == [1]
    assert bench.acquire("w", 1) == [2]
    bench.settle("release", [0], "x", 4, is_returned=True)
    assert bench.acquire("v", 1) == []  # the first that asks is to become free
    assert bench.acquire("w", 1) == [3]
    bench.settle("accept", [1], "v")
    assert bench.acquire("v") == [0]


def test_a_lock_that_runs_out_is_a_failure():
    bench = Bench([None] * 2, lock_duration_ms=100)
    bench.read()
    bench.acquire()
    assert bench.queue.next_deadline_ms(bench.now_ms, bench.wall_ms) == bench.now_ms + 100
    bench.wait(100)
    assert bench.deliveries() == [(0, 1, 2, 1, "the lock ran out")]


def test_the_limit_sends_a_record_to_the_dead_letters_once():
    bench = Bench([None, None], failure_count_limit=2, retry_delays_ms=(0,))
    bench.read()
    bench.acquire()
    bench.settle("release", [0])
    bench.acquire()
    bench.settle("release", [0], count=2, error="Broken")
    assert bench.state(0) == "archiving"
    assert bench.acquire() == []
    [state] = bench.queue.letters.waiting(10)
    assert (state.offset, state.delivery_count, state.failure_count, state.end_reason) == (0, 2, 2, "failed")
    assert (state.last_reason, state.first_delivered_ms) == ("Broken", 1_000_000)


def test_the_next_leader_sends_the_same_batch_to_the_dead_letters():
    bench = Bench([None] * 3)
    bench.read()
    bench.acquire()
    bench.settle("reject", [0, 1, 2], reason="nonsense")
    bench.queue.letters.begin(batch((0, 2), SEQUENCE_MAX))
    assert [state.offset for state in bench.queue.letters.waiting(10)] == [1]
    with pytest.raises(InvariantViolation):
        bench.queue.letters.begin(batch((1,)))
    bench.write()
    bench.policy = QueuePolicy(end_action="drop")
    bench.load("s")
    assert bench.queue.letters.batch == batch((0, 2), SEQUENCE_MAX)
    assert bench.state(0) == "archiving"  # it may be there already, whatever the policy says now
    assert bench.state(1) is None
    bench.queue.letters.finish()
    bench.write()
    assert bench.queue.letters.batch == batch((), 1)
    assert bench.stored.records == ()
    assert bench.settle("reject", [0, 1, 2]) == []


def failed_batch():
    """A stored batch of two failed records, and a policy that would have returned them."""
    bench = Bench([None] * 2, failure_count_limit=1, redelivery="plain")
    bench.read()
    bench.acquire()
    bench.settle("release", [0, 1])
    bench.queue.letters.begin(batch((0, 1)))
    bench.write()
    bench.policy = bench.queue.policy = QueuePolicy(redelivery="plain", returns_failed=True)
    assert bench.queue.ready_count == 0
    return bench


def test_the_records_of_a_cancelled_batch_return_at_once():
    bench = failed_batch()
    bench.queue.ended.cancel_batch()
    assert bench.queue.ready_count == 2
    bench.write()
    assert bench.stored.progress.dead_letters is None
    assert [state.end_reason for state in bench.stored.records] == [None, None]


def test_the_records_of_a_cancelled_batch_wait_for_another_if_the_policy_has_a_target():
    bench = failed_batch()
    bench.queue.policy = QueuePolicy(redelivery="plain")
    bench.queue.ended.cancel_batch()
    assert [state.offset for state in bench.queue.letters.waiting(10)] == [0, 1]
    assert bench.queue.pending_change > bench.queue.written_change


def test_the_next_leader_completes_a_cancellation_that_was_stored_in_part():
    bench = failed_batch()
    first, second = bench.stored.records
    bench.stored = replace(bench.stored, records=(replace(first, end_reason=None), second))
    bench.load("s")
    assert (bench.queue.letters.batch, bench.queue.ready_count) == (None, 2)


def test_a_rejected_record_does_not_return_with_the_failed_ones():
    bench = Bench([None], returns_failed=True)
    bench.read()
    bench.acquire()
    bench.settle("reject", [0])
    assert bench.state(0) == "archiving"


def test_what_has_not_ended_is_not_copied():
    bench = Bench([None])
    bench.read()
    with pytest.raises(InvariantViolation):
        bench.queue.letters.begin(batch((0,)))
    with pytest.raises(InvariantViolation):
        bench.queue.letters.finish()


def test_a_blocked_queue_stands_still_until_an_operator_decides():
    bench = Bench([None] * 4, failure_count_limit=1, end_action="block", retry_delays_ms=(0,))
    bench.read()
    bench.acquire(count=1)
    bench.settle("release", [0])
    assert bench.queue.describe().blocked_offset == 0
    assert bench.acquire() == []
    assert bench.queue.ready_count == 0
    bench.load("s")
    bench.wait(1_000)
    bench.read()
    assert bench.acquire() == []
    assert bench.queue.decide(0, "retry")
    bench.write()
    assert bench.acquire(count=1) == [0]
    assert not bench.queue.decide(0, "drop")  # somebody has it
    bench.settle("release", [0], count=2)
    assert bench.queue.decide(0, "dead-letter")
    bench.write()
    bench.load("s")
    bench.wait(1_000)
    bench.read()
    assert [state.end_reason for state in bench.queue.letters.waiting(9)] == ["operator"]
    assert bench.acquire(count=1) == [1]
    bench.settle("release", [1])
    bench.queue.policy = QueuePolicy(end_action="drop")
    bench.write()
    assert bench.state(1) is None
    assert bench.acquire() == [2, 3]


def test_an_operator_may_give_up_any_record_that_nobody_has():
    bench = Bench([1, 1, 1])
    bench.read()
    assert bench.queue.decide(0, "drop")
    assert bench.queue.decide(1, "dead-letter")
    assert not bench.queue.decide(0, "retry")
    bench.write()
    assert bench.acquire() == []  # the dead letters do not have it yet
    assert bench.settle("accept", [0]) == [0]


@pytest.mark.parametrize("action", ["dead-letter", "drop"])
def test_records_expire(action):
    bench = Bench([1, 1, None, None], expiries=[(0, 1_000_500), (1, 1_000_500), (2, 1_000_500)], expired_action=action)
    bench.read()
    assert bench.acquire(count=1) == [0]
    bench.wait(500)
    assert [bench.state(offset) for offset in range(4)] == [
        "in_flight",  # its worker may still do it
        *(["archiving"] * 2 if action == "dead-letter" else [None] * 2),
        "available",
    ]
    bench.settle("release", [0])
    assert bench.state(0) == ("archiving" if action == "dead-letter" else None)
    assert {state.end_reason for state in bench.queue.letters.waiting(9)} <= {"expired"}


def test_a_kept_record_expires_at_the_next_leader():
    bench = Bench([None], expiries=[(0, 1_005_000)])
    bench.read()
    bench.acquire()
    bench.settle("release", [0], delay_ms=0)
    bench.load("s")
    bench.wait(5_000)
    assert bench.state(0) == "archiving"


def test_a_worker_has_nothing_beside_a_record_that_is_handed_out_alone():
    bench = Bench([None] * 3, sessions=("s", "t", "u"), retry_delays_ms=(0,))
    bench.read()
    for session in "st":
        assert bench.acquire(session, 1) == [0]
        bench.queue.end_session(session, bench.now_ms, bench.wall_ms)
        bench.write()
    assert bench.acquire("u") == [0]
    assert bench.acquire("u") == []
    bench.settle("accept", [0], "u", 3)
    assert bench.acquire("u") == [1, 2]


def test_what_is_being_copied_cannot_be_decided_any_more():
    bench = Bench([None])
    bench.read()
    bench.acquire()
    bench.settle("reject", [0])
    bench.queue.letters.begin(batch((0,)))
    assert not bench.queue.decide(0, "retry")
    assert not bench.queue.decide(0, "drop")
    bench.queue.letters.finish()


def test_a_record_ends_for_one_reason():
    bench = Bench([None], expiries=[(0, 1_000_500)])
    bench.read()
    bench.acquire()
    bench.settle("reject", [0])
    bench.wait(500)
    assert [state.end_reason for state in bench.queue.letters.waiting(9)] == ["rejected"]


def test_a_long_reason_and_an_endless_delay_are_cut():
    bench = Bench([None])
    bench.read()
    bench.acquire()
    bench.settle("release", [0], reason="x" * 10**6, delay_ms=2**63)
    [state] = bench.stored.records
    assert len(state.last_reason) == 1_000
    assert state.not_before_ms < 2**63


@pytest.mark.parametrize("kind", ["release", "reject"])
@pytest.mark.parametrize(
    ("error", "reason", "expected"),
    [("KeyError", "'id'", "KeyError: 'id'"), ("KeyError", "", "KeyError"), ("", "bad", "bad"), ("E", "E: x", "E: x")],
)
def test_a_record_that_ends_keeps_the_name_of_its_error(kind, error, reason, expected):
    bench = Bench([None], failure_count_limit=1)
    bench.read()
    bench.settle(kind, bench.acquire(), error=error, reason=reason)
    assert [state.last_reason for state in bench.queue.letters.waiting(1)] == [expected]


def test_a_queue_without_workers_dead_letters_every_record_that_outlives_its_time_to_live():
    count = 10_100
    expiries = [(offset, 1_000_500) for offset in range(count)]
    bench = Bench([None] * count, expiries=expiries, sessions=(), in_flight_count_max=20_000)
    for _ in range(2):  # more than is read ahead
        bench.read()
        bench.wait(500)
    assert len(bench.queue.letters.waiting(count)) == count
