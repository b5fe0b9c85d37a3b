"""Checks of the nodes themselves, from events that the harness records: unexpected exits and unauthorized access."""

from __future__ import annotations

from logcluster.check.entries import Index
from logcluster.check.registry import Check, Findings


def check_ended(index: Index, findings: Findings) -> None:
    """Every `node_ended` is an anomaly: the recorder knows its own kills."""
    for operation in index.operations.get("node_ended", ()):
        event = operation.completion or operation.invoke
        findings.add(
            "node-ended", "", f"node {event.value} exited unexpectedly; last output: {event.error}", [event.index]
        )


def check_let_in(index: Index, findings: Findings) -> None:
    """Every `let_in` is an anomaly: the recorder knows that whoever it was had no right."""
    for operation in index.operations.get("let_in", ()):
        event = operation.completion or operation.invoke
        findings.add("let-in", "", f"{event.client} {event.value} without permission", [event.index])


CHECKS = (
    Check(check_ended, {"node-ended": "A node exited although it was not stopped, killed or damaged."}),
    Check(check_let_in, {"let-in": "A client performed an operation that no ACL allows."}),
)
