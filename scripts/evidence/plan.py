"""The campaign: every part there is. Parts come from the catalogues and the test files, and keep their names."""

from __future__ import annotations

import dataclasses
import os
import random
import re
import shutil
import tomllib
import zlib
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from chaos.fuzz.targets import TARGETS
from chaos.matrix import generated
from chaos.network import why_no_namespaces
from chaos.report.verdicts import VERDICTS
from chaos.runner import programs_of
from chaos.scenario import Scenario, written
from chaos.security import supports_security
from chaos.targets import make_target
from logcluster_sim.ablations import ABLATIONS
from logcluster_sim.lasting.cases import CASES as LASTING_CASES
from logcluster_sim.run import PARTS
from scripts.evidence import readers
from scripts.evidence.part import SCRATCH, Part, Step

WORKLOADS: Final = tuple(part.replace("_", "-") for part in PARTS)
CRASH_SHARDS: Final = 100
LASTING_SHARDS: Final = 12
FUZZ_S: Final = 600
SHORT_FUZZ_S: Final = 30
SHORT_FUZZ_TARGETS: Final = 6
COMBINED_ROUNDS: Final = 2
COMBINED_SEEDS: Final = 6
MIXED: Final = "--moves --brokers 5 --transactions --queues --kafka --racks"
FIXED_SEEDS: Final = {
    "default": range(31, 601),
    **dict.fromkeys(("transactions", "queues", "kafka", "routing", "mqtt", "sqs", "moves"), range(1, 101)),
    "tiering": range(1, 61),
    "mixed": range(1, 51),
}
TEST_KINDS: Final = {
    "integration": "cluster",
    "e2e": "cluster",
    "simulation": "simulation",
    "differential": "differential",
    "kubelet": "kubelet",
}
"""By folder. Every other folder counts as "unit"."""
SUITE_TOOLS: Final = {("amqp-suites", "go"): ["go"], ("amqp-suites", "celery"): ["redis-server"]}
SUITE_MINUTES: Final = {"amqp-suites": 3, "sqs-suites": 3, "bounds": 8}
COMPILED_SCENARIOS: Final = (
    "leader-kill double-failover quick-reboot group-under-fire queue-under-fire running-totals kafka-clients"
)
UVLOOP: Final = "env LOGCLUSTER_NODE_EVENT_LOOP=uvloop"
JUNIT: Final = f"--junitxml={SCRATCH}/{readers.JUNIT_FILE}"
BUILD: Final = Step(["scripts/compiled"], skip_status=3, needs="a C compiler")
BUILD_TESTS: Final = "tests/e2e/test_compiled_build.py"
AGAINST_RABBITMQ: Final = "tests/differential/test_against_rabbitmq.py"
NOT_LONG: Final = ("-m", "not long")


def campaign(root: Path, commit: str) -> list[Part]:
    """All parts. Fresh seeds are derived from the hash of the commit."""
    seed = int(commit[:7], 16) + 1
    files: dict[str, list[str]] = {}
    for path in sorted(path.relative_to(root) for path in (root / "tests").rglob("test_*.py")):
        files.setdefault(TEST_KINDS.get(path.parts[1], "unit"), []).append(path.as_posix())
    soak = _chaos_step(f"python -m chaos soak --hours 2 --seed {seed} --json")
    return [
        Part("gate/small", [_step("scripts/test")], 11, read=readers.gate_results),
        Part("gate/medium", [_step("scripts/test --medium")], 18, read=readers.gate_results),
        *_tests(files),
        *(dataclasses.replace(part, steps=[BUILD, *part.steps]) for part in _compiled(root, files)),
        *_suites(root, files),
        *_simulator(seed),
        *_fuzz(root, seed),
        *_chaos(),
        Part("soak", [soak], 135, read=readers.chaos_results),
    ]


def _step(words: str, *more: str) -> Step:
    return Step([*words.split(), *more])


def _chaos_step(words: str, *more: str) -> Step:
    """The ledger then tells lost data from a missed limit."""
    failures = {
        status: " or ".join(meaning.words.lower() for meaning in VERDICTS.values() if meaning.status == status)
        for status, _, _ in VERDICTS.values()
    }
    return dataclasses.replace(_step(words, *more), failures=failures)


def _shards(names: Iterable[str], count: int) -> Iterator[tuple[str, list[str]]]:
    """A name stays in its shard when others are added, so that the ledger's history of a shard keeps its meaning."""
    shards: dict[int, list[str]] = {}
    for name in names:
        shards.setdefault(zlib.crc32(name.encode()) % count, []).append(name)
    return ((f"{index + 1:02}", shards[index]) for index in sorted(shards))


