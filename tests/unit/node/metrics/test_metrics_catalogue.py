"""Names follow the rules, and the pages and files that speak of metrics know the same ones."""

from __future__ import annotations

import re
from pathlib import Path

from logcluster.node.metrics.catalogue import CATALOGUE, FOREIGN_PREFIXES, SECTIONS, Definition

ROOT = Path(__file__).resolve().parents[4]
UNITS = ("_seconds", "_bytes", "_records", "_entries", "_info")
RESERVED_LABELS = {"job", "instance", "le", "quantile"}


def test_no_name_stands_twice() -> None:
    assert len(CATALOGUE) == sum(len(section) for section in SECTIONS.values())


def broken_rules(one: Definition) -> list[str]:
    rules = {
        "has a known prefix": one.name.startswith(("logcluster_", *FOREIGN_PREFIXES)),
        "is snake_case": re.fullmatch(r"[a-z][a-z0-9_]*", one.name),
        "ends in _total if and only if it is a counter": one.name.endswith("_total") == (one.kind == "counter"),
        "has a base unit": not one.name.endswith(("_ms", "_milliseconds", "_kb")),
        "has no suffix of a histogram's series": not one.name.endswith(("_count", "_sum", "_bucket")),
        "ends in _seconds if it is a histogram": one.kind != "histogram" or one.name.endswith("_seconds"),
        "has help that ends with a full stop": one.help.endswith("."),
        "has no reserved label": not RESERVED_LABELS & set(one.labels),
    }
    return [rule for rule, holds in rules.items() if not holds]


def test_names_follow_the_rules() -> None:
    wrong = [f"{one.name}: a metric {rule}" for one in CATALOGUE.values() for rule in broken_rules(one)]
    assert not wrong, "\n".join(wrong)


def test_the_page_names_nothing_that_does_not_exist() -> None:
    for page in ("metrics.md", "runbooks.md"):
        named = re.findall(r"\blogcluster_[a-z_]+", (ROOT / "docs" / "reference" / page).read_text(encoding="utf-8"))
        known = {*CATALOGUE, *(f"{name}_{suffix}" for name in CATALOGUE for suffix in ("bucket", "sum", "count"))}
        assert sorted(set(named) - known) == [], page
