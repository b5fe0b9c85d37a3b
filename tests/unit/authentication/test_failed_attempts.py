"""Guessing is slow, neighbours are left alone, and a flood fills neither memory nor log."""

import pytest
from support.authentication.authentication_world import AWAY, World, user

from logcluster.broker.authentication import failed_attempts, failure_log
from logcluster.broker.authentication.failed_attempts import FAILURES_MAX, FailedAttempts
from logcluster.model import errors

KEYS = {}
"""Of the wrong password, so that it costs once."""


async def fail(world, name="alice", peer=AWAY, times=FAILURES_MAX):
    for _ in range(times):
        with pytest.raises(errors.AuthenticationFailed):
            await world.come_in(name, "wrong", peer=peer, known=KEYS)


@pytest.fixture
def told(monkeypatch):
    """What was told of failures."""
    events = []

    class Log:
        def warning(self, event, **fields):
            events.append(fields)

    monkeypatch.setattr(failure_log, "log", Log())
    return events


async def test_after_many_failures_an_address_has_to_wait():
    world = World(user("alice", "secret"))
    await fail(world)
    with pytest.raises(errors.Overloaded, match=r"10\.0\.0\.7"):
        await world.come_in("alice", "secret", peer=AWAY)
    await world.come_in("alice", "secret", peer=AWAY._replace(address="10.0.0.8"))
    world.clock.ms += 1_000
    await world.come_in("alice", "secret", peer=AWAY)


async def test_who_came_in_from_there_before_goes_on_beside_one_who_fails():
    world = World(user("alice", "secret"), user("bob", "secret"))
    await world.come_in("bob", "secret", peer=AWAY)
    await fail(world)
    keys = {}
    for _ in range(3 * FAILURES_MAX):  # as many as want to
        await world.come_in("bob", "secret", peer=AWAY, known=keys)


async def test_a_node_comes_in_beside_one_with_another_secret():
    world = World(user("alice", "secret"))
    await fail(world, "__node", times=2 * FAILURES_MAX)
    assert (await world.come_in("__node", "s" * 32, peer=AWAY)).is_node


def test_the_addresses_of_one_network_are_one():
    attempts = FailedAttempts()
    for number in range(FAILURES_MAX):
        attempts.failed(f"2001:db8::{number:x}", "alice", 0)
    assert not attempts.may_try("2001:db8::ffff", "alice", 0)
    assert attempts.may_try("2001:db8:0:1::1", "alice", 0)


def test_what_is_remembered_has_a_bound(monkeypatch):
    monkeypatch.setattr(failed_attempts, "ADDRESSES_MAX", 10)
    attempts = FailedAttempts()
    for number in range(100):
        attempts.failed(f"10.0.0.{number}", "alice", 0)
        attempts.succeeded(f"10.0.0.{number}", "bob", 0)
    assert len(attempts._strangers) == len(attempts._known) == 10


async def test_failures_are_told_once_for_each_address(told):
    world = World(user("alice", "secret"))
    await fail(world, times=3)
    await fail(world, "not a user", peer=AWAY._replace(address="10.0.0.8"), times=1)
    world.clock.ms += failure_log.LOG_INTERVAL_MS
    await fail(world, times=1)
    assert [(fields["user"], fields["address"], fields["untold"]) for fields in told] == [
        ("alice", "10.0.0.7", 0),
        ("", "10.0.0.8", 2),  # what was given as a name may be a password
        ("alice", "10.0.0.7", 0),
    ]


async def test_many_addresses_do_not_flood_the_log(told):
    world = World(user("alice", "secret"))
    for number in range(2 * failure_log.LOG_PER_INTERVAL_MAX):
        await fail(world, peer=AWAY._replace(address=f"10.0.1.{number}"), times=1)
    assert len(told) == failure_log.LOG_PER_INTERVAL_MAX
