"""Checks a history: builds the index once, runs every check on it, and returns a report.

This module lists the families of checks. To add one, write a module with `CHECKS` and add it to the list. The cost is
one pass over events and records plus a sort of offsets per key, which is linear in practice (bench/checker.py).
"""

from __future__ import annotations

from collections.abc import Sequence

from logcluster_sim.check import (
    cycles,
    group_checks,
    log_loss,
    log_order,
    log_service,
    log_values,
    message_checks,
    mqtt_checks,
    nodes,
    queue_checks,
    sqs_checks,
    transactions,
)
from logcluster_sim.check.build import build_index
from logcluster_sim.check.history import Event, collector_paused
from logcluster_sim.check.registry import Check, CheckOptions, Findings
from logcluster_sim.check.report import Report

FAMILIES: tuple[tuple[Check, ...], ...] = (
    log_values.CHECKS,
    log_loss.CHECKS,
    log_order.CHECKS,
    log_service.CHECKS,
    cycles.CHECKS,
    transactions.CHECKS,
    group_checks.CHECKS,
    queue_checks.CHECKS,
    message_checks.CHECKS,
    mqtt_checks.CHECKS,
    sqs_checks.CHECKS,
    nodes.CHECKS,
)


def rules() -> dict[str, str]:
    """Every anomaly that can be reported, with why it is illegal. Raises ValueError when two checks claim one name."""
    known: dict[str, str] = {}
    for checks in FAMILIES:
        for check_ in checks:
            for name, why in check_.rules.items():
                if name in known:
                    raise ValueError(f"two checks declare the anomaly {name!r}")
                known[name] = why
    return known


def check(events: Sequence[Event], options: CheckOptions | None = None) -> Report:
    """The report on a whole history, whose events are in order of index and time."""
    chosen = options or CheckOptions()
    findings = Findings(chosen, rules())
    with collector_paused():
        index = build_index(events)
        for checks in FAMILIES:
            for check_ in checks:
                check_.run(index, findings)
    return Report(
        anomalies=[anomaly for anomaly in findings.anomalies if anomaly.name not in chosen.tolerated],
        tolerated=[anomaly for anomaly in findings.anomalies if anomaly.name in chosen.tolerated],
        counts=findings.counts,
        metrics=findings.metrics,
        rules=findings.rules,
        events={event.index: event for event in index.events} if findings.anomalies else {},
    )
