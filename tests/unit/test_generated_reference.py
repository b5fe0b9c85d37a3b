"""The generated sections of the README and the manual match the code and the measurements."""

import re

import pytest

from scripts.reference import ROOT, fill, generate, page_names, page_path, table
from scripts.reference._measurements import DATA, load, render

PAGE = "Intro.\n\n<!-- generated: a -->\nold\n<!-- end -->\n\nBy hand.\n"
RUN = """
[speed]
machine = "2 cores"
build = ""
command = "bench/figures"
commit = "1234abcd"
results = [["Load", "Rate"], ["Small", "5/s"], "A  remark.", ["Other"], ["6"]]
"""


@pytest.mark.parametrize("name", page_names())
def test_a_page_is_current(name):
    assert generate(name) == page_path(name).read_text(encoding="utf-8"), "run scripts/generate-reference"


def test_only_the_marked_text_is_replaced():
    assert fill(PAGE, {"a": r"new \1"}) == PAGE.replace("\nold\n", "\n\nnew \\1\n\n")


@pytest.mark.parametrize("sections", [{}, {"a": "", "b": ""}])
def test_a_section_or_marker_without_its_counterpart_is_an_error(sections):
    with pytest.raises(ValueError, match="markers"):
        fill(PAGE, sections)


def test_a_cell_cannot_break_its_table():
    assert table(["x"], [["a|b\nc"]]) == "| x |\n|---|\n| a\\|b c |"


def test_every_page_with_a_generated_section_has_a_generator():
    pages = [ROOT / "README.md", *(ROOT / "docs").rglob("*.md")]
    marked = {page for page in pages if "\n<!-- generated: " in page.read_text(encoding="utf-8")}
    assert marked == set(map(page_path, page_names()))


def test_a_run_is_shown_with_its_conditions():
    assert render(load(RUN)["speed"]).split("\n\n") == [
        "| Load | Rate |\n|---|---|\n| Small | 5/s |",
        "A remark.",
        "| Other |\n|---|\n| 6 |",
        "*Command: `bench/figures`. Machine: 2 cores. Build: not recorded. Commit: `1234abcd`.*",
    ]


def test_a_column_replaces_the_condition_of_its_name():
    assert "*Machine: 2 cores. Build:" in render(load(RUN.replace("Rate", "Command"))["speed"])


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [('machine = "2 cores"', "", "machine"), ("build =", "bild =", "bild"), (', "5/s"', "", "must have 2 cells")],
)
def test_an_incomplete_run_is_refused_by_name(old, new, message):
    with pytest.raises(ValueError, match=rf"\[speed\].*{message}"):
        load(RUN.replace(old, new))


def test_the_programs_that_measurements_name_exist():
    named = set(re.findall(r"\bbench[./][\w./]*\w", DATA.read_text(encoding="utf-8")))
    paths = [ROOT / (name if "/" in name else name.replace(".", "/")) for name in named]
    assert len(paths) > 20
    assert [path for path in paths if not path.exists() and not path.with_suffix(".py").exists()] == []


@pytest.mark.parametrize("page", ["README.md", "docs/reference/benchmarks.md", "docs/reference/comparison.md"])
def test_no_result_is_written_by_hand(page):
    by_hand = re.sub(r"<!-- generated: .*?<!-- end -->", "", (ROOT / page).read_text(encoding="utf-8"), flags=re.DOTALL)
    assert re.findall(r"\d\s(?:µs|MB/s|records/s|per second)", by_hand) == []
