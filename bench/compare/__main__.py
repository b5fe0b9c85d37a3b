"""Measures write throughput and latency under load beside Apache Kafka, RabbitMQ, NATS JetStream and Redis.

Writes results.json, results.md and three charts. Requires Linux and Go. Servers that are not found are fetched with
micromamba or conda, Maven and Go. The exit code is 1 if a system is missing or fails.

With --spread, it measures 200 callers on many partitions and queues instead, and writes spread.json and spread.md. Each
load has its own section in the manual, so either can be published without repeating the other.
"""

from __future__ import annotations

import argparse
import signal
import sys
from collections.abc import Sequence
from pathlib import Path

from bench.compare import charts, installs, rounds, tables
from bench.compare.results import LABELS, SHAPES, Results
from bench.compare.systems import SPREAD_SYSTEMS, SYSTEMS
from bench.publishing import MEASUREMENTS, absolute, commit, machine

DOCS = installs.ROOT / "docs"


def parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m bench.compare", description=__doc__)
    add = parser.add_argument
    add("--systems", nargs="+", choices=SYSTEMS, help="default: all that support the load")
    add("--spread", action="store_true", help="measure the spread load")
    add("--rounds", type=int, default=4, help="default: %(default)s")
    add("--seconds", type=float, default=5, help="measured time of each step (default: %(default)s)")
    add("--rates", nargs="+", type=int, default=[4_000, 20_000, 100_000], help="records/s (default: %(default)s)")
    add("--jvm-warm-up", type=float, default=180, metavar="SECONDS", help="default: %(default)s")
    add("--cache", type=absolute, default="~/.cache/logcluster-compare", help="for programs (default: %(default)s)")
    add("--data", type=absolute, help="directory on the disk to measure (default: the cache)")
    add("--output", type=absolute, default="build/comparison", help="default: %(default)s")
    add("--redraw", action="store_true", help="use the JSON file in the output directory instead of measuring")
    add(
        "--publish",
        action="store_true",
        help="also record the run in bench/measurements.toml, if it is complete or with --redraw",
    )
    for name, system in SYSTEMS.items():
        add(f"--{name}", type=absolute, metavar="PATH", help=system.path_help)
    options = parser.parse_args(arguments)
    if min(options.rounds, options.seconds, *options.rates) <= 0:
        parser.error("--rounds, --seconds and --rates must be positive")
    options.rates = sorted(set(options.rates))
    supported = SPREAD_SYSTEMS if options.spread else list(SYSTEMS)
    options.systems = options.systems or supported
    if not set(options.systems) <= set(supported):
        parser.error(f"--spread supports only {', '.join(supported)}")
    return options


def command(options: argparse.Namespace) -> str:
    """The command that repeats the run, without this machine's paths."""
    load = "--spread" if options.spread else f"--rates {' '.join(map(str, options.rates))}"
    systems = "" if set(options.systems) == set(SYSTEMS) else f" --systems {' '.join(options.systems)}"
    return (
        f"python -m bench.compare --rounds {options.rounds} --seconds {options.seconds:g} "
        f"{load} --jvm-warm-up {options.jvm_warm_up:g}{systems}"
    )


def measure(options: argparse.Namespace, path: Path) -> None:
    data = options.data or options.cache
    for folder in (options.cache, options.output, data):
        folder.mkdir(parents=True, exist_ok=True)
    generator = installs.generator(options.cache)
    results, found = Results(command(options), machine(data), is_spread=options.spread, commit=commit()), {}
    for name in (name for name in SYSTEMS if name in options.systems):
        try:
            found[name], version = SYSTEMS[name].find(getattr(options, name), options.cache)
            results.versions[LABELS[name].replace(",", "")] = version
        except rounds.FAILURES as error:
            results.problems.append(f"{LABELS[name]} is missing: {error}. Give its path with `--{name}`")
            print(results.problems[-1], file=sys.stderr)
    shapes = list(SHAPES) if options.spread else []
    plan = rounds.Plan(generator, data, options.rounds, options.rates, options.seconds, options.jvm_warm_up, shapes)
    rounds.run(plan, found, results, path)


def main(arguments: Sequence[str] | None = None) -> int:
    options = parse(arguments)
    path = options.output / ("spread.json" if options.spread else "results.json")
    if not options.redraw:
        measure(options, path)
    results = Results.load(path)
    text = tables.markdown(results)
    print(text)
    path.with_suffix(".md").write_text(text)
    if not results.measurements:
        return 1
    charts.draw(results, options.output)
    is_complete = results.finished and not results.problems
    if options.publish and (is_complete or options.redraw):
        MEASUREMENTS.write_text(tables.recorded(MEASUREMENTS.read_text(encoding="utf-8"), results), encoding="utf-8")
        charts.draw(results, DOCS / "images")
        print("Recorded. Run scripts/generate-reference to update the manual.", file=sys.stderr)
    elif options.publish:
        print("The run is incomplete. To publish it anyway, use --redraw --publish.", file=sys.stderr)
    return 0 if is_complete else 1


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the servers are stopped
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit("Interrupted. Use --redraw to see the measurements so far.")
    except rounds.FAILURES as failure:
        sys.exit(f"error: {failure}")
