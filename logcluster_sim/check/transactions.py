"""Checks transactions: atomicity, one active instance at a time, and exactly-once processing in chains.

It reports torn-transaction, zombie-transaction, hanging-transaction, chain-duplicate, chain-gap and sum-changed.
Anomalies of single values keep their usual names: reading an aborted value is G1a, reading a value before its commit
was requested is G1c-realtime, and a missing value of a committed transaction is lost-write.

A transaction with an unknown outcome counts as committed if a read_committed consumer received any of its records. It
counts as aborted if such consumers drained all its partitions and found none. Otherwise it proves nothing, and neither
do read_uncommitted consumers. Sources: Redpanda's chaos tests of transactions (tx_money, tx_subscribe), Bufstream's
report on Kafka's protocol, KIP-664, KIP-890.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from logcluster_sim.check.entries import Index, KeyIndex, Operation, Transaction, Write
from logcluster_sim.check.registry import Check, Findings

_SHOWN = 3
_MS = 1_000_000


def _is_seen(index: Index, write: Write) -> bool:
    return write.value in index.keys[write.key].first_reader


def _must_be_seen(index: Index, write: Write, findings: Findings) -> bool:
    """Whether a committed record would have been read by now."""
    key_index = index.keys[write.key]
    if not key_index.is_drained_committed or not _keeps_all(index, key_index, findings):
        return False
    return write.offset >= key_index.deleted_below() if write.offset is not None else not key_index.deletions


def _keeps_all(index: Index, key_index: KeyIndex, findings: Findings) -> bool:
    is_compacted = key_index.topic.partition("@")[0] in findings.options.compacted_topics
    return not is_compacted and key_index.topic not in index.deleted_topics


def _was_committed(index: Index, transaction: Transaction, findings: Findings) -> bool | None:
    """None: nobody can know."""
    if transaction.outcome != "info":
        return transaction.outcome == "ok"
    if any(_is_seen(index, write) for write in transaction.writes):
        return True
    is_gone = transaction.writes and all(_must_be_seen(index, write, findings) for write in transaction.writes)
    return False if is_gone else None


def check_torn(index: Index, findings: Findings) -> None:
    """After the final drain, all records of a transaction were read, or none."""
    if not index.transactions:
        return
    outcomes = {"ok": 0, "fail": 0, "info": 0, "recovered": 0}
    for transaction in index.transactions:
        outcomes[transaction.outcome] += 1
        seen = [write for write in transaction.writes if _is_seen(index, write)]
        if not seen or transaction.outcome == "fail":  # What was read of an aborted one is G1a.
            continue
        outcomes["recovered"] += transaction.outcome == "info"
        missing = [
            write
            for write in transaction.writes
            if not _is_seen(index, write) and _must_be_seen(index, write, findings)
        ]
        if missing:
            witness = index.keys[seen[0].key].first_reader[seen[0].value]
            detail = f"in one transaction, {_listed(seen)} can be read but {_listed(missing)} cannot"
            findings.add("torn-transaction", missing[0].key, detail, [*transaction.events, witness.index])
    findings.metrics["transactions"] = outcomes


def _listed(writes: list[Write]) -> str:
    shown = ", ".join(f"{write.value!r} in {write.key}" for write in writes[:_SHOWN])
    return shown if len(writes) <= _SHOWN else f"{shown} and {len(writes) - _SHOWN} more"


def check_zombies(index: Index, findings: Findings) -> None:
    """Once another instance of a transactional id has begun, nothing that the former one asks for is committed."""
    beginnings: dict[str, list[Operation]] = {}
    for operation in index.operations.get("init_transactions", ()):
        if operation.completion is not None and operation.completion.type == "ok":
            beginnings.setdefault(str(operation.invoke.value), []).append(operation)
    for transaction in index.transactions if beginnings else ():
        meta = transaction.invoke.meta
        known = beginnings.get(str(meta.get("transactional_id")), ())
        asked_at = transaction.invoke.index if transaction.asked_at is None else transaction.asked_at
        successor = _successor(known, meta.get("instance"), asked_at)
        if successor is not None and _was_committed(index, transaction, findings):
            begun = successor.completion or successor.invoke
            detail = (
                f"{meta.get('instance')} of {meta.get('transactional_id')} committed after "
                f"{begun.meta.get('instance')} had started"
            )
            findings.add("zombie-transaction", "", detail, [successor.invoke.index, begun.index, *transaction.events])


def _successor(beginnings: list[Operation] | tuple[()], instance: Any, moment: int) -> Operation | None:
    """Another instance that had begun by `moment`, and certainly after this one had."""
    own = max((_ended(known) for known in beginnings if known.invoke.meta.get("instance") == instance), default=None)
    for known in beginnings:
        if known.invoke.meta.get("instance") == instance or own is None:
            continue
        if own < known.invoke.index and _ended(known) < moment:
            return known
    return None


def _ended(operation: Operation) -> int:
    return (operation.completion or operation.invoke).index


def check_stable_offsets(index: Index, findings: Findings) -> None:
    """How long one place in a partition kept readers of committed records from what lies behind."""
    bound_ms = findings.options.unstable_max_ms
    measured = {}
    for key, key_index in index.keys.items():
        event = key_index.unstable_event
        if event is None:
            continue
        measured[key] = unstable_ms = key_index.unstable_ns // _MS
        if bound_ms is not None and unstable_ms > bound_ms and key_index.topic not in index.deleted_topics:
            detail = (
                f"records were withheld from read_committed consumers for {unstable_ms} ms; the limit is {bound_ms} ms"
            )
            findings.add("hanging-transaction", key, detail, [event.index])
    if measured:
        findings.metrics["unstable_max_ms"] = measured


@dataclass(slots=True)
class _Processed:
    """A chain's work on one partition: for each offset, the transactions that may have processed the record."""

    certain: dict[int, list[Transaction]] = field(default_factory=dict)
    possible: set[int] = field(default_factory=set)
    start: int = 1 << 62


