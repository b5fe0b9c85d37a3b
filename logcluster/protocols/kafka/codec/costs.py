"""The size and cost of a step when a large message is read or written; see `model.steps`."""

from __future__ import annotations

from typing import Final

PARTS_PER_STEP: Final = 256
"""The number of partitions, topics or similar parts in one step. Each takes a few microseconds."""
PART_COST: Final = 10
STEP_COST: Final = PARTS_PER_STEP * PART_COST
CHANGE_COST: Final = 300
"""Of a change that the controller refuses, which it may do without a turn of the event loop."""
