"""Builds the load generators, and runs steps on them."""

from __future__ import annotations

import shutil
import subprocess
import sys
import threading
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path

import msgspec

from bench.matrix.load.steps import Access, Result, Step
from bench.programs import Load, running_load
from bench.rabbitmq_cluster import family
from chaos.foreign.libraries import DRIVERS, LIBRARIES

SOURCES = Path(__file__).parent / "load"
MODULES = {"python": "python_async", "blocking": "python_blocking", "cli": "command_line"}
PATIENCE_S = 120


def build(interface: str, cache: Path) -> list[str]:
    """Build an interface's generator unless it is current, and return its command."""
    if interface in MODULES:
        return [sys.executable, "-m", f"{__package__}.load.{MODULES[interface]}"]
    if interface == "java":
        jars = LIBRARIES[interface].build() / DRIVERS / interface / "target/dependency/*"
        return ["java", "--enable-native-access=ALL-UNNAMED", "-cp", str(jars), str(SOURCES / "Load.java")]
    if interface == "typescript":
        (modules := cache / "node_modules").unlink(missing_ok=True)
        modules.symlink_to(LIBRARIES[interface].build() / DRIVERS / interface / "node_modules")
        return ["node", str(shutil.copy(SOURCES / "load.mjs", cache))]
    subprocess.run(["go", "build", "-buildvcs=false", "-o", cache / "matrix-load", "."], cwd=SOURCES, check=True)
    return [str(cache / "matrix-load")]


def _kill(pid: int) -> None:
    for process in family([pid]):
        process.kill()


class Generators:
    """The generators of one cluster. Each starts when it is first needed, and again after it has failed."""

    def __init__(self, stack: ExitStack, commands: Mapping[str, Sequence[str]], servers: Mapping[str, Access]) -> None:
        self._stack, self._commands, self._servers = stack, commands, servers
        self._running: dict[str, Load] = {}

    def run(self, interface: str, step: Step) -> Result:
        """Raises `RuntimeError` if the step fails, or takes longer than `PATIENCE_S`."""
        load = self._running.pop(interface, None) or self._start(interface)
        watchdog = threading.Timer(PATIENCE_S, _kill, [load.pid])
        watchdog.start()
        try:
            result = msgspec.convert(load.proceed(msgspec.json.encode(step).decode()), Result)
        finally:
            watchdog.cancel()
        self._running[interface] = load
        return result

    def _start(self, interface: str) -> Load:
        arguments = [interface, msgspec.json.encode(self._servers[interface]).decode()]
        return self._stack.enter_context(running_load(self._commands[interface], {}, arguments))
