"""The parts of the full test. They come from the catalogues and the test files, and have the same names everywhere."""

from __future__ import annotations

import dataclasses
import math
import os
import re
import shutil
import tomllib
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

from chaos.foreign.clients import KINDS as FOREIGN_CLIENTS
from chaos.matrix import generated
from chaos.network import why_no_namespaces
from chaos.scenario import Scenario, written
from chaos.security import supports_security
from chaos.targets import make_target
from evidence import readers
from evidence.part import PRODUCT, SCRATCH, Part, Step
from fuzz.targets import TARGETS
from logcluster.sim.ablations import ABLATIONS
from logcluster.sim.run import RunOptions

Item = TypeVar("Item")
CRASH_SHARDS: Final = 20
FUZZ_S: Final = 600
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
COMPILED_SCENARIOS: Final = (
    "leader-kill double-failover quick-reboot group-under-fire queue-under-fire running-totals kafka-clients"
)
UVLOOP: Final = "env LOGCLUSTER_NODE_EVENT_LOOP=uvloop"
JUNIT: Final = f"--junitxml={SCRATCH}/{readers.JUNIT_FILE}"
BUILD: Final = Step(["scripts/compiled"], skip_status=3, needs="a C compiler")
BUILD_TESTS: Final = "tests/e2e/test_compiled_build.py"
FUZZ_INPUTS: Final = (*PRODUCT, "fuzz/", "tests/golden/kafka/", "tests/unit/api/kafka/described_frames.jsonl")
CHAOS_INPUTS: Final = (*PRODUCT, "chaos/", "examples/")


def full_plan(root: Path, code: str) -> list[Part]:
    """All parts. `code` is the hash of the product, from which the fresh seeds are derived."""
    seed = int(code[:7], 16) + 1
    files: dict[str, list[str]] = {}
    for path in sorted(path.relative_to(root) for path in (root / "tests").rglob("test_*.py")):
        files.setdefault(TEST_KINDS.get(path.parts[1], "unit"), []).append(path.as_posix())
    checks = ("ruff format --check .", "ruff check .", "lint-imports", "scripts/site", "mypy", "mypy -p evidence")
    soak = _step(f"python -m chaos soak --hours 2 --seed {seed} --json")
    return [
        Part("checks", [_step(check) for check in checks]),
        *_tests(root, files),
        *map(_after_build, _compiled(root, files)),
        *_suites(root, files),
        *_reading(PRODUCT, _simulator(seed)),
        *_reading(FUZZ_INPUTS, _fuzz(root, seed)),
        *_reading(CHAOS_INPUTS, [*_chaos(), Part("soak", [soak], 135, read=readers.chaos_results)]),
    ]


def _reading(inputs: tuple[str, ...], parts: Iterable[Part]) -> Iterator[Part]:
    return (dataclasses.replace(part, inputs=inputs) for part in parts)


def _step(words: str, *more: str) -> Step:
    return Step([*words.split(), *more])


def _shards(items: Sequence[Item], count: float) -> Iterator[tuple[str, Sequence[Item]]]:
    """Deal the items out in turn, because neighbours tend to be equally slow."""
    whole = math.ceil(count)
    return ((f"{index + 1:02}", items[index::whole]) for index in range(whole))


def _absent(tools: Sequence[str]) -> list[str]:
    return [tool for tool in tools if shutil.which(tool) is None]


def _pytest(name: str, files: Sequence[str], options: Sequence[str], *, prefix: str = "") -> Part:
    seed = os.environ.get("TEST_SEED", "1")
    words = f"{prefix} pytest -q -p no:rerunfailures --randomly-seed={seed} --hypothesis-seed={seed} {JUNIT}"
    return Part(name, [_step(words, *options, *sorted(files))], read=readers.pytest_results)


def _workers(kind: str) -> list[str]:
    return ["-n", os.environ.get("TEST_WORKERS", "2"), "--dist", "loadfile" if kind == "cluster" else "worksteal"]


