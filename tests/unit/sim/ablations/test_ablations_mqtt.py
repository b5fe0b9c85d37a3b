"""The MQTT workload notices the loss of each safeguard, in a seed that passes with it."""

from __future__ import annotations

from functools import partial

import pytest
from support.sim import ablations_support
from support.sim.ablated_seeds import proves_in_seeds

from logcluster_sim.scenarios import SCENARIOS

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

proves = partial(proves_in_seeds, workload="mqtt")


def test_a_forgotten_packet_id_stores_a_message_twice() -> None:
    proves("mqtt-packet-id-stored")


def test_forwarding_with_a_new_producer_stores_a_message_twice() -> None:
    proves("mqtt-forward-stored-sequence")


def test_a_cursor_that_is_stored_later_repeats_deliveries() -> None:
    proves("mqtt-cursor-with-inbox")


def test_a_split_record_that_is_not_resumed_misses_subscribers() -> None:
    proves("mqtt-split-record-resumes")


def test_an_early_pubrel_repeats_a_delivery() -> None:
    proves("mqtt-release-before-pubrel")


def test_a_listener_that_passes_everything_on_repeats_deliveries() -> None:
    proves("mqtt-listener-knows-repeats")


def test_an_unfenced_connection_stores_a_message_twice() -> None:
    proves("mqtt-takeover-fences")


def test_an_unfenced_epoch_lets_a_paused_broker_store_old_messages() -> None:
    proves("mqtt-epoch-fenced")


def test_an_epoch_that_a_listener_chooses_alone_stores_old_messages() -> None:
    proves("mqtt-epoch-granted")


def test_the_wills_of_a_dead_broker_need_their_shard() -> None:
    proves("mqtt-will-of-dead-broker")


def test_a_subscription_that_starts_early_gets_old_messages() -> None:
    proves("mqtt-subscribe-at-log-end")


def test_the_store_alone_gives_an_old_retained_message() -> None:
    scenario = SCENARIOS["mqtt-retained-just-published"]
    ablations_support.proves("mqtt-retained-before-store", lambda: not scenario.run(ablated=False))
