"""How long a broker has its callers wait, on a clock of the test's own."""

import pytest

from logcluster.broker.requests.quotas import CONNECTION_WAIT_MS_MAX, REQUEST_WAIT_MS_MAX, Quotas
from logcluster.core.metadata.image import EMPTY
from logcluster.core.metadata.records import QuotaRecord
from logcluster.core.rights.quotas import QuotaMeters
from logcluster.model.caller import Caller
from logcluster.model.errors import Overloaded
from logcluster.model.rights import (
    CONNECTION_CREATION_RATE,
    CONSUMER_BYTE_RATE,
    CONTROLLER_MUTATION_RATE,
    PRODUCER_BYTE_RATE,
    REQUEST_PERCENTAGE,
    STORAGE_BYTES,
    QuotaKey,
)
from logcluster.runtime.processor import IdleProcessor

ALICE = Caller("alice", "lane", "10.0.0.1", "app")
BOB = ALICE._replace(principal="bob")


class HandClock:
    def __init__(self):
        self.at_ms = 50_000

    def monotonic_ms(self):
        return self.at_ms

    async def sleep_ms(self, delay_ms):
        self.at_ms += delay_ms


class HandProcessor(IdleProcessor):
    used = 0

    def used_ns(self):
        return self.used


@pytest.fixture
def clock():
    return HandClock()


@pytest.fixture
def quotas(clock):
    return Quotas(clock=clock)


class Metadata:
    def __init__(self, quotas):
        self.image = EMPTY
        self.quotas = quotas

    def set(self, key, name, value):
        record = QuotaRecord(key=key, name=name, value=value)
        self.image, delta = self.image.apply([record], offset=self.image.offset + 1, term=1)
        self.quotas.on_metadata(self.image, delta)


@pytest.fixture
def metadata(quotas):
    return Metadata(quotas)


def test_without_quotas_nobody_waits(quotas, metadata):
    assert quotas.produced(ALICE, 10**12) == 0
    metadata.set(QuotaKey(topic_prefix="logs-"), STORAGE_BYTES, 1)
    assert not quotas.is_on


def test_a_user_waits_and_the_others_do_not(quotas, metadata, clock):
    metadata.set(QuotaKey(user="alice"), PRODUCER_BYTE_RATE, 1_000)
    assert quotas.produced(ALICE, 1_000) == 0, "a second's worth after a rest"
    assert quotas.produced(ALICE, 3_000) == 3_000
    assert quotas.produced(BOB, 10**9) == 0
    assert quotas.fetched(ALICE, 10**9) == 0
    clock.at_ms += 2_000
    assert quotas.produced(ALICE, 0) == 1_000
    assert quotas.throttled_ms == {PRODUCER_BYTE_RATE: 4_000}


def test_clients_of_a_user_share_his_quota_and_have_their_own_by_default_ones(quotas, metadata):
    metadata.set(QuotaKey(user="alice"), CONSUMER_BYTE_RATE, 1_000)
    quotas.fetched(ALICE, 2_000)
    assert quotas.fetched(ALICE._replace(client_id="other"), 1_000) == 2_000
    metadata.set(QuotaKey(user="", client_id=""), CONSUMER_BYTE_RATE, 1_000)
    quotas.fetched(BOB, 5_000)
    assert quotas.fetched(BOB._replace(client_id="other"), 1_500) == 500


def test_nodes_never_wait(quotas, metadata):
    metadata.set(QuotaKey(user=""), PRODUCER_BYTE_RATE, 1)
    assert quotas.produced(ALICE._replace(is_node=True), 10**9) == 0
    assert quotas.produced(ALICE, 10**3) > 0


def test_what_is_owed_is_paid_at_the_new_quota(quotas, metadata):
    metadata.set(QuotaKey(user="alice"), PRODUCER_BYTE_RATE, 1_000)
    assert quotas.produced(ALICE, 11_000) == 10_000
    metadata.set(QuotaKey(user="alice"), PRODUCER_BYTE_RATE, 10_000)
    assert quotas.produced(ALICE, 0) == 1_000
    metadata.set(QuotaKey(user="alice"), PRODUCER_BYTE_RATE, None)
    assert quotas.produced(ALICE, 10**9) == 0


def test_time_of_the_event_loop_counts_in_percent(quotas, metadata):
    metadata.set(QuotaKey(user="alice"), REQUEST_PERCENTAGE, 10)
    assert quotas.requested(ALICE, 0.1) == 0
    assert quotas.requested(ALICE, 0.05) == 500
    assert quotas.requested(ALICE, 60) == REQUEST_WAIT_MS_MAX


