"""Counts the Python calls and bytecodes that three brokers execute per batch. The counts repeat exactly.

    python bench/calls.py                                    # this checkout
    python bench/calls.py COMMIT . --loads 100:sync --functions 40

The brokers run in the simulator of each version, from 0.14.0 on. In each round, every caller writes a keyed 1 KiB
record to a random partition. As in franz-go, each leader gets one idempotent Kafka request with a batch per partition.

What the simulator replaces is not counted: the event loop, sockets, disk threads and files. A resumed coroutine counts
as a call. Deferred work shows in the total for the five seconds after the load, which includes the idle timers.
Compare only counts from the same version of Python.
"""

from __future__ import annotations

import argparse
import json
import re
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from ratios import table
from versions import HERE, Version, source_of

LOADS = ["100:sync", "100:async", "1:sync:1", "1:async:1"]


def load(text: str) -> tuple[str, ...]:
    if found := re.fullmatch(r"([1-9]\d*):(a?sync)(?::([1-9]\d*))?", text):
        return found.groups("200")
    raise argparse.ArgumentTypeError(f"{text} is not PARTITIONS:FLUSH_MODE[:CALLERS]")


def count(source: Path, arguments: list[str]) -> dict[str, Any]:
    # Without -P, bench/kafka would hide the package of that name.
    command = [sys.executable, "-P", str(source / "bench" / "calls_side.py"), *arguments]
    environment = Version(source, sys.executable, {"PYTHONHASHSEED": "0"}).variables()
    return json.loads(subprocess.check_output(command, env=environment))


def costliest(result: dict[str, Any], limit: int) -> str:
    functions = sorted(result["load"].items(), key=lambda item: -item[1][1])[:limit]
    rows = [[name, *(f"{value / result['batches']:.2f}" for value in counts)] for name, counts in functions]
    return table(["Function", "Calls", "Bytecodes"], rows)


def totals(result: dict[str, Any]) -> list[str]:
    calls, bytecodes = (sum(column) / result["batches"] for column in zip(*result["load"].values(), strict=True))
    afterwards = sum(executed for _, executed in result["afterwards"].values())
    return [f"{result['batches']:,}", f"{calls:,.1f}", f"{bytecodes:,.0f}", f"{afterwards:,}"]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("versions", nargs="*", default=[str(HERE.parent)], metavar="VERSION", help="a commit, or a directory")
    add("--loads", nargs="+", type=load, default=[*map(load, LOADS)], help="PARTITIONS:FLUSH_MODE[:CALLERS]")
    add("--rounds", type=int, default=10, help="default: %(default)s")
    add("--functions", type=int, default=0, metavar="COUNT", help="also list the functions with the most bytecodes")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    rows = []
    with tempfile.TemporaryDirectory(prefix="logcluster-calls-") as folder:
        sources = [(name, source_of(name, Path(folder, str(index)))) for index, name in enumerate(options.versions)]
        for shape in options.loads:
            for name, source in sources:
                result = count(source, [*shape, str(options.rounds)])
                rows.append([":".join(shape), name, *totals(result)])
                if options.functions:
                    print(f"{':'.join(shape)}, {name}\n\n{costliest(result, options.functions)}\n")
    print(table(["Load", "Version", "Batches", "Calls per batch", "Bytecodes per batch", "Bytecodes afterwards"], rows))


if __name__ == "__main__":
    main()
