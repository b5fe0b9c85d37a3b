"""Every command that a hint, an example or the manual names exists, with those options and that many arguments."""

from __future__ import annotations

import ast
import json
import re
import shlex
from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple
from unittest.mock import AsyncMock

import pytest
import typer.main
from compatibility import public_names, released_guides
from compatibility.public_names import choices
from support.source_code import modules_containing
from typer.testing import CliRunner

from logcluster.cli.admin import brokers
from logcluster.cli.app import app
from logcluster.testing.devcluster.layout import dev_ports
from logcluster.testing.devcluster.state import DevCluster

ROOT = Path(__file__).resolve().parents[3]
COMMANDS = typer.main.get_command(app)
VALUE = "VALUE"
"""Stands for a field of an f-string."""
PLACEHOLDER = re.compile(r"[A-Z]{2,}|^[A-Z]$|…|\.\.\.|\$|\{\{")
QUOTED = re.compile(r"`([^`]+)`")
SHELL_BLOCK = re.compile(r"^ *```(\w*)\n(.*?)^ *```", re.DOTALL | re.MULTILINE)
IN_SHELL = re.compile(r"(?:^|[|&;($]|=\S*|--)\s*logcluster +([^\n]*)", re.MULTILINE)
IN_SENTENCE = re.compile(r"(?:^|[|&:;] +|VALUE)logcluster +([a-z-][^\n]*)", re.MULTILINE)
END_OF_COMMAND = re.compile(r"\s(?:[|<>#]|&&?|\d?>|\(|or\s|and\s)|[;)]|, |$")
TWO_FIELDS = {"bench machine", "group paused", "topic partition"}


class Mention(NamedTuple):
    place: str
    text: str
    """What follows `logcluster`."""
    is_complete: bool
    """It is meant to be pasted, so required arguments must be there."""


def in_backticks(text: str, place: str) -> Iterator[Mention]:
    """`logcluster topic ls`, and the short form `topic ls`."""
    for quoted in QUOTED.findall(text):
        first, _, rest = " ".join(quoted.split()).partition(" ")
        if first == "logcluster" and re.match(r"[a-z-]", rest):
            yield Mention(place, rest, is_complete=False)
        elif first in COMMANDS.commands and re.match(r"[a-z-]", rest) and not is_list_of_fields(quoted):
            yield Mention(place, f"{first} {rest}", is_complete=False)
        elif first != "logcluster":
            yield from (Mention(place, found, is_complete=False) for found in IN_SHELL.findall(quoted))


def is_list_of_fields(text: str) -> bool:
    """The manual lists JSON fields in the same way: `topic partition offset`."""
    words = text.split()
    is_command = words[1] in getattr(COMMANDS.commands[words[0]], "commands", ())
    return (
        not is_command
        and (len(words) > 2 or text in TWO_FIELDS)
        and all(re.fullmatch(r"[a-z_0-9]+", word) for word in words)
    )


def in_page(text: str, place: str) -> Iterator[Mention]:
    for language, block in SHELL_BLOCK.findall(text):
        if language == "console":
            block = "\n".join(line for line in block.splitlines() if re.match(r"\s*(\$ |logcluster |--)", line))
        if language in {"sh", "console"}:
            lines = IN_SHELL.findall(re.sub(r"(&&|\|) ", r"\n", block.replace("\\\n", " ")))
            yield from (Mention(place, line, is_complete=True) for line in lines)
        yield from in_backticks(block, place)
    yield from in_backticks(SHELL_BLOCK.sub("", text), place)


def strings(node: ast.AST) -> Iterator[tuple[int, str]]:
    if isinstance(node, ast.JoinedStr):
        yield node.lineno, "".join(part.value if isinstance(part, ast.Constant) else VALUE for part in node.values)
        for part in node.values:
            if isinstance(part, ast.FormattedValue):
                yield from strings(part)
    elif isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield node.lineno, node.value
    else:
        for child in ast.iter_child_nodes(node):
            yield from strings(child)


def in_source(source: str, place: str) -> Iterator[Mention]:
    for line, text in strings(ast.parse(source)):
        yield from in_backticks(text, f"{place}:{line}")
        for found in IN_SENTENCE.findall(re.sub(r"(&&|\|) ", r"\n", QUOTED.sub("", text))):
            yield Mention(f"{place}:{line}", found, is_complete=False)


def mentions() -> Iterator[Mention]:
    # Decision records and the changelog describe other times.
    pages = [*ROOT.glob("[RC][EO]*.md"), *(page for page in (ROOT / "docs").rglob("*.md") if page.parent.name != "adr")]
    pages += [*(ROOT / "examples").glob("*.md"), *(ROOT / "deploy").rglob("*.md"), *(ROOT / "deploy").rglob("*.yaml")]
    for path in (*pages, *(ROOT / "proto").rglob("*.proto")):
        yield from in_page(path.read_text(encoding="utf-8"), path.relative_to(ROOT).as_posix())
    for path in (*ROOT.glob("logcluster*/**/*.py"), *(ROOT / "examples").glob("*.py")):
        if "gen" not in path.relative_to(ROOT).parts:
            yield from in_source(path.read_text(encoding="utf-8"), path.relative_to(ROOT).as_posix())


