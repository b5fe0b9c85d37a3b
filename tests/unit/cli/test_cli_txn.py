"""`logcluster txn`: what each command asks of the client, and what it prints."""

from __future__ import annotations

import json
from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from typing import Any, Self

import pytest
from typer.testing import CliRunner, Result

from logcluster.cli import connection
from logcluster.cli.admin import txn
from logcluster.cli.app import app
from logcluster.client.admin.transactions import TransactionFacts, TransactionListing, TransactionQueue
from logcluster.client.records import ConsumerRecord
from logcluster.client.transactions.prepared import PreparedFacts
from logcluster.model.errors import InvalidTransactionState, TransactionalIdNotFound
from logcluster.model.ids import TopicPartition

FACTS = TransactionFacts(
    transactional_id="payments",
    state="ongoing",
    producer_id=7,
    producer_epoch=3,
    started_ms=1_700_000_000_000,
    open_ms=42_000,
    timeout_ms=60_000,
    partitions=(TopicPartition("orders", 0), TopicPartition("orders", 1)),
    groups=("billing",),
    queues=(TransactionQueue("workers", "jobs", 2),),
    last_outcome="abort",
    last_reason="it was open for longer than its timeout",
    coordinator_id=2,
)
LISTING = TransactionListing(
    transactional_id="payments",
    state="ongoing",
    producer_id=7,
    producer_epoch=3,
    started_ms=1_700_000_000_000,
    open_ms=42_000,
    coordinator_id=2,
)


TOKEN = "orders#0f9a2c1e-5b7d-4c55-9a52-3c1f0a7be001"
PREPARED = PreparedFacts(
    token=TOKEN,
    state="undecided",
    prepared_ms=1_700_000_000_000,
    record_count=1,
    size_bytes=70,
    asked_count=30,
    next_question_ms=None,
)


class FakePrepared:
    """What `client.resume` gives."""

    def __init__(self, transactions: FakeTransactions, token: str) -> None:
        self.calls = transactions.calls
        self.token = token
        self.is_known = transactions.has_prepared

    async def describe(self) -> Any:
        if not self.is_known:
            raise TransactionalIdNotFound
        return PREPARED

    async def records(self) -> Any:
        return [ConsumerRecord("orders", 1, -1, 0, b"k", b"order 7", ())]

    async def commit(self) -> None:
        self.calls.append(("commit prepared", self.token))

    async def abort(self) -> None:
        await self.describe()
        self.calls.append(("abort prepared", self.token))


class FakeTransactions:
    def __init__(self) -> None:
        self.has_prepared = True
        self.calls: list[tuple[Any, ...]] = []
        self.error: Exception | None = None

    async def list(self, *, states: Any, allow_partial: bool) -> Any:
        self.calls.append(("list", states))
        return [LISTING]

    async def prepared(self, *, allow_partial: bool) -> Any:
        return [PREPARED]

    async def describe(self, name: str) -> Any:
        self.calls.append(("describe", name))
        if self.error is not None:
            raise self.error
        return [FACTS]

    async def abort(self, name: str, *, producer_epoch: int | None) -> None:
        self.calls.append(("abort", name, producer_epoch))
        if self.error is not None:
            raise self.error


class FakeClient:
    def __init__(self, transactions: FakeTransactions) -> None:
        self.admin = SimpleNamespace(transactions=transactions)
        self.resume = partial(FakePrepared, transactions)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        pass


@pytest.fixture
def transactions(monkeypatch: pytest.MonkeyPatch) -> FakeTransactions:
    fake = FakeTransactions()
    monkeypatch.setattr(connection, "open_client", lambda settings: FakeClient(fake))
    return fake


def run(*arguments: str, **options: Any) -> Result:
    return CliRunner().invoke(app, ["txn", *arguments], **options)


def test_list(transactions: FakeTransactions) -> None:
    shown = run("ls", "--state", "ongoing", "--state", "aborting")
    assert shown.exit_code == 0
    assert [line.split() for line in shown.stdout.splitlines()] == [
        ["TRANSACTIONAL-ID", "STATE", "OPEN-FOR", "PRODUCER-ID", "PRODUCER-EPOCH", "COORDINATOR-ID"],
        ["payments", "ongoing", "42", "s", "7", "3", "2"],
    ]
    assert transactions.calls == [("list", ["ongoing", "aborting"])]
    assert json.loads(run("ls", "-o", "json").stdout) == [
        {
            "transactional_id": "payments",
            "state": "ongoing",
            "started_ms": 1_700_000_000_000,
            "open_ms": 42_000,
            "producer_id": 7,
            "producer_epoch": 3,
            "coordinator_id": 2,
        }
    ]


