"""The rules of a run with a standby, and what its clients were told."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import Final

ANOMALIES: Final[Mapping[str, str]] = MappingProxyType(
    {
        "standby-log-differs": "a standby's log is not a prefix of its source's, batch for batch at the same offsets",
        "standby-written": "a client writes to a standby before its promotion, or to a primary after a planned switch",
        "standby-follower-wrote-late": "a follower or a promotion writes to a topic that is already promoted",
        "standby-topic-changed": "a follower or a promotion changes, creates or deletes a topic of the primary",
        "standby-record-lost": "a record is missing that was acknowledged before the cut, or before a planned switch",
        "standby-offset-lost": "an offset is missing that was committed before the cut, or before a planned switch",
        "standby-outcome-lost": "a job is delivered again that was settled before the cut, or before a planned switch",
        "standby-offset-ahead": "a committed offset is beyond the end of the standby's log",
        "standby-transaction-open": "a copied transaction is still open after a promotion",
        "standby-transaction-torn": "a transaction is committed in only some partitions, or although it was aborted",
        "standby-work-skipped": "after the switches, a record was never processed",
        "standby-work-repeated": "after the switches, a record that must be processed once has several results",
        "standby-false-divergence": "a follower reports a divergence although there was no forced promotion",
        "backup-failed": "a backup fails although nobody has deleted records by hand",
        "backup-work-lost": "after a restore, a job from before the backup is neither waiting nor has a result",
        "standby-behind": "the standby does not catch up after the faults have ended",
        "standby-not-promoted": "a promotion does not succeed after the faults have ended",
    }
)

ORDERS: Final = "orders"
BILLED: Final = "billed"
SHIPPED: Final = "shipped"
COPIES: Final = "copies"
JOBS: Final = "jobs"
DONE: Final = "done"
LATER: Final = "later"
PLAIN: Final = "plain"
PAIRS: Final = "pairs"
TABLE: Final = "table"
"""Compacted."""
EVENTS: Final = "events"
"""Its oldest records are deleted."""
PARTITIONS: Final[Mapping[str, int]] = MappingProxyType(
    {ORDERS: 2, BILLED: 2, SHIPPED: 1, COPIES: 1, JOBS: 1, DONE: 1, LATER: 1, PLAIN: 1, PAIRS: 3, TABLE: 1, EVENTS: 1}
)
BILLING: Final = "billing"
COPYING: Final = "copying"
SHIPPING: Final = "shipping"
WORKERS: Final = "workers"
LETTERS: Final = f"dlq.{WORKERS}"


@dataclass(slots=True)
class Term:
    """The time in which one cluster is the primary, and what it has acknowledged. Times are virtual milliseconds."""

    records: dict[tuple[str, bytes], int] = field(default_factory=dict)
    """When each value was acknowledged, by topic."""
    offsets: list[tuple[int, int, int]] = field(default_factory=list)
    """The time, partition and offset of each commit of the group `COPYING`."""
    settled: dict[bytes, int] = field(default_factory=dict)
    """When the outcome of each job was acknowledged."""
    delivered: dict[bytes, None] = field(default_factory=dict)
    """The jobs that workers received."""
    retentions: set[str | None] = field(default_factory=set)
    """The values of `retention.ms` that were requested."""
    kept_until_ms: float = math.inf
    """What was acknowledged earlier must survive the term. Only a forced promotion sets a limit."""

    def kept_records(self) -> Iterator[tuple[str, bytes]]:
        """The records that must survive the term."""
        return (record for record, at_ms in self.records.items() if at_ms < self.kept_until_ms)


@dataclass(slots=True)
class Book:
    """What the clients of a run have done on both clusters."""

    terms: list[Term] = field(default_factory=list)
    aborted: set[bytes] = field(default_factory=set)
    """The values of the transactions that their producers aborted."""
    trimmed: defaultdict[str, int] = field(default_factory=lambda: defaultdict(int))
    """By topic, the highest offset below which a deletion of records was requested."""
    deleted: set[str] = field(default_factory=set)
    """The topics whose deletion was requested."""
    _value_count: int = 0

    def new_term(self) -> Term:
        """Start the term of another primary."""
        self.terms.append(Term())
        return self.terms[-1]

    def new_value(self) -> bytes:
        """Return a number that no other record has."""
        self._value_count += 1
        return b"%d" % self._value_count


def is_rejected(job: bytes) -> bool:
    """Whether workers send this job to the dead letters."""
    return int(job) % 3 == 0
