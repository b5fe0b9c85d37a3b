"""`serve` as supervisors call it: read without the command line's libraries, to the same effect."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest
import typer.testing

from logcluster.cli.app import app
from logcluster.cli.serve import commands
from logcluster.cli.serve.fast_start import ServeOptions, prepare, read_plain
from logcluster.config import Examined
from logcluster.model.errors import InvalidConfig, StorageFailure

BASE = ("cluster.id=c", "node.id=0", 'quorum.voters=["0@127.0.0.1:7071"]', "data.dir=/d")


@pytest.mark.parametrize(
    "words",
    [
        [],
        ["--config", "a.toml"],
        ["--config=a.toml", "--exit-with-parent"],
        ["--config", "a.toml", "--config", "b.toml"],
        ["--set", "log.level=debug", "--set=node.rack=a=b", "--config", "a b.toml"],
    ],
)
@pytest.mark.parametrize("environment", [{}, {"LOGCLUSTER_CONFIG": "env.toml"}, {"LOGCLUSTER_CONFIG": ""}])
def test_a_plain_line_means_what_it_means_to_the_full_command_line(
    words: list[str], environment: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    given: list[ServeOptions] = []

    class Nothing:
        each_process = ()

    def run(node: object, options: ServeOptions, sources: object) -> int:
        given.append(options)
        return 0

    monkeypatch.setattr("logcluster.config.examine", lambda *arguments, **keywords: Examined(Nothing(), ()))
    monkeypatch.setattr(commands, "run", run)
    monkeypatch.setattr(commands, "stop_with_parent", lambda: True)
    monkeypatch.delenv("LOGCLUSTER_CONFIG", raising=False)

    result = typer.testing.CliRunner().invoke(app, ["serve", *words], env=environment)

    assert result.exit_code == 0, result.output
    assert given == [read_plain(["serve", *words], environment)]


@pytest.mark.parametrize(
    "words",
    [
        ["topic", "ls"],
        ["-o", "json", "serve"],
        ["serve", "--help"],
        ["serve", "--check"],
        ["serve", "-o", "json"],
        ["serve", "--conf", "a.toml"],
        ["serve", "a.toml"],
        ["serve", "--config"],
        ["serve", "--config", "--check"],
        ["serve", "--set", ""],
        ["serve", "--exit-with-parent=1"],
    ],
)
def test_everything_else_is_left_to_the_full_command_line(words: list[str]) -> None:
    assert read_plain(words, {}) is None


def test_what_is_wrong_with_a_configuration_is_said_by_the_full_command_line(tmp_path: Path) -> None:
    missing = str(tmp_path / "none.toml")
    assert prepare(["serve", "--config", missing], {}) is None
    assert prepare(["serve", "--set", "node.id=none"], {}) is None


def test_missing_packages_are_named_by_the_full_command_line(monkeypatch: pytest.MonkeyPatch) -> None:
    words = ["serve", *(word for pair in BASE for word in ("--set", pair))]
    assert prepare(words, {}) is not None
    monkeypatch.setattr("logcluster.cli.server_extra._PACKAGES", ("no_such_package",))
    assert prepare(words, {}) is None


@pytest.mark.parametrize(
    ("error", "exit_code", "told"),
    [(InvalidConfig("port 7 is taken", hint="take 8"), 1, "port 7 is taken"), (KeyboardInterrupt(), 130, "")],
)
def test_a_node_that_fails_is_reported_like_any_command(
    error: BaseException,
    exit_code: int,
    told: str,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    def fail(*_: object) -> int:
        raise error

    monkeypatch.setattr("logcluster.cli.serve.fast_start.run", fail)
    serve = prepare(["serve", *(word for pair in BASE for word in ("--set", pair))], {})
    assert serve is not None

    with pytest.raises(SystemExit) as ended:
        serve()

    assert ended.value.code == exit_code
    output = capsys.readouterr()
    assert told in output.err and not output.out


def test_a_node_does_without_the_libraries_of_the_command_line() -> None:
    program = f"""
import sys
from logcluster.cli.serve.fast_start import prepare
assert prepare({["serve", *(word for pair in BASE for word in ("--set", pair))]!r}, {{}})
import logcluster.cli.serve.program
from logcluster.runtime import logs
logs.configure(level="info", format_name="console", node_id=0)
print(sorted({{"typer", "pydantic", "rich", "pygments", "kafka"}} & sys.modules.keys()))
"""
    finished = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert finished.stdout == "[]\n"


def test_a_node_that_cannot_start_reports_no_request_in_doubt(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> int:
        raise StorageFailure("no space left on device")

    monkeypatch.setattr("logcluster.cli.serve.program.run", fail)

    shown = typer.testing.CliRunner().invoke(app, ["serve", *(f"--set={one}" for one in BASE)])

    assert shown.exit_code != 0 and "no space left on device" in shown.stderr
    assert "request" not in shown.stderr
