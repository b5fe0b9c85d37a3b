"""Which foreign clients there are, what each needs, and how its program is made and started.

What has to be built or fetched is put into the virtual environment, once for each version of its sources.
"""

from __future__ import annotations

import fcntl
import hashlib
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from types import MappingProxyType
from typing import Final

HERE: Final = Path(__file__).parent
ROOT: Final = HERE.parents[1]
BUILD_OUTPUTS: Final = frozenset({"node_modules", "target", "build", "dist"})
BUILT: Final = Path(sys.prefix) / "foreign-clients"
BUILD_TIMEOUT_S: Final = 600
OLDER_PYTHON: Final = "3.11"
"""The last version on which the older Python libraries can be installed and imported."""


class Unavailable(Exception):
    """The client cannot be used on this machine; says why."""


class BuildFailed(Unavailable):
    """A step of the build failed; `output` is all that it printed."""

    def __init__(self, step: Sequence[str], output: str) -> None:
        lines = output.strip().splitlines() or ["no output"]
        super().__init__(f"`{' '.join(step[:2])}` failed: {lines[-1]}")
        self.output = output


@dataclass(frozen=True, slots=True)
class ForeignKind:
    """One client library.

    Args:
        tools: commands that have to be installed.
        steps: what makes the program, in a copy of its sources; none: there is nothing to make.
        command: how it is started, given the directory of what was made.
        protocols: of groups.
        folders: the sources, relative to the repository, whose layout the copy keeps; none: the folder `name` here.
        requires: is built first, and linked into the copy as `required`.
    """

    name: str
    command: Callable[[Path], Sequence[str]]
    tools: tuple[str, ...] = ()
    steps: tuple[Sequence[str], ...] = ()
    protocols: tuple[str, ...] = ("classic",)
    folders: tuple[str, ...] = ()
    requires: ForeignKind | None = None

    def make(self) -> Sequence[str]:
        """The command that starts the program; makes it first where necessary. Raises as `build` does."""
        return self.command(self.build())

    def build(self) -> Path:
        """Return the directory of the build, which is reused until a source changes.

        Raises:
            Unavailable: a tool is missing, or what the program needs cannot be fetched.
        """
        for tool in self.tools:
            if shutil.which(tool) is None:
                raise Unavailable(f"{tool} is not installed")
        if not self.steps:
            return HERE
        sources, required = self._sources(), self.requires.build() if self.requires else None
        digest = hashlib.sha256(b"\0".join(bytes(path) + source.read_bytes() for path, source in sources.items()))
        digest.update(required.name.encode() if required else b"")
        built = BUILT / f"{self.name}-{digest.hexdigest()[:16]}"
        if not built.exists():
            BUILT.mkdir(exist_ok=True)
            with (BUILT / f"{self.name}.lock").open("w") as lock:
                fcntl.flock(lock, fcntl.LOCK_EX)  # another process may be building the same
                if not built.exists():
                    self._run_steps(sources, required, built)
        return built

    def _sources(self) -> dict[Path, Path]:
        base = ROOT if self.folders else HERE / self.name
        return {
            path.relative_to(base): path
            for folder in self.folders or (".",)
            for path in (base / folder, *sorted((base / folder).rglob("*")))
            if BUILD_OUTPUTS.isdisjoint(path.relative_to(base).parts) and path.is_file()
        }

    def _run_steps(self, sources: Mapping[Path, Path], required: Path | None, built: Path) -> None:
        with tempfile.TemporaryDirectory(dir=BUILT) as directory:
            place = Path(directory) / self.name
            place.mkdir()
            for path, source in sources.items():
                (place / path).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(source, place / path)
            if required:
                (place / "required").symlink_to(required)
            for step in self.steps:
                done = subprocess.run(
                    step, cwd=place, capture_output=True, text=True, timeout=BUILD_TIMEOUT_S, check=False
                )
                if done.returncode != 0:
                    raise BuildFailed(step, done.stdout + done.stderr)
            place.rename(built)


def _python(module: str) -> Callable[[Path], Sequence[str]]:
    return lambda _: (sys.executable, "-m", f"chaos.foreign.{module}")


def _java_steps(program: str) -> tuple[Sequence[str], ...]:
    return (
        ("mvn", "-q", "-B", "dependency:copy-dependencies", "-DoutputDirectory=libs"),
        ("javac", "-cp", "libs/*", "-d", "classes", program),
    )


