"""Compares two versions of logcluster in alternating runs. Prints JSON on stdout and a table on stderr.

    python bench/versions.py --old COMMIT                          # against the checkout this file is in
    python bench/versions.py --old 4217792 --new DIRECTORY --python INTERPRETER --rounds 20
    python bench/versions.py --old HEAD --new-python OTHER         # the same code on two interpreters
    python bench/versions.py --old HEAD --new-env LOGCLUSTER_NODE_EVENT_LOOP=uvloop

Three brokers of each version run all the time. Slices of the same work go to one and then to the other, while that one
idles; so whatever else the machine does meets both. A ratio is new / old: the median over the rounds, with its
quartiles. Read those of CPU time first. `--old HEAD` with nothing else shows what the ratios are worth.

Two kinds of clients do the work:

- `old`: one process with the client of the old version works for both clusters. So a ratio is about the brokers alone.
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
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from ratios import compared, rounded, table

HERE = Path(__file__).resolve().parent
SIDE = HERE / "versions_side.py"
WORKS = {
    "batches": "1 KiB batches, 100 in flight",
    "single": "1 KiB batches, sequential",
    "send": "await send(), 1 KiB, sequential",
    "produce": "producer, 100 B records",
    "large": "producer, 1 KiB records",
    "consume": "consumer, 100 B records",
}
SLICES = [
    ("old", "batches", "async"),
    ("old", "batches", "sync"),
    ("old", "single", "async"),
    ("old", "single", "sync"),
    ("own", "batches", "async"),
    ("own", "batches", "sync"),
    ("own", "send", "async"),
    ("own", "send", "sync"),
    ("own", "produce", "async"),
    ("own", "large", "async"),
    ("own", "large", "sync"),
    ("own", "consume", "async"),
]
FIGURES = {
    "brokers_us": "broker CPU time, µs",
    "client_us": "client CPU time, µs",
    "per_s": "operations per second",
    "p50_ms": "p50, ms",
}


class Version(NamedTuple):
    """What one side runs."""

    source: Path
    python: str
    environment: dict[str, str]


class Side:
    """A process of one version that is asked over its pipes."""

    def __init__(self, version: Version, role: str) -> None:
        path = os.pathsep.join(filter(None, [str(version.source), os.environ.get("PYTHONPATH", "")]))
        # Compiled once, not at every start: the files are new.
        inherited = {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}
        self._process = subprocess.Popen(
            [version.python, str(SIDE), role],
            env={**inherited, **version.environment, "PYTHONPATH": path},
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


@contextlib.contextmanager
def sides(versions: dict[str, Version]) -> Iterator[dict[str, dict[str, Any]]]:
    """Clusters and clients of both versions."""
    with contextlib.ExitStack() as stack:

        def start(name: str, role: str) -> Side:
            side = Side(versions[name], role)
            stack.callback(side.close)
            return side

        found: dict[str, dict[str, Any]] = {}
        for name, version in versions.items():
            cluster = start(name, "cluster").ask()
            if not Path(cluster["package"]).is_relative_to(version.source):
                raise SystemExit(f"the {name} brokers run {cluster['package']} instead of the code in {version.source}")
            found[name] = {"cluster": cluster, "own": start(name, "load")}
        shared = start("old", "load")
        for side in found.values():
            side["old"] = shared
        yield found


def measure(versions: dict[str, Version], options: argparse.Namespace) -> dict[str, Any]:
    """All slices, for so many rounds after one that warms up."""
    chosen = [one for one in SLICES if one[1] in options.work and one[0] in options.client]
    pairs: dict[tuple[str, str, str], list[tuple[dict[str, float], dict[str, float]]]] = {one: [] for one in chosen}
    with sides(versions) as found:
        for number in range(options.rounds + 1):
            for client, work, flush_mode in chosen:
                answers = {}
                for name in ("old", "new") if number % 2 else ("new", "old"):
                    cluster = found[name]["cluster"]
                    request = {"work": work, "flush_mode": flush_mode, "seconds": options.seconds}
                    request |= {"bootstrap": cluster["bootstrap"], "pids": cluster["pids"]}
                    answers[name] = found[name][client].ask(request)
                if number:
                    pairs[client, work, flush_mode].append((answers["old"], answers["new"]))
            print(f"round {number} of {options.rounds}", file=sys.stderr)
        interpreters = {name: side["cluster"]["python"] for name, side in found.items()}
    results = [
        {"work": work, "client": client, "flush_mode": flush_mode, "figures": compared(done)}
        for (client, work, flush_mode), done in pairs.items()
    ]
    return {"rounds": options.rounds, "seconds": options.seconds, "python": interpreters, "results": results}


def show(results: list[dict[str, Any]]) -> str:
    """Each figure of both versions, and its ratio."""
    rows = []
    for result in results:
        names = [WORKS[result["work"]], result["flush_mode"], result["client"]]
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
    parser.add_argument("--rounds", type=int, default=15, help="pairs of measurements per workload")
    parser.add_argument("--seconds", type=float, default=0.7, help="duration of each measurement")
    parser.add_argument("--work", nargs="+", choices=WORKS, default=list(WORKS), help="run only these workloads")
    parser.add_argument(
        "--client", nargs="+", choices=["old", "own"], default=["old", "own"], help="client versions to use"
    )
    for name in ("old", "new"):
        parser.add_argument(f"--{name}-python", metavar="INTERPRETER", help=f"for the {name} version")
        parser.add_argument(f"--{name}-env", action="append", type=variable, default=[], metavar="NAME=VALUE")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    with tempfile.TemporaryDirectory(prefix="logcluster-versions-") as temporary:
        versions = {
            name: Version(
                source_of(getattr(options, name), Path(temporary) / name),
                getattr(options, f"{name}_python") or options.python,
                dict(getattr(options, f"{name}_env")),
            )
            for name in ("old", "new")
        }
        figures = measure(versions, options)
    print(json.dumps({"old": options.old, "new": options.new, **figures}, indent=2))
    print(show(figures["results"]), file=sys.stderr)


if __name__ == "__main__":
    main()
