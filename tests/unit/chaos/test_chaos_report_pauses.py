"""Pauses: the longest time without an acknowledgement while a fault lasts."""

from __future__ import annotations

import pytest

from chaos.report.cluster import Fault
from chaos.report.operations import Operation, Outcome, collect_operations
from chaos.report.pauses import Pause, find_pauses
from logcluster_sim.check.history import Event

SECOND = 1_000_000_000
FAULT = Fault(
    number=1, kind="pause", status="done", nodes=(), role="", detail="", begin_ns=10 * SECOND, end_ns=35 * SECOND
)


def write(at_s: int, client: str = "append", outcome: Outcome = "ok") -> Operation:
    return Operation(0, at_s * SECOND, client, client, "send", ("orders-0",), outcome, 1, False)


@pytest.mark.parametrize(("acked_s", "pause_s"), [([1, 50], 25), ([1, 22, 30], 12), ([11, 31], 20), ([11, 20, 90], 15)])
def test_only_the_time_of_the_fault_counts(acked_s: list[int], pause_s: int) -> None:
    assert find_pauses(map(write, acked_s), [FAULT], 0) == [Pause("append", "write", "orders-0", pause_s * 1000)]


def test_neither_a_failure_nor_another_client_ends_a_pause() -> None:
    pauses = find_pauses([write(20, outcome="fail"), write(20, "other"), write(20, "probe")], [FAULT], 0)
    assert [(pause.client, pause.length_ms) for pause in pauses] == [("append", 25_000), ("other", 15_000)]


def test_a_queue_that_delivers_nothing_is_paused() -> None:
    events = [
        Event(0, 11 * SECOND, "worker/0", "worker", "invoke", "settle", {"orders-0": [0]}, None, {}),
        Event(1, 12 * SECOND, "worker/0", "worker", "ok", "settle", {"orders-0": [0]}, None, {"invoked": 0}),
    ]
    assert find_pauses(collect_operations(events).items, [FAULT], 0) == [Pause("worker", "queue", "orders-0", 23_000)]
