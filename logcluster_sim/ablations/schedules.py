"""Safeguards of schedules: each record or occurrence is delivered once, and never after it was cancelled."""

from __future__ import annotations

from typing import Final

from logcluster_sim.ablations.ablation import Ablation

ABLATIONS: Final = (
    Ablation(
        name="schedule-flight",
        safeguard="a new coordinator resends exactly the batch that its predecessor had built",
        promise="P4",
        source="KIP-98: a retry is identified by producer id and sequence",
        expected=frozenset({"schedule-twice", "schedule-lost"}),
        profile="schedules",
    ),
    Ablation(
        name="schedule-memory",
        safeguard="a repeated request does not reschedule a record that was delivered or cancelled",
        promise="P4",
        source="a retry after a lost response that arrives after the record's due time",
        expected=frozenset({"schedule-twice", "schedule-unwanted"}),
        profile="schedules",
    ),
    Ablation(
        name="schedule-on-its-way",
        safeguard="a scheduled record cannot be cancelled while it is being written to its partition",
        promise="P9",
        source="RocketMQ's recall of delayed messages",
        expected=frozenset({"schedule-unwanted", "schedule-lost"}),
        profile="schedules",
    ),
    Ablation(
        name="recurring-one-write",
        safeguard="one write commits a recurring schedule's flight and moves the schedule past its occurrences",
        promise="P4",
        source="a scheduler that sends first, and stores its progress afterwards",
        expected=frozenset({"schedule-twice"}),
        profile="schedules",
    ),
    Ablation(
        name="recurring-replace",
        safeguard="replacing a recurring schedule keeps the occurrences that are already due",
        promise="P1",
        source="an application that updates its schedules at every start",
        expected=frozenset({"schedule-lost"}),
        profile="schedules",
    ),
    Ablation(
        name="recurring-version",
        safeguard="a late duplicate of a request does not recreate a deleted recurring schedule",
        promise="P4",
        source="a retry that overtakes the original request",
        expected=frozenset({"schedule-unwanted"}),
        profile="schedules",
    ),
)
