"""Every command has help with an example and takes the global options before and after its name."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

import pytest
import typer.main
from typer.testing import CliRunner

from logcluster.cli.app import app

GLOBAL_OPTIONS = {
    *("--bootstrap", "--output", "--timeout", "--tls", "--tls-ca", "--tls-cert", "--tls-key"),
    *("--user", "--password-file", "--token-file"),
}
EXPECTED = {
    "serve",
    "produce",
    "consume",
    "top",
    "doctor",
    "debug bundle",
    "generate k8s",
    *(f"dev {name}" for name in ("up", "add", "status", "kill", "pause", "resume", "start", "down")),
    *(f"group {name}" for name in ("ls", "describe", "lag", "reset", "delete", "watch", "events")),
    *(f"queue {name}" for name in ("pause", "resume", "policy show", "policy set", "policy unset")),
    *(f"queue {name}" for name in ("ls", "describe", "lag", "peek", "retry", "drop", "dead-letter", "delete")),
    "queue purge",
    *(f"dlq {name}" for name in ("ls", "show", "redrive", "purge")),
    *(f"schedule {name}" for name in ("ls", "cancel")),
    *(f"txn {name}" for name in ("ls", "describe", "commit", "abort")),
    *(f"user {name}" for name in ("create", "ls", "describe", "alter", "passwd", "delete", "whoami")),
    *(f"acl {name}" for name in ("add", "ls", "rm", "check")),
    *(f"config {name}" for name in ("show", "set", "unset")),
    *(f"quota {name}" for name in ("set", "ls", "rm")),
    *(f"certificate {name}" for name in ("block", "ls", "unblock")),
    *(f"topic {name}" for name in ("create", "ls", "describe", "alter", "delete")),
    *(f"broker {name}" for name in ("ls", "describe", "drain")),
    *(f"partition {name}" for name in ("ls", "elect")),
    *(f"cluster {name}" for name in ("info", "health", "wait", "upgrade")),
    *(f"cluster quorum {name}" for name in ("describe", "replace", "add", "remove")),
    *(f"bench {name}" for name in ("produce", "batches", "send", "consume", "latency", "failover", "idle", "startup")),
    *(f"sim {name}" for name in ("run", "ablate", "list", "scenario", "cores")),
}


def walk(command: Any, path: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], Any]]:
    if path:
        yield path, command
    for name, child in getattr(command, "commands", {}).items():
        yield from walk(child, (*path, name))


TREE = dict(walk(typer.main.get_command(app)))
LEAVES = [path for path, command in TREE.items() if not hasattr(command, "commands")]


def test_tree_has_the_commands_of_the_contract() -> None:
    missing = {name for name in EXPECTED if tuple(name.split()) not in LEAVES}

    assert not missing


def problem_of_help(path: tuple[str, ...]) -> str | None:
    shown = CliRunner().invoke(app, [*path, "--help"])
    if shown.exit_code != 0:
        return f"--help exits with {shown.exit_code}"
    lines = [line.strip() for line in shown.stdout.splitlines()]
    if not lines[lines.index("") + 1]:  # after the usage, which may take two lines
        return "no summary"
    example = lines[lines.index("Example:") + 1 :] if "Example:" in lines else []
    return None if f"logcluster {' '.join(path)}" in "\n".join(example[:4]) else "no example of itself"


def test_every_command_has_help_with_an_example_of_itself() -> None:
    wrong = [f"{' '.join(path)}: {problem}" for path in LEAVES if (problem := problem_of_help(path))]

    assert not wrong, "\n".join(wrong)


def test_every_command_and_group_takes_the_global_options() -> None:
    missing = [
        f"{' '.join(path)}: {option}"
        for path, command in TREE.items()
        for option in sorted(GLOBAL_OPTIONS - {name for parameter in command.params for name in parameter.opts})
    ]

    assert not missing, "\n".join(missing)


@pytest.mark.parametrize("path", [(), ("topic",), ("topic", "create")], ids=" ".join)
def test_help_lists_the_global_options_in_their_own_section(path: tuple[str, ...]) -> None:
    own, _, shared = CliRunner().invoke(app, [*path, "--help"]).stdout.partition("Global options:")

    assert "--help" in own and "--bootstrap" not in own
    assert all(option in shared for option in GLOBAL_OPTIONS)


def test_no_summary_is_cut_off_in_a_list_of_commands() -> None:
    groups = [(), *(path for path in TREE if path not in LEAVES)]
    pages = [CliRunner().invoke(app, [*path, "--help"], terminal_width=78).stdout for path in groups]

    lines = [line for page in pages for line in re.split("[Cc]ommands:", page, maxsplit=1)[1].splitlines()]

    assert len(lines) > len(TREE)
    assert [line for line in lines if line.endswith("...")] == []


def test_every_parameter_says_what_it_is() -> None:
    silent = [
        f"{' '.join(path)}: {parameter.name}"
        for path, command in TREE.items()
        for parameter in command.params
        if parameter.name != "help" and not getattr(parameter, "help", None)
    ]

    assert not silent, "\n".join(silent)


@pytest.mark.parametrize(
    "arguments",
    [
        ["-o", "json", "dev", "status"],
        ["dev", "-o", "json", "status"],
        ["dev", "status", "-o", "json"],
        ["-o", "table", "dev", "status", "-o", "json"],
    ],
)
def test_global_option_stands_anywhere_and_the_later_one_wins(
    arguments: list[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Any
) -> None:
    monkeypatch.setenv("LOGCLUSTER_DEV_DIR", str(tmp_path))

    shown = CliRunner().invoke(app, arguments)

    assert shown.exit_code == 3
    assert json.loads(shown.stderr)["error"]["name"] == "NotFound"


@pytest.mark.parametrize(
    "arguments",
    [
        ["nonsense"],
        ["topic", "ls", "-o", "xml"],
        ["topic", "ls", "--timeout", "soon"],
        ["topic", "ls", "--bootstrap", "nowhere"],
        ["topic", "create"],
        ["topic", "create", "x", "-c", "retention.ms"],
        ["topic", "alter", "x"],
        ["consume", "x", "--from", "tomorrow"],
        ["consume", "x", "-f", "%y"],
        ["produce", "x", "--acks", "some"],
        ["dev", "up", "-n", "0"],
    ],
)
def test_misuse_ends_with_exit_code_2_and_no_traceback(arguments: list[str]) -> None:
    shown = CliRunner().invoke(app, arguments)

    assert shown.exit_code == 2
    assert "Traceback" not in shown.output
    assert shown.stderr.startswith("error: ") and "\nnext:  " in shown.stderr


def test_help_imports_neither_client_nor_rich_nor_server_code() -> None:
    source = (
        "import sys; sys.argv = ['logcluster', '--help']\n"
        "from logcluster.__main__ import main\n"
        "try: main()\n"
        "except SystemExit: pass\n"
        "heavy = {'rich', 'grpc', 'google.protobuf', 'rocksdict', 'msgspec', 'logcluster.client.client'}\n"
        "print(sorted(heavy & set(sys.modules)), file=sys.stderr)"
    )

    finished = subprocess.run([sys.executable, "-c", source], capture_output=True, text=True, check=True)

    assert finished.stderr.strip() == "[]"


@pytest.mark.parametrize(
    ("words", "advice"),
    [
        ("consume x --from-beginning", "use --from beginning; "),
        ("broker unregister 1 --yes", "omit --yes: this command does not ask for confirmation; "),
        ("topic create x --partitons", "try --partitions; "),
        ("topic ls --from-beginning", ""),
    ],
)
def test_unknown_option_gets_only_advice_that_applies(words, advice):
    shown = CliRunner().invoke(app, words.split())

    assert shown.exit_code == 2
    assert shown.stderr.startswith(f"error: no such option: {words.split()[-1]}\nnext:  {advice}see `logcluster ")


def test_only_the_root_help_describes_the_global_options():
    root, own = (CliRunner().invoke(app, [*path, "--help"]).stdout for path in ((), ("produce",)))

    assert "30s" in root and "30s" not in own, "produce has its own default for --timeout"
    assert len(own.partition("Global options:")[2].strip().splitlines()) <= 4
