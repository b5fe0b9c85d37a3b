"""The measured figures of the README and the manual, from bench/measurements.toml, which describes its own format."""

from __future__ import annotations

import textwrap
import tomllib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby
from pathlib import Path
from typing import Final

from scripts.reference._markdown import table

DATA: Final = Path(__file__).resolve().parents[2] / "bench" / "measurements.toml"


@dataclass(frozen=True)
class Run:
    """One measurement: its conditions, its results, and the pages that show them."""

    machine: str
    build: str
    command: str
    commit: str
    results: Sequence[str | Sequence[str]]
    pages: Sequence[str] = ("docs/reference/benchmarks.md",)


def load(text: str) -> dict[str, Run]:
    """The runs of a data file, by name."""
    runs = {}
    for name, fields in tomllib.loads(text).items():
        try:
            runs[name] = run = Run(**fields)
            list(_blocks(run))
        except (TypeError, ValueError) as error:
            raise ValueError(f"{DATA.name}: [{name}]: {error}") from None
    return runs


def sections_by_page() -> dict[str, dict[str, str]]:
    """Markdown by section name, for each page that shows a run. Paths start at the root of the repository."""
    pages: dict[str, dict[str, str]] = {}
    for name, run in load(DATA.read_text(encoding="utf-8")).items():
        for page in run.pages:
            pages.setdefault(page, {})[name] = render(run)
    return pages


def render(run: Run) -> str:
    """The results of a run, followed by its conditions."""
    conditions = {
        "Command": run.command and f"`{run.command}`",
        "Machine": run.machine,
        "Build": run.build,
        "Commit": run.commit and f"`{run.commit}`",
    }
    cells = {cell for item in run.results if not isinstance(item, str) for cell in item}
    line = " ".join(f"{label}: {value or 'not recorded'}." for label, value in conditions.items() if label not in cells)
    return "\n\n".join([*_blocks(run), f"*{line}*"])


def _blocks(run: Run) -> Iterator[str]:
    for is_text, items in groupby(run.results, key=lambda item: isinstance(item, str)):
        if is_text:
            yield from (_paragraph(str(text)) for text in items)
            continue
        header, *rows = items
        for row in rows:
            if len(row) != len(header):
                raise ValueError(f"the row {row} must have {len(header)} cells, like its header")
        yield table(header, rows)


def _paragraph(text: str) -> str:
    indent = "  " if text.startswith("- ") else ""
    words = " ".join(text.split())
    return textwrap.fill(words, 100, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False)
