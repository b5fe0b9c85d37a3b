"""Follows a page of the manual as a reader would: saves its files, types its commands and compares the output.

| on the page | the runner |
|---|---|
| a block after "... as `NAME`:" | saves it as that file |
| a `console` block | types each `$ ` line; expects exit code 0, or N if the line says `exit code N` |
| the lines below a command | expects each in the output, in any order; `...` matches any text |
| `^C` below a command | presses Ctrl-C shortly after the lines above it have appeared |
| any other `python` block | runs it; a fragment may `await`, and use `asyncio`, `logcluster` and `client` |
| `# prints: TEXT` in such a block | expects that line in its output |
| `<!-- not run: REASON -->` before a block | skips the block |
| `<!-- needs: PROGRAM -->` before a block | skips the block if that program is not installed |
| `<!-- run: COMMAND -->` | types a command that the reader does not need to see |

Only the ports and the directory of the local cluster are replaced.
"""

from __future__ import annotations

import ast
import os
import re
import select
import shutil
import signal
import subprocess
import sys
import textwrap
import time
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from e2e_support import run_cli
from support.cluster.ports import free_base_port
from support.manual_pages import blocks, commands

PROMPT = re.compile(r"<exit (\d+)>")
QUESTIONS = {r"(?i:password[\w '-]*|again): $": "a password for the manual", r"\[y/N\]: $": "y"}
INSTALLATION = ("python3 -m venv", "python3.14 -m venv", "pip install")
SHELL = "import os; os.login_tty(0); os.execvp('bash', ['bash', '--norc', '--noediting'])"
SILENCE_S_MAX = float(os.environ.get("MANUAL_SILENCE_S", "300"))
# A program that has just printed is still busy, and boto3 can lose an interrupt or deadlock on it in mid-request.
REACTION_S = 0.5


def missing(shown: list[str], output: str) -> list[str]:
    """The shown lines that the output lacks. Runs of spaces count as one, and an output line matches only once."""
    lines = [" ".join(line.replace("^C", "").split()) for line in output.splitlines()]
    absent = []
    for expected in sorted(shown, key=lambda line: "..." in line):
        if expected.strip() not in {"^C", "..."}:
            pattern = ".*".join(map(re.escape, " ".join(expected.split()).split("...")))
            if (line := next((line for line in lines if re.fullmatch(pattern, line)), None)) is None:
                absent.append(expected)
            else:
                lines.remove(line)
    return absent


def as_program(block: str, bootstrap: str) -> str:
    """A Python block as a script. A fragment becomes the body of a coroutine, with a client if it uses one."""
    names = [node for node in ast.walk(ast.parse(block)) if isinstance(node, ast.Name) and node.id == "client"]
    needs_client = bool(names) and all(isinstance(name.ctx, ast.Load) for name in names)
    if re.search(r"^import logcluster", block, re.MULTILINE):
        return block
    connect = f"async with logcluster.connect({bootstrap!r}) as client:\n"
    body = connect + textwrap.indent(block, "    ") if needs_client else block
    imports = "import asyncio\nimport logcluster\nimport logcluster.testing\n"
    return f"{imports}async def main():\n{textwrap.indent(body, '    ')}asyncio.run(main())\n"


class Terminal:
    """An interactive shell on a pseudo-terminal, and a user who responds to its prompts."""

    def __init__(self, directory: Path, environment: Mapping[str, str]) -> None:
        self._descriptor, other_end = os.openpty()
        settings = {"PS1": "<exit $?>", "PS2": "", "TERM": "dumb", "NO_COLOR": "1", "HISTFILE": ""}
        self._shell = subprocess.Popen(
            [sys.executable, "-c", SHELL],
            stdin=other_end,
            cwd=directory,
            env={**environment, **settings, "PYTHONSAFEPATH": ""},
        )
        os.close(other_end)
        self._read_to_prompt([])

    def run(self, command: str, shown: list[str]) -> None:
        """Type a command, and check its exit code and its output."""
        self._type(command + "\n")
        exit_code, output = self._read_to_prompt(shown)
        expected = re.search(r"#.*exit code (\d+)", command)
        assert exit_code == (int(expected[1]) if expected else 0), f"exit code {exit_code}:\n$ {output}"
        assert not (absent := missing(shown, output)), f"the output lacks {absent}:\n$ {output}"

    def _read_to_prompt(self, shown: list[str]) -> tuple[int, str]:
        output = ""
        before_interrupt = shown[: shown.index("^C")] if "^C" in shown else None
        while not (prompt := PROMPT.search(output)):
            assert select.select([self._descriptor], [], [], SILENCE_S_MAX)[0], f"stuck after:\n$ {output}"
            output += os.read(self._descriptor, 65_536).decode(errors="replace")
            for question, response in QUESTIONS.items():
                if re.search(question, output):
                    self._type(response + "\n")
                    output += "\n"
            if before_interrupt is not None and not missing(before_interrupt, output):
                time.sleep(REACTION_S)
                self._type("\x03")
                before_interrupt = None
        return int(prompt[1]), output[: prompt.start()]

    def _type(self, text: str) -> None:
        os.write(self._descriptor, text.encode())

    def close(self) -> None:
        """Hang up, which also stops the shell's jobs."""
        self._shell.send_signal(signal.SIGHUP)
        os.close(self._descriptor)
        self._shell.wait()


