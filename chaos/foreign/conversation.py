"""A foreign client in a process of its own, as whoever asks it sees it; see the package for what can be asked."""

from __future__ import annotations

import json
import os
import queue
import subprocess
import threading
from contextlib import suppress
from pathlib import Path
from types import TracebackType
from typing import Any, Final, Self

from chaos.foreign.clients import ALL_VERSIONS, IN_PYTHON, Unavailable

ROOT: Final = Path(__file__).parents[2]
ANSWER_TIMEOUT_S: Final = 90.0


class ForeignError(Exception):
    """What the client said went wrong."""


class ForeignClient:
    """A running program; `with`. It ends when nobody can ask it any more, however that came.

    Args:
        kind: a name of `ALL_VERSIONS`.
        bootstrap: addresses of brokers.
        user: name and password of who it is; None: it does not say.
        ca_file: it speaks TLS, and trusts this authority; those in Python do.

    Raises:
        Unavailable: there is no such client on this machine, or it speaks no TLS here.
    """

    def __init__(self, kind: str, bootstrap: str, *, user: tuple[str, str] | None = None, ca_file: str = "") -> None:
        self.kind = kind
        if ca_file and kind not in IN_PYTHON:
            raise Unavailable(f"the program for {kind} does not support TLS")
        known = {} if user is None else {"KAFKA_USER": user[0], "KAFKA_PASSWORD": user[1]}
        known |= {"KAFKA_CA_FILE": ca_file} if ca_file else {}
        self._process = subprocess.Popen(
            [*ALL_VERSIONS[kind].make(), bootstrap],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            cwd=ROOT,
            env={**os.environ, "PYTHONPATH": str(ROOT)} | known,
        )
        self._lines: queue.SimpleQueue[str] = queue.SimpleQueue()
        threading.Thread(target=self._listen, name=f"foreign-{kind}", daemon=True).start()

    def _listen(self) -> None:
        assert self._process.stdout is not None
        for line in self._process.stdout:
            self._lines.put(line)
        self._lines.put("")

    def ask(self, do: str, *, timeout_s: float = ANSWER_TIMEOUT_S, **request: Any) -> Any:
        """Ask, and wait for the answer.

        Raises:
            ForeignError: the client says that it failed.
            TimeoutError: it says nothing.
        """
        self.tell(do, **request)
        return self.hear(timeout_s=timeout_s)

    def tell(self, do: str, **request: Any) -> None:
        """Ask, and do something else until it is done."""
        assert self._process.stdin is not None
        with suppress(BrokenPipeError):  # It has ended, which `hear` says.
            self._process.stdin.write(json.dumps({"do": do, **request}) + "\n")
            self._process.stdin.flush()

    def hear(self, *, timeout_s: float = ANSWER_TIMEOUT_S) -> Any:
        """The answer to what was told; as `ask`."""
        try:
            line = self._lines.get(timeout=timeout_s)
        except queue.Empty:
            raise TimeoutError(f"{self.kind} did not respond within {timeout_s:g} s") from None
        if not line:
            raise ForeignError(f"{self.kind} exited with status {self._process.wait()}")
        answer = json.loads(line)
        if "error" in answer:
            raise ForeignError(f"{self.kind}: {answer['error']}")
        return answer["ok"]

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """End it, without a goodbye to anybody."""
        self._process.kill()
        self._process.wait()
        for pipe in (self._process.stdin, self._process.stdout):
            with suppress(BrokenPipeError):
                if pipe is not None:
                    pipe.close()
