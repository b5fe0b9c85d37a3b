"""Finds unexpected exceptions in brokers' logs. Clients retry, so their histories do not show them."""

from __future__ import annotations

import json
from collections import Counter
from pathlib import Path


def logged_exceptions(nodes: Path) -> list[str]:
    """Describe each kind of error with a traceback in the logs below a directory."""
    problems = []
    for path in sorted(nodes.glob("**/node.log")):
        counts: Counter[tuple[str, str]] = Counter()
        with path.open(encoding="utf-8", errors="replace") as lines:
            for line in lines:
                if '"exception"' not in line:
                    continue
                try:
                    event = json.loads(line)
                except ValueError:
                    continue  # torn by a kill
                exception = event.get("exception")
                if event.get("level") == "error" and exception:
                    counts[event["event"].splitlines()[0], exception.splitlines()[-1]] += 1
        problems += [f"{path.parent.name} logged {name}: {error} ({count}x)" for (name, error), count in counts.items()]
    return problems
