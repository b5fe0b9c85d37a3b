"""Sessions that end, and that come back to another leader with what they hold."""

import pytest
from support.core.queue_bench import Bench

from logcluster.core.queues.acquisition_locks import AcquisitionLocks, Lock


def test_a_new_leader_waits_for_as_many_sessions_as_there_were_or_for_a_second():
    bench = Bench([None] * 2, sessions=("s", "t"))
    bench.read()
    bench.settle("accept", bench.acquire(count=1))
    bench.load("s")
    bench.read()
    assert bench.acquire() == []
    assert bench.queue.ready_count == 0
    assert bench.queue.next_deadline_ms(bench.now_ms, bench.wall_ms) == bench.now_ms + 1_000
    bench.queue.open_session("t")
    assert bench.acquire() == [1]
    bench.load("s")
    bench.read()
    bench.wait(999)
    assert bench.acquire() == []
    bench.wait(1)
    assert bench.acquire() == [1]


def test_sessions_get_back_what_they_hold():
    bench = Bench([1, 1, 2, 3], sessions=("s", "t"))
    bench.read()
    assert bench.acquire("s", 2) == [0, 2]
    assert bench.acquire("t") == [3]
    bench.load()
    bench.queue.claim("s", 0, 0, 1, bench.now_ms)
    bench.read()  # it may be read before a session comes, or after
    bench.queue.claim("s", 2, 2, 1, bench.now_ms)
    bench.queue.claim("t", 2, 3, 1, bench.now_ms)
    bench.queue.check()
    assert [bench.queue.held_count(session) for session in "st"] == [2, 1]
    assert bench.acquire() == []
    assert bench.settle("accept", [0, 2]) == []
    assert bench.acquire("t") == [1]


@pytest.mark.parametrize("way", ["claim", "renew", "release"])
@pytest.mark.parametrize("is_retry", [True, False])
def test_a_delivery_that_followed_a_delay_continues_at_the_next_leader(way, is_retry):
    bench, count = Bench([1, 1], sessions=("s", "t"), retry_delays_ms=(500,)), 1 + is_retry
    if is_retry:
        bench.read()
        bench.settle("release", bench.acquire())
    else:
        bench.queue.add([0, 1], [1, 1], next_offset=2, delays=[(0, bench.wall_ms + 500, 0)], wall_ms=bench.wall_ms)
        bench.write()
    bench.wait(1_000)
    assert bench.acquire() == [0]
    bench.load("s", "t")
    if way == "claim":
        bench.queue.claim("s", 0, 0, count, bench.now_ms)
    else:
        assert bench.settle(way, [0], count=count, delay_ms=60_000) == []
    bench.read()
    bench.wait(1_000)
    bench.queue.check()
    assert bench.acquire("t") == []


def test_a_claim_to_another_delivery_is_worth_nothing():
    bench = Bench([1, 1, None], sessions=("s",), retry_delays_ms=(0,))
    bench.read()
    bench.acquire()
    bench.settle("release", [0])
    bench.load()
    bench.read()
    bench.queue.claim("s", 0, 0, 1, bench.now_ms)  # over
    bench.queue.claim("s", 1, 1, 1, bench.now_ms)  # not its turn
    bench.queue.claim("s", 2, 2, 2, bench.now_ms)  # never was
    assert bench.queue.held_count("s") == 0
    bench.queue.claim("s", 0, 10**18, 1, bench.now_ms)
    assert bench.queue.held_count("s") == 1
    bench.queue.check()


def test_a_claim_to_an_unread_record_can_be_renewed_and_ends_with_its_lock():
    bench = Bench([None] * 3, lock_duration_ms=100)
    bench.queue.claim("s", 0, 2, 1, bench.now_ms)
    bench.wait(60)
    assert bench.settle("renew", [0]) == []
    assert bench.settle("accept", [1], session="t") == [1]  # somebody else has it
    bench.wait(60)
    bench.read()
    assert bench.queue.held_count("s") == 1
    assert bench.acquire() == [1, 2]


def test_a_claim_ends_with_its_session():
    bench = Bench([None], sessions=("s", "t"))
    bench.queue.claim("s", 0, 0, 1, bench.now_ms)
    bench.queue.end_session("s", bench.now_ms, bench.wall_ms)
    bench.read()
    assert bench.acquire("t") == [0]


def test_no_more_are_in_flight_by_claims_than_the_policy_says():
    bench = Bench([None] * 9, in_flight_count_max=4)
    bench.queue.claim("s", 0, 1, 1, bench.now_ms)
    bench.read()
    assert bench.acquire(count=1) == [2]
    bench.queue.claim("s", 3, 8, 1, bench.now_ms)
    assert bench.queue.held_count("s") == 4
    assert bench.settle("renew", [8]) == [8]
    assert bench.queue.ready_count == 0


def test_a_claim_is_bounded():
    bench = Bench([None], in_flight_count_max=10**9)
    bench.queue.end_offset = 1_000_000
    bench.queue.claim("s", 0, 10**18, 1, bench.now_ms)
    assert len(bench.queue._locks.claims) == 100_000


def test_a_session_that_says_what_it_holds_gives_the_rest_back():
    bench = Bench([None] * 3)
    bench.read()
    bench.acquire()
    bench.queue.keep_only("s", {1}, bench.now_ms, bench.wall_ms)
    bench.write()
    assert bench.queue.held_count("s") == 1
    assert bench.deliveries() == [(0, 2, 2, 0, "")]


def test_a_delivery_that_a_former_leader_began_can_fail():
    bench = Bench([None] * 2, failure_count_limit=1)
    bench.read()
    bench.acquire()
    bench.load()
    bench.read()
    assert bench.settle("release", [0], session="stranger") == []
    assert bench.state(0) == "archiving"
    assert bench.settle("renew", [1], session="stranger") == [1]
    assert bench.settle("renew", [1], session="s") == [1]
    bench.queue.open_session("s")
    assert bench.settle("renew", [1], session="s") == []
    assert bench.state(1) == "in_flight"


def test_an_unknown_session_gets_nothing():
    bench = Bench([None])
    bench.read()
    assert bench.acquire("nobody") == []


def test_settled_locks_do_not_pile_up():
    hands = AcquisitionLocks()
    session = hands.open("s")
    for offset in range(5_000):
        hands.give(Lock(session, [offset], 1, 0, 0, 30_000))
        if offset % 100:
            hands.take_back("s", [offset], 1)
    hands.check()
    assert len(hands._locks) < 500
    assert hands.take_expired(30_000) == list(range(0, 5_000, 100))
