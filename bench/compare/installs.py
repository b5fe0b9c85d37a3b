"""Finds each server: where an option says, on PATH, or in the cache, into which it is fetched."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

from bench.kafka.run import java_command

ROOT = Path(__file__).resolve().parents[2]
VERSIONS = {"nats-server": "2.15.3", "rabbitmq-server": "4.2.5", "redis-server": "8.8.0"}
BUILD_PROBE = """
import logcluster, logcluster.runtime.build as build
print(logcluster.__version__, build.running_build())
"""


class Install(NamedTuple):
    """A server's program or directory."""

    path: Path
    version: str


def python_environment(build: Path) -> dict[str, str]:
    """An environment that imports logcluster from `build`, and the benchmark from this checkout."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("LOGCLUSTER_")}
    return {**inherited, "PYTHONPATH": f"{build}{os.pathsep}{ROOT}", "PYTHONSAFEPATH": "1"}


def _build(path: Path, expected: str) -> Install:
    probe = [sys.executable, "-c", BUILD_PROBE]
    version, build = subprocess.check_output(probe, env=python_environment(path), text=True).split()
    if build != expected or not (path / "logcluster").is_dir():
        raise RuntimeError(f"{path} does not contain the {expected} build of logcluster")
    return Install(path, version)


def plain(given: Path | None, cache: Path) -> Install:
    return _build(given or ROOT, "pure")


def image(given: Path | None, cache: Path) -> Install:
    if given is None:
        subprocess.run([ROOT / "scripts/compiled"], check=True)
    return _build(given or ROOT / ".venv/compiled", "compiled")


def _version_of_file(folder: Path, pattern: str) -> str:
    for path in folder.glob(pattern):
        return _version(path.name)
    raise RuntimeError(f"there is no {pattern} in {folder}")


def _version(text: str) -> str:
    if found := re.search(r"\d+(\.\d+)+", text):
        return found[0]
    raise RuntimeError(f"there is no version in {text!r}")


def _program(path: Path) -> Install:
    return Install(path, _version(subprocess.check_output([path, "--version"], text=True)))


def _on_path(name: str) -> Path | None:
    return Path(found) if (found := shutil.which(name)) else None


def _from_conda(name: str, cache: Path) -> Path:
    prefix = cache / f"{name}-{VERSIONS[name]}"
    if not (prefix / "bin" / name).exists():
        tool = _on_path("micromamba") or _on_path("conda")
        if tool is None:
            raise RuntimeError(f"fetching {name} requires micromamba or conda")
        package = ["--override-channels", "-c", "conda-forge", f"{name}={VERSIONS[name]}"]
        subprocess.run([tool, "create", "-q", "-y", "-p", prefix, *package], check=True, stdout=sys.stderr)
    return prefix


def kafka(given: Path | None, cache: Path) -> Install:
    folder = given or cache / "kafka"
    if given is None:
        java_command(folder)
    version = _version_of_file(folder, "libs/kafka-clients-*.jar")
    return Install(folder, f"{version} on Java {_program(Path('java')).version}")


def rabbitmq(given: Path | None, cache: Path) -> Install:
    # Not from PATH: a distribution's script runs the machine's own node, as another user.
    prefix = given or _from_conda("rabbitmq-server", cache)
    return Install(prefix, _version_of_file(prefix, "lib/rabbitmq/plugins/rabbit-*"))


def redis(given: Path | None, cache: Path) -> Install:
    return _program(given or _on_path("redis-server") or _from_conda("redis-server", cache) / "bin/redis-server")


def nats(given: Path | None, cache: Path) -> Install:
    if found := given or _on_path("nats-server"):
        return _program(found)
    program = cache / f"nats-server-{VERSIONS['nats-server']}/bin/nats-server"
    if not program.exists():
        module = f"github.com/nats-io/nats-server/v2@v{VERSIONS['nats-server']}"
        subprocess.run(["go", "install", module], env={**os.environ, "GOBIN": str(program.parent)}, check=True)
    return _program(program)


def generator(cache: Path) -> str:
    """Build the load generator, unless it is current."""
    program = str(cache / "load")
    subprocess.run(["go", "build", "-buildvcs=false", "-o", program, "."], cwd=ROOT / "bench/compare/load", check=True)
    return program
