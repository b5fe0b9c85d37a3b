"""How fast compaction goes: by bytes on a quiet machine, by processor time on a busy one, and never not at all."""

from __future__ import annotations

import pytest

from logcluster.core.compaction.throttle import LOOK_INTERVAL_MS, SCARCE_MS_MIN, CompactionPace

RATE = 10_000_000
PROCESSOR_PERCENT = 5
TURN_MS = 1
TURN_BYTES = 50_000
"""So that the rate allows a turn every 5 ms."""


class Machine:
    """Time in which an event loop runs and waits for given shares, while turns are taken at a pace."""

    def __init__(self, *, running: float = 0.0, waiting: float | None = 0.0) -> None:
        self.pace = CompactionPace(bytes_per_second_max=RATE, processor_percent=PROCESSOR_PERCENT)
        self.running, self.waiting = running, waiting
        self.now_ms = 1_000_000
        self._used_ns = self._waited_ns = 0.0

    def turns_within(self, duration_ms: int, *, turn_bytes: int = TURN_BYTES) -> int:
        """Compact for so long; returns the number of turns."""
        end_ms = self.now_ms + duration_ms
        count = 0
        while self.now_ms < end_ms:
            self._pass_ms(TURN_MS)
            count += 1
            if self.pace.wants_look(self.now_ms):
                waited_ns = None if self.waiting is None else int(self._waited_ns)
                self.pace.look(self.now_ms, used_ns=int(self._used_ns), waited_ns=waited_ns)
            self._pass_ms(self.pace.pause_ms(self.now_ms, size_bytes=turn_bytes, used_ns=TURN_MS * 1_000_000))
        return count

    def _pass_ms(self, duration_ms: int) -> None:
        self.now_ms += duration_ms
        self._used_ns += duration_ms * 1_000_000 * self.running
        self._waited_ns += duration_ms * 1_000_000 * (self.waiting or 0.0)


BY_BYTES = pytest.approx(10_000 * RATE / 1000 / TURN_BYTES, rel=0.05)
"""Turns within ten seconds."""
BY_PROCESSOR = pytest.approx(10_000 * PROCESSOR_PERCENT / 100 / TURN_MS, rel=0.2)


@pytest.mark.parametrize(
    ("running", "waiting"),
    [
        pytest.param(0.02, 0.02, id="quiet"),
        pytest.param(0.03, 0.12, id="three brokers compact on two cores"),
        pytest.param(0.4, 0.0, id="busy, with cores to spare"),
        pytest.param(0.03, None, id="quiet, and the system does not tell who waits"),
    ],
)
def test_on_a_machine_with_time_to_spare_bytes_decide(running: float, waiting: float | None) -> None:
    assert Machine(running=running, waiting=waiting).turns_within(10_000) == BY_BYTES


@pytest.mark.parametrize(
    ("running", "waiting"),
    [
        pytest.param(0.12, 0.35, id="too few cores"),
        pytest.param(0.7, 0.0, id="the event loop is busy"),
        pytest.param(0.15, None, id="the system does not tell who waits"),
    ],
)
def test_while_others_need_the_processor_compaction_has_a_small_share_for_as_long_as_it_takes(
    running: float, waiting: float | None
) -> None:
    machine = Machine(running=running, waiting=waiting)
    machine.turns_within(2 * LOOK_INTERVAL_MS)
    for _ in range(10):
        assert machine.turns_within(10_000) == BY_PROCESSOR


def test_the_byte_rate_also_holds_while_the_processor_is_scarce() -> None:
    machine = Machine(waiting=0.5)
    machine.turns_within(2 * LOOK_INTERVAL_MS)
    assert machine.turns_within(10_000, turn_bytes=1_000_000) == pytest.approx(100, rel=0.05)


def test_a_short_lull_changes_nothing() -> None:
    machine = Machine(waiting=0.5)
    machine.turns_within(2 * LOOK_INTERVAL_MS)
    machine.waiting = 0.0
    assert machine.turns_within(1_000) == pytest.approx(1_000 * PROCESSOR_PERCENT / 100 / TURN_MS, rel=0.2)


def test_afterwards_the_full_rate_is_back_and_what_was_missed_is_not_made_up_for() -> None:
    machine = Machine(waiting=0.5)
    machine.turns_within(60_000)
    machine.waiting = 0.0
    machine.turns_within(SCARCE_MS_MIN + LOOK_INTERVAL_MS)
    assert machine.turns_within(10_000) == BY_BYTES
