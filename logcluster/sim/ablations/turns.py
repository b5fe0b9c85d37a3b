"""Safeguards of a broker's event loop: processing records does not delay heartbeats."""

from __future__ import annotations

from typing import Final

from logcluster.broker.requests import typed_records
from logcluster.record import steps
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.sim.ablations.ablation import Ablation
from logcluster.sim.ablations.editing import Edit, Patch

TOO_LONG: Final = frozenset({"turn-too-long"})
_SOURCE: Final = "brokers fenced while validating a million empty records in 745 KiB"

ABLATIONS: Final = (
    Ablation(
        name="check-in-steps",
        safeguard="a broker validates a large batch in parts, one per turn of its event loop",
        promise="P10",
        source=_SOURCE,
        expected=TOO_LONG,
        patch=Patch(Edit(steps.check_in_steps, "if cost >= STEP_COST_MAX:", "if False:")),
    ),
    Ablation(
        name="unpack-in-steps",
        safeguard=(
            "a broker decompresses records for clients that lack the codec in parts, one per turn of its event loop"
        ),
        promise="P10",
        source=_SOURCE,
        expected=TOO_LONG,
        patch=Patch(Edit(typed_records.end_step, "await turns.next()", "pass")),
    ),
    Ablation(
        name="full-turn-takes-no-more",
        safeguard=(
            "when a turn of the event loop has used its budget for record work, other batches wait for later turns"
        ),
        promise="P10",
        source=_SOURCE,
        expected=TOO_LONG,
        patch=Patch(Edit(LoopBudget.spend, "if self._cost >= TURN_COST_MAX:", "if False:")),
    ),
)
