"""The messaging workload notices the loss of each safeguard, in a seed that passes with it."""

from __future__ import annotations

from functools import partial

import pytest
from support.sim.ablated_seeds import proves_in_seeds

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

proves = partial(proves_in_seeds, workload="messaging")


def test_a_retry_needs_the_same_producer_id() -> None:
    proves("messaging-producer-in-token")


def test_reused_sequences_lose_or_refuse_records() -> None:
    proves("messaging-epoch-after-giving-up")


def test_a_lane_needs_a_new_epoch_after_an_abandoned_batch() -> None:
    proves("messaging-lane-epoch-after-giving-up")


def test_a_commit_of_sent_records_skips_them() -> None:
    proves("messaging-commit-acknowledged")


def test_a_new_stream_needs_the_acknowledgements() -> None:
    proves("messaging-resume-after-acknowledged")


def test_a_retry_must_learn_of_the_commit() -> None:
    proves("messaging-retry-finds-commit")


def test_an_ended_lease_must_abort_its_transaction() -> None:
    proves("messaging-lease-in-transaction")


def test_an_abandoned_transaction_must_free_its_memory() -> None:
    proves("messaging-abandoned-memory")
