"""Which reports are symptoms, and which node they implicate."""

from dataclasses import replace

import pytest
from support.core.controller_bench import Bench

from logcluster.broker.metadata.pauses import TICK_MS, PauseDetector
from logcluster.core.health.culprit import better_controller, culprit, describe
from logcluster.core.health.evidence import Evidence, NodeReport, Symptom


def symptoms(text):
    """`01` means that node 0 cannot reach node 1, and `11` that the disk of node 1 is slow."""
    return [Symptom(int(source), int(target)) for source, target in text.split()]


@pytest.mark.parametrize(
    ("found", "controller_id", "expected"),
    [
        ("", 0, None),
        ("11", 0, 1),
        ("11 22", 0, None),
        ("00 12", 0, None),
        ("10 20", 0, 0),
        ("10 12", 0, 1),
        ("21", 0, 1),
        ("12", 2, 1),
        ("01 12 20", 0, None),
        # Nodes 7, 8 and 9 are dedicated controllers.
        ("17", 7, 7),
        ("17", 8, None),
        ("17 18 19", 7, 1),
        ("22 18", 7, 2),
    ],
)
def test_the_culprit_explains_all_symptoms(found, controller_id, expected):
    assert culprit(symptoms(found), Bench(3).image.brokers, controller_id) == expected


@pytest.mark.parametrize("state", [{"is_fenced": True}, {"impairment": "x"}, {"is_gateway": True}])
def test_a_bad_link_is_blamed_on_the_end_that_does_no_work(state):
    brokers = dict(Bench(3).image.brokers)
    brokers[1] = replace(brokers[1], **state)
    assert culprit(symptoms("12 21"), brokers, 0) == 1


def test_young_symptoms_name_nobody_but_can_clear_a_suspect():
    brokers, young = Bench(3).image.brokers, Symptom(1, 0, is_lasting=False)
    assert culprit([young], brokers, 0) is None
    assert culprit([young, Symptom(1, 2)], brokers, 0) == 1


@pytest.mark.parametrize(
    ("found", "expected"), [("11", None), ("70 71", 8), ("70 71 80 81", 9), ("70 71 72 80 81 82 90 91 92", None)]
)
def test_a_controller_resigns_only_if_another_would_do_better(found, expected):
    assert better_controller(symptoms(found), Bench(3).image.brokers, 7, [8, 9]) == expected


def test_the_evidence_is_described():
    expected = "its disk is slow or hangs and nodes 0, 2 cannot reach it and it cannot reach node 2"
    assert describe(symptoms("01 11 12 21"), 1) == expected
    assert describe(symptoms("02"), 1) == ""


def lasting_seconds(*, running, witness=False):
    """Node 0 cannot reach node 1 from second 0 on. Return the seconds at which that is a lasting symptom."""
    evidence, found = Evidence(), []
    for second in range(20):
        now_ms = second * 1_000
        evidence.add(0, NodeReport(failing_ms={1: now_ms} if second else {}), now_ms=now_ms)
        if second in running:
            evidence.add(2 if witness else 1, NodeReport(reached={1}), now_ms=now_ms)
        evidence.update(now_ms=now_ms, timeout_ms=2_000)
        found += [second for one in evidence.symptoms if one.is_lasting]
    return found


def test_a_link_to_a_running_node_is_a_symptom_until_that_node_stops():
    assert lasting_seconds(running=range(5)) == [3, 4, 5, 6]
    assert lasting_seconds(running=range(5), witness=True) == [4, 5, 6]


def test_a_link_to_a_node_that_is_down_is_no_symptom():
    assert lasting_seconds(running=range(1)) == []
    assert lasting_seconds(running=range(2), witness=True) == []


def test_a_returning_node_has_time_to_reconnect():
    assert lasting_seconds(running=range(10, 20))[0] == 14


def test_a_report_from_before_the_next_probe_does_not_blame_a_node_that_has_restarted():
    evidence = Evidence()
    evidence.add(1, NodeReport(), now_ms=3_000)
    for now_ms in (3_000, 3_900):
        evidence.add(0, NodeReport(failing_ms={1: now_ms}), now_ms=now_ms)
        evidence.update(now_ms=now_ms, timeout_ms=2_500)
    evidence.update(now_ms=4_800, timeout_ms=2_500)
    assert [one.is_lasting for one in evidence.symptoms] == [False]


class Process:
    def __init__(self):
        self.now_ms = 0
        self.pauses = PauseDetector(self, threshold_ms=3_000)
        self.pauses.tick()

    def monotonic_ms(self):
        return self.now_ms

    def run(self, duration_ms, *, step_ms=TICK_MS):
        for _ in range(duration_ms // step_ms):
            self.now_ms += step_ms
            self.pauses.tick()
        return self.pauses.allowance_ms()


def test_a_pause_is_allowed_for_before_the_next_tick_and_is_then_forgotten():
    process = Process()
    assert process.run(10_000) == 0
    process.now_ms += 60_000
    assert process.pauses.allowance_ms() >= 60_000
    assert process.pauses.running_ms() == 10_000 + TICK_MS
    assert process.run(6_000) == 1_000
    assert process.run(30_000) == 0


def test_many_short_stalls_make_a_node_patient_up_to_a_limit():
    process = Process()
    process.run(60_000, step_ms=400)
    assert process.run(6_000) == 4_000
