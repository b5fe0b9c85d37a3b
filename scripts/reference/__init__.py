"""Generates the parts of `docs/reference` that the code defines; run by `scripts/generate-reference`.

The module `NAME.py` of this package belongs to the page of the same name. Its `sections()` returns Markdown by section
name. Each section replaces the text between `<!-- generated: SECTION -->` and `<!-- end -->`; the rest of the page is
written by hand.
"""

from __future__ import annotations

import importlib
import pkgutil
import re
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final

PAGES: Final = Path(__file__).resolve().parents[2] / "docs" / "reference"
_SECTION: Final = re.compile(r"^<!-- generated: (.+?) -->\n.*?^<!-- end -->$", re.DOTALL | re.MULTILINE)


def page_names() -> list[str]:
    """The pages that have a generator."""
    return [module.name for module in pkgutil.iter_modules(__path__) if not module.name.startswith("_")]


def page_path(name: str) -> Path:
    """The file of a page."""
    return PAGES / f"{name}.md"


def generate(name: str) -> str:
    """The text of a page with current sections."""
    sections = importlib.import_module(f"{__name__}.{name}").sections()
    return fill(page_path(name).read_text(encoding="utf-8"), sections)


def fill(page: str, sections: Mapping[str, str]) -> str:
    """Replace the generated sections of a page. Each section must have exactly one marker."""
    marked = _SECTION.findall(page)
    if sorted(marked) != sorted(sections):
        raise ValueError(f"the page has markers for {sorted(marked)}, but the generator returns {sorted(sections)}")
    return _SECTION.sub(lambda old: f"<!-- generated: {old[1]} -->\n\n{sections[old[1]].strip()}\n\n<!-- end -->", page)


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """A Markdown table."""
    lines = [_row(header), "|" + "---|" * len(header), *map(_row, rows)]
    return "\n".join(lines)


def _row(cells: Sequence[str]) -> str:
    return "| " + " | ".join(" ".join(cell.split()).replace("|", r"\|") for cell in cells) + " |"
