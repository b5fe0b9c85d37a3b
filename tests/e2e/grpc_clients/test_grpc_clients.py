"""The stubs for Go, Java and TypeScript are complete and current, and their examples survive a failover."""

from __future__ import annotations

import fcntl
import hashlib
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import islice
from pathlib import Path
from select import select

import pytest
from e2e_support import ROOT
from grpc_programs import EXAMPLES, FROM_SOURCE, built, example

from logcluster.sync import connect
from logcluster.testing import Cluster, SyncCluster

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]
each_language = pytest.mark.parametrize("language", EXAMPLES)
PROTOS = sorted(ROOT.glob("proto/logcluster/v1/*.proto"))
GO = ROOT / "clients" / "go"
COUNT = 2_003
PIPE_BYTES = 4_096
LIST_NODE_METHODS = """
for (const name of process.argv.slice(1))
  for (const exported of Object.values(await import(`@logcluster/grpc/${name}`)))
    for (const method of Object.values(exported.service ?? {})) console.log(method.path);
"""


def output_of(*command: str | Path, cwd: Path = ROOT) -> str:
    finished = subprocess.run(command, cwd=cwd, capture_output=True, text=True, check=False)
    assert finished.returncode == 0, finished.stderr
    return finished.stdout


def declared_methods() -> set[tuple[str, str]]:
    return {
        (service, method)
        for path in PROTOS
        for service, body in re.findall(r"(?ms)^service (\w+) \{(.*?)^\}", path.read_text())
        for method in re.findall(r"(?m)^ *rpc (\w+)", body)
    }


def generated_methods(language: str) -> set[tuple[str, str]]:
    if language == "java":
        classes = {f"logcluster.v1.{service}Grpc" for service, _ in declared_methods()}
        *_, class_path, _ = example(language)
        (jar,) = Path(class_path).parent.glob("logcluster-grpc-*.jar")
        bodies = re.findall(r"(?s)(\w+)Grpc \{(.*?)\}", output_of("javap", "-cp", jar, *classes))
        return {(service, method) for service, body in bodies for method in re.findall(r" get(\w+)Method\(", body)}
    if language == "typescript":
        folder, modules = Path(example(language)[-1]).parent, [path.stem for path in PROTOS]
        text = output_of("node", "--input-type=module", "-e", LIST_NODE_METHODS, *modules, cwd=folder)
    else:
        text = "".join(path.read_text() for path in GO.glob("logclusterv1/*_grpc.pb.go"))
    return set(re.findall(r"/logcluster\.v1\.(\w+)/(\w+)", text))


@each_language
def test_stubs_have_every_public_method(language: str) -> None:
    assert ("DataService", "ProduceStream") in declared_methods()
    assert generated_methods(language) == declared_methods()


def test_committed_go_stubs_are_current() -> None:
    files = [*PROTOS, GO / "buf.gen.yaml", GO / "go.mod", *sorted(GO.glob("logclusterv1/*.go"))]
    checksum = hashlib.sha256(b"".join(path.read_bytes() for path in files)).hexdigest()
    assert checksum == (GO / "generated.sha256").read_text().strip(), "run scripts/generate-clients"


@pytest.mark.long
def test_the_script_reproduces_the_go_stubs(tmp_path: Path) -> None:
    example("go")  # skips without Go
    for folder in ("proto", "scripts", "clients/go"):
        shutil.copytree(ROOT / folder, tmp_path / folder, ignore=shutil.ignore_patterns("*.pb.go", "*.sha256"))
    (tmp_path / ".venv").symlink_to(sys.prefix)
    output_of(tmp_path / "scripts/generate-clients")
    assert (tmp_path / "clients/go/generated.sha256").read_text() == (GO / "generated.sha256").read_text()


@pytest.mark.long
@each_language
def test_example_builds_from_the_checkout(language: str) -> None:
    built(FROM_SOURCE[language])


def record_lines(language: str, count: int, start: int = 0) -> list[str]:
    return [f'{start + number} key-{number} {{"from": "{language}", "number": {number}}}' for number in range(count)]


@pytest.mark.long
@each_language
def test_example_creates_its_topic_and_then_appends_to_it(cluster: SyncCluster, language: str) -> None:
    for start in (0, 10):
        lines = output_of(*example(language), cluster.bootstrap, f"from-{language}").splitlines()
        assert [line for line in lines if " key-" in line] == record_lines(language, 10, start)
        assert lines[-2:] == [f"wrote 10 records from offset {start} on", "read 10 records"]


@pytest.mark.long
@each_language
def test_example_does_not_retry_a_permanent_error(cluster: SyncCluster, language: str) -> None:
    command = [*example(language), cluster.bootstrap, "not a name"]
    finished = subprocess.run(command, capture_output=True, text=True, check=False)
    assert finished.returncode == 1
    assert finished.stderr.count("InvalidTopic") == 1


@contextmanager
def held_back(*command: str) -> Iterator[subprocess.Popen[bytes]]:
    """Run a program whose small output pipe lets it advance only as fast as the test reads."""
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, bufsize=0, pipesize=PIPE_BYTES
    ) as process:
        try:
            if sys.platform != "linux" or fcntl.fcntl(process.stdout, fcntl.F_GETPIPE_SZ) > PIPE_BYTES:
                pytest.skip("this system's pipes are too large to hold the program back")
            yield process
        finally:
            process.kill()


# Go is the slowest to build, and its stubs are checked without a build.
@pytest.mark.parametrize("language", [pytest.param("go", marks=pytest.mark.long), "java", "typescript"])
@pytest.mark.parametrize("fault", ["kill", pytest.param("pause", marks=pytest.mark.long)])
def test_example_survives_the_failure_of_the_leader(language: str, fault: str) -> None:
    command = example(language)
    with Cluster.sync(brokers=3) as cluster:
        with connect(cluster.bootstrap) as client:
            client.admin.create_topic("numbers", partitions=1, replication_factor=3)
        leader = cluster.leader_of("numbers", 0)
        followers = dict(zip(cluster.broker_ids, cluster.bootstrap.split(","), strict=True))

        # The example is given only the broker that will fail.
        with held_back(*command, followers.pop(leader), "numbers", str(COUNT)) as process:
            before = b"".join(islice(process.stdout, 100))
            # While one follower is paused, batches reach the other but are not acknowledged. Without idempotence,
            # their retry would store them twice.
            cluster.pause(max(followers))
            before += process.stdout.read(PIPE_BYTES) if select([process.stdout], [], [], 0)[0] else b""
            time.sleep(0.3)
            getattr(cluster, fault)(leader)
            cluster.resume(max(followers))
            after, _ = process.communicate(timeout=120)
        if fault == "pause":
            cluster.kill(leader)

        lines = (before + after).decode().splitlines()
        assert process.returncode == 0, f"not all records were read: {lines[-5:]}"
        assert [line for line in lines if " key-" in line] == record_lines(language, COUNT)
        assert b"retrying produce" in after and b"retrying fetch" in after
        with connect(",".join(followers.values())) as client:
            assert client.admin.list_offsets("numbers") == [COUNT]


@pytest.mark.long
def test_benchmark_runs_and_verifies_every_case() -> None:
    example("go")  # skips without Go
    options = ["--rounds=1", "--seconds=1", "--warm-up=0", "--flush=async", "--batches=2", "--in-flight=2"]
    assert output_of(sys.executable, "bench/grpc_api.py", *options).count("| async, ") == 9
