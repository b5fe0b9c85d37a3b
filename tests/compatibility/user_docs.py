"""Reads the pages of the manual that are written for users."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

FENCED = re.compile(r"^ *```.*?^ *```", re.DOTALL | re.MULTILINE)
SPAN = re.compile(r"`([^`]+)`")


def guides(root: Path) -> list[Path]:
    return [root / "README.md", *sorted(set(root.glob("docs/*.md")) - {root / "docs/ARCHITECTURE.md"})]


def pages(root: Path) -> list[str]:
    """The text of the guides and the reference."""
    return [path.read_text(encoding="utf-8") for path in (*guides(root), *sorted(root.glob("docs/reference/**/*.md")))]


def reference(root: Path, name: str) -> str:
    return (root / "docs" / "reference" / f"{name}.md").read_text(encoding="utf-8")


def code(page: str) -> str:
    """The code blocks and code spans of a page, and its headings that consist of one name."""
    prose = FENCED.sub("", page)
    return "\n".join([*FENCED.findall(page), *SPAN.findall(prose), *re.findall(r"(?m)^#+ (\w+)$", prose)])


def code_words(page: str) -> set[str]:
    return set(re.findall(r"\w+(?:-\w+)*", code(page)))


def rows(page: str, *first_columns: str) -> Iterator[list[str]]:
    """The cells of each row, in the tables whose header starts with these columns."""
    header = re.escape(f"| {' | '.join(first_columns)} |")
    for table in re.findall(rf"(?m)^{header}.*\n\|[-|]+\n((?:\|.*\n)+)", page):
        for row in table.splitlines():
            yield [cell.strip() for cell in re.split(r"(?<!\\)\|", row)[1:-1]]
