"""The load generator for the command line. Only `backup` and `restore` are timed with the start of their process."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import islice
from pathlib import Path
from typing import Any

import msgspec

from bench.matrix.load.steps import Access, Meter, Step, given_access, serve

CHUNK_BYTES = 1 << 17
"""More than a pipe holds, so the first write ends when the command has started."""


def handle(_job: object) -> None:
    """The worker's function. Each job is a line of the worker's output."""
    os.write(1, b"\n")


class Commands:
    """Besides the common actions, it has `export`, `import`, `backup` and `restore`."""

    def __init__(self, access: Access, folder: Path) -> None:
        self._folder = folder
        self._options = ["--bootstrap", ",".join(access.addresses)]
        if access.ca_file:
            (password_file := folder / "password").write_text(access.password)
            self._options += ["--tls-ca", access.ca_file, "--user", access.user, "--password-file", str(password_file)]

    @contextmanager
    def _running(self, *arguments: str, **pipes: Any) -> Iterator[Any]:
        command = [sys.executable, "-m", "logcluster", *arguments, *self._options]
        with tempfile.TemporaryFile() as errors:
            with subprocess.Popen(command, **{"stdout": errors, **pipes}, stderr=errors) as process:
                yield process
            if process.returncode:
                errors.seek(0)
                raise RuntimeError(f"`{' '.join(arguments)}` failed: {errors.read().decode()}")

    def _produce(self, step: Step, meter: Meter, lines: Iterator[bytes], *options: str) -> None:
        with self._running("produce", step.name, *options, stdin=subprocess.PIPE) as process:
            count = 1 + CHUNK_BYTES * 100 // sum(map(len, islice(lines, 100)))
            while process.stdin.write(b"".join(islice(lines, count))) and meter.add(count):
                pass

    def _consume(self, step: Step, meter: Meter, *options: str) -> None:
        with self._running("consume", step.name, *options, stdout=subprocess.PIPE) as process:
            while (chunk := process.stdout.read1(CHUNK_BYTES)) and meter.add(chunk.count(b"\n")):
                pass

    def write(self, step: Step, meter: Meter) -> None:
        delay = ["--delay", f"{step.delay_ms}ms"] if step.delay_ms else []
        self._produce(step, meter, (b"%b\t%b\n" % record for record in step.records()), "-K", "\t", *delay)

    def import_(self, step: Step, meter: Meter) -> None:
        records = ({"key": key.decode(), "value": value.decode()} for key, value in step.records())
        self._produce(step, meter, (msgspec.json.encode(record) + b"\n" for record in records), "--format", "json")

    def read(self, step: Step, meter: Meter) -> None:
        self._consume(step, meter, *(["--group", step.group] if step.group else []))

    def export(self, step: Step, meter: Meter) -> None:
        self._consume(step, meter, "--output", "json")

    def work(self, step: Step, meter: Meter) -> None:
        arguments = ["worker", f"{__spec__.name}:handle", "--topic", step.name, "--group", step.group]
        with self._running(*arguments, stdout=subprocess.PIPE) as process:
            while (jobs := process.stdout.read1(CHUNK_BYTES)) and meter.add(len(jobs)):
                pass
            process.terminate()
            meter.add(len(process.stdout.read()))

    def _copy(self, step: Step, meter: Meter, command: str, *options: str) -> None:
        with self._running("backup", command, str(self._folder / "backups"), "--topic", step.name, *options):
            meter.add(step.limit)

    def backup(self, step: Step, meter: Meter) -> None:
        self._copy(step, meter, "create", "--full")  # the folder may have the records from an earlier step

    def restore(self, step: Step, meter: Meter) -> None:
        """The step's name is `TOPIC=NEW_NAME`."""
        self._copy(step, meter, "restore")


def main() -> None:
    with tempfile.TemporaryDirectory(prefix="bench-commands-") as folder:
        commands = Commands(given_access(), Path(folder))
        names = ("write", "import_", "read", "export", "work", "backup", "restore")
        serve({name.rstrip("_"): getattr(commands, name) for name in names})


if __name__ == "__main__":
    main()