@dataclass(frozen=True)
class LocalCluster:
    """The directory and the first port that stand in for the defaults of `logcluster dev up`."""

    directory: Path
    port: int

    def localize(self, page: str) -> str:
        """The page with this cluster's ports instead of 7070 to 7099."""
        page = re.sub(r"\bdev up\b", f"dev up --port {self.port}", page)
        return re.sub(
            r"(127\.0\.0\.1:|localhost:|port=)70([789]\d)\b", lambda at: f"{at[1]}{self.port + int(at[2]) - 70}", page
        )

    @property
    def bootstrap(self) -> str:
        return ",".join(f"127.0.0.1:{self.port + 10 * node}" for node in range(3))

    def environment(self) -> dict[str, str]:
        """The environment of a shell whose commands find this cluster."""
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("LOGCLUSTER_", "AWS_"))}
        return inherited | {
            # A page's AWS clients must find neither the developer's account nor the instance's.
            "AWS_CONFIG_FILE": os.devnull,
            "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
            "AWS_EC2_METADATA_DISABLED": "true",
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "LOGCLUSTER_DEV_DIR": str(self.directory),
            "LOGCLUSTER_PROFILES_FILE": str(self.directory.with_name(f"{self.directory.name}-profiles.toml")),
            "LOGCLUSTER_BOOTSTRAP": self.bootstrap,
            "LOGCLUSTER_REGISTRY_URL": f"http://127.0.0.1:{self.port + 7}",
        }

    @property
    def exists(self) -> bool:
        return (self.directory / "dev.json").exists()


@contextmanager
def local_cluster(directory: Path, *, started: bool) -> Iterator[LocalCluster]:
    """A place for a local cluster; with `started`, three brokers run there. Whatever runs at the end is removed."""
    cluster = LocalCluster(directory, free_base_port())
    try:
        if started:
            up = run_cli(
                "dev",
                "up",
                "--detach",
                "--no-console",
                "--no-registry",
                "--port",
                str(cluster.port),
                "--data",
                str(directory),
                timeout_s=200,
            )
            assert up.returncode == 0, up.stderr
        yield cluster
    finally:
        if cluster.exists:
            with suppress(subprocess.TimeoutExpired):
                run_cli("dev", "down", "--purge", "--data", str(directory))


def follow(
    page: str,
    directory: Path,
    cluster: LocalCluster,
    *,
    installs: bool = False,
    environment: Mapping[str, str] | None = None,
) -> list[str]:
    """Follow the text of a page in `directory`, and return the commands that were typed.

    Commands that install packages need a package index, so they are typed only with `installs`.
    """
    typed, programs = [], []
    with closing(Terminal(directory, {**cluster.environment(), **(environment or {})})) as terminal:
        for index, block in enumerate(blocks(cluster.localize(page))):
            if block.not_run or (block.needs and shutil.which(block.needs) is None):
                continue
            if block.file_name:
                path = directory / block.file_name
                assert path.resolve().is_relative_to(directory.resolve()), f"{path} is outside the test's directory"
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_text(block.text, encoding="utf-8")
                if block.language == "python":
                    programs.append(path)
            elif block.language == "python":
                (directory / f"block_{index}.py").write_text(
                    as_program(block.text, cluster.bootstrap), encoding="utf-8"
                )
                terminal.run(f"python block_{index}.py", re.findall(r"# prints: (.*)", block.text))
            elif block.language == "console":
                for command, shown in commands(block.text):
                    if installs or not command.startswith(INSTALLATION):
                        terminal.run(command, shown)
                        typed.append(command)
    for program in programs:
        is_imported = re.search(rf"^(import|from) {program.stem}\b", page, re.MULTILINE)
        uses = (
            program.name,
            f"worker {program.stem}:",
            f"--app {program.stem} ",
            *(["pytest"] if program.stem.startswith("test_") else []),
        )
        assert is_imported or any(use in command for use in uses for command in typed), (
            f"no command runs {program.name}"
        )
    return typed
