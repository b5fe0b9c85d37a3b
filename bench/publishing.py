"""The conditions of a run, and its results as Markdown or as an entry of bench/measurements.toml."""

from __future__ import annotations

import json
import os
import platform
import re
import subprocess
from collections.abc import Iterable, Mapping
from itertools import groupby
from pathlib import Path

import psutil

from bench.ratios import table

ROOT = Path(__file__).resolve().parents[1]
MEASUREMENTS = ROOT / "bench" / "measurements.toml"
Part = str | list[str]
"""A paragraph or a table row."""


def absolute(text: str) -> Path:
    return Path(text).expanduser().absolute()


def machine(data: Path) -> str:
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    mounts = [one for one in psutil.disk_partitions(all=True) if data.resolve().is_relative_to(one.mountpoint)]
    filesystem = max(reversed(mounts), key=lambda one: len(one.mountpoint)).fstype
    return (
        f"{len(os.sched_getaffinity(0))} cores ({model[1] if model else platform.machine()}), "
        f"{psutil.virtual_memory().total / 2**30:.0f} GiB, {filesystem}, Python {platform.python_version()}"
    )


def commit() -> str:
    """The commit of the checkout, or an empty string outside a repository."""
    arguments = ["git", "-C", str(ROOT), "describe", "--always", "--abbrev=8", "--dirty", "--exclude=*"]
    return subprocess.run(arguments, capture_output=True, text=True, check=False).stdout.strip()


def markdown(parts: Iterable[Part]) -> str:
    blocks = []
    for is_text, group in groupby(parts, key=lambda part: isinstance(part, str)):
        first, *rest = group
        blocks += [first, *rest] if is_text else [table(first, rest)]
    return "\n\n".join(blocks) + "\n"


def with_entry(measurements: str, name: str, fields: Mapping[str, object], parts: Iterable[Part]) -> str:
    """The text of bench/measurements.toml, with one entry replaced."""
    # JSON's strings and arrays are also TOML's.
    lines = [f"{key} = {json.dumps(value, ensure_ascii=False)}" for key, value in fields.items()]
    lines += ["results = [", *(f"    {json.dumps(part, ensure_ascii=False)}," for part in parts), "]"]
    entry = "\n".join([f"[{name}]", *lines])
    text, count = re.subn(rf"^\[{name}\]$.*?^\]$", lambda _: entry, measurements, flags=re.DOTALL | re.MULTILINE)
    if count != 1:
        raise ValueError(f"the measurements must contain the entry [{name}]")
    return text
