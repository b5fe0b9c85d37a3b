"""The time by which tokens and request signatures are judged after the machine's clock has jumped."""

from types import SimpleNamespace

import pytest

from logcluster.broker.cluster_clock import ClusterTimeClock, CredentialClock
from logcluster.core.cluster_time import Reading

START_MS = 1_800_000_000_000
DAY_MS = 86_400_000

pytestmark = pytest.mark.parametrize("jump_ms", [DAY_MS, -DAY_MS])


def time_after(jump_ms, *, others):
    machine = SimpleNamespace(now_ms=lambda: START_MS, monotonic_ms=lambda: 0, sleep_ms=None)
    clock = ClusterTimeClock(machine, grace_ms=3_600_000)
    peers = [Reading(name, START_MS) for name in others]
    clock.time.compare(0, Reading("a", machine.now_ms()), peers)
    machine.now_ms = lambda: START_MS + jump_ms
    clock.time.compare(0, Reading("a", machine.now_ms()), peers)
    assert clock.now_ms() == START_MS
    return CredentialClock(clock).now_ms()


def test_an_outvoted_clock_is_ignored(jump_ms):
    assert time_after(jump_ms, others=["b", "c"]) == START_MS


def test_the_correction_of_a_lone_clock_applies_at_once(jump_ms):
    assert time_after(jump_ms, others=[]) == START_MS + jump_ms
