"""Splits a page of the manual into blocks and commands. `tests/e2e/manual_runner.py` describes the marks."""

from __future__ import annotations

import re
import textwrap
from collections.abc import Iterator
from dataclasses import dataclass

ELEMENT = re.compile(
    r"<!-- run: (?P<hidden>[^\n]*?) -->"
    r"|(?:as\s+`(?P<name>[^`\s]+)`:\n\n)?"
    r"(?:^ *<!-- (?P<mark>not run|needs): (?P<detail>[^\n]+?) -->\n+)?"
    r"^(?P<indent> *)```(?P<language>\w*)\n(?P<text>.*?)^(?P=indent)```",
    re.DOTALL | re.MULTILINE,
)
COMMAND = re.compile(
    r"(?:[^\n]*\\\n)*(?:[^\n]*<< ?'?(\w+)'?[^\n]*\n.*?^\1$|[^\n]*'\{\n.*?\}'[^\n]*|[^\n]*)", re.DOTALL | re.MULTILINE
)
"""A command line with its continuation lines, and its here-document or quoted JSON object."""


@dataclass(frozen=True)
class Block:
    """A fenced block of a page, or a hidden command."""

    language: str
    text: str
    file_name: str | None = None
    not_run: str | None = None
    needs: str | None = None


def blocks(page: str) -> list[Block]:
    """The blocks of a page, from top to bottom."""
    found = []
    for match in ELEMENT.finditer(page):
        if match["hidden"]:
            found.append(Block("console", f"$ {match['hidden']}\n"))
        else:
            marks = {match["mark"]: match["detail"]}
            text = textwrap.dedent(match["text"])
            found.append(Block(match["language"], text, match["name"], marks.get("not run"), marks.get("needs")))
    return found


def runnable(page: str) -> list[Block]:
    """The blocks that a test must execute."""
    return [block for block in blocks(page) if block.language in {"console", "python"} and not block.not_run]


def commands(block: str) -> Iterator[tuple[str, list[str]]]:
    """Each command of a console block, with the output that is shown below it."""
    before, *steps = re.split(r"^\$ ", block, flags=re.MULTILINE)
    assert not before.strip(), f"a console block must start with `$ `:\n{block}"
    for step in steps:
        command = COMMAND.match(step)[0]
        yield command, [line for line in step[len(command) :].splitlines() if line.strip()]