async def test_answers_come_later_to_who_keeps_the_loop_busy(clock):
    processor = HandProcessor()
    quotas = Quotas(clock=clock, processor=processor)
    Metadata(quotas).set(QuotaKey(user="alice"), REQUEST_PERCENTAGE, 10)
    assert quotas.is_timing
    begun_ms = clock.at_ms

    async def work():
        processor.used += 200_000_000
        return "done"

    assert await quotas.answer(BOB, work(), lambda: 30.0) == "done"
    assert clock.at_ms == begun_ms
    assert await quotas.answer(ALICE, work(), lambda: 30.0) == "done"
    assert clock.at_ms == begun_ms + 1_000, "a tenth of the time, after a tenth of a second at once"
    assert await quotas.answer(ALICE, work(), lambda: 0.2) == "done"
    assert clock.at_ms == begun_ms + 1_100, "half of what the caller waits at most"


def test_an_answer_comes_before_its_deadline(quotas, clock):
    assert quotas.hold_ms(4_000, clock.at_ms + 30_000) == 4_000
    assert quotas.hold_ms(4_000, clock.at_ms + 1_000) == 500
    assert quotas.hold_ms(60_000, clock.at_ms + 60_000) == 10_000
    assert quotas.hold_ms(4_000, clock.at_ms - 1) == 0


async def test_who_fetches_too_early_waits_a_while_for_nothing(quotas, metadata, clock):
    metadata.set(QuotaKey(user="alice"), CONSUMER_BYTE_RATE, 1_000)
    assert [await quotas.fetching(caller, 5_000, 7) for caller in (ALICE, BOB)] == [(1_000, 7, 0), (5_000, 7, 0)]
    assert quotas.fetched(ALICE, 3_500) == 2_500
    begun_ms = clock.at_ms
    assert [(await quotas.fetching(ALICE, 1, 7)).throttle_ms for _ in range(4)] == [2_000, 1_500, 1_000, 500]
    assert await quotas.fetching(ALICE, 1, 7) == (1, 0, 0), "it may have some, and has waited long enough"
    assert clock.at_ms == begun_ms + 2_500
    assert await quotas.fetching(ALICE, 1, 7) == (1, 7, 0)
    assert await quotas.fetching(BOB, 1, 7) == (1, 7, 0)


def test_who_brings_far_too_much_is_refused(quotas, metadata):
    metadata.set(QuotaKey(user="alice"), PRODUCER_BYTE_RATE, 1_000)
    quotas.produced(ALICE, 31_000)
    quotas.producing(ALICE)
    quotas.produced(ALICE, 1_000)
    with pytest.raises(Overloaded) as refusal:
        quotas.producing(ALICE)
    assert refusal.value.facts == {"retry_after_ms": 31_000}
    quotas.producing(BOB)


def test_changes_are_refused_with_the_time_to_come_again(quotas, metadata, clock):
    metadata.set(QuotaKey(user="alice"), CONTROLLER_MUTATION_RATE, 2)
    quotas.changing(ALICE, 30)
    with pytest.raises(Overloaded, match="controller_mutation_rate") as refusal:
        quotas.changing(ALICE, 1)
    assert refusal.value.facts == {"retry_after_ms": 5_000}
    clock.at_ms += 5_000
    quotas.changing(ALICE, 1)
    quotas.changing(BOB, 1_000)


def test_connections_of_one_address_wait_and_then_are_refused(quotas, metadata, clock):
    metadata.set(QuotaKey(address=""), CONNECTION_CREATION_RATE, 1)
    metadata.set(QuotaKey(address="10.0.0.9"), CONNECTION_CREATION_RATE, 100)
    waits = [quotas.connected("10.0.0.1") for _ in range(21)]
    assert waits[:10] == [0] * 10
    assert waits[10:20] == [1_000 * n for n in range(1, 11)]
    assert waits[20] == CONNECTION_WAIT_MS_MAX
    for _ in range(2):
        with pytest.raises(Overloaded) as refusal:
            quotas.connected("10.0.0.1")
        assert refusal.value.facts == {"retry_after_ms": 11_000}, "who is refused is not counted"
    assert quotas.connected("10.0.0.2") == 0
    assert [quotas.connected("10.0.0.9") for _ in range(900)] == [0] * 900


def test_memory_is_bounded_whatever_clients_call_themselves():
    meters = QuotaMeters(meters_max=10, callers_max=4)
    meters.change({QuotaKey(client_id=""): {PRODUCER_BYTE_RATE: 1.0}})
    meters.of(ALICE, 0).produced.take(1_000, 0)
    for number in range(100):
        meters.of(ALICE._replace(client_id=f"client-{number}"), 0).produced.take(2, 0)
        assert len(meters) <= 10
    assert meters.of(ALICE, 0).produced.wait_ms(0) == 999_000, "who owes most is remembered"