_JAVA: Final = ("java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC")
_KINDS: Final = (
    ForeignKind("confluent", _python("with_confluent"), protocols=("classic", "consumer")),
    ForeignKind("aiokafka", _python("with_aiokafka")),
    ForeignKind("kafka-python", _python("with_kafka_python")),
    ForeignKind(
        "java",
        lambda built: (*_JAVA, "-cp", f"{built}/classes:{built}/libs/*", "Program"),
        tools=("java", "javac", "mvn"),
        steps=_java_steps("Program.java"),
        protocols=("classic", "consumer"),
    ),
    ForeignKind(
        "go",
        lambda built: (f"{built}/program",),
        tools=("go",),
        steps=(("go", "build", "-buildvcs=false", "-mod=readonly", "-o", "program", "."),),
        protocols=("classic", "consumer"),
    ),
    ForeignKind(
        "node",
        lambda built: ("node", f"{built}/program.js"),
        tools=("node", "npm"),
        steps=(("npm", "ci", "--no-audit", "--no-fund"),),
    ),
)
KINDS: Final[Mapping[str, ForeignKind]] = MappingProxyType({kind.name: kind for kind in _KINDS})


def _older_java(version: str) -> ForeignKind:
    def command(built: Path) -> Sequence[str]:
        *java, class_path, program = KINDS["java"].make()
        return (*java, f"{built}/kafka-clients-{version}.jar:{class_path}", program)

    artifact = f"-Dartifact=org.apache.kafka:kafka-clients:{version}"
    step = ("mvn", "-q", "-B", "dependency:copy", artifact, "-DoutputDirectory=.")
    return ForeignKind(f"java-{version}", command, tools=("mvn",), steps=(step,))


def _older_python(kind: str, package: str, version: str) -> ForeignKind:
    python = f"python{OLDER_PYTHON}"

    def command(built: Path) -> Sequence[str]:
        _, *arguments = KINDS[kind].make()
        return ("env", f"PYTHONPATH={built}", python, *arguments)

    options = (f"--python-version={OLDER_PYTHON}", "--only-binary=:all:", "--target=.")
    step = (sys.executable, "-m", "pip", "install", *options, f"{package}=={version}")
    return ForeignKind(f"{kind}-{version}", command, tools=(python,), steps=(step,))


_OLDER_KINDS: Final = (
    _older_java("2.8.2"),
    _older_java("3.9.1"),
    replace(_older_java("4.2.0"), protocols=("classic", "consumer")),
    _older_python("confluent", "confluent-kafka", "2.0.2"),
    _older_python("kafka-python", "kafka-python", "2.0.2"),
)
ALL_VERSIONS: Final[Mapping[str, ForeignKind]] = MappingProxyType({kind.name: kind for kind in _KINDS + _OLDER_KINDS})
"""`KINDS`, and their programs on older libraries, which support only records, groups and transactions."""
PLATFORM: Final = ForeignKind(
    "platform",
    lambda built: (*_JAVA, "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", f"{built}/classes:{built}/libs/*"),
    tools=("java", "javac", "mvn"),
    steps=_java_steps("WordCount.java"),
)
"""Streams and Kafka's command-line tools, which no test can ask: the name of a class follows."""
CONNECT: Final = ForeignKind(
    "connect",
    lambda built: (*_JAVA, "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", f"{built}/libs/*"),
    tools=("java", "mvn"),
    steps=_java_steps("")[:1],
)
"""A worker of Kafka Connect, with its connectors for files, and MirrorMaker 2."""
BROKER: Final = ForeignKind(
    "broker",
    lambda built: (*_JAVA, "-Xmx384m", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error", "-cp", f"{built}/libs/*"),
    tools=("java", "mvn"),
    steps=_java_steps("")[:1],
)
"""Apache Kafka itself, for the differential test; append the name of a class."""
AMQP_NODE: Final = replace(KINDS["node"], name="amqp-node")
"""A tour of amqplib; append the broker's URL."""
AMQP_JAVA: Final = replace(KINDS["java"], name="amqp-java")
"""A tour of RabbitMQ's Java client; append the broker's URL, and `spring` for a tour of Spring AMQP."""
MQTT_NODE: Final = replace(KINDS["node"], name="mqtt-node")
"""A tour of MQTT.js; append the protocol level, the publisher's URL and the subscriber's."""
SQS_NODE: Final = replace(KINDS["node"], name="sqs-node")
"""A tour of the AWS SDK for JavaScript and sqs-consumer; append the endpoints of the sender and of two consumers."""
IN_PYTHON: Final = ("confluent", "aiokafka", "kafka-python")
"""They are dependencies of the development environment, so they are always there."""
