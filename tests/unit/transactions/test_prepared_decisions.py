"""Records that were put aside are decided about once, by whomever; and who is asked, when."""

from __future__ import annotations

from dataclasses import replace

import pytest
from support.core.transaction_bench import SETTINGS, Bench

from logcluster.core.coordinators.transactions.prepared import PreparedTransactions, check_token, next_question_ms
from logcluster.core.coordinators.transactions.records import PreparedValue
from logcluster.model.errors import (
    InvalidRequest,
    InvalidTransactionState,
    MessageTooLarge,
    ProducerFenced,
    TransactionAborted,
    TransactionalIdNotFound,
)
from logcluster.model.limits import PREPARED_SIZE_BYTES_MAX, TRANSACTION_EPOCH_MAX
from logcluster.model.transactions import Outcome, name_of, new_token

UUID = "0b5ed1f4-5c1c-4bcb-9c6c-8b6c3b7f0a11"
QUESTIONS = replace(SETTINGS, check_back_delay_ms=1_000, check_back_delay_max_ms=3_000, check_back_count_max=4)


class PreparedBench(Bench):
    """An id that is a token."""

    def __init__(self) -> None:
        super().__init__(QUESTIONS)
        self.handlers = PreparedTransactions(self.coordinator)

    def prepare(self, content: bytes = b"records", record_count: int = 3) -> None:
        self.accept(self.handlers.prepare(self.entity, content, record_count, self.now_ms, self.wall_ms))

    def decide(self, outcome: Outcome) -> None:
        self.accept(self.handlers.end(self.entity, outcome, self.now_ms, self.wall_ms))

    def ask(self) -> bool:
        return self.accept(self.handlers.ask(self.entity, self.now_ms, self.wall_ms))

    @property
    def value(self) -> PreparedValue:
        return self.accept(self.handlers.describe(self.entity, self.now_ms, self.wall_ms)).value

    @property
    def content(self) -> bytes:
        return self.accept(self.handlers.describe(self.entity, self.now_ms, self.wall_ms)).content


@pytest.fixture
def bench() -> PreparedBench:
    return PreparedBench()


def test_what_is_put_aside_stays_until_it_is_decided_also_with_another_leader(bench: PreparedBench) -> None:
    bench.prepare()
    bench.load()
    assert (bench.content, bench.value.record_count, bench.value.outcome) == (b"records", 3, None)
    bench.decide("abort")
    bench.load()
    assert (bench.content, bench.value.outcome) == (b"", "abort")
    assert len(bench.store) == 1, "the records are gone"


def test_the_commit_of_its_transaction_ends_it_in_the_same_batch(bench: PreparedBench) -> None:
    bench.prepare()
    transaction = bench.init()
    bench.add(transaction, 0)
    bench.end(transaction)
    assert len(bench.batches[-1]) == 4
    assert (bench.content, bench.value.outcome) == (b"", "commit")
    bench.end(transaction)
    assert bench.value.outcome == "commit"


def test_a_transaction_that_is_aborted_leaves_it_as_it_was(bench: PreparedBench) -> None:
    bench.prepare()
    first = bench.init()
    bench.add(first, 0)
    second = bench.end(first, "abort")
    bench.tell()
    bench.add(second, 0)
    bench.pass_time(1_000)
    bench.expire()
    assert (bench.content, bench.value.outcome) == (b"records", None)


def test_of_two_who_commit_at_once_one_is_fenced(bench: PreparedBench) -> None:
    bench.prepare()
    first = bench.init("a")
    bench.add(first, 0)
    second = bench.init("b")
    with pytest.raises(ProducerFenced):
        bench.end(first)
    assert bench.value.outcome is None
    bench.tell()
    bench.add(second, 0)
    bench.end(second)
    assert bench.value.outcome == "commit"


def test_who_means_to_commit_is_told_when_there_is_nothing_to_commit(bench: PreparedBench) -> None:
    with pytest.raises(TransactionalIdNotFound):
        bench.init(is_prepared=True)
    assert not bench.store, "a token that was made up leaves nothing behind"
    bench.prepare()
    bench.end(bench.init("a", is_prepared=True))
    with pytest.raises(InvalidTransactionState, match="already committed"):
        bench.init("b", is_prepared=True)


@pytest.mark.parametrize("has_begun", [True, False])
def test_who_is_about_to_commit_cannot_once_it_is_aborted(bench: PreparedBench, has_begun: bool) -> None:
    bench.prepare()
    transaction = bench.init()
    if has_begun:
        bench.add(transaction, 0)
    bench.decide("abort")
    if not has_begun:
        with pytest.raises(TransactionAborted):
            bench.add(transaction, 0)
    with pytest.raises(TransactionAborted, match="resolved as aborted"):
        bench.end(transaction)
    assert bench.value.outcome == "abort"


