"""The README, typed into one terminal from top to bottom. Only its ports and the cluster's directory are replaced."""

from __future__ import annotations

import os
import re
import select
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest
from e2e_support import ROOT, free_base_port, run_cli

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(900)]

BLOCK = re.compile(r"(?:as `(\S+)`:\n\n)?```(\w*)\n(.*?)```", re.DOTALL)
PROMPT = re.compile(r"<exit (\d+)>$")
QUESTIONS = {r"(?i:password of \w+|again): $": "a password for the README", r"\[y/N\]: $": "y"}
SHELL = "import os; os.login_tty(0); os.execvp('bash', ['bash', '--norc', '--noediting'])"
SILENCE_S_MAX = 300


class Terminal:
    """An interactive shell on a pseudo-terminal, and a user who answers its questions."""

    def __init__(self, directory: Path, environment: dict[str, str]) -> None:
        self._descriptor, other_end = os.openpty()
        environment = {**environment, "PS1": "<exit $?>", "TERM": "dumb", "NO_COLOR": "1", "HISTFILE": ""}
        self._shell = subprocess.Popen([sys.executable, "-c", SHELL], stdin=other_end, cwd=directory, env=environment)
        os.close(other_end)
        self._read_to_prompt([])

    def run(self, command: str, expected: list[str]) -> tuple[int, list[str]]:
        """The exit code and the lines of output. A `^C` among the expected lines is typed once the others appeared."""
        self._type(command + "\n")
        return self._read_to_prompt(expected)

    def _read_to_prompt(self, expected: list[str]) -> tuple[int, list[str]]:
        output, awaited = "", set(expected)
        while not (prompt := PROMPT.search(output)):
            assert select.select([self._descriptor], [], [], SILENCE_S_MAX)[0], f"stuck after:\n{output}"
            output += os.read(self._descriptor, 65_536).decode(errors="replace")
            for question, answer in QUESTIONS.items():
                if re.search(question, output):
                    self._type(answer + "\n")
                    output += "\n"
            if awaited - set(output.splitlines()) == {"^C"}:
                self._type("\x03")
                awaited.clear()
        return int(prompt[1]), output[: prompt.start()].splitlines()

    def _type(self, text: str) -> None:
        os.write(self._descriptor, text.encode())

    def close(self) -> None:
        self._shell.send_signal(signal.SIGHUP)
        os.close(self._descriptor)
        self._shell.wait()


def commands(block: str) -> Iterator[tuple[str, list[str]]]:
    """Each command of a console block, with the output that is shown below it."""
    for step in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]:
        command, *shown = step.splitlines()
        yield command, shown


def follow_readme(directory: Path, *, installs: bool) -> None:
    port = free_base_port()
    page = (ROOT / "README.md").read_text(encoding="utf-8").replace("dev up", f"dev up --port {port}")
    page = re.sub(r"(?<=127\.0\.0\.1:)707(\d)", lambda found: str(port + int(found[1])), page)
    environment = {name: value for name, value in os.environ.items() if not name.startswith("LOGCLUSTER_")}
    environment["PATH"] = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    environment["LOGCLUSTER_DEV_DIR"] = str(directory / "dev")
    environment["LOGCLUSTER_BOOTSTRAP"] = ",".join(f"127.0.0.1:{port + 10 * node}" for node in range(3))
    terminal, typed = Terminal(directory, environment), []
    try:
        for name, language, block in BLOCK.findall(page):
            if name:
                (directory / name).write_text(block, encoding="utf-8")
                continue
            assert language == "console", f"a reader cannot tell how to run this block:\n{block}"
            if "kcat" in block and shutil.which("kcat") is None:
                continue
            for command, shown in commands(block):
                if installs or not command.startswith(("python3 -m venv", "pip install")):
                    exit_code, lines = terminal.run(command, shown)
                    assert exit_code == (1 if "exit code 1" in command else 0), "\n".join(lines)
                    assert set(shown) - {"^C"} <= set(lines), "\n".join(lines)
                    typed.append(command)
        assert len(typed) > 15
        assert not (directory / "dev" / "dev.json").exists(), "the last step removes the cluster"
    finally:
        terminal.close()
        with suppress(subprocess.TimeoutExpired):
            run_cli("dev", "down", "--purge", "--data", str(directory / "dev"))


def test_the_readme_works_in_order(tmp_path: Path) -> None:
    follow_readme(tmp_path, installs=False)


@pytest.mark.long
def test_the_readme_works_with_its_own_installation(tmp_path: Path) -> None:
    """Needs a package index."""
    clone = tmp_path / "clone"
    shutil.copytree(ROOT, clone, ignore=shutil.ignore_patterns(".*", "__pycache__", "tests"))
    follow_readme(clone, installs=True)
