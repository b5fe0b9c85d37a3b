"""The generated sections of docs/reference match the code."""

import pytest

from scripts.reference import fill, generate, page_names, page_path, table

PAGE = "Intro.\n\n<!-- generated: a -->\nold\n<!-- end -->\n\nBy hand.\n"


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
