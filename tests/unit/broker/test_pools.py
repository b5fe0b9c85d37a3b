"""Pools, their shares, and how refusals are reported."""

import asyncio
from unittest.mock import Mock

import pytest

from logcluster.broker.requests.batch_checks import BatchChecks
from logcluster.core.rights.pools import Pool
from logcluster.model.errors import LimitExceeded, Overloaded
from logcluster.protocols.mqtt.core.readers import Reader, allowance


def fill(pool, user):
    while pool.fits(user, 1):
        pool.add(user, 1)
    return pool.held_by(user)


def test_users_at_their_limits_leave_room_for_small_ones():
    pool = Pool("limit", 640)
    assert [fill(pool, f"user-{number}") for number in range(11)] == [320, 240, *[10] * 8, 0]


def test_a_cluster_without_users_has_no_shares():
    assert fill(Pool("limit", 640, has_shares=lambda: False), "anonymous") == 640


def test_state_that_was_loaded_above_the_share_does_not_lock_out_other_users():
    pool = Pool("limit", 640)
    pool.add("large", 2_000)
    assert [fill(pool, user) for user in ("large", "second", "third")] == [2_000, 240, 10]
    assert pool.fits("large", 0)


def test_a_refusal_is_reported_and_says_whose_limit_it_is():
    refusals = []
    pool = Pool("limit", 640, on_refused=lambda *refusal: refusals.append(refusal))
    fill(pool, "first")
    pool.check("second", 240)
    with pytest.raises(LimitExceeded, match="'first' has reached its share"):
        pool.check("first", 1)
    with pytest.raises(LimitExceeded, match="the broker has reached"):
        pool.check("second", 241)
    assert refusals == [("limit", "first"), ("limit", "second")]


def test_an_account_releases_its_bytes_once():
    pool = Pool("limit", 640)
    closed, kept = pool.account(), pool.account()
    closed.add("user", 100)
    kept.add("user", 7)
    closed.close()
    closed.add("user", -100)
    closed.close()
    assert pool.used_bytes == pool.held_by("user") == 7


async def test_batches_that_wait_for_validation_leave_room_for_another_user():
    checks = BatchChecks(disk=Mock(), turns=Mock(), is_deep=True)

    def add(user):
        checks.defer(Mock(), asyncio.Event().wait, Mock(), size_bytes=25, user=user, waiting_size_bytes_max=100)

    for _ in range(3):
        add("first")
    with pytest.raises(Overloaded):
        add("first")
    add("second")
    await checks.close()


@pytest.mark.parametrize(("held_mb", "windows"), [(20, (1_000, 1_000)), (30, (20, 175)), (90, (20, 20))])
def test_mqtt_windows_shrink_to_a_floor_and_first_for_clients_that_do_not_acknowledge(held_mb, windows):
    budgets = Mock(deliveries=Pool("a", 1 << 30).account(), windows=Pool("b", 96_000_000).account())
    budgets.windows.add("user", held_mb * 1_000_000)
    silent, working = Reader(Mock(), 1, 1_000, "user"), Reader(Mock(), 2, 1_000, "user")
    working.has_finished = True
    assert (allowance(budgets, silent).window, allowance(budgets, working).window) == windows