def problem_of(mention: Mention) -> str | None:
    """Why the command line would reject it."""
    unquoted = re.sub(r"'[^']*'|\"[^\"]*\"", VALUE, mention.text)
    words = shlex.split(END_OF_COMMAND.split(unquoted)[0].replace("'", "").replace("[", "").replace("]", ""))
    command: Any = COMMANDS
    arguments, given = [], set()
    while words:
        word = words.pop(0)
        if re.match(r"--?[A-Za-z]", word):
            flag, has_value, value = word.partition("=")
            option = next((one for one in command.params if flag in (*one.opts, *one.secondary_opts)), None)
            if flag in {"--help", "-h"} or VALUE in flag.removesuffix(VALUE):
                return None
            if option is None:
                return None if VALUE in flag else f"no option {flag}"
            given.add(option.name)
            if not option.is_flag and not has_value:
                if not words and mention.is_complete:
                    return f"{flag} needs a value"
                value = words.pop(0) if words else VALUE
            if value and choices(option) and value not in choices(option) and not PLACEHOLDER.search(value):
                return f"{flag} does not take {value}"
        elif not hasattr(command, "commands"):
            arguments.append(word)
        elif word in command.commands:
            command = command.commands[word]
        else:
            return None if PLACEHOLDER.search(word) else f"no command {word}"
    return problem_of_arguments(command, arguments, given, is_complete=mention.is_complete)


def problem_of_arguments(command: Any, arguments: list[str], given: set[str], *, is_complete: bool) -> str | None:
    expected = [one for one in command.params if one.param_type_name == "argument"]
    # A field of an f-string may hold options.
    literal = [word for word in arguments if word not in {VALUE, "…", "..."}]
    if len(literal) > len(expected) and all(one.nargs == 1 for one in expected):
        return f"too many arguments: {' '.join(arguments)}"
    given = given | {one.name for one in expected[: len(arguments)]}
    missing = [one.name for one in command.params if one.required and one.name not in given]
    return f"lacks {', '.join(missing)}" if missing and is_complete else None


def test_every_command_that_is_named_exists():
    found = list(mentions())

    assert len(found) > 600
    assert [f"{one.place}: logcluster {one.text}: {problem}" for one in found if (problem := problem_of(one))] == []


def test_every_command_of_the_released_guides_exists():
    editions = [released_guides.RELEASED + page for page in released_guides.released_pages()]
    found = [mention for edition in editions for mention in in_page(released_guides.read(edition), edition)]

    assert len(found) > 200
    assert [f"{one.place}: logcluster {one.text}: {problem}" for one in found if (problem := problem_of(one))] == []


def test_every_node_setting_that_a_message_names_exists():
    owned = [entry.split() for entry in public_names.settings(ROOT)]
    settings = {name for _, name in owned}
    sections = "|".join({name.partition(".")[0] for owner, name in owned if owner == "node"})
    named = {
        name
        for _, tree in modules_containing(r"\bhint=")
        for node in ast.walk(tree)
        if isinstance(node, ast.keyword) and node.arg == "hint"
        for _, text in strings(node.value)
        for name in re.findall(rf"(?<![\w./])(?:{sections}|queue)(?:\.[a-z_]+)+(?![\w(])", text)
    }

    assert len(named) > 10
    named.discard("security.protocol")  # a property of Kafka's clients
    assert {name for name in named - settings if not name.endswith((".md", ".toml"))} == set()


def test_hints_of_dev_commands_name_the_same_directory(tmp_path):
    """Pasted without `--data`, the suggested purge would delete the default cluster."""
    directory = tmp_path / "my cluster"
    directory.mkdir()
    DevCluster.create(directory, cluster_id="c", host="127.0.0.1", ports=dev_ports(20_000, 3), machines=0).save()

    up = CliRunner().invoke(app, ["dev", "up", "-n", "1", "--port", "20000", "--data", str(directory)])
    pause = CliRunner().invoke(app, ["dev", "pause", "1", "--data", str(directory)])
    down = CliRunner().invoke(app, ["dev", "down", "--data", str(directory)])

    assert f"logcluster dev down --purge --data '{directory}'" in down.stdout
    assert "stopped 0 brokers" in down.stdout
    assert f"`logcluster dev down --purge --data '{directory}'`" in up.stderr
    assert f"`logcluster dev start 1 --data '{directory}'`" in pause.stderr


def test_broker_unregister_forgets_the_broker(monkeypatch):
    admin = SimpleNamespace(unregister_broker=AsyncMock())
    monkeypatch.setattr(brokers, "client_within", lambda settings: nullcontext(SimpleNamespace(admin=admin)))

    shown = CliRunner().invoke(app, ["broker", "unregister", "4", "-o", "json"])

    admin.unregister_broker.assert_awaited_once_with(4)
    assert json.loads(shown.stdout) == {"broker_id": 4, "unregistered": True}


@pytest.mark.parametrize(
    ("extract", "text", "problem"),
    [
        (in_source, 'hint = "see `logcluster partition relocate`"', "no command relocate"),
        (in_source, 'hint = "run `partition relocate` first"', "no command relocate"),
        (in_source, 'hint = f"then: logcluster topic alter {name} " "--replica 3"', "no option --replica"),
        (in_source, 'hint = "`logcluster cluster health orders` says why"', "too many arguments: orders"),
        (in_page, "Run `logcluster\nconsume t --isolation committed`.", "--isolation does not take committed"),
        (in_page, "```sh\nlogcluster topic ls && logcluster group reset billing  # all\n```", "lacks to"),
        (in_page, "```console\n$ echo a | logcluster produce t --key\n```", "--key needs a value"),
    ],
)
def test_a_wrong_command_is_noticed(extract, text, problem):
    assert [found for one in extract(text, "") if (found := problem_of(one))] == [problem]
