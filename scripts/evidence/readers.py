"""Extracts the figures of a part from the output of its tools."""

from __future__ import annotations

import json
import re
from collections import Counter
from pathlib import Path
from typing import Any, Final
from xml.etree import ElementTree

from scripts.evidence.part import Coverage, Reader

JUNIT_FILE: Final = "junit.xml"
INAPPLICABLE: Final = "permissions do not stop root"
"""Other tests need root, so no run could be complete if this reason for a skip made a part partial."""
GATE_FIGURES: Final = {"passed": "tests", "skipped": "skipped tests", "rerun": "second tries"}
CHAOS_FIGURES: Final = {
    "faults": "faults",
    "acked_writes": "acknowledged writes",
    "kills": "broker kills",
    "moves": "rounds of moves",
    "memory_growth_mib": "MiB of memory growth",
}


def counted(unit: str, count: int) -> Reader:
    """For a command that succeeds only after it has done all that it was given."""
    return lambda _log, _scratch: Coverage({unit: count})


def pytest_results(_log: str, scratch: Path) -> Coverage:
    """Names the modules with skipped tests. The reasons stay in the log, because they may contain local paths."""
    figures: Counter[str] = Counter()
    omitted = set()
    try:
        cases = list(ElementTree.parse(scratch / JUNIT_FILE).iter("testcase"))
    except (OSError, ElementTree.ParseError) as error:
        raise ValueError(f"pytest left no report: {error}") from error
    for case in cases:
        skip = case.find("skipped")
        if skip is None:
            figures["tests"] += 1
        elif skip.get("type") == "pytest.xfail":
            figures["expected failures"] += 1
        else:
            figures["skipped tests"] += 1
            if skip.get("message") != INAPPLICABLE:
                omitted.add(case.get("classname") or case.attrib["name"])
    return Coverage(figures, sorted(omitted))


def gate_results(log: str, _scratch: Path) -> Coverage:
    """Adds up the closing lines of several pytest runs."""
    figures: Counter[str] = Counter()
    for closing in re.findall(r"^\d+ passed.* in [\d.]+s", log, re.MULTILINE):
        for count, word in re.findall(r"(\d+) (\w+)", closing):
            if word in GATE_FIGURES:
                figures[GATE_FIGURES[word]] += int(count)
    if not figures:
        raise ValueError("pytest reported no tests")
    return Coverage(figures)


def crash_cases(log: str, _scratch: Path) -> Coverage:
    return Coverage({"cases": int(_documents(log, "cases")[-1]["cases"])})


def chaos_results(log: str, _scratch: Path) -> Coverage:
    figures: Counter[str] = Counter()
    for run in _documents(log, "figures"):
        figures["runs"] += 1
        figures.update({unit: run["figures"][name] for name, unit in CHAOS_FIGURES.items() if name in run["figures"]})
    return Coverage(figures)


def fuzz_inputs(log: str, _scratch: Path) -> Coverage:
    if found := re.findall(r"stat::number_of_executed_units: (\d+)", log):
        return Coverage({"coverage-guided inputs": sum(map(int, found))})
    if found := re.findall(r"nothing found with ([\d,]+) inputs", log):
        return Coverage({"unguided inputs": sum(int(count.replace(",", "")) for count in found)})
    raise ValueError("the fuzzer reported no inputs")


def _documents(log: str, key: str) -> list[dict[str, Any]]:
    """The JSON objects that start a line and have this key."""
    found = []
    for start in re.finditer(r"^\{", log, re.MULTILINE):
        try:
            document, _ = json.JSONDecoder().raw_decode(log, start.start())
        except ValueError:
            continue
        if key in document:
            found.append(document)
    if not found:
        raise ValueError(f"the output has no JSON object with {key!r}")
    return found
