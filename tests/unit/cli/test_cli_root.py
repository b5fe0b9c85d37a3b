"""A command line loads the module of its command only, and Tab that of the command it stands behind."""

from __future__ import annotations

import subprocess
import sys

import pytest
import typer
from typer.testing import CliRunner

from logcluster.cli.root import COMPLETION_VARIABLE, PARTS, build, named_command

EVERY_NAME = [name for part in PARTS for name in part.names]


def names_of(root: typer.Typer) -> list[str]:
    return list(typer.main.get_group(root).commands)


def test_each_command_is_where_the_table_says() -> None:
    assert sorted(names_of(build())) == sorted(EVERY_NAME)
    for part in PARTS:
        for name in part.names:
            assert names_of(build(name)) == list(part.names)


def test_help_lists_each_command_once_under_a_heading_with_the_everyday_ones_first() -> None:
    blocks = CliRunner().invoke(build(), ["--help"]).stdout.partition("\nOptions:")[0].strip().split("\n\n")[2:]
    listed = {block.splitlines()[0]: [line.split()[0] for line in block.splitlines()[1:]] for block in blocks}

    assert next(iter(listed)) == "Everyday commands:"
    assert {"produce", "consume", "topic", "queue"} <= set(listed["Everyday commands:"])
    assert listed["Security:"] == ["user", "acl", "quota", "certificate"]
    assert [name for names in listed.values() for name in names] == EVERY_NAME


def test_an_unknown_name_gets_the_whole_command_line() -> None:
    assert names_of(build("tpic")) == names_of(build(None)) == names_of(build())


def test_nothing_is_loaded_of_other_commands() -> None:
    program = """
import sys
sys.argv = ["logcluster", "topic", "ls", "--help"]
from logcluster.__main__ import main
try:
    main()
finally:
    print(sorted(name for name in sys.modules if name.startswith("logcluster")), file=sys.stderr)
"""
    finished = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert "List the topics." in finished.stdout
    assert "logcluster.cli.admin.topics" in finished.stderr
    assert not any(f"logcluster.cli.{name}'" in finished.stderr for name in ("bench", "debug", "admin.users"))
    assert "logcluster_sim" not in finished.stderr


@pytest.mark.parametrize(
    ("environment", "name"),
    [
        ({"COMP_WORDS": "logcluster topic ", "COMP_CWORD": "2"}, "topic"),
        ({"COMP_WORDS": "logcluster\ntopic\nls", "COMP_CWORD": "2"}, "topic"),
        ({"COMP_WORDS": "logcluster top", "COMP_CWORD": "1"}, None),
        ({"COMP_WORDS": "logcluster top ls", "COMP_CWORD": "1"}, None),
        ({"COMP_WORDS": "logcluster", "COMP_CWORD": "0"}, None),
        ({"_TYPER_COMPLETE_ARGS": "logcluster topic "}, "topic"),
        ({"_TYPER_COMPLETE_ARGS": "logcluster topic l"}, "topic"),
        ({"_TYPER_COMPLETE_ARGS": "logcluster top"}, None),
        ({"_TYPER_COMPLETE_ARGS": "logcluster "}, None),
        ({}, None),
    ],
)
def test_what_is_completed_is_known_once_the_cursor_is_behind_it(environment: dict[str, str], name: str | None) -> None:
    assert named_command([], {COMPLETION_VARIABLE: "complete_bash", **environment}) == name
