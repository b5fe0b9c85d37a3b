"""The catalogue as a whole: every ablation is fully described, and has marks that fit the product."""

from __future__ import annotations

import random
import re

import pytest
from directed_ablations import TESTS, directed_ablations

from logcluster_sim import ablations
from logcluster_sim.ablations import ABLATIONS, DORMANT, Ablation
from logcluster_sim.ablations.marks import find_marks
from logcluster_sim.ablations.profiles import PROFILES, draw_profile_plan
from logcluster_sim.backup.workload import ANOMALIES as BACKUP_ANOMALIES
from logcluster_sim.check import checker
from logcluster_sim.check.mqtt_book import ANOMALIES as MQTT_ANOMALIES
from logcluster_sim.check.sqs_book import ANOMALIES as SQS_ANOMALIES
from logcluster_sim.cores.raft_seeds import RAFT_ABLATIONS
from logcluster_sim.cores.replication_ablations import MARKS, REPLICATION_ABLATIONS
from logcluster_sim.faults.plan import Plan
from logcluster_sim.invariants.catalogue import INVARIANTS
from logcluster_sim.scenarios import SCENARIOS
from logcluster_sim.standby.book import ANOMALIES as STANDBY_ANOMALIES
from logcluster_sim.workload.group_ledger import ANOMALIES as GROUP_ANOMALIES
from logcluster_sim.workload.jobs import ANOMALIES as JOB_ANOMALIES
from logcluster_sim.workload.kafka.actor import ANOMALIES as KAFKA_ANOMALIES
from logcluster_sim.workload.messaging.book import ANOMALIES as MESSAGING_ANOMALIES
from logcluster_sim.workload.routing.book import ANOMALIES as ROUTING_ANOMALIES
from logcluster_sim.workload.scheduling import ANOMALIES as SCHEDULE_ANOMALIES

EVERY = {**ABLATIONS, **DORMANT}
CASES = [pytest.param(ablation, id=name) for name, ablation in EVERY.items()]
LIVENESS = {
    "broker-locked-out",
    "move-unfinished",
    "no-convergence",
    "partition-not-readable",
    "partition-not-writable",
    "retention-stopped",
}
"""Findings of a run that no catalogue of checks lists."""


def test_marks_and_their_uses_match() -> None:
    in_tests = re.compile(r'\b(?:disabled|proves|proves_async)\(\s*"([a-z0-9]+(?:-[a-z0-9]+)+)"')
    used = {
        *EVERY,
        *(scenario.ablation for scenario in SCENARIOS.values()),
        *RAFT_ABLATIONS,
        *(mark for name in REPLICATION_ABLATIONS for mark in MARKS.get(name, (name,))),
        *directed_ablations(),
        *(name for path in TESTS.rglob("test_*.py") for name in in_tests.findall(path.read_text(encoding="utf-8"))),
    }
    assert used - find_marks().keys() == set(), "these ablations have no mark"
    assert find_marks().keys() - used == set(), "nothing runs these marks"


@pytest.mark.parametrize("name", find_marks())
def test_marks_fit_the_code(name: str) -> None:
    with ablations.disabled(name):  # raises if a mark does not compile, uses an unknown name or changes nothing
        pass


def test_a_scenario_detects_each_dormant_ablation() -> None:
    assert DORMANT.keys() <= {scenario.ablation for scenario in SCENARIOS.values()}


@pytest.mark.parametrize("ablation", CASES)
def test_description_is_whole(ablation: Ablation) -> None:
    assert re.fullmatch(r"[a-z]+(-[a-z]+)+", ablation.name)
    assert re.fullmatch(r"P[1-9]\d*", ablation.promise)
    assert ablation.safeguard and ablation.source and ablation.expected
    assert not ablation.safeguard.endswith(".")
    for name in (*ablation.expected, *filter(None, [ablation.profile])):
        assert re.fullmatch(r"[A-Za-z0-9]+(-[a-z0-9]+)*", name), name


@pytest.mark.parametrize("ablation", CASES)
def test_what_is_expected_can_be_found(ablation: Ablation) -> None:
    beside_the_history = {*GROUP_ANOMALIES, *SCHEDULE_ANOMALIES, *JOB_ANOMALIES, *KAFKA_ANOMALIES, *STANDBY_ANOMALIES}
    of_gateways = {*ROUTING_ANOMALIES, *MQTT_ANOMALIES, *SQS_ANOMALIES, *BACKUP_ANOMALIES, *MESSAGING_ANOMALIES}
    assert ablation.expected <= {*INVARIANTS, *checker.rules(), *LIVENESS, *beside_the_history, *of_gateways}


@pytest.mark.parametrize("name", PROFILES)
def test_profiles_draw_plans_that_are_repeatable_and_keep_their_time(name: str) -> None:
    for seed in range(20):
        plan, again = (draw_profile_plan(name, random.Random(seed), brokers=3, duration_ms=8_000) for _ in range(2))
        assert plan == again
        assert plan == Plan.from_json(plan.to_json())
        assert plan.faults and all(fault.at_ms >= 300 and fault.end_ms <= 8_000 for fault in plan.faults)


def test_a_plan_is_drawn_after_the_profile_of_an_ablation() -> None:
    drawn = ablations.draw_plan("failed-fsync-stops", random.Random(1), brokers=3, duration_ms=8_000)
    assert drawn == draw_profile_plan("fsync-failure", random.Random(1), brokers=3, duration_ms=8_000)
    assert ablations.draw_plan("high-watermark-covers-isr", random.Random(1), brokers=3, duration_ms=8_000) is None
    assert {ablation.profile for ablation in EVERY.values()} - {None} <= set(PROFILES)


def test_names_are_unique_and_areas_are_complete() -> None:
    areas = [ablation for area in ablations._AREAS for ablation in area.ABLATIONS]
    assert len({ablation.name for ablation in areas}) == len(areas)
    assert {ablation.name for ablation in areas} == set(EVERY)
    assert len(ABLATIONS) >= 40
    assert all(ablation.dormant for ablation in DORMANT.values()) and not ABLATIONS.keys() & DORMANT.keys()
