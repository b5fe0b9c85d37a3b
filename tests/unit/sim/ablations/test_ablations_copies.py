"""The scenarios notice the loss of each safeguard against deletions during a backup or a catch-up."""

from __future__ import annotations

import pytest

from logcluster.sim.scenarios.copies import SCENARIOS

pytestmark = pytest.mark.long


def proves(name: str) -> None:
    (scenario,) = (one for one in SCENARIOS if one.ablation == name)
    assert scenario.run(ablated=False, seed=2) == []
    assert scenario.expected & {finding.name for finding in scenario.run(ablated=True, seed=2)}


def test_a_slow_backup_without_a_hold_never_completes() -> None:
    proves("backup-holds-records")


def test_a_backup_that_keeps_its_first_cut_loses_jobs() -> None:
    proves("backup-takes-new-cut")


def test_an_early_log_start_offset_loses_jobs() -> None:
    proves("standby-start-waits")


def test_an_early_deletion_of_a_topic_loses_jobs() -> None:
    proves("standby-topic-deletion-waits")


def test_a_sealed_gap_loses_jobs() -> None:
    proves("standby-gap-needs-cut")
