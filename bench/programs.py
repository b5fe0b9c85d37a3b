"""Programs that benchmarks need: jars from Maven, and the load generators in Go."""

from __future__ import annotations

import json
import subprocess
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

POM = """<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>bench</groupId><artifactId>jars</artifactId><version>1</version>
  <dependencies><dependency>
    <groupId>{}</groupId><artifactId>{}</artifactId><version>{}</version>
  </dependency></dependencies>
</project>
"""


def fetch_jars(artifact: str, folder: Path) -> Path:
    """Return a new folder in `folder` with the jars of `GROUP:ARTIFACT:VERSION` and its dependencies."""
    (folder / "pom.xml").write_text(POM.format(*artifact.split(":")))
    subprocess.run(
        ["mvn", "-q", "-B", "dependency:copy-dependencies", "-DoutputDirectory=libs"], cwd=folder, check=True
    )
    return folder / "libs"


@contextmanager
def built_generator(name: str) -> Iterator[str]:
    """Build the Go program in a folder of bench, and yield its path."""
    with tempfile.TemporaryDirectory(prefix="bench-load-") as folder:
        program = f"{folder}/load"
        build = ["go", "build", "-buildvcs=false", "-o", program, "."]
        subprocess.run(build, cwd=Path(__file__).parent / name, check=True)
        yield program


class Load:
    """A running load generator, which reads lines and prints JSON objects."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process
        self.pid = process.pid

    def read(self) -> dict[str, float]:
        """Wait for the next figures."""
        line = self._process.stdout.readline()
        if not line:
            raise RuntimeError("the load generator failed")
        return json.loads(line)

    def proceed(self, line: str = "") -> dict[str, float]:
        """Send a line, and wait for the figures that follow it."""
        print(line, file=self._process.stdin, flush=True)
        return self.read()


class CheckedLog:
    """Runs steps of a generator of bench/compare, and keeps count of what must be stored."""

    def __init__(self, load: Load) -> None:
        self._load = load
        self.pid = load.pid
        self._acknowledged = 0

    def step(self, **step: float) -> dict[str, Any]:
        """Run a step of compare/load/measure.go, and return its result."""
        figures = self._load.proceed(json.dumps({"lead_in_s": 0, **step}))
        self._acknowledged += figures["acknowledged"]
        return figures

    def warm_up(self, logs: int, *, records_per_log: int = 5, **step: float) -> None:
        """Run a step, and go on until the logs have had their costly first writes. The default reaches 99%."""
        self.step(**step)
        while self._acknowledged < records_per_log * logs:
            self.step(**{**step, "seconds": 0.5})

    def verify(self) -> None:
        if (stored := self._load.proceed("count")["stored"]) != self._acknowledged:
            raise RuntimeError(f"{self._acknowledged:,} records were acknowledged, but {stored:,} are stored")


@contextmanager
def running_load(
    program: str | Sequence[str],
    flags: Mapping[str, object],
    arguments: Sequence[str],
    environment: Mapping[str, str] | None = None,
) -> Iterator[Load]:
    """Yield a generator that has reported that it is ready."""
    words = [program] if isinstance(program, str) else program
    command = [*words, *(f"-{name.replace('_', '-')}={value}" for name, value in flags.items()), *arguments]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environment
    ) as process:
        try:
            generator = Load(process)
            generator.read()
            yield generator
        finally:
            process.kill()