def _absent(tools: Sequence[str]) -> list[str]:
    return [tool for tool in tools if shutil.which(tool) is None]


def _pytest(name: str, minutes: float, *arguments: str, prefix: str = "") -> Part:
    seed = os.environ.get("TEST_SEED", "1")
    words = f"{prefix} pytest -q -p no:rerunfailures --randomly-seed={seed} --hypothesis-seed={seed} {JUNIT}"
    return Part(name, [_step(words, *arguments)], minutes, read=readers.pytest_results)


def _workers(kind: str) -> list[str]:
    return ["-n", os.environ.get("TEST_WORKERS", "2"), "--dist", "loadfile" if kind == "cluster" else "worksteal"]


def _long(name: str, count: int, *arguments: str, prefix: str = "") -> Iterator[Part]:
    """Sharded by test instead of by file, because a few files hold most of the long tests."""
    for number in range(1, count + 1):
        yield _pytest(f"{name}-{number:02}", 3, "-m", "long", f"--shard={number}/{count}", *arguments, prefix=prefix)


def _folders(files: Iterable[str]) -> list[str]:
    return sorted({"/".join(file.split("/")[:2]) for file in files})


def _tests(files: dict[str, list[str]]) -> Iterator[Part]:
    yield from _long("long/virtual", 30, *_workers("unit"), *_folders([*files["unit"], *files["simulation"]]))
    yield from _long("long/cluster", 30, f"--ignore={BUILD_TESTS}", *_folders(files["cluster"]))
    for number, shard in _shards(files["cluster"], 10):
        yield _pytest(f"uvloop/{number}", 3, *_workers("cluster"), *NOT_LONG, *shard, prefix=UVLOOP)


def _compiled(root: Path, files: dict[str, list[str]]) -> Iterator[Part]:
    yield dataclasses.replace(_pytest("compiled/build", 6, BUILD_TESTS), is_single_core=True)
    patching: list[str] = []
    for line in (root / "tests/pure_python.txt").read_text(encoding="utf-8").splitlines():
        if line.startswith("tests/"):
            patching += sorted(str(path.relative_to(root)) for path in root.glob(line)) if "*" in line else [line]
    compiled, without = "scripts/compiled", [f"--deselect={test}" for test in patching]
    for kind in ("unit", "cluster"):
        for number, shard in _shards(files[kind], 10):
            arguments = [*_workers(kind), *NOT_LONG, *without, *shard]
            yield _pytest(f"compiled/{kind}-{number}", 2, *arguments, prefix=compiled)
    yield from _long("compiled/long", 10, *_workers("unit"), *without, *_folders(files["unit"]), prefix=compiled)
    for number, shard in _shards(patching, 3):
        pure = f"env LOGCLUSTER_PURE=1 {compiled}"
        yield _pytest(f"compiled/pure-{number}", 10, *_workers("unit"), *shard, prefix=pure)
    seeds = _step(f"{compiled} logcluster sim run --seeds 1..200 --keep-going")
    yield Part("compiled/sim", [seeds], read=readers.counted("seeds", 200))
    scenarios = _chaos_step(f"{UVLOOP} {compiled} python -m chaos run --json {COMPILED_SCENARIOS}")
    yield Part("compiled/chaos", [scenarios], read=readers.chaos_results)


def _suites(root: Path, files: dict[str, list[str]]) -> Iterator[Part]:
    yield _pytest("differential", 8, *(file for file in files["differential"] if file != AGAINST_RABBITMQ))
    yield _pytest("differential-rabbitmq", 3, AGAINST_RABBITMQ)
    for script in sorted((root / "scripts").glob("test-*")):
        group, command = script.name.removeprefix("test-"), f"scripts/{script.name}"
        if group == "kubelet":
            for file in files["kubelet"]:
                step = Step([command, JUNIT, file], skip_status=3, needs="a machine that can run a kubelet")
                yield Part(f"kubelet/{Path(file).stem.removeprefix('test_')}", [step], 15, read=readers.pytest_results)
        elif cases := re.search(r"\$\{\*:-([a-z ]+)\}", script.read_text(encoding="utf-8")):  # its default arguments
            for case in cases[1].split():
                missing = partial(_absent, SUITE_TOOLS.get((group, case), []))
                yield Part(f"{group}/{case}", [_step(command, case)], SUITE_MINUTES.get(group, 10), missing=missing)
        else:
            yield Part(group, [_step(command)])


