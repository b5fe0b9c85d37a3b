"""Spawns, identifies and signals one broker process.

A process is identified by its pid *and* its start time, so a process that reuses the pid is never signalled. Both come
from /proc/PID/stat (proc(5), fields 3 and 22).
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import Final

import logcluster
from logcluster.testing.devcluster.layout import NodePlan

LOG_TAIL_BYTES: Final = 64 * 1024
TLS_VARIABLES: Final = "LOGCLUSTER_TLS_"
PARENT_PID_VARIABLE: Final = "DEVCLUSTER_PARENT_PID"
"""Passes the parent's pid to a node, because the operating system forgets it when the parent exits."""
HELD: Final = ("/bin/sh", "-c", 'read -r go && exec "$@" </dev/null', "logcluster")
"""Waits for a line, then executes the command with the same pid and start time. Exits if its input is closed."""


class ProcessState(StrEnum):
    """The state of a node's process."""

    RUNNING = "running"
    """The process is running."""
    PAUSED = "paused"
    """The process is frozen by SIGSTOP."""
    STOPPED = "stopped"
    """The process has exited or was not started."""


@dataclass(frozen=True, slots=True)
class ProcessIdentity:
    """A pid and a start time, which together distinguish a process from a later one with the same pid."""

    pid: int
    start_ticks: int


def identify(pid: int) -> ProcessIdentity | None:
    """The identity of a live process; None when there is none, or only a zombie."""
    fields = _stat_fields(pid)
    if fields is None or fields[0] in {"Z", "X"}:
        return None
    return ProcessIdentity(pid, int(fields[19]))


def state_of(identity: ProcessIdentity | None) -> ProcessState:
    """Return whether this exact process is running, paused (SIGSTOP) or stopped."""
    if identity is None:
        return ProcessState.STOPPED
    fields = _stat_fields(identity.pid)
    if fields is None or fields[0] in {"Z", "X"} or int(fields[19]) != identity.start_ticks:
        return ProcessState.STOPPED
    return ProcessState.PAUSED if fields[0] in {"T", "t"} else ProcessState.RUNNING


def send_signal(identity: ProcessIdentity | None, number: signal.Signals) -> bool:
    """Signal this exact process. Returns False if it has exited."""
    if identity is None or state_of(identity) is ProcessState.STOPPED:
        return False
    try:
        os.kill(identity.pid, number)
    except ProcessLookupError:
        return False
    return True


def own_command(*words: str) -> list[str]:
    """A command line of this program, for a process that this one starts."""
    return [sys.executable, "-P", "-m", "logcluster", *words]


def own_environment(inherited: Mapping[str, str]) -> dict[str, str]:
    """Return an environment in which `own_command` runs this copy of the package and knows its parent's pid."""
    package_root = str(Path(logcluster.__file__).resolve().parent.parent)
    path = os.pathsep.join(filter(None, [package_root, inherited.get("PYTHONPATH", "")]))
    return {**inherited, "PYTHONPATH": path, "PYTHONUNBUFFERED": "1", PARENT_PID_VARIABLE: str(os.getpid())}


def inherited_environment() -> dict[str, str]:
    """Return the environment for nodes, without the command line's TLS variables and another node's overrides."""
    from logcluster.config.overrides import OVERRIDES_VARIABLE  # needs the server's packages

    return {
        name: value for name, value in os.environ.items() if not name.startswith((TLS_VARIABLES, OVERRIDES_VARIABLE))
    }


def spawn_node(
    plan: NodePlan, *, overrides: Sequence[str] = (), dies_with_parent: bool = False, is_held: bool = False
) -> subprocess.Popen[bytes]:
    """Start `python -m logcluster serve` for one node; its output is appended to the node's log file.

    Args:
        overrides: `section.key=value`, passed on as `--set`.
        dies_with_parent: the broker ends when the thread that called this ends (tests, demo, benches).
        is_held: the process is there and can be noted, but does nothing before `release`.
    """
    command = own_command("serve", "--config", str(plan.config_path))
    for override in overrides:
        command += ["--set", override]
    if dies_with_parent:
        command.append("--exit-with-parent")
    if is_held:
        command = [*HELD, *command]
    with plan.log_path.open("ab") as log_file:
        return subprocess.Popen(
            command,
            cwd=plan.directory,
            env=own_environment(inherited_environment()),
            stdin=subprocess.PIPE if is_held else subprocess.DEVNULL,
            stdout=log_file,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )


def find_node(plan: NodePlan) -> ProcessIdentity | None:
    """Search all running processes for the one that serves this node. Returns None if there is none."""
    path = os.fsencode(plan.config_path)
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            with suppress(OSError):
                words = (entry / "cmdline").read_bytes().split(b"\0")
                if b"serve" in words and path in words:
                    return identify(int(entry.name))
    return None


def release(child: subprocess.Popen[bytes], *, keeps_input: bool = False) -> None:
    """Let a held process execute its command. Unless `keeps_input`, its input is then closed."""
    assert child.stdin is not None
    with suppress(BrokenPipeError):  # if it was killed meanwhile, its state shows that
        os.write(child.stdin.fileno(), b"go\n")
    if not keeps_input:
        child.stdin.close()


def give_up(child: subprocess.Popen[bytes]) -> None:
    """End a held process: it never becomes a node."""
    assert child.stdin is not None
    child.stdin.close()
    child.wait()


def log_tail(path: Path, *, lines_max: int = 20) -> str:
    """The last lines of a log file; empty when there is no file."""
    try:
        with path.open("rb") as log_file:
            log_file.seek(0, os.SEEK_END)
            log_file.seek(max(0, log_file.tell() - LOG_TAIL_BYTES))
            text = log_file.read().decode(errors="replace")
    except FileNotFoundError:
        return ""
    return "\n".join(text.splitlines()[-lines_max:])


def _stat_fields(pid: int) -> list[str] | None:
    """Fields of /proc/PID/stat from the state on; the name before it may hold blanks and parentheses."""
    try:
        text = Path(f"/proc/{pid}/stat").read_text()
    except FileNotFoundError, ProcessLookupError:
        return None
    return text.rpartition(")")[2].split()


@dataclass(frozen=True, slots=True)
class ProcessUsage:
    """The CPU time and memory that a process has used."""

    cpu_ms: int
    resident_size_bytes: int


def usage_of(identity: ProcessIdentity | None) -> ProcessUsage | None:
    """Return the CPU time and memory of this exact process, or None if it has exited."""
    if identity is None or state_of(identity) is ProcessState.STOPPED:
        return None
    fields = _stat_fields(identity.pid)
    if fields is None:
        return None
    ticks_per_second = os.sysconf("SC_CLK_TCK")
    return ProcessUsage(
        cpu_ms=(int(fields[11]) + int(fields[12])) * 1000 // ticks_per_second,
        resident_size_bytes=int(fields[21]) * os.sysconf("SC_PAGE_SIZE"),
    )