def _tests(root: Path, files: dict[str, list[str]]) -> Iterator[Part]:
    for kind, size in (("unit", 200), ("simulation", 40), ("cluster", 35)):
        for number, shard in _shards(files[kind], len(files[kind]) / size):
            yield _pytest(f"tests/{kind}-{number}", shard, [*_workers(kind), "-m", "not long"])
    for kind, size in (("unit", 5), ("simulation", 3), ("cluster", 4)):
        # The marked files only balance the shards. The others are included because marks can be imported.
        others = [file for file in files[kind] if file != BUILD_TESTS]
        marked = {file for file in others if "mark.long" in (root / file).read_text(encoding="utf-8")}
        for number, shard in _shards(sorted(others, key=marked.__contains__), len(marked) / size):
            yield _pytest(
                f"long/{kind}-{number}", shard, [*(() if kind == "cluster" else _workers(kind)), "-m", "long"]
            )
    yield _after_build(_pytest("long/compiled-build", [BUILD_TESTS], ["-m", "long"]))
    for number, shard in _shards(files["cluster"], len(files["cluster"]) / 35):
        yield _pytest(f"uvloop/{number}", shard, [*_workers("cluster"), "-m", "not long"], prefix=UVLOOP)


def _after_build(part: Part) -> Part:
    return dataclasses.replace(part, steps=[BUILD, *part.steps])


def _compiled(root: Path, files: dict[str, list[str]]) -> Iterator[Part]:
    """The same as `scripts/test --compiled`."""
    patching: list[str] = []
    for line in (root / "tests/pure_python.txt").read_text(encoding="utf-8").splitlines():
        if line.startswith("tests/"):
            patching += sorted(str(path.relative_to(root)) for path in root.glob(line)) if "*" in line else [line]
    compiled, without = "scripts/compiled", [f"--deselect={test}" for test in patching]
    for kind, size, marks in (("unit", 150, []), ("cluster", 35, ["-m", "not long"])):
        for number, shard in _shards(files[kind], len(files[kind]) / size):
            yield _pytest(f"compiled/{kind}-{number}", shard, [*_workers(kind), *marks, *without], prefix=compiled)
    for number, shard in _shards(patching, 3):
        yield _pytest(f"compiled/pure-{number}", shard, _workers("unit"), prefix=f"env LOGCLUSTER_PURE=1 {compiled}")
    seeds = _step(f"{compiled} logcluster sim run --seeds 1..200 --keep-going")
    yield Part("compiled/sim", [seeds], read=readers.counted("seeds", 200))
    scenarios = _step(f"{UVLOOP} {compiled} python -m chaos run --json {COMPILED_SCENARIOS}")
    yield Part("compiled/chaos", [scenarios], read=readers.chaos_results)


def _suites(root: Path, files: dict[str, list[str]]) -> Iterator[Part]:
    yield _pytest("differential", files["differential"], [])
    for script in sorted((root / "scripts").glob("test-*")):
        group, command = script.name.removeprefix("test-"), f"scripts/{script.name}"
        if group == "kubelet":
            for file in files["kubelet"]:
                step = Step([command, JUNIT, file], skip_status=3, needs="a machine that can run a kubelet")
                yield Part(f"kubelet/{Path(file).stem.removeprefix('test_')}", [step], 15, read=readers.pytest_results)
        elif cases := re.search(r"\$\{\*:-([a-z ]+)\}", script.read_text(encoding="utf-8")):  # its default arguments
            for case in cases[1].split():
                missing = partial(_absent, SUITE_TOOLS.get((group, case), []))
                yield Part(f"{group}/{case}", [_step(command, case)], missing=missing)
        else:
            yield Part(group, [_step(command)])


