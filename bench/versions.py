"""Compares two versions of logcluster in alternating runs. Prints JSON on stdout and a table on stderr.

    python bench/versions.py --old COMMIT                          # against the checkout this file is in
    python bench/versions.py --old COMMIT --work spread-100 ack --flush-mode sync --rounds 5
    python bench/versions.py --old HEAD --new-python OTHER         # the same code on two interpreters
    python bench/versions.py --old HEAD --new-env LOGCLUSTER_NODE_EVENT_LOOP=uvloop

A ratio is new / old: the median over adjacent pairs of measurements, with its quartiles. Read those of CPU time first.
`--old HEAD` with nothing else shows the noise. No workload shares its brokers with another. There are two schedules:

- Alone: with many partitions or a coordinator, brokers defer work to their checkpoints. Each measurement therefore has
  a new cluster to itself, and lasts as long as the checkpoint interval.
- Side by side: otherwise both clusters keep running, and take short slices of work in turn, so that changes in the
  machine's speed affect both.

With `--together`, two new clusters work at the same time instead. The rates are then halved, but the ratio of CPU times
is several times more precise on a machine whose speed varies.

Three kinds of clients do the work:

- `go`: franz-go or amqp091-go in bench/compare/load. Needs Go, and versions with the Kafka and AMQP listeners.
- `old`: the client of the old version works for both clusters. So a ratio is about the brokers alone.
  It is the old one, because every later broker understands released clients; the other way round is not promised.
- `own`: each cluster has the client of its version, as after an update of everything. `client_us` compares the clients.

`--old` and `--new` name a commit, or a directory that holds the package `logcluster`. That may be a compiled build, or
the site-packages of another environment.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle, groupby, islice, product
from pathlib import Path
from typing import Any, NamedTuple

import psutil
from programs import CheckedLog, Load, built_generator, running_load
from ratios import BULK_BYTES_PER_S, Figures, compared, processor_s, rounded, settle, table, touch_memory

HERE = Path(__file__).resolve().parent
SIDE = HERE / "versions_side.py"
MODES = ("async", "sync")
LEAD_IN_S = 0.15


class Work(NamedTuple):
    """A workload. The fields from `logs` on are for the Go generator, which writes in bulk without callers."""

    label: str
    clients: Sequence[str] = ("go",)
    modes: Sequence[str] = MODES
    is_alone: bool = False
    logs: int = 1
    callers: int = 0
    driver: str = "kafka"
    flags: Sequence[str] = ()


QUEUES = Work("200 callers, 100 AMQP queues", modes=["sync"], is_alone=True, logs=100, callers=200, driver="amqp")
WORKS = {
    "spread-1": Work("200 callers, 1 partition", callers=200),
    "spread-100": Work("200 callers, 100 partitions", is_alone=True, logs=100, callers=200),
    "spread-1000": Work("200 callers, 1,000 partitions", is_alone=True, logs=1000, callers=200),
    "ack": Work("one 1 KiB record at a time", callers=1),
    "send": Work("await send(), 1 KiB, sequential", ["own"]),
    "transactions": Work("transactions, 20 producers", ["own"], is_alone=True),
    "queues": QUEUES,
    "queues-consumed": QUEUES._replace(label="100 AMQP queues with consumers", flags=["-consume"]),
    "bulk": Work("1 KiB records in bulk"),
    "batches": Work("1 KiB batches, 100 in flight", ["old", "own"]),
    "single": Work("1 KiB batches, sequential", ["old"]),
    "produce": Work("producer, 100 B records", ["own"], ["async"]),
    "large": Work("producer, 1 KiB records", ["own"]),
    "consume": Work("consumer, 100 B records", ["own"], ["async"]),
}
GOALS = ["spread-100", "spread-1000", "ack", "send", "transactions", "queues", "bulk"]
GROUPS = {"goals": GOALS, "others": [name for name in WORKS if name not in GOALS]}
FIGURES = {
    "brokers_us": "broker CPU time, µs",
    "client_us": "client CPU time, µs",
    "per_s": "operations per second",
    "p50_ms": "p50, ms",
    "p99_ms": "p99, ms",
    "python_per_s": "Python client, per second",
    "python_share": "Python client / franz-go",
    "started_mb": "broker RSS at start, MB",
    "resident_mb": "broker RSS afterwards, MB",
}


class Row(NamedTuple):
    """What a pair of measurements runs."""

    work: str
    client: str
    flush_mode: str


class Version(NamedTuple):
    """What one side runs."""

    source: Path
    python: str
    environment: dict[str, str]

    def variables(self) -> dict[str, str]:
        """The whole environment of its processes."""
        path = os.pathsep.join(filter(None, [str(self.source), os.environ.get("PYTHONPATH", "")]))
        # Compiled once, not at every start: the files are new.
        inherited = {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}
        return {**inherited, **self.environment, "PYTHONPATH": path}


class Side:
    """A process of one version that is asked over its pipes."""

    def __init__(self, version: Version, role: str) -> None:
        self._process = subprocess.Popen(
            [version.python, str(SIDE), role],
            env=version.variables(),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def ask(self, request: dict[str, Any] | None = None) -> dict[str, Any]:
        """Its next answer, to the request if there is one."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        if request is not None:
            self._process.stdin.write(json.dumps(request) + "\n")
            self._process.stdin.flush()
        line = self._process.stdout.readline()
        if not line:
            raise SystemExit("a benchmark process exited; see its output above")
        answer: dict[str, Any] = json.loads(line)
        return answer

    def close(self) -> None:
        """End it, and its brokers; they end with it in any case."""
        assert self._process.stdin is not None
        with contextlib.suppress(BrokenPipeError):
            self._process.stdin.close()
        try:
            self._process.wait(30)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()


