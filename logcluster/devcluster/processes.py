"""One broker process: spawn it, recognise it again, signal it.

A process is known by pid *and* start time, so that a reused pid is never taken for ours and never signalled.
Source of both: /proc/PID/stat (proc(5)), fields 3 and 22.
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
from logcluster.devcluster.layout import NodePlan

LOG_TAIL_BYTES: Final = 64 * 1024
TLS_VARIABLES: Final = "LOGCLUSTER_TLS_"
PARENT_PID_VARIABLE: Final = "DEVCLUSTER_PARENT_PID"
"""Tells a node who started it, which the operating system forgets with that process."""
HELD: Final = ("/bin/sh", "-c", 'read -r go && exec "$@" </dev/null', "logcluster")
"""Becomes the command after it, with the same pid and start time, once a line arrives; ends when none can arrive."""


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
    """A process that cannot be mistaken for a later one with the same pid."""

    pid: int
    start_ticks: int


def identify(pid: int) -> ProcessIdentity | None:
    """The identity of a live process; None when there is none, or only a zombie."""
    fields = _stat_fields(pid)
    if fields is None or fields[0] in {"Z", "X"}:
        return None
    return ProcessIdentity(pid, int(fields[19]))


def state_of(identity: ProcessIdentity | None) -> ProcessState:
    """Whether that very process runs, is paused (SIGSTOP), or is gone."""
    if identity is None:
        return ProcessState.STOPPED
    fields = _stat_fields(identity.pid)
    if fields is None or fields[0] in {"Z", "X"} or int(fields[19]) != identity.start_ticks:
        return ProcessState.STOPPED
    return ProcessState.PAUSED if fields[0] in {"T", "t"} else ProcessState.RUNNING


def send_signal(identity: ProcessIdentity | None, number: signal.Signals) -> bool:
    """Signal that very process; False when it is gone."""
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
    """The environment in which `own_command` finds this very program, and knows who started it."""
    package_root = str(Path(logcluster.__file__).resolve().parent.parent)
    path = os.pathsep.join(filter(None, [package_root, inherited.get("PYTHONPATH", "")]))
    return {**inherited, "PYTHONPATH": path, "PYTHONUNBUFFERED": "1", PARENT_PID_VARIABLE: str(os.getpid())}


def inherited_environment() -> dict[str, str]:
    """What nodes are told of this environment: not how its command line reaches a cluster with TLS."""
    return {name: value for name, value in os.environ.items() if not name.startswith(TLS_VARIABLES)}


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
    """The process that serves this node, looked for among all that run; None when there is none."""
    path = os.fsencode(plan.config_path)
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            with suppress(OSError):
                words = (entry / "cmdline").read_bytes().split(b"\0")
                if b"serve" in words and path in words:
                    return identify(int(entry.name))
    return None


def release(child: subprocess.Popen[bytes]) -> None:
    """Let a held process become its node."""
    assert child.stdin is not None
    with suppress(BrokenPipeError), child.stdin:  # who killed it meanwhile is told by its state
        child.stdin.write(b"go\n")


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
    except (FileNotFoundError, ProcessLookupError):
        return None
    return text.rpartition(")")[2].split()


@dataclass(frozen=True, slots=True)
class ProcessUsage:
    """What a process has used so far."""

    cpu_ms: int
    resident_size_bytes: int


def usage_of(identity: ProcessIdentity | None) -> ProcessUsage | None:
    """Processor time and memory of that very process; None when it is gone."""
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
