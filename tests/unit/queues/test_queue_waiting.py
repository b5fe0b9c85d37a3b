"""Counting, purging and shortening the records that wait in a queue."""

from dataclasses import replace

import pytest
from support.core.queue_bench import Bench

from logcluster.core.queues import backlog, queue_partition


def test_a_purge_is_one_small_write_whatever_the_backlog():
    bench = Bench([None] * 10, order="none")
    bench.read()
    bench.acquire(count=3)
    bench.settle("release", [1])
    bench.settle("reject", [2])
    assert bench.queue.waiting.counts(10**12) == (10**12 - 2, 1)
    assert bench.queue.waiting.purge(10**12) == 10**12 - 2
    bench.write()
    assert bench.stored.progress.start_offset == 10**12
    assert sorted(record.offset for record in bench.stored.records) == [0, 2]
    bench.settle("release", [0], is_returned=True)
    assert bench.acquire() == [0]


def test_a_purge_of_records_that_were_never_read_is_stored():
    bench = Bench([None] * 10)
    assert bench.queue.waiting.purge(10) == 10
    bench.write()
    assert bench.stored.progress.start_offset == 10


def test_a_purge_spares_claims_to_records_that_have_not_been_read():
    bench = Bench([None] * 10)
    bench.queue.claim("s", 4, 5, 1, bench.now_ms)
    assert bench.queue.waiting.counts(10) == (8, 2)
    assert bench.queue.waiting.purge(10) == 8
    assert bench.acquire() == []
    bench.settle("release", [4, 5], is_returned=True)
    assert bench.acquire() == [4, 5]


def test_a_purge_unblocks_the_queue_and_frees_the_keys():
    bench = Bench([1, 1, 1], end_action="block")
    bench.read(2)
    bench.acquire()
    bench.settle("reject", [0])
    assert bench.queue.waiting.purge(2) == 2
    bench.read()
    bench.write()
    assert bench.acquire() == [2]


@pytest.mark.parametrize(("action", "state"), [("drop", None), ("route", "archiving"), ("block", "archiving")])
def test_overflow_ends_the_oldest_records_that_nobody_holds(action, state):
    bench = Bench([None] * 400, order="none", end_action=action)
    bench.read()
    bench.acquire(count=300)
    assert bench.queue.waiting.end_oldest(2, "overflow") == [300, 301]
    assert bench.state(300) == state
    assert bench.acquire(count=1) == [302]


def test_a_queue_without_workers_routes_what_expires():
    expiries = [(offset, 1_000_500) for offset in range(3)]
    bench = Bench([None] * 4, expiries=expiries, sessions=(), expired_action="route")
    bench.read()
    bench.wait(500)
    assert not bench.queue.expire_below(4, 100)
    assert bench.queue.ended.to_route(10) == dict.fromkeys(range(4), "expired")


def test_routing_keeps_its_order_through_a_new_policy_and_yields_to_an_operator():
    bench = Bench([None] * 3, end_action="route")
    bench.read()
    bench.acquire()
    bench.settle("release", [0], is_returned=True)
    bench.acquire()
    bench.settle("reject", [2, 1])
    bench.settle("reject", [0], count=2)
    bench.queue.policy = replace(bench.policy, is_paused=True)
    assert list(bench.queue.ended.to_route(10)) == [2, 1, 0]
    assert bench.queue.letters.waiting(10) == []
    assert bench.queue.decide(1, "retry")
    bench.queue.ended.finish_routing([2, 1, 0])
    assert bench.queue.unfinished(0, 10) == [1]


def test_a_queue_without_workers_does_not_read_far_ahead_of_the_router(monkeypatch):
    monkeypatch.setattr(queue_partition, "ROUTING_AHEAD_MAX", 2)
    bench = Bench([None] * 5, sessions=(), end_action="route")
    bench.read(2)
    bench.queue.waiting.end_oldest(2, "overflow")
    assert not bench.queue.room()
    bench.queue.open_session("s")
    assert bench.queue.room()


def test_many_records_expire_in_steps_and_none_is_delivered_meanwhile(monkeypatch):
    monkeypatch.setattr(backlog, "EXPIRED_AT_ONCE_MAX", 2)
    bench = Bench([None] * 6, expiries=[(offset, 1_000_000) for offset in range(5)], expired_action="drop")
    bench.read()
    assert [bench.acquire() for _ in range(3)] == [[], [], [5]]


def test_a_record_that_expired_in_flight_is_not_delivered_after_a_stale_claim():
    bench = Bench([None], expiries=[(0, 1_000_500)])
    bench.read()
    bench.acquire()
    bench.wait(600)
    bench.queue.claim("s", 0, 0, 7, bench.now_ms)
    bench.write()
    assert bench.acquire() == []


@pytest.mark.parametrize("is_purged", [True, False])
def test_key_order_waits_until_the_end_of_an_unread_record_is_stored(is_purged):
    bench = Bench([1, 1])
    if is_purged:
        bench.queue.waiting.purge(1)
    else:
        bench.settle("accept", [0], writes=False)
    bench.read()
    bench.queue.take_change()
    assert bench.acquire() == []
    bench.queue.on_not_written()
    assert bench.acquire() == []
    bench.write()
    assert bench.acquire() == [1]
