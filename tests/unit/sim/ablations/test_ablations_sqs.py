"""The SQS workload notices the loss of each safeguard, in a seed that passes with it."""

from __future__ import annotations

from functools import partial

import pytest
from support.sim.ablated_seeds import proves_in_seeds

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

proves = partial(proves_in_seeds, workload="sqs")


def test_an_unstored_lease_ends_with_its_leader() -> None:
    proves("sqs-lease-before-answer")


def test_an_unstored_extension_shows_a_message_early() -> None:
    proves("sqs-change-before-answer")


def test_an_unstored_delete_brings_a_message_back() -> None:
    proves("sqs-delete-before-answer")


def test_a_new_leader_needs_the_leases_of_tracked_records() -> None:
    proves("sqs-tracked-leases-loaded")


def test_a_new_leader_needs_the_lease_runs() -> None:
    proves("sqs-lease-runs-loaded")


def test_an_unchecked_mac_admits_forged_receipts() -> None:
    proves("sqs-receipt-mac")


def test_an_unlocked_group_has_two_deliveries_in_flight() -> None:
    proves("sqs-group-lock")


def test_a_leader_without_the_recent_ids_stores_a_duplicate() -> None:
    proves("sqs-message-ids-rebuilt")


def test_a_duplicate_that_is_acknowledged_early_is_lost() -> None:
    proves("sqs-duplicate-awaits-original")


def test_an_early_deletion_forgets_message_ids() -> None:
    proves("sqs-deletion-delay")


def test_an_ignored_delay_header_delivers_early() -> None:
    proves("sqs-delay-header")


def test_a_purge_that_spares_leases_lets_messages_return() -> None:
    proves("sqs-purge-includes-leases")


def test_a_poll_that_is_not_notified_keeps_waiting() -> None:
    proves("sqs-polls-woken")
