"""Trouble with files and output ends in a sentence and an exit code, in text and in JSON, never in a traceback."""

from __future__ import annotations

import errno
import json
import os
import subprocess
import sys
from pathlib import Path
from typing import IO

import pytest
import typer

from logcluster.cli.command import run_reporting
from logcluster.cli.failures import ExitCode, failure_of
from logcluster.cli.global_options import OutputFormat, Settings
from logcluster.runtime.files import naming

FULL = "/dev/full"
"""A device whose every write fails as on a full disk."""

PRINTING = """
import sys
from logcluster.cli.command import run_reporting
from logcluster.cli.global_options import OutputFormat, Settings
import typer
settings = Settings(output=OutputFormat(sys.argv[1]))
def work():
    {work}
try:
    run_reporting(settings, work)
except typer.Exit as ended:
    sys.exit(ended.exit_code)
"""


def run_python(source: str, output: str, *, stdout: IO[str] | int) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, "-c", source, output], stdout=stdout, stderr=subprocess.PIPE, text=True)


@pytest.mark.parametrize(
    "work",
    [
        "typer.echo('x')",
        "sys.stdout.buffer.write(b'x')",  # shows only when the buffer is flushed
        "sys.stdout.buffer.write(b'x' * 1_000_000)",
    ],
)
def test_full_disk_under_standard_output_is_a_sentence_that_names_it(work: str) -> None:
    with open(FULL, "w") as full:
        ended = run_python(PRINTING.format(work=work), "table", stdout=full)

    assert ended.returncode == 1
    assert ended.stderr.splitlines()[0] == "error: cannot write to standard output (/dev/full): the disk is full"
    assert ended.stderr.splitlines()[1].startswith("next:  free disk space")
    assert "Traceback" not in ended.stderr
    assert "Exception ignored" not in ended.stderr


def test_full_disk_under_standard_output_is_json_where_json_was_asked_for() -> None:
    with open(FULL, "w") as full:
        ended = run_python(PRINTING.format(work="typer.echo('x')"), "json", stdout=full)

    assert ended.returncode == 1
    error = json.loads(ended.stderr)["error"]
    assert error["message"] == "cannot write to standard output (/dev/full): the disk is full"
    assert error["hint"]


@pytest.mark.parametrize("option", ["--help", "--version"])
def test_help_that_cannot_be_printed_is_a_sentence(option: str) -> None:
    with open(FULL, "w") as full:
        ended = subprocess.run(
            [sys.executable, "-m", "logcluster", option], stdout=full, stderr=subprocess.PIPE, text=True
        )

    assert ended.returncode == 1
    assert ended.stderr.startswith("error: cannot write to standard output (/dev/full)")
    assert "Traceback" not in ended.stderr


def test_reader_that_has_had_enough_is_no_error() -> None:
    read_end, write_end = os.pipe()
    os.close(read_end)
    try:
        ended = run_python(PRINTING.format(work="sys.stdout.buffer.write(b'x' * 1_000_000)"), "table", stdout=write_end)
    finally:
        os.close(write_end)

    assert (ended.returncode, ended.stderr) == (0, "")


def test_broken_pipe_that_is_not_our_output_is_an_error(capsys: pytest.CaptureFixture[str]) -> None:
    def work() -> None:
        raise BrokenPipeError(errno.EPIPE, "Broken pipe")

    with pytest.raises(typer.Exit) as ended:
        run_reporting(Settings(), work)

    assert ended.value.exit_code == ExitCode.UNAVAILABLE
    assert "the connection failed: Broken pipe" in capsys.readouterr().err


def test_exit_code_stands_when_standard_error_cannot_be_written() -> None:
    source = PRINTING.format(work="raise FileNotFoundError(2, 'gone', 'x')")
    with open(FULL, "w") as full:
        ended = subprocess.run([sys.executable, "-c", source, "table"], stdout=subprocess.PIPE, stderr=full)

    assert (ended.returncode, ended.stdout) == (1, b"")


def test_note_that_cannot_be_printed_does_not_fail_the_work() -> None:
    source = PRINTING.format(work="from logcluster.cli.output import note; note('x'); print('done')")
    with open(FULL, "w") as full:
        ended = subprocess.run([sys.executable, "-c", source, "table"], stdout=subprocess.PIPE, stderr=full)

    assert (ended.returncode, ended.stdout) == (0, b"done\n")


def test_file_that_cannot_be_used_is_named_with_the_reason(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    def read_directory() -> None:
        tmp_path.read_text()

    with pytest.raises(typer.Exit) as ended:
        run_reporting(Settings(output=OutputFormat.JSON), read_directory)

    assert ended.value.exit_code == 1
    error = json.loads(capsys.readouterr().err)["error"]
    assert error["message"] == f"cannot use {tmp_path}: it is a directory"
    assert error["facts"] == {"path": str(tmp_path)}


def test_write_error_without_a_name_gets_that_of_the_file_being_written() -> None:
    with pytest.raises(OSError) as raised, naming(Path("/var/x.json")):
        raise OSError(errno.ENOSPC, "No space left on device")

    assert failure_of(raised.value).message == "cannot write to /var/x.json: the disk is full"


def test_wait_that_ends_outside_of_the_client_has_the_exit_code_of_a_timeout() -> None:
    assert failure_of(TimeoutError()).exit_code == ExitCode.TIMEOUT
    assert failure_of(ConnectionRefusedError(errno.ECONNREFUSED, "refused")).exit_code == ExitCode.UNAVAILABLE
