"""Checks that the brokers reached the states for which a scenario was written. `chaos.node` logs each one once."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path


def missed_probes(nodes: Path, required: Sequence[str]) -> list[str]:
    """Describe each required probe that no log below a directory reports."""
    reached: set[str] = set()
    for path in nodes.glob("**/node.log") if required else ():
        with path.open(encoding="utf-8", errors="replace") as lines:
            for line in lines:
                if '"probe_reached"' in line:
                    reached.update(name for name in required if f'"{name}"' in line)
    return [f"no broker reached the probe {name}" for name in required if name not in reached]
