"""The routing workload notices the loss of each safeguard, in a seed that passes with it."""

from __future__ import annotations

import pytest
from support.sim.ablated_seeds import proves_in_seeds

from logcluster_sim.scenarios import SCENARIOS

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]


def proves(name: str) -> None:
    scenario = next((one for one in SCENARIOS.values() if one.ablation == name), None)
    if scenario is None:
        proves_in_seeds(name, workload="routing")
        return
    for seed in range(2, 6):
        assert scenario.run(ablated=False, seed=seed) == []
        assert scenario.expected & {finding.name for finding in scenario.run(ablated=True, seed=seed)}


def test_an_early_confirmation_loses_messages() -> None:
    proves("confirm-after-commit")


def test_a_retry_with_new_numbers_is_stored_twice() -> None:
    proves("relay-retry-same-numbers")


def test_without_the_barrier_a_broker_routes_by_old_bindings() -> None:
    proves("bind-barrier")


def test_without_a_reservation_a_repeat_is_not_marked() -> None:
    proves("redelivery-reservation")


def test_a_letter_that_is_finished_first_is_lost() -> None:
    proves("route-before-finish")


def test_a_letter_without_a_route_is_lost_unless_it_is_parked() -> None:
    proves("park-unrouted")


def test_an_acknowledgement_that_is_confirmed_early_is_undone() -> None:
    proves("flush-after-store")


def test_credit_that_ignores_sent_messages_is_exceeded() -> None:
    proves("credit-counts-sent")


def test_without_a_grace_period_a_pause_deletes_an_auto_delete_queue() -> None:
    proves("unused-queue-grace")


def test_without_a_grace_period_a_pause_deletes_an_exclusive_queue() -> None:
    proves("exclusive-queue-grace")


def test_targets_that_share_a_position_wait_for_each_other() -> None:
    proves("lane-per-target")


def test_a_queue_that_expires_early_takes_its_letters_along() -> None:
    proves("letters-before-deletion")


def test_a_delayed_message_that_is_confirmed_early_is_lost() -> None:
    proves("delay-before-confirm")