def test_it_can_be_aborted_when_the_epochs_of_its_id_are_used_up(bench: PreparedBench) -> None:
    bench.prepare()
    bench.init()
    assert bench.entity.value is not None
    last = bench.entity.value.producer._replace(producer_epoch=TRANSACTION_EPOCH_MAX + 1)
    bench.entity.value = bench.entity.value._replace(producer=last)
    bench.decide("abort")
    assert bench.value.outcome == "abort"


def test_only_one_without_records_is_committed_without_a_transaction(bench: PreparedBench) -> None:
    bench.prepare()
    with pytest.raises(InvalidTransactionState):
        bench.decide("commit")
    empty = PreparedBench()
    empty.prepare(b"", 0)
    empty.load()
    empty.decide("commit")
    assert empty.value.outcome == "commit"


@pytest.mark.parametrize(("outcome", "other"), [("commit", "abort"), ("abort", "commit")])
def test_a_decision_may_be_repeated_and_not_changed(bench: PreparedBench, outcome: Outcome, other: Outcome) -> None:
    bench.prepare(b"", 0)
    bench.prepare(b"", 0)
    bench.decide(outcome)
    count = len(bench.batches)
    bench.decide(outcome)
    with pytest.raises(InvalidTransactionState, match="was already") as caught:
        bench.decide(other)
    assert caught.value.facts == {"outcome": outcome}
    with pytest.raises(InvalidTransactionState):
        bench.prepare(b"", 0)  # a copy that was long on its way
    assert len(bench.batches) == count


def test_nothing_is_known_of_an_id_that_is_no_token(bench: PreparedBench) -> None:
    bench.init()
    for asked in (lambda: bench.value, lambda: bench.decide("abort")):
        with pytest.raises(TransactionalIdNotFound):
            asked()
    assert not bench.ask()


def test_too_much_is_refused(bench: PreparedBench) -> None:
    bench.prepare(b"x" * PREPARED_SIZE_BYTES_MAX)
    assert bench.entity.key_count > 1_000, "memory is bounded by keys"
    with pytest.raises(MessageTooLarge):
        PreparedBench().prepare(b"x" * (PREPARED_SIZE_BYTES_MAX + 1))


# -- time --------------------------------------------------------------------------------------------------------------


def test_pauses_between_questions_grow_and_end(bench: PreparedBench) -> None:
    bench.prepare()
    pauses = []
    while (question_ms := next_question_ms(bench.value, QUESTIONS)) is not None:
        pauses.append(question_ms - bench.wall_ms)
        bench.pass_time(pauses[-1])
        assert bench.ask()
        bench.load()
    assert pauses == [1_000, 2_000, 3_000, 3_000]
    assert not bench.ask()
    assert bench.value.asked_count == 4


def test_nobody_is_asked_about_what_is_decided(bench: PreparedBench) -> None:
    bench.prepare()
    bench.decide("abort")
    assert next_question_ms(bench.value, QUESTIONS) is None
    assert not bench.ask()


def test_a_decision_is_remembered_as_long_as_idle_ids_are_and_what_waits_for_ever(bench: PreparedBench) -> None:
    bench.prepare()
    bench.pass_time(10 * SETTINGS.id_expiration_ms)
    assert not bench.sweep()
    transaction = bench.init()
    bench.add(transaction, 0)
    bench.end(transaction)
    bench.tell()
    bench.pass_time(1_000)
    bench.expire()
    assert bench.state == "", "not listed among the ids that producers use"
    bench.pass_time(SETTINGS.id_expiration_ms - 1_001)
    assert not bench.sweep()
    bench.pass_time(1)
    assert bench.sweep()
    assert not bench.store


# -- tokens ------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("token", [f"billing#{UUID}", f"a#b#{UUID}", f"ä {UUID}#{UUID}"])
def test_texts_that_are_tokens(token: str) -> None:
    check_token(token)


@pytest.mark.parametrize(
    "token", ["", "billing", f"#{UUID}", "billing#", "billing#1", f"billing#{UUID.upper()}", f"billing#{UUID}\n",
              f"{'x' * 255}#{UUID}", f"billing#{UUID.replace('-', '')}"]
)  # fmt: skip
def test_texts_that_are_not(token: str) -> None:
    with pytest.raises(InvalidRequest):
        check_token(token)


def test_tokens_are_coordinated_with_their_name(bench: PreparedBench) -> None:
    assert new_token("billing", 1) == "billing#00000000-0000-0000-0000-000000000001"
    for name in ("billing", "a#b", "#"):
        assert bench.coordinator.shard_key(f"{name}#{UUID}") == bench.coordinator.shard_key(f"{name}#") == name
    assert name_of("billing") == "billing"
