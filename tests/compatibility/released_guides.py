"""The commands and programs of the last release's guides.

A guide's test follows each of its `editions`. The released edition is among them only if its steps differ from the
current page, so that unchanged guides run once.
"""

from __future__ import annotations

import re
from pathlib import Path

from compatibility.interface_record import BREAKS, FOLDER
from compatibility.recorded_releases import RELEASES
from support.manual_pages import ELEMENT, blocks, commands

import logcluster

ROOT = Path(__file__).resolve().parents[2]
RELEASED = "released:"
"""Precedes the path of a page in the name of its released edition."""
GUIDES = FOLDER / "guides"
KEPT = re.compile(ELEMENT.pattern + r"|^#+ [^\n]+|prints\s`[^`]+`", ELEMENT.flags)
"""Besides the blocks, the tests of some guides use headings and the output that the text announces."""
PRINTS_FOR_PEOPLE = re.compile(r"logcluster (?!consume|worker)(?!.*json).*", re.DOTALL)


def excerpt(page: str) -> str:
    """A page without its prose, and without the tables and messages that `logcluster` prints for people."""
    parts = []
    for match in KEPT.finditer(page):
        text = match[0]
        if match["language"] == "console":
            (block,) = blocks(text)
            for command, shown in commands(block.text) if not block.not_run else ():
                if PRINTS_FOR_PEOPLE.fullmatch(command) and "^C" not in shown:
                    indented = [re.escape(match["indent"] + line) for line in shown]
                    typed = re.escape(command.splitlines()[-1])
                    text = re.sub(rf"({typed}\n)" + "".join(rf"\n*{line}\n" for line in indented), r"\1", text, count=1)
        parts.append(text + "\n")
    return "\n".join(parts)


def file_of(page: str) -> Path:
    """Not `.md`, because the checks of the manual do not apply to an excerpt."""
    return GUIDES / Path(page).with_suffix(".txt").name


def released_pages() -> list[str]:
    return ["README.md" if path.stem == "README" else f"docs/{path.stem}.md" for path in sorted(GUIDES.iterdir())]


def read(edition: str) -> str:
    """The text of an edition. A released one has this version's number, and the upgrade steps applied."""
    page = edition.removeprefix(RELEASED)
    if page == edition:
        return (ROOT / page).read_text(encoding="utf-8")
    text = file_of(page).read_text(encoding="utf-8")
    for old, new in (edit[1:] for entry in BREAKS for edit in entry.guide_edits if edit[0] == page):
        assert old in text, f"tests/compatibility/breaks.toml replaces {old!r}, which the released {page} lacks"
        text = text.replace(old, new)
    return re.sub(rf"(?<=logcluster[-: ]){re.escape(RELEASES[-1].version)}", logcluster.__version__, text)


def editions(page: str) -> list[str]:
    """The editions of a guide that need a run."""
    current = [page] if (ROOT / page).exists() else []
    if not file_of(page).exists() or (current and steps(read(page)) == steps(read(RELEASED + page))):
        return current
    return [*current, RELEASED + page]


def steps(page: str) -> list[object]:
    """What the runner saves, types and expects. Other blocks, such as samples of configuration, are only read."""
    found = [block for block in blocks(excerpt(page)) if not block.not_run]
    return [block for block in found if block.file_name or block.language in {"console", "python", "sh"}]
