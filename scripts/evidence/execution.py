"""Runs parts as child processes, records their results, and leaves no process behind."""

from __future__ import annotations

import ctypes
import os
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

import psutil

from scripts.evidence import summary
from scripts.evidence.git import Refused
from scripts.evidence.ledger import Ledger, Result, State, require_committed, tested_commit
from scripts.evidence.part import SCRATCH, Part

LOGS: Final = "build/evidence"
POLL_S: Final = 0.2
CLEANUP_S: Final = 60
"""For an interrupted command to remove its mounts and namespaces. A second Ctrl-C ends the wait."""
TIMEOUT_FACTOR: Final = 6
PR_SET_CHILD_SUBREAPER: Final = 36
IGNORED_VARIABLES: Final = ("PYTEST_ADDOPTS", "TESTS", "AMQP_PORT", "LOGCLUSTER_PURE", "LOGCLUSTER_REWRITE_GOLDEN")
"""They would change what a part tests."""


def _children(*, recursive: bool) -> list[Any]:
    return list(psutil.Process().children(recursive))


class Attempt:
    """One run of a part."""

    def __init__(self, part: Part, root: Path, *, is_in_turn: bool) -> None:
        self.part, self._root, self.is_in_turn = part, root, is_in_turn
        self.log = root / LOGS / f"{part.name}.log"
        self.log.parent.mkdir(parents=True, exist_ok=True)
        if self.log.exists():
            self.log.replace(f"{self.log}.previous")
        self.scratch = Path(tempfile.mkdtemp(prefix="evidence-"))
        self.process: subprocess.Popen[bytes] | None = None
        self.figures: dict[str, int] = {}
        self._steps = list(part.steps)
        self._began_s = time.perf_counter()

    @property
    def elapsed_s(self) -> float:
        return time.perf_counter() - self._began_s

    def advance(self) -> tuple[State, str] | None:
        """Start the next step if one is due. Returns the state and a note once the part is over."""
        if self.process is None:
            if missing := self.part.missing():
                return "skipped", f"needs {', '.join(missing)}"
        elif (status := self.process.poll()) is None:
            return ("failed", "timed out") if self.elapsed_s > TIMEOUT_FACTOR * 60 * self.part.minutes else None
        elif status == (step := self._steps.pop(0)).skip_status:
            return "skipped", f"needs {step.needs}"
        elif status:
            return "failed", step.failures.get(status, f"exit status {status}")
        try:
            if not self._steps:
                return self._read()
            self._start([word.replace(SCRATCH, str(self.scratch)) for word in self._steps[0].command])
        except (OSError, ValueError) as error:
            with self.log.open("a") as log:
                print(error, file=log)
            return "failed", "a command did not start or gave no result"
        return None

    def _start(self, command: Sequence[str]) -> None:
        environment = {name: value for name, value in os.environ.items() if name not in IGNORED_VARIABLES}
        with self.log.open("a") as log:
            print(f"== {shlex.join(command)}", file=log, flush=True)
            self.process = subprocess.Popen(
                command,
                cwd=self._root,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def _read(self) -> tuple[State, str]:
        coverage = self.part.read(self.log.read_text(errors="replace"), self.scratch)
        self.figures = dict(coverage.figures)
        return ("partial", f"skipped tests in {', '.join(coverage.omitted)}") if coverage.omitted else ("passed", "")


class Runner:
    """Takes over the signals and all children of this process."""

    def __init__(self, root: Path, ledger: Ledger, *, jobs: int) -> None:
        self._root, self._ledger, self._jobs = root, ledger, jobs
        self._running: list[Attempt] = []
        self.signals: list[int] = []
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            if number == signal.SIGHUP and signal.getsignal(number) == signal.SIG_IGN:
                # Under nohup. Children inherit SIG_IGN but not a handler, and some tests send SIGHUP.
                signal.signal(number, lambda _received, _frame: None)
            else:
                signal.signal(number, lambda received, _frame: self.signals.append(received))
        if sys.platform == "linux":  # detached brokers become children of this process instead of init
            ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)

    def run(self, parts: Sequence[Part], *, minutes: float) -> None:
        """Run, in order, the parts whose estimates fit into the remaining time. An interrupted part is not recorded."""
        waiting, began_s = list(parts), time.perf_counter()
        end_s = began_s + 60 * minutes
        try:
            while (waiting or self._running) and not self.signals:
                waiting = [part for part in waiting if time.perf_counter() + 60 * part.minutes <= end_s]
                self._start_what_fits(waiting)
                for attempt in list(self._running):
                    if (outcome := attempt.advance()) and not self.signals:
                        self._stop(attempt)
                        self._record(attempt, *outcome)
                self._pause()
        finally:
            for attempt in list(self._running):
                self._stop(attempt)
        left_count = sum(self._ledger.state(part.name) == "pending" for part in parts)
        left = f" Parts that did not fit: {left_count}." if left_count and not self.signals else ""
        print(f"Ran for {(time.perf_counter() - began_s) / 60:.0f} minutes.{left}")

    def _start_what_fits(self, waiting: list[Part]) -> None:
        """A single-core part may overtake others to use an idle core, but only beside a part whose turn it was."""
        for part in list(waiting):
            is_in_turn = part is waiting[0]
            if self._has_room(part) and (is_in_turn or any(attempt.is_in_turn for attempt in self._running)):
                print(f"started  {part.name}", flush=True)
                waiting.remove(part)
                self._running.append(Attempt(part, self._root, is_in_turn=is_in_turn))

    def _has_room(self, part: Part) -> bool:
        together = [part, *(attempt.part for attempt in self._running)]
        return len(together) == 1 or (len(together) <= self._jobs and all(one.is_single_core for one in together))

    def _record(self, attempt: Attempt, state: State, note: str) -> None:
        """A failure is recorded even if the checkout has changed: the part itself may have left the file."""
        if state != "failed":
            self._require_same_code(attempt)
        now, seconds = datetime.now(UTC).replace(microsecond=0), round(attempt.elapsed_s)
        self._ledger.add(Result(now, self._ledger.commit, attempt.part.name, state, seconds, attempt.figures, note))
        where = f"; see {attempt.log.relative_to(self._root)}" if note and attempt.log.exists() else ""
        print(summary.line(attempt.part, self._ledger) + where, flush=True)
        if state == "failed":
            self._require_same_code(attempt)

    def _require_same_code(self, attempt: Attempt) -> None:
        require_committed(self._root)
        if tested_commit(self._root) != self._ledger.commit:
            raise Refused(f"the code changed while {attempt.part.name} ran")

    def _pause(self) -> None:
        """Sleep, and reap adopted processes: tests wait for them to disappear."""
        time.sleep(POLL_S)
        own = {attempt.process.pid for attempt in self._running if attempt.process}
        for child in _children(recursive=False):
            if child.pid not in own:
                with suppress(ChildProcessError):
                    os.waitpid(child.pid, os.WNOHANG)

    def _stop(self, attempt: Attempt) -> None:
        if (process := attempt.process) and process.poll() is None:
            os.killpg(process.pid, signal.SIGINT)
            end_s = time.perf_counter() + CLEANUP_S
            while process.poll() is None and time.perf_counter() < end_s and len(self.signals) < 2:
                self._pause()
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
        self._running.remove(attempt)
        # While another part runs, an adopted process may belong to it.
        while not self._running and (strays := _children(recursive=True)):
            for stray in strays:
                with suppress(psutil.NoSuchProcess):
                    stray.kill()
            self._pause()
        shutil.rmtree(attempt.scratch, ignore_errors=True)
