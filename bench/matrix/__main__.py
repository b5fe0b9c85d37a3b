"""Times every feature through every interface, beside Apache Kafka, RabbitMQ and ElasticMQ.

Prints tables, and saves them as JSON. Requires Linux, Go, Node.js, Java, Maven, and micromamba or conda. The exit
code is 1 if a cell fails. docs/reference/benchmarks.md describes the method.

    python -m bench.matrix
    python -m bench.matrix --rows queue delay --interfaces go amqp --runs small --peers
"""

from __future__ import annotations

import argparse
import signal
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from itertools import cycle, product
from pathlib import Path

import msgspec

from bench import publishing
from bench.compare.rounds import FAILURES
from bench.matrix import systems, tables
from bench.matrix.cases import INPUTS, INTERFACES, ROWS, RUNS, TOPIC_INTERFACES
from bench.matrix.cells import Cells
from bench.matrix.generators import Generators, build
from bench.matrix.systems import PEERS
from bench.matrix.tables import OURS, Cell, Results
from bench.publishing import MEASUREMENTS, absolute

PARTS = {"rows": ROWS, "interfaces": INTERFACES, "runs": RUNS, "peers": PEERS}
JUST_IN_TIME = ("java", "typescript")
WARM_UP_STEP_S = 0.7


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m bench.matrix", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    for name, choices in PARTS.items():
        count = "*" if name == "peers" else "+"
        parser.add_argument(f"--{name}", nargs=count, choices=choices, default=[*choices], help="default: all")
    add = parser.add_argument
    add("--seconds", type=float, default=2, help="time limit of each cell (default: %(default)s)")
    add("--jvm-warm-up", type=float, default=90, metavar="SECONDS", help="of a peer (default: %(default)s)")
    add("--cache", type=absolute, default="~/.cache/logcluster-compare", help="for programs and data")
    add("--output", type=Path, default="build/matrix.json", help="default: %(default)s")
    add("--publish", action="store_true", help="record a complete run in bench/measurements.toml")
    options = parser.parse_args()
    if options.publish and any(getattr(options, name) != parser.get_default(name) for name in PARTS):
        parser.error("--publish requires the whole matrix")
    if options.seconds <= 0:
        parser.error("--seconds must be positive")
    return options


def chosen_cells(options: argparse.Namespace) -> list[Cell]:
    """Cells that are compared follow each other, because the machine's speed varies from minute to minute."""
    cells = []
    for name, row, interface in product(INPUTS, options.rows, INTERFACES):
        runs = [run for run in options.runs if RUNS[run].input == name]
        if interface in options.interfaces and interface in ROWS[row].interfaces:
            cells += [Cell(run, OURS, row, interface) for run in runs]
        for system in options.peers if name in runs else ():
            peer = PEERS[system]
            if peer.interface == interface and peer.offers(row) and set(peer.compared) & set(options.interfaces):
                cells.append(Cell(name, system, row, interface))
    return cells


def start_clusters(stack: ExitStack, cells: Sequence[Cell], options: argparse.Namespace) -> dict[Cell, Cells]:
    """Start and warm up the clusters of the cells, and return what measures each."""
    commands = {name: build(name, options.cache) for name in {"kafka", *options.interfaces}}
    clusters: dict[tuple[str, bool], list[Cell]] = {}
    for cell in cells:
        clusters.setdefault((cell.system, RUNS[cell.run].is_secure), []).append(cell)
    benches = {}
    for (system, is_secure), own in clusters.items():
        start = partial(systems.logcluster, is_secure=is_secure) if system == OURS else PEERS[system].start
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="data-", dir=options.cache)))
        servers = stack.enter_context(start(folder, options.cache))
        generators = Generators(stack, commands, servers)
        for run in {cell.run for cell in own}:
            bench = Cells(generators, servers, INPUTS[RUNS[run].input], folder / f"{run}.jsonl")
            in_run = [cell for cell in own if cell.run == run]
            bench.prepare({ROWS[cell.row].topic for cell in in_run if cell.interface in TOPIC_INTERFACES} - {""})
            benches |= dict.fromkeys(in_run, bench)
        warm_up(own, benches, options.jvm_warm_up if system != OURS and PEERS[system].is_jvm else 0)
    return benches


def warm_up(cells: Sequence[Cell], benches: Mapping[Cell, Cells], servers_s: float) -> None:
    """Run each kind of work once, for internal topics, and again in each client with a just-in-time compiler."""
    deadline = time.monotonic() + servers_s
    kinds: dict[object, Cell] = {}
    for cell in cells:
        row = ROWS[cell.row]
        kinds.setdefault((row.action, row.delay_ms, cell.interface in JUST_IN_TIME and cell.interface), cell)
    for number, cell in enumerate(cycle(kinds.values())):
        if number >= len(kinds) and time.monotonic() > deadline:
            return
        with suppress(*FAILURES):  # the measurement reports it
            benches[cell].measure(ROWS[cell.row], cell.interface, WARM_UP_STEP_S)


def main() -> int:
    options, results, begin = parse(), Results(), time.monotonic()
    for folder in (options.cache, options.output.parent):
        folder.mkdir(parents=True, exist_ok=True)
    cells, commit = chosen_cells(options), publishing.commit()
    with ExitStack() as stack:
        benches = start_clusters(stack, cells, options)
        for cell in cells:
            name = ", ".join(msgspec.structs.astuple(cell))
            try:
                rate = benches[cell].measure(ROWS[cell.row], cell.interface, options.seconds)
                results.rates.append((cell, rate))
                print(f"{time.monotonic() - begin:4.0f} s  {name}: {rate:,.0f}/s", file=sys.stderr)
            except FAILURES as error:
                results.problems.append(f"{name}: {error}")
                print(results.problems[-1], file=sys.stderr)
            options.output.write_bytes(msgspec.json.encode(results))
    machine = publishing.machine(options.cache)
    print(publishing.markdown([f"Commit `{commit}`, on {machine}.", *tables.parts(results), *tables.gaps(results)]))
    if options.publish and not results.problems:
        command = f"python -m bench.matrix --seconds {options.seconds:g} --jvm-warm-up {options.jvm_warm_up:g}"
        fields = {"machine": machine, "build": "plain", "command": command, "commit": commit}
        recorded = publishing.with_entry(MEASUREMENTS.read_text("utf-8"), "matrix", fields, tables.parts(results))
        MEASUREMENTS.write_text(recorded, "utf-8")
        print("Recorded. Run scripts/generate-reference to update the manual.", file=sys.stderr)
    return bool(results.problems)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the servers are stopped
    sys.exit(main())
