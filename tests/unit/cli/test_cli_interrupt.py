"""Ctrl-C ends a command silently with exit code 130: while it imports, at a prompt, at work and at its end."""

from __future__ import annotations

import os
import pty
import signal
import subprocess
import sys
import time
from pathlib import Path

import psutil
import pytest

INTERRUPT_ITSELF = "import os, signal, time\nos.kill(os.getpid(), signal.SIGINT)\ntime.sleep(60)\n"


def run(*arguments: str, path: Path | None = None, **options: object) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, **({"PYTHONPATH": str(path)} if path is not None else {})}
    return subprocess.run(
        [sys.executable, "-m", "logcluster", *arguments],
        env=environment,
        capture_output=True,
        text=True,
        **options,  # type: ignore[call-overload]
    )


def test_interrupted_imports_say_nothing(tmp_path: Path) -> None:
    (tmp_path / "typer.py").write_text(INTERRUPT_ITSELF)

    ended = run("--help", path=tmp_path)

    assert (ended.returncode, ended.stdout, ended.stderr) == (130, "", "")


def test_interrupt_while_python_ends_says_nothing(tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text(f"import atexit\natexit.register(lambda: exec({INTERRUPT_ITSELF!r}))\n")

    ended = run("--version", path=tmp_path)

    assert (ended.returncode, ended.stderr) == (130, "")
    assert ended.stdout.startswith("logcluster "), "what was printed before is there"


def test_interrupt_that_the_starter_ignores_stays_ignored(tmp_path: Path) -> None:
    (tmp_path / "typer.py").write_text("import os, signal\nos.kill(os.getpid(), signal.SIGINT)\nraise SystemExit(3)")

    ended = run("--help", path=tmp_path, preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_IGN))

    assert ended.returncode == 3


@pytest.mark.parametrize(
    "arguments",
    [("group", "delete", "billing"), ("generate", "k8s", "somewhere", "--ask")],
)
def test_interrupt_at_a_prompt_ends_the_command(arguments: tuple[str, ...], tmp_path: Path) -> None:
    keyboard, terminal = pty.openpty()
    process = subprocess.Popen(
        [sys.executable, "-m", "logcluster", *arguments],
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": str(Path(__file__).parents[3])},
        stdin=terminal,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    )
    try:
        assert process.stderr is not None
        asked = process.stderr.read(10)
        # Python misses a signal that arrives between its last check and the blocking read.
        while psutil.Process(process.pid).status() == psutil.STATUS_RUNNING:
            time.sleep(0.01)
        process.send_signal(signal.SIGINT)
        _, rest = process.communicate()
    finally:
        os.close(keyboard)
        os.close(terminal)

    assert process.returncode == 130
    assert b"Abort" not in asked + rest
    assert b"Traceback" not in asked + rest
    assert not list(tmp_path.iterdir())
