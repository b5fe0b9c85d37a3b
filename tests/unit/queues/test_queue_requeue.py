"""Finished records that a redrive puts back into the queue."""

from support.core.queue_bench import Bench

from logcluster.core.queues import read_ahead


def rejected(keys, **policy):
    """A queue that has rejected and dropped its first record."""
    bench = Bench(keys, end_action="drop", **policy)
    bench.read()
    assert bench.acquire(count=1) == [0]
    bench.settle("reject", [0])
    return bench


def test_a_requeued_record_is_delivered_once_it_is_stored_and_survives_a_failover():
    bench = rejected([None])
    assert bench.queue.requeue(0, None) == bench.queue.requeue(0, None) == ""
    assert bench.acquire() == []
    bench.write()
    bench.load("s")
    assert bench.deliveries() == [(0, 0, 1, 0, "")]
    assert bench.settle("accept", [0]) == bench.settle("accept", [0]) == []
    assert bench.queue.is_finished(0)


def test_a_requeued_record_waits_for_the_one_in_flight_with_its_key():
    bench = rejected([7, 7])
    assert bench.acquire() == [1]
    assert bench.queue.requeue(0, 7) == ""
    bench.write()
    assert bench.acquire() == []
    bench.settle("accept", [1])
    assert bench.acquire() == [0]


def test_a_record_whose_turn_comes_in_the_write_that_stores_it_is_delivered_once():
    bench = rejected([7, 7])
    assert bench.acquire() == [1]
    bench.queue.requeue(0, 7)
    bench.settle("accept", [1])
    assert bench.acquire() == [0]


def test_a_record_that_is_still_being_ended_is_refused():
    bench = Bench([None, None])
    bench.read()
    bench.acquire()
    bench.settle("reject", [0])
    bench.settle("accept", [1], writes=False)
    assert "try again" in bench.queue.requeue(0, None)
    assert "try again" in bench.queue.requeue(1, None)


def test_a_record_that_retention_is_deleting_is_refused():
    bench = rejected([None])
    assert bench.queue.expire_below(1, 10)
    assert "retention" in bench.queue.requeue(0, None)


def test_a_full_queue_takes_no_more(monkeypatch):
    bench = rejected([None])
    monkeypatch.setattr(read_ahead, "KEPT_COUNT_MAX", 0)
    assert "too many" in bench.queue.requeue(0, None)
