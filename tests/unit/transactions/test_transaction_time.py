"""Transactions that are open for too long, and ids that nobody uses."""

from __future__ import annotations

import pytest
from support.core.transaction_bench import Bench


@pytest.fixture
def bench() -> Bench:
    return Bench()


def test_a_transaction_is_aborted_when_its_time_is_over(bench: Bench) -> None:
    first = bench.init(timeout_ms=500)
    bench.pass_time(10_000)
    bench.add(first, 0)
    bench.pass_time(499)
    bench.add(first, 1)  # which gives it no more time
    bench.expire()
    assert bench.state == "ongoing"
    bench.pass_time(1)
    bench.expire()
    assert bench.state == "aborting"


def test_after_a_load_the_age_is_measured_by_the_wall_clock(bench: Bench) -> None:
    first = bench.init()
    bench.add(first, 0)
    bench.pass_time(600)
    bench.now_ms = 5_000_000  # another machine
    bench.load()
    bench.expire()
    assert bench.state == "ongoing"
    bench.pass_time(399)
    bench.expire()
    assert bench.state == "ongoing"
    bench.pass_time(1)
    bench.expire()
    assert bench.state == "aborting"


def test_a_wall_clock_that_went_back_gives_no_more_than_the_timeout(bench: Bench) -> None:
    first = bench.init()
    bench.add(first, 0)
    bench.wall_ms -= 1_000_000
    bench.load()
    bench.expire()
    assert bench.state == "ongoing"
    bench.pass_time(1_000)
    bench.expire()
    assert bench.state == "aborting"


def test_the_next_transaction_has_its_own_time(bench: Bench) -> None:
    transaction = bench.init()
    for _ in range(3):
        bench.add(transaction, 0)
        bench.pass_time(900)
        bench.expire()
        assert bench.state == "ongoing"
        transaction = bench.end(transaction)
        bench.tell()


def test_an_id_that_nobody_uses_is_forgotten(bench: Bench) -> None:
    first = bench.init()
    bench.pass_time(99_999)
    assert not bench.sweep()
    second = bench.end(first)
    bench.pass_time(99_999)
    assert not bench.sweep()
    bench.pass_time(1)
    assert bench.sweep()
    assert not bench.store
    again = bench.init("a", resumes=True)
    assert again.producer_id != second.producer_id, "nothing of before can be taken for it"


def test_an_id_with_a_transaction_is_never_forgotten(bench: Bench) -> None:
    first = bench.init()
    bench.add(first, 0)
    bench.pass_time(10**9)
    assert not bench.sweep()
    bench.expire()
    bench.pass_time(10**9)
    assert not bench.sweep(), "somebody has not been told"
    bench.tell()
    bench.pass_time(1_000)
    bench.expire()
    bench.pass_time(10**9)
    assert bench.sweep()
