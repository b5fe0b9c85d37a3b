"""What a queue partition charges to its owner, and when it refuses producers."""

from types import SimpleNamespace
from unittest.mock import patch

import pytest
from support.core.queue_bench import Bench

from logcluster.broker.queues.budget import QueueBudget
from logcluster.core.rights.pools import Pool


class Charged(Bench):
    def __init__(self, count, *, is_short=False):
        super().__init__([None] * count, order="none")
        self.pool, self.consumer = Pool("pool", 10**8), "ann"
        self.pool.add("ann", self.pool.share_bytes * is_short)
        self.leadership = SimpleNamespace(
            replica=SimpleNamespace(config=SimpleNamespace(queue_group="")), full_queues=()
        )
        environment = SimpleNamespace(pools={"queue_records": self.pool, "queue_workers": Pool("workers", 10**6)})
        self.budget = QueueBudget("g", self.leadership, environment, lambda: self.consumer)
        self.read()

    def tick(self, lengths_bytes=0):
        self.budget.charge(self.queue, lengths_bytes)
        self.budget.check(self.queue, lengths_bytes)
        return self.budget.reached_limit


@pytest.mark.parametrize(("kind", "text"), [("release", "reason"), ("reject", "traceback")])
def test_the_texts_of_failures_are_charged(kind, text):
    bench = Charged(10)
    bench.settle(kind, bench.acquire(), **{text: "x" * 1_000})
    bench.tick()
    bench.tick()
    assert bench.pool.used_bytes > 10_000


def test_the_charge_moves_to_a_new_owner():
    bench = Charged(10)
    bench.tick()
    bench.consumer = "bob"
    bench.tick(10_000)
    assert bench.pool.held_by("bob") == bench.pool.used_bytes > 10_000


def test_a_drained_queue_is_shrunk_once_before_it_is_idle():
    bench = Charged(0)
    with patch.object(bench.queue, "shrink") as shrink:
        bench.tick(10**6)
        bench.budget.charge(bench.queue, 0)
        assert not bench.budget.is_idle
        bench.tick()
        bench.tick()
    assert shrink.call_count == 1
    assert bench.budget.is_idle


def test_at_the_share_only_a_backlog_that_takes_memory_refuses():
    bench = Charged(200, is_short=True)
    assert not any(bench.tick() for _ in range(4))
    bench.acquire(count=200)
    assert not any(bench.tick() for _ in range(4))
    assert bench.tick(lengths_bytes=40_000) == "pool"


def test_a_blocked_queue_refuses_after_three_checks():
    bench = Charged(100, is_short=True)
    bench.settle("release", bench.acquire(), delay_ms=1_000)
    assert [bench.tick() for _ in range(3)] == ["", "", "pool"]


def test_a_queue_that_is_read_through_leases_refuses_its_owner():
    bench = Charged(1, is_short=True)
    bench.load()
    bench.queue.leases.key = b"key"
    bench.tick(lengths_bytes=40_000)
    assert bench.leadership.full_queues == (bench.budget,)
