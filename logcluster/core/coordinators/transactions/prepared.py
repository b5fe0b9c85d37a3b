"""Prepared transactions: their records are stored with the coordinator until the outcome is decided.

These records are not in any topic, so they block no consumer. To commit, a client appends them in an ordinary
transaction whose transactional id is the token. The record that commits that transaction also ends the prepared one
(`TransactionCoordinator.end`). Nothing is appended twice, and if two clients commit at once, one of them is fenced.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Final, NamedTuple

from logcluster.core.coordinators.machine import Result
from logcluster.core.coordinators.transactions.coordinator import TransactionCoordinator
from logcluster.core.coordinators.transactions.records import (
    ContentRecord,
    PreparedRecord,
    PreparedValue,
    TransactionRecord,
)
from logcluster.core.coordinators.transactions.requests import TransactionSettings
from logcluster.core.coordinators.transactions.transactional_id import TransactionalId, check_transactional_id
from logcluster.model.backoff import doubled_ms
from logcluster.model.errors import InvalidRequest, InvalidTransactionState, MessageTooLarge
from logcluster.model.limits import PREPARED_SIZE_BYTES_MAX, TRANSACTION_EPOCH_MAX
from logcluster.model.probes import probe
from logcluster.model.transactions import Outcome, is_token

TOPIC_SIZES_MAX: Final = 64
"""Keeps a `PreparedValue` small, however many topics its records are for."""


class PreparedContent(NamedTuple):
    """One prepared transaction with its records."""

    value: PreparedValue
    content: bytes
    """Empty once it is decided."""


def check_token(token: str) -> None:
    """Check that a text may be a token.

    Raises:
        InvalidRequest: it is not `NAME#UUID`.
    """
    check_transactional_id(token)
    if not is_token(token):
        raise InvalidRequest(
            f"{token!r} is not a valid prepared transaction token",
            hint="use the token that `txn.prepare()` returns, in the form NAME#UUID",
        )


def next_question_ms(value: PreparedValue, settings: TransactionSettings) -> int | None:
    """When a client is to be asked (wall clock); None: never again. Each pause is twice as long as the one before."""
    if value.outcome is not None or value.asked_count >= settings.check_back_count_max:
        return None
    delay_ms = doubled_ms(settings.check_back_delay_ms, settings.check_back_delay_max_ms, times=value.asked_count)
    return value.changed_ms + delay_ms


class PreparedTransactions:
    """The stateless request handlers for prepared transactions."""

    def __init__(self, coordinator: TransactionCoordinator) -> None:
        self.settings = coordinator.settings
        self._coordinator = coordinator

    def prepare(
        self,
        entity: TransactionalId,
        content: bytes,
        record_count: int,
        _now_ms: int,
        wall_ms: int,
        *,
        topic_sizes: Iterable[tuple[str, int]] = (),
        user: str = "",
    ) -> Result[TransactionRecord, None]:
        """Put records aside; asked again, it changes nothing.

        Raises:
            MessageTooLarge: they are too large.
            InvalidTransactionState: this has happened before, and it was decided since.
        """
        if len(content) > PREPARED_SIZE_BYTES_MAX:
            raise MessageTooLarge(
                f"the records have {len(content)} bytes, but a prepared transaction is limited to "
                f"{PREPARED_SIZE_BYTES_MAX}",
                hint="prepare fewer records, or one record that refers to the rest",
                size_bytes=len(content),
                size_bytes_max=PREPARED_SIZE_BYTES_MAX,
            )
        if entity.prepared is not None:
            probe("transactions.prepare.repeated")
            entity.check_undecided()
            return Result(response=None)
        value = PreparedValue(None, wall_ms, record_count, len(content), 0, wall_ms, _summarised(topic_sizes), user)
        return Result(
            records=(PreparedRecord(entity.name, value), ContentRecord(entity.name, content)),
            response=None,
        )

    def describe(
        self, entity: TransactionalId, _now_ms: int, _wall_ms: int
    ) -> Result[TransactionRecord, PreparedContent]:
        """Show one.

        Raises:
            TransactionalIdNotFound: there is none.
        """
        return Result(response=PreparedContent(entity.check_prepared(), entity.content or b""))

    def end(
        self, entity: TransactionalId, outcome: Outcome, _now_ms: int, wall_ms: int
    ) -> Result[TransactionRecord, None]:
        """Decide without appending anything. Whoever is about to append the records is kept from committing.

        Raises:
            TransactionalIdNotFound: there is none.
            InvalidTransactionState: it was decided the other way, or has records to be appended.
        """
        prepared = entity.check_prepared()
        if prepared.outcome == outcome:
            return Result(response=None)
        entity.check_undecided()
        if outcome == "commit" and prepared.record_count:
            raise InvalidTransactionState(
                "a prepared transaction with records must be committed by appending them in a transaction "
                "whose transactional id is the token"
            )
        records = entity.decide(outcome, wall_ms)
        value = entity.value
        if value is not None and value.producer.producer_epoch <= TRANSACTION_EPOCH_MAX:
            probe("transactions.prepared.aborted_while_resumed")
            ended = self._coordinator.abort_because(entity, value, "decision")
            records = (*ended.records, *records)
        return Result(records=records, response=None)

    def ask(self, entity: TransactionalId, _now_ms: int, wall_ms: int) -> Result[TransactionRecord, bool]:
        """Count a question that a client is about to be asked; the response says whether there still is one."""
        prepared = entity.prepared
        if prepared is None or next_question_ms(prepared, self.settings) is None:
            return Result(response=False)
        asked = prepared._replace(asked_count=prepared.asked_count + 1, changed_ms=wall_ms)
        return Result(records=(PreparedRecord(entity.name, asked),), response=True)


def _summarised(topic_sizes: Iterable[tuple[str, int]]) -> tuple[tuple[str, int], ...]:
    """Bytes by topic; beyond the largest topics, the rest is counted for the prefix that their names share."""
    sums: Counter[str] = Counter()
    for topic, size_bytes in topic_sizes:
        sums[topic] += size_bytes
    ordered = sums.most_common()
    rest = dict(ordered[TOPIC_SIZES_MAX:])
    shared = [(_common_prefix(min(rest), max(rest)), sum(rest.values()))] if rest else []
    return (*ordered[:TOPIC_SIZES_MAX], *shared)


def _common_prefix(first: str, last: str) -> str:
    while not last.startswith(first):
        first = first[:-1]
    return first