def _simulator(seed: int) -> Iterator[Part]:
    for label, names in _shards(ABLATIONS, 3):
        step = _step("logcluster sim ablate --known -o json", *names)
        yield Part(f"ablations/{label}", [step], 4, read=readers.counted("ablations caught", len(names)))
    for label, names in _shards(LASTING_CASES, LASTING_SHARDS):
        step, read = (
            _step(f"logcluster sim lasting --seed {seed} --jobs 1", *names),
            readers.counted("cases", len(names)),
        )
        yield Part(f"lasting/{label}", [step], 4.5, is_single_core=True, read=read)
    first = seed * 10_000
    for number, workloads in enumerate(_combinations(random.Random(seed)), 1):
        flags = " ".join(f"--{workload}" for workload in workloads)
        yield _seeds(f"sim-combined/{number:02}", flags, range(first, first + COMBINED_SEEDS), minutes=2)
        first += COMBINED_SEEDS
    for workload, count in (("default", 600), *((name, 200) for name in (*WORKLOADS, "mixed"))):
        yield from _seeds_of_workload("sim", workload, range(first, first + count))
        first += count
    for workload, seeds in FIXED_SEEDS.items():
        yield from _seeds_of_workload("sim-fixed", workload, seeds)
    for shard in range(1, CRASH_SHARDS + 1):
        step = _step(f"logcluster sim crash-points --shard {shard}/{CRASH_SHARDS} -o json")
        yield Part(f"crash-points/{shard:03}", [step], 2, read=readers.crash_cases)


def _combinations(rng: random.Random) -> Iterator[Sequence[str]]:
    """In each round, every workload meets two or three others. A standby run has a workload of its own."""
    workloads = [workload for workload in WORKLOADS if workload != "standby"]
    count = len(workloads) // 3
    for _ in range(COMBINED_ROUNDS):
        rng.shuffle(workloads)
        yield from (workloads[index::count] for index in range(count))
    yield ["standby"]


def _seeds_of_workload(group: str, workload: str, seeds: range) -> Iterator[Part]:
    flags = {"default": "", "mixed": MIXED}.get(workload, f"--{workload}")
    size = 20 if workload in ("standby", "mixed", "tiering", "backup", "messaging") else 40
    for number, start in enumerate(range(0, len(seeds), size), 1):
        yield _seeds(f"{group}/{workload}-{number}", flags, seeds[start : start + size], minutes=6)


def _seeds(name: str, flags: str, seeds: range, *, minutes: float) -> Part:
    words = f"logcluster sim run --seeds {seeds[0]}..{seeds[-1]} {flags} --keep-going --jobs 1"
    step, read = _step(words, f"--save=sim-failures/{name}"), readers.counted("seeds", len(seeds))
    return Part(name, [step], minutes, is_single_core=True, read=read)


def _fuzz(root: Path, seed: int) -> Iterator[Part]:
    project = tomllib.loads((root / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    # On a platform that atheris does not support, the requirement's marker makes pip install nothing.
    pip = _step(f"python -m pip install --quiet --target {SCRATCH}", *project["optional-dependencies"]["fuzz"])
    install = Step(pip.command, skip_status=1, needs="atheris from the package index")

    def part(name: str, targets: Sequence[str], seconds: int) -> Part:
        words = f"env PYTHONPATH={SCRATCH} python -m chaos.fuzz --seconds {seconds} --seed {seed}"
        steps = [install, *(_step(words, target) for target in targets)]
        return Part(name, steps, 1 + len(targets) * seconds / 60, is_single_core=True, read=readers.fuzz_inputs)

    yield part("fuzz-short", random.Random(seed).sample(sorted(TARGETS), SHORT_FUZZ_TARGETS), SHORT_FUZZ_S)
    yield from (part(f"fuzz/{name}", [name], FUZZ_S) for name in TARGETS)


def _chaos() -> Iterator[Part]:
    best = "processes" if why_no_namespaces() else "netns"
    for name, scenario in written().items():
        target = "processes" if scenario.standby_brokers or scenario.object_store else best
        yield _scenario(f"chaos/{name}", scenario, target)
        if supports_security(scenario) and not scenario.ablations:
            yield _scenario(f"chaos-secure/{name}", scenario, target, "--secure")
    for name, scenario in generated().items():
        yield _scenario(f"chaos-matrix/{name}", scenario, best)


def _scenario(name: str, scenario: Scenario, target: str, *options: str) -> Part:
    def missing() -> list[str]:
        # The suite would leave out an unsupported fault, and pass.
        supported = {item.name for item in make_target(target).preflight() if item.is_supported}
        needed = set(scenario.capabilities())
        tools = _absent([tool for kind in programs_of(scenario) for tool in kind.tools])
        return [*tools, *(f"the chaos capability {capability}" for capability in sorted(needed - supported))]

    steps = [_chaos_step(f"python -m chaos run --json --target {target}", *options, scenario.name)]
    minutes = (scenario.duration_s + 20) / 60
    return Part(name, steps, minutes, read=readers.chaos_results, missing=missing)
