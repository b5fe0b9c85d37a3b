"""The routing workload notices the loss of each safeguard, in a seed that passes with it."""

from __future__ import annotations

from functools import partial

import pytest
from support.sim.ablated_seeds import proves_in_seeds

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

proves = partial(proves_in_seeds, workload="routing")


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


def test_an_acknowledgement_that_is_confirmed_early_is_undone() -> None:
    proves("flush-after-store")


def test_credit_that_ignores_sent_messages_is_exceeded() -> None:
    proves("credit-counts-sent")