def source_of(name: str, directory: Path) -> Path:
    """The directory that is named, or the files of a commit, which are put into `directory`."""
    if (Path(name) / "logcluster").is_dir():
        return Path(name).resolve()
    commit = subprocess.run(
        ["git", "-C", str(HERE), "rev-parse", "--verify", "-q", f"{name}^{{commit}}"], capture_output=True, text=True
    )
    if commit.returncode:
        raise SystemExit(f"{name} is neither a commit of this repository nor a directory with the package logcluster")
    directory.mkdir()
    # Not a worktree: that would stay in the repository's list when this program is killed.
    archive = subprocess.Popen(
        ["git", "-C", str(HERE.parent), "archive", commit.stdout.strip()], stdout=subprocess.PIPE
    )
    subprocess.run(["tar", "-x", "-C", str(directory)], stdin=archive.stdout, check=True)
    if archive.wait():
        raise SystemExit(f"git could not extract the files of {name}")
    return directory


class Target:
    """Three new brokers of one version and their clients, which run until the stack is closed."""

    def __init__(self, stack: contextlib.ExitStack, version: Version, generator: str, old: Version) -> None:
        self._version, self._generator = version, generator
        self._cluster = stack.enter_context(contextlib.closing(Side(version, "cluster"))).ask()
        if not Path(self._cluster["package"]).is_relative_to(version.source):
            raise SystemExit(f"the brokers run {self._cluster['package']} instead of the code in {version.source}")
        self._stack, self._old = stack, old
        self._clients: dict[str, Side] = {}
        self._pids = self._cluster["pids"]
        self._started_mb = self._resident_mb()

    def measure(self, row: Row, warm_up_s: float, seconds: float) -> Figures:
        os.sync()
        touch_memory(BULK_BYTES_PER_S * seconds)
        if row.client == "go":
            figures = self._generate(WORKS[row.work], row.flush_mode, warm_up_s, seconds)
        else:
            request = {**self._cluster, **row._asdict(), "warm_up_s": warm_up_s, "seconds": seconds}
            figures = self._client(row.client).ask(request) | {"resident_mb": self._resident_mb()}
        return {**figures, "started_mb": self._started_mb}

    def _client(self, kind: str) -> Side:
        if kind not in self._clients:
            version = self._old if kind == "old" else self._version
            self._clients[kind] = self._stack.enter_context(contextlib.closing(Side(version, "load")))
        return self._clients[kind]

    def _resident_mb(self) -> float:
        return statistics.mean(psutil.Process(pid).memory_info().rss for pid in self._pids) / 1e6

    def _generate(self, work: Work, flush_mode: str, warm_up_s: float, seconds: float) -> dict[str, float]:
        flags = {"driver": work.driver, "logs": work.logs, "setting": f"flush.mode={flush_mode}"}
        with running_load(self._generator, flags, [*work.flags, *self._cluster[work.driver]]) as load:
            figures = self._step(load, work, warm_up_s, seconds)
        if not work.callers:
            arguments = [str(HERE / "compare/python_load.py"), self._cluster["bootstrap"], flush_mode]
            with running_load(self._version.python, {}, arguments, self._version.variables()) as load:
                per_s = self._step(load, work, warm_up_s, seconds)["per_s"]
            figures |= {"python_per_s": per_s, "python_share": per_s / figures["per_s"]}
        return figures

    def _step(self, load: Load, work: Work, warm_up_s: float, seconds: float) -> dict[str, float]:
        log, step = CheckedLog(load), {"size_bytes": 1024, "callers": work.callers}
        log.warm_up(work.logs, **step, seconds=warm_up_s)
        brokers_s, client_s = processor_s(self._pids), processor_s([load.pid])
        begin = time.perf_counter()
        result = log.step(**step, lead_in_s=LEAD_IN_S, seconds=seconds)
        figures = {
            # Bulk writes are acknowledged in bursts, which a short fixed interval would count by chance.
            "per_s": result["per_s"] if work.callers else result["acknowledged"] / (time.perf_counter() - begin),
            "brokers_us": (processor_s(self._pids) - brokers_s) / result["acknowledged"] * 1e6,
            "client_us": (processor_s([load.pid]) - client_s) / result["acknowledged"] * 1e6,
            "resident_mb": self._resident_mb(),
        }
        if waits := [wait_us / 1000 for wait_us, count in result["histogram"] for _ in range(count)]:
            figures |= {"p50_ms": waits[len(waits) // 2], "p99_ms": waits[len(waits) * 99 // 100]}
        log.verify()
        if not work.is_alone:
            load.proceed("delete")
            settle(self._pids, interval_s=0.1)
        return figures


Start = Callable[[contextlib.ExitStack, str], Target]


def turns(rows: Sequence[Row], pairs: int) -> Iterator[tuple[int, Row, str]]:
    """The number, row and version of each measurement. The versions take turns to go first."""
    for number in range(pairs):
        for row in rows:
            for name in ("new", "old") if number % 2 else ("old", "new"):
                yield number, row, name


def alone(rows: Sequence[Row], start: Start, options: argparse.Namespace) -> Iterator[tuple[Row, str, Figures]]:
    for _, row, name in turns(rows, options.rounds):
        with contextlib.ExitStack() as stack:
            yield row, name, start(stack, name).measure(row, options.warm_up, options.alone_seconds)


def together(rows: Sequence[Row], start: Start, options: argparse.Namespace) -> Iterator[tuple[Row, str, Figures]]:
    for names, row in product(islice(cycle([("old", "new"), ("new", "old")]), options.rounds), rows):
        with contextlib.ExitStack() as stack, ThreadPoolExecutor() as threads:
            targets = [start(stack, name) for name in names]
            running = [threads.submit(one.measure, row, options.warm_up, options.alone_seconds) for one in targets]
            yield from ((row, name, figures.result()) for name, figures in zip(names, running, strict=True))


def side_by_side(rows: Sequence[Row], start: Start, options: argparse.Namespace) -> Iterator[tuple[Row, str, Figures]]:
    with contextlib.ExitStack() as stack:
        targets = {name: start(stack, name) for name in ("old", "new")}
        for number, row, name in turns(rows, options.rounds * options.slices):
            yield row, name, targets[name].measure(row, 0.05 if number else options.seconds, options.seconds)


def chosen_rows(options: argparse.Namespace) -> list[Row]:
    names = dict.fromkeys(name for given in options.work for name in GROUPS.get(given, [given]))
    rows = [Row(name, client, mode) for name in names for client in WORKS[name].clients for mode in WORKS[name].modes]
    return [row for row in rows if row.client in options.client and row.flush_mode in options.flush_mode]


def measure(versions: dict[str, Version], options: argparse.Namespace) -> Iterator[dict[str, Any]]:
    """Yield the result of each row."""
    chosen, begin = chosen_rows(options), time.monotonic()
    needs_go = any(row.client == "go" for row in chosen)
    with built_generator("compare/load") if needs_go else contextlib.nullcontext("") as generator:

        def start(stack: contextlib.ExitStack, name: str) -> Target:
            return Target(stack, versions[name], generator, versions["old"])

        for work, rows in groupby(chosen, lambda row: row.work):
            runs: dict[Row, dict[str, list[Figures]]] = {row: {"old": [], "new": []} for row in rows}
            schedule = together if options.together else alone if WORKS[work].is_alone else side_by_side
            for row, name, figures in schedule(list(runs), start, options):
                runs[row][name].append(figures)
                print(
                    f"{time.monotonic() - begin:4.0f} s ", *row, f"{name}: {figures['per_s']:,.0f}/s", file=sys.stderr
                )
            for row, sides in runs.items():
                pairs = list(zip(sides["old"], sides["new"], strict=True))
                yield {**row._asdict(), "figures": compared(pairs), "runs": sides}


def show(results: list[dict[str, Any]]) -> str:
    """Each figure of both versions, and its ratio."""
    rows = []
    for result in results:
        names = [WORKS[result["work"]].label, result["flush_mode"], result["client"]]
        for name, label in FIGURES.items():
            if figure := result["figures"].get(name):
                ratio = f"{figure['ratio']:.2f} ({figure['ratio_low']:.2f} to {figure['ratio_high']:.2f})"
                rows.append([*names, label, rounded(figure["first"]), rounded(figure["second"]), ratio])
                names = ["", "", ""]
    return table(["work", "flush.mode", "client", "figure", "old", "new", "new / old"], rows)


def variable(text: str) -> tuple[str, str]:
    """NAME=VALUE."""
    name, sign, value = text.partition("=")
    if not sign or not name:
        raise argparse.ArgumentTypeError(f"{text} is not NAME=VALUE")
    return name, value


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--old", required=True, metavar="COMMIT", help="a commit, or a directory")
    parser.add_argument("--new", default=str(HERE.parent), metavar="DIRECTORY", help="a directory, or a commit")
    parser.add_argument("--python", default=sys.executable, metavar="INTERPRETER", help="interpreter for both versions")
    add = parser.add_argument
    add("--rounds", type=int, default=3, help="default: %(default)s")
    add("--together", action="store_true", help="load both versions at the same time, for --alone-seconds")
    add("--slices", type=int, default=2, help="pairs per round, side by side (default: %(default)s)")
    add("--seconds", type=float, default=0.7, help="of each such slice (default: %(default)s)")
    add("--alone-seconds", type=float, default=5, help="a multiple of the checkpoint interval (default: %(default)s)")
    add("--warm-up", type=float, default=1.5, help="seconds before a measurement alone (default: %(default)s)")
    add("--work", nargs="+", choices=[*GROUPS, *WORKS], default=list(GROUPS), help=f"goals: {', '.join(GOALS)}")
    add("--client", nargs="+", choices=["go", "old", "own"], default=["go", "old", "own"], help="default: all")
    add("--flush-mode", nargs="+", choices=MODES, default=MODES, help="default: both")
    for name in ("old", "new"):
        parser.add_argument(f"--{name}-python", metavar="INTERPRETER", help=f"for the {name} version")
        parser.add_argument(f"--{name}-env", action="append", type=variable, default=[], metavar="NAME=VALUE")
    options = parser.parse_args()
    if min(options.rounds, options.slices, options.seconds, options.alone_seconds, options.warm_up) <= 0:
        parser.error("counts and durations must be positive")
    if not chosen_rows(options):
        parser.error("no workload matches --work, --client and --flush-mode")
    with tempfile.TemporaryDirectory(prefix="logcluster-versions-") as temporary:
        versions = {
            name: Version(
                source_of(getattr(options, name), Path(temporary) / name),
                getattr(options, f"{name}_python") or options.python,
                dict(getattr(options, f"{name}_env")),
            )
            for name in ("old", "new")
        }
        python = {
            name: subprocess.check_output([version.python, "-V"], text=True).split()[1]
            for name, version in versions.items()
        }
        results: list[dict[str, Any]] = []
        try:
            results.extend(measure(versions, options))
        finally:  # a failure or an interruption keeps the finished workloads
            print(json.dumps({**vars(options), "python": python, "results": results}, indent=2))
            print(show(results), file=sys.stderr)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that temporary files are deleted
    main()
