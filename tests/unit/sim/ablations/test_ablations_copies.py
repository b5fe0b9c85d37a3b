"""The scenarios notice the loss of each safeguard of a backup, a restore, a catch-up and a switch back."""

from __future__ import annotations

import pytest

from logcluster_sim.scenarios import SCENARIOS

pytestmark = pytest.mark.long


def proves(name: str) -> None:
    (scenario,) = (one for one in SCENARIOS.values() if one.ablation == name)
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


def test_a_way_back_without_the_recorded_ids_stops() -> None:
    proves("standby-way-back-ids")


def test_an_emptied_log_that_is_continued_skips_records() -> None:
    proves("standby-empty-log-diverges")


def test_the_ids_of_a_forced_promotion_delete_the_only_copy() -> None:
    proves("standby-ids-of-planned-switch")


def test_a_promoted_queue_without_a_grace_period_expires() -> None:
    proves("standby-queue-grace")


def test_a_restored_queue_without_a_grace_period_expires() -> None:
    proves("restore-queue-grace")


def test_a_queue_without_its_route_drops_dead_letters() -> None:
    proves("restore-needs-letter-route")


def test_a_time_to_live_that_runs_on_empties_a_restored_queue() -> None:
    proves("restore-restarts-ttl")


def test_a_session_loses_the_messages_that_count_as_delivered() -> None:
    proves("restore-mqtt-unacknowledged")
