"""Frees the tables that dictionaries and sets keep when their entries are removed."""

from __future__ import annotations

from typing import Any


def shrink(*containers: dict[int, Any] | set[int]) -> None:
    """Rebuild each container in place."""
    for container in containers:
        entries: Any = list(container.items() if isinstance(container, dict) else container)
        container.clear()
        container.update(entries)
