"""Times every feature through every interface, beside Apache Kafka, RabbitMQ and ElasticMQ.

Prints tables, and saves them as JSON. Requires Linux, Go, Node.js, Java, Maven, and micromamba or conda. The exit
code is 1 if a cell fails.

    python -m bench.matrix
    python -m bench.matrix --rows queue delay --interfaces go amqp --runs small --peers
"""

from __future__ import annotations

import argparse
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack
from functools import partial
from pathlib import Path

import msgspec

from bench import publishing
from bench.compare.rounds import FAILURES
from bench.matrix import systems, tables
from bench.matrix.cases import INPUTS, INTERFACES, ROWS, RUNS, TOPIC_INTERFACES
from bench.matrix.cells import Cells
from bench.matrix.generators import Generators, build
from bench.matrix.systems import PEERS, Servers
from bench.matrix.tables import OURS, Cell, Results
from bench.publishing import MEASUREMENTS, absolute
from logcluster.runtime.build import running_build

JUST_IN_TIME = ("java", "typescript")
WARM_UP_STEP_S = 0.7


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m bench.matrix", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    for name, choices in {"rows": ROWS, "interfaces": INTERFACES, "runs": RUNS, "peers": PEERS}.items():
        count = "*" if name == "peers" else "+"
        parser.add_argument(f"--{name}", nargs=count, choices=choices, default=[*choices], help="default: all")
    add = parser.add_argument
    add("--seconds", type=float, default=2, help="time limit of each cell (default: %(default)s)")
    add("--jvm-warm-up", type=float, default=90, metavar="SECONDS", help="of a peer (default: %(default)s)")
    add("--cache", type=absolute, default="~/.cache/logcluster-compare", help="for programs and data")
    add("--output", type=Path, default="build/matrix.json", help="default: %(default)s")
    add("--publish", action="store_true", help="record the results in bench/measurements.toml, unless a cell fails")
    options = parser.parse_args()
    if options.seconds <= 0:
        parser.error("--seconds must be positive")
    return options


class Matrix:
    """Measures one cluster at a time, and saves the results after each cell."""

    def __init__(self, options: argparse.Namespace, commands: Mapping[str, Sequence[str]], results: Results) -> None:
        self._options, self._commands, self._results = options, commands, results
        self._begin = time.monotonic()

    def measure(
        self, start: Callable[[Path, Path], AbstractContextManager[Servers]], cells: Sequence[Cell], warm_up_s: float
    ) -> None:
        if not cells:
            return
        with ExitStack() as stack:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="data-", dir=self._options.cache)))
            servers = stack.enter_context(start(folder, self._options.cache))
            generators = Generators(stack, self._commands, servers)
            for run in dict.fromkeys(cell.run for cell in cells):
                bench = Cells(generators, servers, INPUTS[RUNS[run].input], folder / "input.jsonl")
                chosen = [cell for cell in cells if cell.run == run]
                bench.prepare({ROWS[cell.row].topic for cell in chosen if cell.interface in TOPIC_INTERFACES} - {""})
                if run == cells[0].run:
                    self._warm_up(bench, chosen, warm_up_s)
                for cell in chosen:
                    self._measure(bench, cell)

    def _warm_up(self, bench: Cells, cells: Sequence[Cell], servers_s: float) -> None:
        """Run each kind of work once, for internal topics, and again in each client with a just-in-time compiler."""
        deadline = time.monotonic() + servers_s
        kinds: dict[object, Cell] = {}
        for cell in cells:
            row = ROWS[cell.row]
            kinds.setdefault((row.action, row.delay_ms, cell.interface in JUST_IN_TIME and cell.interface), cell)
        for cell in kinds.values():
            bench.measure(ROWS[cell.row], cell.interface, WARM_UP_STEP_S)
        while time.monotonic() < deadline:
            for cell in cells:
                bench.measure(ROWS[cell.row], cell.interface, self._options.seconds)

    def _measure(self, bench: Cells, cell: Cell) -> None:
        name = ", ".join(msgspec.structs.astuple(cell))
        try:
            rate = bench.measure(ROWS[cell.row], cell.interface, self._options.seconds)
            self._results.rates.append((cell, rate))
            print(f"{time.monotonic() - self._begin:4.0f} s  {name}: {rate:,.0f}/s", file=sys.stderr)
        except FAILURES as error:
            self._results.problems.append(f"{name}: {error}")
            print(self._results.problems[-1], file=sys.stderr)
        self._options.output.write_bytes(msgspec.json.encode(self._results))


def main() -> int:
    options = parse()
    for folder in (options.cache, options.output.parent):
        folder.mkdir(parents=True, exist_ok=True)
    ours = [
        Cell(run, OURS, row, interface)
        for run in options.runs
        for row in options.rows
        for interface in options.interfaces
        if interface in ROWS[row].interfaces
    ]
    command = " ".join(["python -m bench.matrix", *(word for word in sys.argv[1:] if word != "--publish")])
    results = Results(command, publishing.machine(options.cache), publishing.commit())
    matrix = Matrix(options, {name: build(name, options.cache) for name in {"kafka", *options.interfaces}}, results)
    for name, run in RUNS.items():
        start = partial(systems.logcluster, is_secure=run.is_secure)
        matrix.measure(start, [cell for cell in ours if cell.run == name], warm_up_s=0)
    for name in options.peers:
        peer = PEERS[name]
        compared = [cell for cell in ours if cell.interface in peer.compared and not RUNS[cell.run].is_secure]
        cells = dict.fromkeys(
            Cell(cell.run, name, cell.row, peer.interface) for cell in compared if peer.offers(cell.row)
        )
        matrix.measure(peer.start, list(cells), options.jvm_warm_up if peer.is_jvm else 0)
    parts = tables.parts(results)
    print(publishing.markdown([*parts, *tables.gaps(results)]))
    if options.publish and not results.problems:
        build_name = "plain" if running_build() == "pure" else "compiled"
        conditions = {"machine": results.machine, "build": build_name, "command": command, "commit": results.commit}
        MEASUREMENTS.write_text(publishing.with_entry(MEASUREMENTS.read_text(), "matrix", conditions, parts))
    return bool(results.problems)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the servers are stopped
    sys.exit(main())