def _simulator(seed: int) -> Iterator[Part]:
    for number, names in _shards(list(ABLATIONS), len(ABLATIONS) / 80):
        step = _step("logcluster sim ablate --known -o json", *names)
        yield Part(f"ablations/{number}", [step], read=readers.counted("ablations caught", len(names)))
    flags = [field.name for field in dataclasses.fields(RunOptions) if field.default is False]
    first = seed * 10_000
    for workload, count in {"default": 600, **dict.fromkeys(flags, 200), "mixed": 200}.items():
        yield from _seeds("sim", workload, range(first, first + count))
        first += count
    for workload, seeds in FIXED_SEEDS.items():
        yield from _seeds("sim-fixed", workload, seeds)
    for shard in range(1, CRASH_SHARDS + 1):
        step = _step(f"logcluster sim crash-points --shard {shard}/{CRASH_SHARDS} -o json")
        yield Part(f"crash-points/{shard:02}", [step], read=readers.crash_cases)


def _seeds(group: str, workload: str, seeds: range) -> Iterator[Part]:
    flags = {"default": "", "mixed": MIXED}.get(workload, f"--{workload}")
    size = 20 if workload in ("standby", "mixed", "tiering") else 40
    for number, start in enumerate(range(0, len(seeds), size), 1):
        some = seeds[start : start + size]
        words = f"logcluster sim run --seeds {some[0]}..{some[-1]} {flags} --keep-going --jobs 1"
        step, read = _step(words, f"--save=sim-failures/{workload}"), readers.counted("seeds", len(some))
        yield Part(f"{group}/{workload}-{number}", [step], is_single_core=True, read=read)


def _fuzz(root: Path, seed: int) -> Iterator[Part]:
    project = tomllib.loads((root / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    # On a platform that atheris does not support, the requirement's marker makes pip install nothing.
    pip = _step(f"python -m pip install --quiet --target {SCRATCH}", *project["optional-dependencies"]["fuzz"])
    install = Step(pip.command, skip_status=1, needs="atheris from the package index")
    for name in TARGETS:
        step = _step(f"env PYTHONPATH={SCRATCH} python -m fuzz {name} --seconds {FUZZ_S} --seed {seed}")
        yield Part(f"fuzz/{name}", [install, step], FUZZ_S / 60 + 1, is_single_core=True, read=readers.fuzz_inputs)


def _chaos() -> Iterator[Part]:
    best = "processes" if why_no_namespaces() else "netns"
    for name, scenario in written().items():
        target = "processes" if scenario.standby_brokers or scenario.object_store else best
        yield _scenarios(f"chaos/{name}", [scenario], target)
        if supports_security(scenario) and not scenario.ablations:
            yield _scenarios(f"chaos-secure/{name}", [scenario], target, "--secure")
    for number, shard in _shards(list(generated().values()), len(generated()) / 8):
        yield _scenarios(f"chaos/matrix-{number}", shard, best)


def _scenarios(name: str, scenarios: Sequence[Scenario], target: str, *options: str) -> Part:
    used = {clients.options.get("client") for scenario in scenarios for clients in scenario.clients}
    built = [kind for kind in FOREIGN_CLIENTS.values() if kind.name in used and kind.steps]

    def missing() -> list[str]:
        # The suite would leave out an unsupported fault, and pass.
        supported = {item.name for item in make_target(target).preflight() if item.is_supported}
        needed = {capability for scenario in scenarios for capability in scenario.capabilities()}
        tools = _absent([tool for kind in built for tool in kind.tools])
        return [*tools, *(f"the chaos capability {capability}" for capability in sorted(needed - supported))]

    # A client cannot download its libraries from inside a network namespace.
    steps = [
        _step("python -c", f"from chaos.foreign.clients import KINDS; KINDS[{kind.name!r}].make()") for kind in built
    ]
    steps.append(_step(f"python -m chaos run --json --target {target}", *options, *(one.name for one in scenarios)))
    minutes = 1 + sum(scenario.duration_s + 45 for scenario in scenarios) / 60
    return Part(name, steps, minutes, read=readers.chaos_results, missing=missing)
