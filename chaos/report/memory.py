"""Finds out whether the brokers' memory grows during a run. Pure.

A kill resets a leak, so each long-lived process is judged by itself. Restarted processes are compared with each other
at the same age, which shows state that accumulates on disk and is loaded again.

The first third of a series is warm-up. The medians of the first and the last quarter of the rest are compared, so a
steady leak shows with half of what it loses during the whole series, and a short peak does not show.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from statistics import median
from typing import Any, Final

LONG_LIFE_SHARE: Final = 0.45
"""Of the run."""
RESTARTED_AGE_NS: Final = 15_000_000_000
SAMPLES_MIN: Final = 18


@dataclass(frozen=True, slots=True)
class Trend:
    """The resident memory of a process, or of a series of them, after warm-up and at the end."""

    subject: str
    is_one_process: bool
    early_mib: int
    late_mib: int


def memory_trends(samples: Iterable[Mapping[str, Any]]) -> list[Trend]:
    """The trends in the lines of `RunFiles.memory`. A series with too few samples has none."""
    lives: list[list[Mapping[str, Any]]] = []
    current: dict[int, list[Mapping[str, Any]]] = {}
    duration_ns = 0
    for sample in samples:
        life = current.get(sample["broker"])
        if life is None or life[0]["pid"] != sample["pid"]:
            life = current[sample["broker"]] = []
            lives.append(life)
        life.append(sample)
        duration_ns = sample["t_ns"] - lives[0][0]["t_ns"]
    trends: list[Trend | None] = []
    young: list[Mapping[str, Any]] = []
    for life in lives:
        born_ns = life[0]["t_ns"]
        if life[-1]["t_ns"] - born_ns >= LONG_LIFE_SHARE * duration_ns:
            trends.append(_trend(f"broker {life[0]['broker']}", life, is_one_process=True))
        else:
            young += [sample for sample in life if sample["t_ns"] - born_ns >= RESTARTED_AGE_NS][:1]
    trends.append(_trend("restarted brokers", young, is_one_process=False))
    return [trend for trend in trends if trend is not None]


def _trend(subject: str, samples: Sequence[Mapping[str, Any]], *, is_one_process: bool) -> Trend | None:
    if len(samples) < SAMPLES_MIN:
        return None
    sizes = [sample["resident_bytes"] / (1 << 20) for sample in samples[len(samples) // 3 :]]
    quarter = len(sizes) // 4
    return Trend(subject, is_one_process, round(median(sizes[:quarter])), round(median(sizes[-quarter:])))
