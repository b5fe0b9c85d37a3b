"""The tables of docs/reference/metrics.md, from the metric catalogue."""

from __future__ import annotations

from logcluster.node.metrics.catalogue import SECTIONS, Definition
from scripts.reference import table

_HEADER = ("Metric", "Type", "Labels", "Description")


def sections() -> dict[str, str]:
    """One table for each section of the catalogue."""
    return {name: table(_HEADER, map(_row, metrics)) for name, metrics in SECTIONS.items()}


def _row(metric: Definition) -> tuple[str, ...]:
    return f"`{metric.name}`", metric.kind, ", ".join(f"`{label}`" for label in metric.labels), metric.help
