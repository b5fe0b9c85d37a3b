"""The identity and outcome of a transaction, and the batches that leaders have refused in it."""

from __future__ import annotations

import re
from typing import Final, Literal, NamedTuple

Outcome = Literal["commit", "abort"]
_UUID: Final = re.compile("[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")


def name_of(transactional_id: str) -> str:
    """What an id belongs to: all that is before its last `#`, or the whole id.

    The token of a prepared transaction is a transactional id, `NAME#UUID`. One coordinator has all ids of a name.
    """
    name, separator, _ = transactional_id.rpartition("#")
    return name if separator else transactional_id


def is_token(text: str) -> bool:
    """May `text` be the token of a prepared transaction: `NAME#UUID`?"""
    name, _, unique = text.rpartition("#")
    return bool(name) and _UUID.fullmatch(unique) is not None


def new_token(name: str, bits: int) -> str:
    """A token under a name, of 128 random bits."""
    digits = f"{bits:032x}"
    return f"{name}#{digits[:8]}-{digits[8:12]}-{digits[12:16]}-{digits[16:20]}-{digits[20:]}"


class TransactionIdentity(NamedTuple):
    """The identity of one transaction.

    Attributes:
        number: distinguishes the transactions of one producer epoch. Only producers that keep their epoch have several
            (docs/adr/0018). They do not know the number, and always mean the latest transaction.
    """

    transactional_id: str
    producer_id: int
    producer_epoch: int
    number: int = 0


class RefusedBatch(NamedTuple):
    """A batch that a leader has refused, and that its producer may send again, whole or in parts.

    Attributes:
        topic: empty if the request gave `topic_id`.
        base_timestamp_ms: of its first record. It tells the batch from another one that reuses its sequences.
    """

    topic: str
    topic_id: bytes
    partition: int
    base_sequence: int
    record_count: int
    base_timestamp_ms: int


class Refusals(NamedTuple):
    """What leaders have refused of one transaction.

    Attributes:
        batches: the transaction can commit only if these have been stored since.
        is_final: it can only be aborted.
    """

    batches: tuple[RefusedBatch, ...] = ()
    is_final: bool = False


FINAL_REFUSAL: Final = Refusals(is_final=True)


class RefusalReport(NamedTuple):
    """A leader's report to a transaction's coordinator.

    Attributes:
        is_announced: the producer starts its transactions at the coordinator, so a batch belongs to none before that.
        unauthorized_principal: the sender, if it may not use the transactional id. It can then affect only a
            transaction of its own.
    """

    transaction: TransactionIdentity
    refusals: Refusals
    is_announced: bool = False
    unauthorized_principal: str | None = None
