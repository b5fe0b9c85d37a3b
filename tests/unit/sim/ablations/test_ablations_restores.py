"""A run with a backup notices the loss of each safeguard of the restore, in a seed that passes with it."""

from __future__ import annotations

from functools import partial

import pytest
from support.sim.ablated_seeds import proves_in_seeds

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

proves = partial(proves_in_seeds, workload="backup")


def test_a_queue_without_its_histories_loses_unfinished_messages() -> None:
    proves("restore-queue-histories")


def test_a_queue_without_its_leases_loses_hidden_messages() -> None:
    proves("restore-queue-leases")


def test_a_queue_that_skips_delivered_messages_loses_them() -> None:
    proves("restore-redelivers")
