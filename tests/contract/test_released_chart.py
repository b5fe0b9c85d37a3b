"""A values file for a released Helm chart is still valid, and what it leaves out has the same default."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from compatibility import chart_values
from compatibility.recorded_releases import RELEASES, Release

ROOT = Path(__file__).resolve().parents[2]
WITH_CHART = [release for release in RELEASES if release.feature_level >= 3]


def broken(before: dict[str, dict[str, Any]], now: dict[str, dict[str, Any]]) -> list[str]:
    """Values that are gone, have another default, or are restricted further."""
    found = [f"{path} is gone" for path in before if path not in now]
    for path in before.keys() & now.keys():
        was, rules = before[path], now[path]
        found.extend(
            f"{path}: {name} was {was.get(name)!r}, is {rules.get(name)!r}"
            for name in rules.keys() | (was.keys() & {"default"})
            if not is_kept(name, was.get(name), rules.get(name))
        )
    return sorted(found)


def is_kept(name: str, was: Any, now: Any) -> bool:
    if was is None or now is None:
        return False
    if name in {"type", "enum"}:
        return all(one in as_list(now) for one in as_list(was))
    if name == "required":
        return set(now) <= set(was)
    if name.startswith(("min", "max")):
        return now <= was if name.startswith("min") else now >= was
    return was == now


def as_list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]


@pytest.mark.parametrize("release", WITH_CHART, ids=str)
def test_the_values_of_a_released_chart_mean_the_same(release: Release) -> None:
    before = release.read("chart.json")
    assert len(before) > 100

    assert broken(before, chart_values.collect(ROOT)) == []


@pytest.mark.parametrize(
    ("path", "change", "is_broken"),
    [
        (".clusterId", None, True),
        (".clusterId", {"default": "other"}, True),
        (".clusterId", {"type": "integer"}, True),
        (".clusterId", {"type": ["string", "integer"]}, False),
        (".clusterId", {"maxLength": 10}, True),
        (".clusterId", {"maxLength": 100}, False),
        (".clusterId", {"pattern": "^a"}, True),
        (".image", {"required": ["mirror"]}, True),
        (".image.pullPolicy", {"enum": ["Always", "IfNotPresent"]}, True),
    ],
)
def test_a_changed_value_is_seen(path: str, change: dict[str, Any] | None, is_broken: bool) -> None:
    before = WITH_CHART[0].read("chart.json")
    now = {name: rules for name, rules in before.items() if name != path}
    if change is not None:
        now[path] = {**before[path], **change}

    assert bool(broken(before, now)) == is_broken
