"""The target of a dead letter as a path: the full queues that have passed it on, and then the receiving queue."""

from __future__ import annotations

from urllib.parse import unquote


def path_to(queue_name: str, *, through: str | None = None) -> str:
    """Return the path to a queue, which may continue another path."""
    step = queue_name.replace("%", "%25").replace("/", "%2F")
    return step if through is None else f"{through}/{step}"


def queues_on(path: str) -> list[str]:
    """Return the names of the queues on a path. The last one receives the letter."""
    return [unquote(step) for step in path.split("/")]
