"""Safeguards of a backup, a standby and its promotion (P1, P2, P5, P6, P7)."""

from __future__ import annotations

from typing import Final

from logcluster_sim.ablations.ablation import Ablation

_TORN: Final = ("standby-transaction-torn", "standby-work-repeated", "standby-work-skipped")


def _ablation(name: str, safeguard: str, promise: str, expected: tuple[str, ...]) -> Ablation:
    return Ablation(
        name=name,
        safeguard=safeguard,
        promise=promise,
        source="docs/protocol/standby.md",
        expected=frozenset(expected),
        profile="standby",
    )


def _of_scenario(name: str, safeguard: str, expected: str) -> Ablation:
    source = f"docs/protocol/{name.partition('-')[0]}.md"
    return Ablation(name=name, safeguard=safeguard, promise="P7", source=source, expected=frozenset({expected}))


ABLATIONS: Final = (
    _ablation(
        "standby-read-only",
        "clients cannot write to a standby's topics",
        "P2",
        ("standby-written",),
    ),
    _ablation(
        "standby-append-fenced",
        "a follower's appends are refused once the topic is promoted",
        "P2",
        ("standby-follower-wrote-late",),
    ),
    _ablation(
        "standby-alter-fenced",
        "a delayed follower or promotion cannot change the settings of a promoted topic",
        "P2",
        ("standby-topic-changed",),
    ),
    _ablation(
        "standby-create-fenced",
        "a delayed follower cannot create a read-only topic in a promoted cluster",
        "P2",
        ("standby-topic-changed",),
    ),
    _ablation(
        "standby-markers-wait",
        "a marker reaches a standby's log only when its whole transaction is durable there",
        "P5",
        _TORN,
    ),
    _ablation(
        "standby-seal-waits",
        "a cut is sealed only when the standby has all records up to its marks",
        "P1",
        ("standby-log-differs", "standby-record-lost", "standby-offset-ahead", *_TORN),
    ),
    _ablation(
        "standby-seal-completed",
        "a promotion appends the batches that the last sealed cut left in the journal",
        "P5",
        ("standby-record-lost", "standby-offset-ahead", *_TORN),
    ),
    _ablation(
        "standby-transactions-ended",
        "a promotion ends the transactions that are open in the copied logs",
        "P5",
        ("standby-transaction-open",),
    ),
    _ablation(
        "standby-source-frozen",
        "a planned promotion makes the source read-only before it takes the last cut",
        "P1",
        ("standby-log-differs", "standby-record-lost", "standby-written", "standby-offset-lost"),
    ),
    _ablation(
        "standby-last-cut",
        "a planned promotion copies another cut after the source has become read-only",
        "P1",
        ("standby-log-differs", "standby-record-lost", "standby-outcome-lost"),
    ),
    _ablation(
        "standby-state-imported",
        "a promotion imports the queues and schedules of the last sealed cut",
        "P7",
        ("queue-went-back", "standby-outcome-lost", "standby-work-repeated", "standby-record-lost"),
    ),
    _ablation(
        "standby-state-cleared",
        "a promotion deletes the queues and schedules that the cluster has from its time as a primary",
        "P7",
        ("standby-outcome-lost", "standby-work-repeated", "standby-work-skipped"),
    ),
    _of_scenario(
        "standby-start-waits",
        "a standby's log start offset passes records only with a sealed cut",
        "standby-work-skipped",
    ),
    _of_scenario(
        "standby-topic-deletion-waits",
        "a standby deletes a topic only with a sealed cut that lacks it",
        "standby-work-skipped",
    ),
    _of_scenario(
        "standby-gap-needs-cut",
        "a standby skips deleted records only below the log start offset of the cut that it is copying",
        "standby-work-skipped",
    ),
    _of_scenario(
        "standby-way-back-ids",
        "a demoted primary takes the IDs of its topics' copies from the journal of the promotion",
        "standby-false-divergence",
    ),
    _of_scenario(
        "standby-empty-log-diverges",
        "without recorded IDs, a demoted primary does not continue a log that has no batch to compare",
        "standby-record-lost",
    ),
    _of_scenario(
        "standby-ids-of-planned-switch",
        "only a planned promotion proves that the old primary has nothing that its successor lacked",
        "standby-record-lost",
    ),
    _of_scenario(
        "standby-queue-grace",
        "a queue that looks unused is kept while it is read-only, and for the grace period after a promotion",
        "routing-deleted-in-use",
    ),
    _of_scenario(
        "backup-holds-records",
        "no automatic deletion removes records that a backup or a standby has yet to copy",
        "backup-failed",
    ),
    _of_scenario(
        "backup-takes-new-cut",
        "a backup takes another cut if records of its cut were deleted before it copied them",
        "backup-work-lost",
    ),
)