def check_chains(index: Index, findings: Findings) -> None:
    """Transactions that read, process and write count each record once."""
    chains: dict[tuple[str, str], _Processed] = {}
    for transaction in index.transactions:
        chain = transaction.invoke.meta.get("chain")
        if chain is None or not transaction.reads:
            continue
        was_committed = _was_committed(index, transaction, findings)
        for key, offset, _ in transaction.reads:
            processed = chains.setdefault((str(chain), key), _Processed())
            processed.start = min(processed.start, offset)
            if was_committed:
                processed.certain.setdefault(offset, []).append(transaction)
            elif was_committed is None:
                processed.possible.add(offset)
    for (chain, key), processed in chains.items():
        for offset, transactions in processed.certain.items():
            if len(transactions) > 1:
                numbers = ", ".join(f"#{transaction.invoke.index}" for transaction in transactions)
                detail = f"{chain}: the record at {offset} was processed by {len(transactions)} transactions, {numbers}"
                events = [number for transaction in transactions for number in transaction.events]
                findings.add("chain-duplicate", key, detail, events, [offset])
        for offset, behind in _left_out(index, key, processed, findings):
            value = index.keys[key].read_at[offset]
            detail = f"{chain}: no transaction processed {value!r} at {offset}, although later records were processed"
            events = [*behind.events, index.keys[key].first_reader[value].index]
            findings.add("chain-gap", key, detail, events, [offset])


def _left_out(index: Index, key: str, processed: _Processed, findings: Findings) -> Iterator[tuple[int, Transaction]]:
    """Offsets of records that nobody counted, with a transaction that counted a later one."""
    key_index = index.keys.get(key)
    if key_index is None or not processed.certain or not _keeps_all(index, key_index, findings):
        return
    last = max(processed.certain)
    offsets = key_index.read_offsets
    low = max(processed.start, key_index.deleted_below())
    for offset in offsets[bisect_left(offsets, low) : bisect_left(offsets, last)]:
        if offset not in processed.certain and offset not in processed.possible and offset not in key_index.conflicts:
            yield offset, processed.certain[last][0]


def check_sums(index: Index, findings: Findings) -> None:
    """Transfers move amounts between partitions: whatever was committed, all amounts together are nothing."""
    total, keys = 0, set()
    unbalanced: list[int] = []
    for transaction in index.transactions:
        amounts = transaction.last.meta.get("amounts")
        if not isinstance(amounts, dict):
            continue
        found = 0
        for write in transaction.writes:
            key_index = index.keys[write.key]
            keys.add(write.key)
            if _is_seen(index, write):
                found += amounts.get(write.value, 0) * len(key_index.duplicates.get(write.value, (None,)))
        total += found
        if found:
            unbalanced += transaction.events
    is_known = all(
        index.keys[key].is_drained_committed
        and not index.keys[key].deletions
        and _keeps_all(index, index.keys[key], findings)
        for key in keys
    )
    if total and is_known:
        findings.add("sum-changed", "", f"the readable transfers add up to {total} instead of 0", unbalanced)


CHECKS = (
    Check(
        check_torn,
        {"torn-transaction": "Some records of a transaction can be read and others cannot, which violates atomicity."},
    ),
    Check(
        check_zombies,
        {"zombie-transaction": "A producer instance committed a transaction after another instance had replaced it."},
    ),
    Check(
        check_stable_offsets,
        {
            "hanging-transaction": (
                "A transaction that is never completed blocks read_committed consumers from later records."
            )
        },
    ),
    Check(
        check_chains,
        {
            "chain-duplicate": (
                "Two committed transactions of a chain processed the same record, which violates exactly-once "
                "processing."
            ),
            "chain-gap": "A chain advanced past a record that none of its committed transactions processed.",
        },
    ),
    Check(check_sums, {"sum-changed": "The transfers do not add up to zero: one was applied partially or twice."}),
)
