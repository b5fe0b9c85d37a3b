"""The blocking loops obey `stop`, pauses and time limits record by record, as the asynchronous ones do."""

from __future__ import annotations

import threading
import time
from contextlib import contextmanager

import pytest
from support.client.blocking import group_member
from support.client.handlers import blocking_client, failures

from logcluster.client.queue import inbox
from logcluster.model import errors
from logcluster.runtime.clock import SystemClock
from logcluster.sync.loop_thread import thread


class ManualClock(SystemClock):
    """Time passes only when the test says so; timers still run."""

    def __init__(self):
        super().__init__()
        self.time_ms = SystemClock().monotonic_ms()

    def monotonic_ms(self):
        return self.time_ms


def until(condition):
    deadline = time.monotonic() + 20
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.002)


@contextmanager
def prefetched(records, **options):
    """A queue that has fetched all its records."""
    cluster, client = blocking_client(records)
    clock = client._target._clock = ManualClock()
    with client, client.queue("jobs", group="g", prefetch=records, **options) as queue:
        until(lambda: len(queue._target._worker.inbox.ready) == records)
        yield cluster, queue, clock


def test_no_job_begins_after_stop():
    with prefetched(30) as (cluster, queue, _):
        for delivery in queue:
            with delivery:
                if delivery.offset == 2:
                    queue.stop()
    assert cluster.states("jobs") == ["accepted"] * 3 + ["available"] * 27


def test_the_time_limit_counts_for_each_job_from_when_it_is_yielded():
    with prefetched(30, processing_timeout_ms=100) as (cluster, queue, clock):
        for delivery in queue:
            if delivery.offset == 3:
                clock.time_ms += 100
                until(lambda: failures(cluster))
                break
            delivery.ack()
    assert [offset for offset in range(30) if cluster.record("jobs", 0, offset).failure_count] == [3]


def test_jobs_behind_a_slow_one_go_back_so_that_a_pause_and_other_workers_reach_them():
    with prefetched(30) as (cluster, queue, clock):
        queue._target._worker.inbox._is_fixed = False  # as if quick jobs had made the prefetch grow
        deliveries = iter(queue)
        next(deliveries)
        clock.time_ms += inbox.HOARD_MS + 1
        until(lambda: cluster.states("jobs") == ["in flight"] + ["available"] * 29)


def test_an_error_of_the_queue_comes_before_the_next_job():
    with prefetched(30) as (_, queue, _):
        deliveries = iter(queue)
        next(deliveries)
        queue._target._worker.problem = errors.GroupAuthorizationFailed()
        with pytest.raises(errors.GroupAuthorizationFailed):
            next(deliveries)
        assert next(iter(queue)).offset == 1


def test_quick_jobs_do_not_cross_to_the_event_loop_one_by_one(monkeypatch):
    with prefetched(1_000) as (_, queue, _):
        crossings, run = [], thread.run
        monkeypatch.setattr(thread, "run", lambda work, **options: crossings.append(1) or run(work, **options))
        offsets = [delivery.offset for _, delivery in zip(range(1_000), queue, strict=False)]
        assert (offsets, len(crossings) < 10) == (list(range(1_000)), True)


def test_loops_in_several_threads_get_each_job_once():
    seen = []
    with prefetched(2_000) as (_, queue, _):

        def work():
            for delivery in queue:
                seen.append(delivery.offset)
                if len(seen) == 2_000:
                    queue.stop()

        threads = [threading.Thread(target=work) for _ in range(4)]
        for one in threads:
            one.start()
        for one in threads:
            one.join()
    assert sorted(seen) == list(range(2_000))


@pytest.mark.parametrize("method", ["stop", "pause"])
def test_a_consumer_yields_no_record_after_stop_or_pause(method):
    seen = []
    with group_member() as (member, _):
        ending = threading.Timer(0.1, member.stop)  # a paused loop would wait for ever
        for record in member:
            seen.append(record.offset)
            if record.offset == 2:
                getattr(member, method)()
                ending.start()
        ending.join()
    assert seen == [0, 1, 2]


def test_the_time_limit_of_a_group_counts_for_each_record():
    with group_member(processing_timeout_ms=60_000) as (member, _):
        application = member._target._assignment.application
        clock = application._clock = ManualClock()
        for record in member:
            assert not application.is_over_limit
            if record.offset == 10:
                clock.time_ms += 600_000
                assert application.is_over_limit
                break
            clock.time_ms += 30_000