def test_describe(transactions: FakeTransactions) -> None:
    shown = run("describe", "payments").stdout
    assert "written to        orders:0-1" in shown
    assert "last transaction  aborted: it was open for longer than its timeout" in shown
    assert "workers on jobs-2" in shown
    found = json.loads(run("describe", "payments", "-o", "json").stdout)
    assert found["partitions"] == [{"topic": "orders", "partition": 0}, {"topic": "orders", "partition": 1}]
    assert found["queues"] == [{"group": "workers", "topic": "jobs", "partition": 2}]
    assert (found["timeout_ms"], found["groups"], found["last_outcome"]) == (60_000, ["billing"], "abort")


def test_an_id_that_nobody_uses_has_the_exit_code_of_what_does_not_exist(transactions: FakeTransactions) -> None:
    transactions.error = TransactionalIdNotFound()
    assert run("describe", "payments").exit_code == 3


def test_abort_names_the_epoch_that_was_asked_for(transactions: FakeTransactions) -> None:
    assert run("abort", "payments", "--epoch", "3", "--yes").exit_code == 0
    assert run("abort", "payments", "--yes", "-o", "json").stdout
    assert transactions.calls == [("abort", "payments", 3), ("abort", "payments", None)]
    transactions.error = InvalidTransactionState("'payments' has no open transaction")
    refused = run("abort", "payments", "--yes")
    assert refused.exit_code == 1
    assert "no open transaction" in refused.stderr


@pytest.mark.parametrize(("answer", "is_aborted"), [("y\n", True), ("n\n", False)])
def test_on_a_terminal_abort_asks_about_the_transaction_that_it_shows(
    transactions: FakeTransactions, monkeypatch: pytest.MonkeyPatch, answer: str, is_aborted: bool
) -> None:
    monkeypatch.setattr(txn, "sys", SimpleNamespace(stdin=SimpleNamespace(isatty=lambda: True)))
    shown = run("abort", "payments", input=answer)
    assert "open for 42 s" in shown.stderr
    assert (("abort", "payments", 3) in transactions.calls) is is_aborted
    assert shown.exit_code == (0 if is_aborted else 1)


# -- prepared transactions --------------------------------------------------------------------------------------------


def test_undecided_ones_are_listed(transactions: FakeTransactions) -> None:
    head, line = run("ls", "--prepared").stdout.splitlines()
    assert head.split() == ["TOKEN", "RECORDS", "PREPARED", "CHECKS", "NEXT-CHECK"]
    assert line.split()[:2] == [TOKEN, "1"]
    assert line.split()[-2:] == ["30", "never"]
    (found,) = json.loads(run("ls", "--prepared", "-o", "json").stdout)
    assert found == {
        "token": TOKEN,
        "prepared_ms": 1_700_000_000_000,
        "record_count": 1,
        "size_bytes": 70,
        "asked_count": 30,
        "next_question_ms": None,
    }
    assert run("ls", "--prepared", "--state", "ongoing").exit_code == 2


def test_a_token_is_described_with_what_waits(transactions: FakeTransactions) -> None:
    shown = run("describe", TOKEN)
    assert "state       undecided" in shown.stdout
    assert "orders-1  b'k'  b'order 7'" in shown.stderr
    found = json.loads(run("describe", TOKEN, "-o", "json").stdout)
    assert (found["token"], found["state"], found["record_count"]) == (TOKEN, "undecided", 1)
    transactions.has_prepared = False
    assert "last transaction" in run("describe", TOKEN).stdout


@pytest.mark.parametrize(("next_ms", "shown"), [(1, "when a client is listening"), (4_110_000_000_000, "2100-")])
def test_a_question_that_is_due_waits_for_a_client(next_ms: int, shown: str) -> None:
    assert str(txn.prepared_text(replace(PREPARED, next_question_ms=next_ms))["next_check"]).startswith(shown)


@pytest.mark.parametrize("outcome", ["commit", "abort"])
def test_an_operator_decides(transactions: FakeTransactions, outcome: str) -> None:
    assert run(outcome, TOKEN, "--yes").exit_code == 0
    assert transactions.calls == [(f"{outcome} prepared", TOKEN)]


@pytest.mark.parametrize("outcome", ["commit", "abort"])
@pytest.mark.parametrize(("answer", "is_done"), [("y\n", True), ("n\n", False)])
def test_on_a_terminal_the_records_are_shown_first(
    transactions: FakeTransactions, monkeypatch: pytest.MonkeyPatch, outcome: str, answer: str, is_done: bool
) -> None:
    monkeypatch.setattr(txn, "sys", SimpleNamespace(stdin=SimpleNamespace(isatty=lambda: True)))
    shown = run(outcome, TOKEN, input=answer)
    assert "orders-1  b'k'  b'order 7'" in shown.stderr
    assert f"{outcome.title()} 1 record, prepared" in shown.stderr
    assert transactions.calls == [(f"{outcome} prepared", TOKEN)] * is_done
    assert shown.exit_code == (0 if is_done else 1)


def test_an_id_that_only_looks_like_a_token_is_aborted_as_one(transactions: FakeTransactions) -> None:
    transactions.has_prepared = False
    assert run("abort", TOKEN, "--yes").exit_code == 0
    assert transactions.calls == [("abort", TOKEN, None)]
