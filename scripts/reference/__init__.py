"""Generates the parts of the manual that the code or a measurement defines; run by `scripts/generate-reference`.

The module `NAME.py` of this package belongs to the page of the same name. Its `sections()` returns Markdown by section
name. Each section replaces the text between `<!-- generated: SECTION -->` and `<!-- end -->`; the rest of the page is
written by hand. Each run of `bench/measurements.toml` is also a section, of the pages that it names.
"""

from __future__ import annotations

import importlib
import pkgutil
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from scripts.reference._markdown import table as table
from scripts.reference._measurements import sections_by_page

ROOT: Final = Path(__file__).resolve().parents[2]
PAGES: Final = ROOT / "docs" / "reference"
_SECTION: Final = re.compile(r"^<!-- generated: (.+?) -->\n.*?^<!-- end -->$", re.DOTALL | re.MULTILINE)


def page_names() -> list[str]:
    """The pages that have generated sections: those of a module by its name, and the others by their path."""
    generated = {page_path(name): name for name in _modules()}
    return [*generated.values(), *(page for page in sections_by_page() if ROOT / page not in generated)]


def page_path(name: str) -> Path:
    """The file of a page."""
    return ROOT / name if name.endswith(".md") else PAGES / f"{name}.md"


def generate(name: str) -> str:
    """The text of a page with current sections."""
    path = page_path(name)
    sections = sections_by_page().get(path.relative_to(ROOT).as_posix(), {})
    if name in _modules():
        sections |= importlib.import_module(f"{__name__}.{name}").sections()
    return fill(path.read_text(encoding="utf-8"), sections)


def fill(page: str, sections: Mapping[str, str]) -> str:
    """Replace the generated sections of a page. Each section must have exactly one marker."""
    marked = _SECTION.findall(page)
    if sorted(marked) != sorted(sections):
        raise ValueError(f"the page has markers for {sorted(marked)}, but the generator returns {sorted(sections)}")
    return _SECTION.sub(lambda old: f"<!-- generated: {old[1]} -->\n\n{sections[old[1]].strip()}\n\n<!-- end -->", page)


def _modules() -> list[str]:
    return [module.name for module in pkgutil.iter_modules(__path__) if not module.name.startswith("_")]
