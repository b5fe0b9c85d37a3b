"""Computes the geometry of line charts, which templates draw as SVG."""

from __future__ import annotations

import json
import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from logcluster.apps.console.formats import UNITS

WIDTH: Final = 600
HEIGHT: Final = 100
SPAN_MS_MIN: Final = 2 * 60_000
"""A short history fills more of the chart than its share of an hour."""

Series = Sequence[tuple[int, float | None]]


@dataclass(frozen=True, slots=True)
class Line:
    """One series as SVG paths, with its newest value."""

    label: str
    stroke: str
    area: str
    latest: str


@dataclass(frozen=True, slots=True)
class Chart:
    """A chart of one or more series in the same unit."""

    lines: Sequence[Line]
    start_ms: int
    end_ms: int
    top: str
    middle: str
    peak: str
    readings: str
    """JSON for the tooltip: the time and the formatted value of each series."""


def chart_of(
    series: Mapping[str, Series], unit: str = "compact", *, points_max: int = 180, span_ms_min: int = SPAN_MS_MIN
) -> Chart | None:
    """Lay out the series from zero up, with a gap wherever a value is unknown. Returns None if all are unknown."""
    values = [value for points in series.values() for _, value in points if value is not None]
    if not values:
        return None
    text = UNITS[unit]
    end_ms = max(points[-1][0] for points in series.values() if points)
    start_ms = min(end_ms - max(1, span_ms_min), *(points[0][0] for points in series.values() if points))
    top = _ceiling(max(values), is_binary=unit in ("size", "byte_rate"))
    lines = []
    readings: dict[int, dict[str, str]] = {}
    for label, points in series.items():
        runs: list[list[tuple[float, float]]] = [[]]
        for time_ms, value in _thinned(points, points_max):
            readings.setdefault(time_ms, {})[label] = text(value)
            if value is None:
                runs.append([])
            else:
                runs[-1].append((WIDTH * (time_ms - start_ms) / (end_ms - start_ms), HEIGHT * (1 - value / top)))
        paths = [("L".join(f"{x:.1f} {y:.1f}" for x, y in run), run[0][0]) for run in runs if run]
        stroke = "".join(f"M{path}h0" for path, _ in paths)  # with round caps, `h0` draws a single point
        area = "".join(f"M{left:.1f} {HEIGHT}L{path}V{HEIGHT}z" for path, left in paths)
        lines.append(Line(label, stroke, area, text(points[-1][1] if points else None)))
    encoded = json.dumps(sorted(readings.items()), separators=(",", ":"))
    return Chart(lines, start_ms, end_ms, text(top), text(top / 2), text(max(values)), encoded)


def ending_with(points: Series, time_ms: int, value: float | None) -> Series:
    """The series with a fresh reading as its last point, unless that is unknown."""
    return points if value is None else [*(point for point in points if point[0] < time_ms), (time_ms, value)]


def _ceiling(peak: float, *, is_binary: bool) -> float:
    """A round number that is not below the peak, and whose half is round too."""
    if peak <= 2:
        return 2
    if is_binary:
        return math.pow(2, math.ceil(math.log2(peak)))
    power = math.pow(10, math.floor(math.log10(peak)))
    return next(step * power for step in (1, 2, 4, 6, 8, 10) if step * power >= peak)


def _thinned(points: Series, points_max: int) -> Series:
    """Keep the highest of each run of neighbouring points, so that no spike is lost."""
    if len(points) <= points_max:
        return points
    step = -(-len(points) // points_max)
    chunks = (points[start : start + step] for start in range(0, len(points), step))
    return [(chunk[-1][0], max((value for _, value in chunk if value is not None), default=None)) for chunk in chunks]
