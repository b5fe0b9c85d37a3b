"""`logcluster txn`: shows transactions, and lets an operator commit or abort them."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from enum import StrEnum
from typing import TYPE_CHECKING, Annotated, Final

import typer

from logcluster.apps.overview.group_names import partitions_text
from logcluster.apps.overview.text import span_text
from logcluster.cli.admin.absence import AllowPartialOption, explaining_offline, note_hidden
from logcluster.cli.admin.group_text import time_text
from logcluster.cli.command import CommandFailed, ExitCode, command, new_group
from logcluster.cli.connection import client_within
from logcluster.cli.global_options import Settings
from logcluster.cli.output import confirm, done, note, print_facts, print_json, print_rows
from logcluster.model.errors import GroupAuthorizationFailed, TopicAuthorizationFailed, TransactionalIdNotFound
from logcluster.model.text import count_text
from logcluster.model.transactions import is_token
from logcluster.runtime.clock import SystemClock

if TYPE_CHECKING:
    from logcluster.client.admin.transactions import TransactionFacts, TransactionListing
    from logcluster.client.client import Client
    from logcluster.client.records import ConsumerRecord
    from logcluster.client.transactions.prepared import PreparedFacts, PreparedTransaction

transactions = new_group("Inspect, commit and abort transactions.")

COLUMNS: Final = ["transactional_id", "state", "open_for", "producer_id", "producer_epoch", "coordinator_id"]
PREPARED_COLUMNS: Final = ["token", "records", "prepared", "checks", "next_check"]
ABORTABLE: Final = "ongoing"
RECORDS_SHOWN_MAX: Final = 10
LINE_LENGTH_MAX: Final = 200


class TransactionStateChoice(StrEnum):
    """The value of `txn ls --state`."""

    EMPTY = "empty"
    ONGOING = "ongoing"
    COMMITTING = "committing"
    ABORTING = "aborting"


IdArgument = Annotated[
    str, typer.Argument(metavar="ID", help="Transactional id, or the token of a prepared transaction.")
]


@command(transactions, "ls", example="logcluster txn ls --state ongoing\nlogcluster txn ls -o json")
async def ls(
    settings: Settings,
    states: Annotated[
        list[TransactionStateChoice] | None,
        typer.Option("--state", help="List only transactional ids in this state. Can be repeated."),
    ] = None,
    prepared: Annotated[bool, typer.Option("--prepared", help="List undecided prepared transactions instead.")] = False,
    allow_partial: AllowPartialOption = False,
) -> None:
    """List transactional ids and their states.

    In the state `empty`, no transaction is open. In `committing` and `aborting`, the outcome is decided but has not yet
    reached all partitions and groups.
    """
    if prepared:
        if states:
            raise typer.BadParameter("--state and --prepared cannot be combined")
        async with (
            client_within(settings) as client,
            explaining_offline(client, "transactions", allow_partial=allow_partial),
        ):
            undecided = await client.admin.transactions.prepared(allow_partial=allow_partial)
        rows = [prepared_json(facts) if settings.is_json else prepared_text(facts) for facts in undecided]
        print_rows(settings, rows, PREPARED_COLUMNS)
        return
    async with (
        client_within(settings) as client,
        explaining_offline(client, "transactions", allow_partial=allow_partial),
    ):
        found = await client.admin.transactions.list(
            states=[state.value for state in states or ()], allow_partial=allow_partial
        )
        if not found:
            await note_hidden(client, "transactional ids")
    rows = [listing_json(listing) for listing in found]
    if not settings.is_json:
        rows = [row | {"open_for": span_text(row["open_ms"])} for row in rows]  # type: ignore[arg-type]
    print_rows(settings, rows, COLUMNS)


@command(transactions, "describe", example="logcluster txn describe payments\nlogcluster txn describe payments -o json")
async def describe(settings: Settings, transactional_id: IdArgument) -> None:
    """Show the current and last transaction of an id.

    For an open transaction, `written to` lists its partitions. While it is committing or aborting, `waits for` lists
    those that have not yet received the outcome. For the token of a prepared transaction, shows its pending records or
    its outcome.
    """
    if is_token(transactional_id) and await _describe_prepared(settings, transactional_id):
        return
    async with client_within(settings) as client:
        (facts,) = await client.admin.transactions.describe(transactional_id)
    if settings.is_json:
        print_json(facts_json(facts))
    else:
        print_facts(settings, facts_text(facts))


@command(transactions, "commit", example="logcluster txn commit orders#0f9a2c1e-5b7d-4c55-9a52-3c1f0a7be001")
async def commit(
    settings: Settings,
    token: Annotated[
        str, typer.Argument(metavar="TOKEN", help="Token of the prepared transaction, from `txn ls --prepared`.")
    ],
    yes: Annotated[bool, typer.Option("-y", "--yes", help="Skip the confirmation prompt.")] = False,
) -> None:
    """Commit a prepared transaction.

    Appends its records to their topics. First check that the corresponding database transaction has committed. On a
    terminal, asks for confirmation.
    """
    async with client_within(settings) as client:
        waiting = client.resume(token)
        await _confirm_decision(settings, "Commit", waiting, is_sure=yes)
        await waiting.commit()
    done(settings, {"transactional_id": token, "committed": True}, f"committed {token}")


@command(transactions, "abort", example="logcluster txn abort payments --epoch 12 --yes")
async def abort(
    settings: Settings,
    transactional_id: IdArgument,
    epoch: Annotated[
        int | None,
        typer.Option(
            "--epoch", min=0, help="Abort only if the transaction has this producer epoch. [default: any epoch]"
        ),
    ] = None,
    yes: Annotated[bool, typer.Option("-y", "--yes", help="Skip the confirmation prompt.")] = False,
) -> None:
    """Abort an open or prepared transaction.

    An open transaction is aborted as if it had timed out. Its producer is notified and can start a new one.

    Aborting a prepared transaction discards its records. First check that the corresponding database transaction has
    not committed. On a terminal, asks for confirmation.
    """
    if is_token(transactional_id) and await _abort_prepared(settings, transactional_id, is_sure=yes):
        return
    if not yes and not settings.is_json and sys.stdin.isatty():
        async with client_within(settings) as client:
            facts = await _state_of(client, transactional_id)
        if facts.state == ABORTABLE:
            epoch = facts.producer_epoch if epoch is None else epoch
            open_for = span_text(facts.open_ms)
            if not confirm(
                f"Abort the transaction of {transactional_id}, which has been open for {open_for}?",
                profile=settings.profile,
            ):
                raise CommandFailed("nothing was aborted", exit_code=ExitCode.FAILED)
    async with client_within(settings) as client:
        await client.admin.transactions.abort(transactional_id, producer_epoch=epoch)
    done(
        settings,
        {"transactional_id": transactional_id, "aborted": True},
        f"aborted the transaction of {transactional_id}",
    )


async def _state_of(client: Client, transactional_id: str) -> TransactionFacts | TransactionListing:
    """Describe a transaction, or fall back to its listing: aborting needs no permission on its topics and groups."""
    try:
        return (await client.admin.transactions.describe(transactional_id))[0]
    except TopicAuthorizationFailed, GroupAuthorizationFailed:
        for listing in await client.admin.transactions.list(allow_partial=True):
            if listing.transactional_id == transactional_id:
                return listing
        raise


async def _describe_prepared(settings: Settings, token: str) -> bool:
    """Show a prepared transaction. Returns False if `token` is only a transactional id that resembles a token."""
    async with client_within(settings) as client:
        waiting = client.resume(token)
        try:
            facts, records = await waiting.describe(), await waiting.records()
        except TransactionalIdNotFound:
            return False
    shown = {"state": facts.state, **(prepared_json(facts) if settings.is_json else prepared_text(facts))}
    print_facts(settings, {"token": shown.pop("token"), **shown})
    if not settings.is_json:
        _show_records(records)
    return True


def _show_records(records: Sequence[ConsumerRecord]) -> None:
    """The first ones, a line each."""
    for record in records[:RECORDS_SHOWN_MAX]:
        note(f"{record.topic}-{record.partition}  {record.key!r}  {record.value!r}"[:LINE_LENGTH_MAX])


async def _abort_prepared(settings: Settings, token: str, *, is_sure: bool) -> bool:
    """Abort a prepared transaction. Returns False if `token` is only a transactional id that resembles a token."""
    async with client_within(settings) as client:
        waiting = client.resume(token)
        try:
            await _confirm_decision(settings, "Abort", waiting, is_sure=is_sure)
            await waiting.abort()
        except TransactionalIdNotFound:
            return False
    done(settings, {"transactional_id": token, "aborted": True}, f"aborted {token}")
    return True


async def _confirm_decision(settings: Settings, what: str, waiting: PreparedTransaction, *, is_sure: bool) -> None:
    """On a terminal, show the first records and ask for confirmation."""
    if is_sure or settings.is_json or not sys.stdin.isatty():
        return
    facts = await waiting.describe()
    if facts.state != "undecided":
        return
    _show_records(await waiting.records())
    if not confirm(
        f"{what} {count_text(facts.record_count, 'record')}, prepared {time_text(facts.prepared_ms)}?",
        profile=settings.profile,
    ):
        raise CommandFailed("the transaction was left undecided", exit_code=ExitCode.FAILED)


def prepared_json(facts: PreparedFacts) -> dict[str, object]:
    """One prepared transaction of a list."""
    return {
        "token": facts.token,
        "prepared_ms": facts.prepared_ms,
        "record_count": facts.record_count,
        "size_bytes": facts.size_bytes,
        "asked_count": facts.asked_count,
        "next_question_ms": facts.next_question_ms,
    }


def prepared_text(facts: PreparedFacts) -> dict[str, object]:
    """Format a prepared transaction as a table row."""
    next_ms = facts.next_question_ms
    if next_ms is None:
        question = "never"
    else:
        question = time_text(next_ms) if next_ms > SystemClock().now_ms() else "when a client is listening"
    return {
        "token": facts.token,
        "records": facts.record_count,
        "prepared": time_text(facts.prepared_ms),
        "checks": facts.asked_count,
        "next_check": question,
    }


def listing_json(listing: TransactionListing) -> dict[str, object]:
    """One transactional id of a list."""
    return {
        "transactional_id": listing.transactional_id,
        "state": listing.state,
        "started_ms": listing.started_ms,
        "open_ms": listing.open_ms,
        "producer_id": listing.producer_id,
        "producer_epoch": listing.producer_epoch,
        "coordinator_id": listing.coordinator_id,
    }


def facts_json(facts: TransactionFacts) -> dict[str, object]:
    """One transactional id, with all that is known."""
    return {
        "transactional_id": facts.transactional_id,
        "state": facts.state,
        "started_ms": facts.started_ms,
        "open_ms": facts.open_ms,
        "timeout_ms": facts.timeout_ms,
        "producer_id": facts.producer_id,
        "producer_epoch": facts.producer_epoch,
        "coordinator_id": facts.coordinator_id,
        "partitions": [{"topic": topic or None, "partition": partition} for topic, partition in facts.partitions],
        "groups": list(facts.groups),
        "queues": [
            {"group": queue.group, "topic": queue.topic or None, "partition": queue.partition} for queue in facts.queues
        ],
        "hidden_participants": facts.hidden_count,
        "last_outcome": facts.last_outcome,
        "last_reason": facts.last_reason or None,
    }


def facts_text(facts: TransactionFacts) -> dict[str, object]:
    """Format a transactional id as labelled lines."""
    shown: dict[str, object] = {"transactional_id": facts.transactional_id, "state": facts.state}
    if facts.started_ms is not None:
        shown["open_for"] = f"{span_text(facts.open_ms)}, since {time_text(facts.started_ms)}"
        label = "written_to" if facts.state == ABORTABLE else "waits_for"
        shown[label] = partitions_text((topic or "(deleted)", partition) for topic, partition in facts.partitions)
        if facts.groups:
            shown["groups"] = facts.groups
        if facts.queues:
            shown["queues"] = [
                f"{queue.group} on {queue.topic or '(deleted)'}-{queue.partition}" for queue in facts.queues
            ]
    if facts.hidden_count:
        shown["hidden"] = f"{count_text(facts.hidden_count, 'participant')} that you may not describe"
    shown["timeout"] = span_text(facts.timeout_ms)
    shown["producer"] = f"{facts.producer_id}, epoch {facts.producer_epoch}"
    shown["coordinator_id"] = facts.coordinator_id
    ended = {None: "-", "commit": "committed", "abort": "aborted"}.get(facts.last_outcome, facts.last_outcome)
    shown["last_transaction"] = f"{ended}: {facts.last_reason}" if facts.last_reason else ended
    return shown
