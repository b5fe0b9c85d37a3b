"""Checks of what the harness has seen for itself: unexpected exits, unauthorized access and wrong results."""

from __future__ import annotations

from logcluster_sim.check.entries import Index
from logcluster_sim.check.registry import Check, Findings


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


def check_results(index: Index, findings: Findings) -> None:
    """Every `wrong_result` is an anomaly: the recorder knows what its workload must have produced."""
    for operation in index.operations.get("wrong_result", ()):
        event = operation.invoke
        findings.add("wrong-result", "", f"{event.client}: {event.error}", [event.index])


CHECKS = (
    Check(check_ended, {"node-ended": "A node exited although it was not stopped, killed or damaged."}),
    Check(check_let_in, {"let-in": "A client performed an operation that no ACL allows."}),
    Check(check_results, {"wrong-result": "A workload's output differs from what its input requires."}),
)
