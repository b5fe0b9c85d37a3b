"""Safeguards of a broker's event loop: nobody's records keep it from its heartbeats."""

from __future__ import annotations

from typing import Final

from logcluster.broker.requests import typed_records
from logcluster.record import steps
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.sim.ablations.ablation import Ablation
from logcluster.sim.ablations.editing import Edit, Patch

TOO_LONG: Final = frozenset({"turn-too-long"})
_SOURCE: Final = "brokers fenced for a million empty records in 745 KiB"

ABLATIONS: Final = (
    Ablation(
        name="check-in-steps",
        safeguard="a broker looks at the records of a large batch a piece per turn of its event loop",
        promise="P10",
        source=_SOURCE,
        expected=TOO_LONG,
        patch=Patch(Edit(steps.check_in_steps, "if cost >= STEP_COST_MAX:", "if False:")),
    ),
    Ablation(
        name="unpack-in-steps",
        safeguard="a broker unpacks records for clients without a codec a piece per turn of its event loop",
        promise="P10",
        source=_SOURCE,
        expected=TOO_LONG,
        patch=Patch(Edit(typed_records.end_step, "await turns.next()", "pass")),
    ),
    Ablation(
        name="full-turn-takes-no-more",
        safeguard="once a turn of the event loop has had its share of record work, other batches wait for later ones",
        promise="P10",
        source=_SOURCE,
        expected=TOO_LONG,
        patch=Patch(Edit(LoopBudget.spend, "if self._cost >= TURN_COST_MAX:", "if False:")),
    ),
)
