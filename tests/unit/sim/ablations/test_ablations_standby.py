"""A run with a standby notices the loss of each safeguard, in a seed that passes with it."""

from __future__ import annotations

from functools import partial

import pytest
from support.sim.ablated_seeds import proves_in_seeds

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

proves = partial(proves_in_seeds, workload="standby")


def test_a_writable_standby_takes_an_intruders_record() -> None:
    proves("standby-read-only")


def test_an_unfenced_follower_appends_after_the_promotion() -> None:
    proves("standby-append-fenced")


def test_an_unfenced_follower_reconfigures_a_promoted_topic() -> None:
    proves("standby-alter-fenced")


def test_an_unfenced_follower_creates_a_read_only_topic() -> None:
    proves("standby-create-fenced")


def test_markers_that_do_not_wait_run_ahead_of_the_state() -> None:
    proves("standby-markers-wait")


def test_a_cut_that_is_sealed_early_lacks_records() -> None:
    proves("standby-seal-waits")


def test_a_promotion_needs_the_staged_batches() -> None:
    proves("standby-seal-completed")


def test_a_promotion_without_markers_leaves_transactions_open() -> None:
    proves("standby-transactions-ended")


def test_a_source_that_stays_writable_is_not_copied_completely() -> None:
    proves("standby-source-frozen")


def test_a_switch_without_a_last_cut_loses_the_end() -> None:
    proves("standby-last-cut")


def test_a_promotion_without_the_state_repeats_jobs() -> None:
    proves("standby-state-imported")


def test_an_old_primary_must_forget_its_schedules() -> None:
    proves("standby-state-cleared")
