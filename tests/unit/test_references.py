"""Whatever the manual or the code refers to is there: pages, headings and the numbers of promises."""

from __future__ import annotations

import io
import re
import subprocess
import tokenize
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
LINK = re.compile(r"\[[^\]]*\]\(([^)\s]+)\)")
PAGE = re.compile(r"(?<![\w/.-])((?:[\w-]+/)*[\w-]+\.md)(#[\w-]+)?")
PROMISE = re.compile(r"\bP\d+\b")
WRITTEN_BY_COMMANDS = {"ablations.md", "changelog.md", "results.md", "table.md"}
"""Names that examples, tests and the site give to files they write."""
ELSEWHERE = {"doc/keepalive.md", "docs/logs.md"}
"""Pages of other projects or of released versions."""


def files(*patterns: str) -> list[Path]:
    """What is or will be in the repository, generated files left out."""
    command = ["git", "ls-files", "--cached", "--others", "--exclude-standard", "--", *patterns]
    names = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout.splitlines()
    return [ROOT / name for name in sorted(set(names)) if "/gen/" not in name and (ROOT / name).exists()]


def without_code(text: str) -> str:
    """A page without its code: what is in there is no link, no heading and no promise."""
    return re.sub(r"`[^`\n]*`", "", re.sub(r"^( *)```.*?^\1```", "", text, flags=re.DOTALL | re.MULTILINE))


@cache
def anchors(page: Path) -> set[str]:
    """The anchors that GitHub makes of a page's headings."""
    text = re.sub(r"^( *)```.*?^\1```", "", page.read_text(encoding="utf-8"), flags=re.DOTALL | re.MULTILINE)
    made: list[str] = []
    for title in re.findall(r"^#+ +(.*?)\s*$", text, re.MULTILINE):
        slug = re.sub(r"[^\w\- ]", "", re.sub(r"\]\([^)]*\)", "", title).lower()).replace(" ", "-")
        made.append(f"{slug}-{made.count(slug)}" if slug in made else slug)
    return set(made)


def problem(page: Path, target: str) -> str | None:
    """Why a link from a page leads nowhere; None: it leads somewhere, or out of the repository."""
    if re.match(r"[a-z]+:", target):
        return None
    name, _, anchor = target.partition("#")
    path = (page.parent / name).resolve() if name else page
    if not path.exists():
        return f"there is no {name}"
    return f"{path.name} has no heading #{anchor}" if anchor and anchor not in anchors(path) else None


def prose(path: Path) -> Iterator[tuple[int, str]]:
    """Comments and texts of a program, docstrings among them; of other files everything."""
    text = path.read_text(encoding="utf-8")
    if path.suffix != ".py":
        yield 1, text
        return
    if ".md" not in text and not PROMISE.search(text):
        return  # most programs; taking them apart is slow
    for token in tokenize.generate_tokens(io.StringIO(text).readline):
        if token.type in (tokenize.COMMENT, tokenize.STRING) or "FSTRING" in tokenize.tok_name[token.type]:
            yield token.start[0], token.string


def missing_page(name: str, anchor: str) -> str | None:
    """Why a page that code names is not there. Its folder in the manual may be left out."""
    if name in WRITTEN_BY_COMMANDS | ELSEWHERE:
        return None
    found = [path for path in (ROOT / name, DOCS / name, *sorted(DOCS.glob(f"*/{name}"))) if path.exists()]
    if not found:
        return f"there is no {name}"
    return f"{name} has no heading {anchor}" if anchor and anchor[1:] not in anchors(found[0]) else None


def promises() -> set[str]:
    return set(re.findall(r"^## (P\d+) ", (DOCS / "promises.md").read_text(encoding="utf-8"), re.MULTILINE))


@pytest.mark.parametrize("page", files("*.md"), ids=lambda page: page.relative_to(ROOT).as_posix())
def test_links_of_a_page_lead_somewhere(page: Path) -> None:
    targets = LINK.findall(without_code(page.read_text(encoding="utf-8")))
    assert [f"{target}: {why}" for target in targets if (why := problem(page, target))] == []


def test_every_page_is_found_from_the_readme() -> None:
    pages = {page.resolve() for page in files("*.md")}
    found: set[Path] = set()
    waiting = [ROOT / "README.md"]
    while waiting:
        page = waiting.pop()
        if page in found:
            continue
        found.add(page)
        for target in LINK.findall(without_code(page.read_text(encoding="utf-8"))):
            path = (page.parent / target.partition("#")[0]).resolve()
            waiting += [other for other in pages - found if other == path or other.parent == path]
    assert sorted(path.relative_to(ROOT).as_posix() for path in pages - found) == []


def test_pages_that_code_names_are_there() -> None:
    wrong = [
        f"{path.relative_to(ROOT)}:{line}: {why}"
        for path in files("*.py", "*.proto", "*.toml", "*.yaml", "*.sh", "scripts", "deploy")
        if path.suffix != ".md" and path != Path(__file__)
        for line, text in prose(path)
        for name, anchor in PAGE.findall(text)
        if (why := missing_page(name, anchor))
    ]
    assert wrong == []


def test_decisions_that_are_cited_are_there() -> None:
    there = {int(path.name[:4]) for path in (DOCS / "adr").glob("*.md")}
    cited = {
        (int(number), path.relative_to(ROOT).as_posix())
        for path in files("*.py", "*.proto", "*.md")
        for number in re.findall(r"\bADR[ -]?(\d+)", path.read_text(encoding="utf-8"))
    }
    assert cited
    assert sorted((number, path) for number, path in cited if number not in there) == []


def test_promises_that_are_cited_are_made() -> None:
    made = promises()
    assert len(made) >= 9
    cited = {
        (number, path.relative_to(ROOT).as_posix())
        for path in files("*.py", "*.proto", "*.md")
        for _, text in prose(path)
        for number in PROMISE.findall(without_code(text) if path.suffix == ".md" else text)
    }
    assert {number for number, _ in cited} >= {"P1", "P8", "P9"}
    assert sorted((number, path) for number, path in cited if number not in made) == []


def test_what_leads_nowhere_is_seen(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text("# A `b` (c), d\n\n# Twice\n\n# Twice\n\n```\n# no heading\n```\n", encoding="utf-8")
    assert anchors(page) == {"a-b-c-d", "twice", "twice-1"}
    assert problem(page, "#twice-1") is problem(page, "page.md#twice") is problem(page, "https://example.net/x") is None
    assert problem(page, "#no-heading") == "page.md has no heading #no-heading"
    assert problem(page, "other.md") == "there is no other.md"
    assert LINK.findall(without_code("[a](b.md) `[c](d.md)`\n```\n[e](f.md)\n```\n")) == ["b.md"]
    assert missing_page("protocols.md", "") == "there is no protocols.md"
    assert missing_page("docs/promises.md", "#p1-acknowledged-records-are-durable") is None
