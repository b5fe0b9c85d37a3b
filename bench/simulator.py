"""Measures the CPU time of simulator seeds, alone or against another checkout.

    python bench/simulator.py [--against DIRECTORY] [CASE ...]

A case is a seed and its workloads, as in `1,transactions,queues`. With `--against`, the two checkouts take turns of a
quarter of a second, so that a change in the machine's speed affects both alike. Prints one JSON object per case, and
one with the totals. The exit code is 1 if a seed has findings, or if the checkouts' runs differ.
"""

from __future__ import annotations

import argparse
import json
import select
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

CASES = ("1,transactions,queues,kafka", "2,routing,mqtt", "3,sqs,moves", "4,tiering,transactions", "5", "6")
TURN_S = 0.25
PROGRAM = """
import gc, json, sys, time
from logcluster_sim.run import RunOptions, run_seed

gc.freeze()
for case in sys.stdin:
    seed, *parts = case.strip().split(",")
    started_s = time.process_time()
    result = run_seed(RunOptions(seed=int(seed), **dict.fromkeys(parts, True)))
    gc.collect()
    print(json.dumps({
        "cpu_s": round(time.process_time() - started_s, 2),
        "virtual_s": result.virtual_ms / 1000,
        "events": result.event_count,
        "trace_hash": result.trace_hash[:16],
        "findings": [str(finding) for finding in result.findings[:3]],
    }), flush=True)
"""


def start(checkout: Path) -> subprocess.Popen[str]:
    """A process that runs the cases on its standard input with the code of `checkout`."""
    command = [sys.executable, "-c", PROGRAM]
    return subprocess.Popen(command, cwd=checkout, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)


def measure(case: str, processes: list[subprocess.Popen[str]]) -> list[dict[str, Any]]:
    """Run a case in each of the stopped processes, in turns."""
    results: dict[int, dict[str, Any]] = {}
    for process in processes:
        print(case, file=process.stdin, flush=True)
    while len(results) < len(processes):
        for number, process in enumerate(processes):
            if number in results:
                continue
            assert process.stdout is not None
            process.send_signal(signal.SIGCONT)
            if select.select([process.stdout], [], [], TURN_S)[0]:
                line = process.stdout.readline()
                if not line:
                    raise SystemExit(f"case {case} ended without a result")
                results[number] = json.loads(line)
            process.send_signal(signal.SIGSTOP)
    return [results[number] for number in range(len(processes))]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("cases", nargs="*", default=CASES, metavar="CASE")
    parser.add_argument("--against", type=Path, help="another checkout")
    arguments = parser.parse_args()
    processes = [start(checkout) for checkout in (Path(__file__).parent.parent, arguments.against) if checkout]
    cpu_s = other_cpu_s = 0.0
    has_failed = False
    try:
        for process in processes:
            process.send_signal(signal.SIGSTOP)
        for case in arguments.cases:
            result, *others = measure(case, processes)
            for other in others:
                result["is_same_run"] = other["trace_hash"] == result["trace_hash"]
                result |= {"other_cpu_s": other["cpu_s"], "speedup": round(other["cpu_s"] / result["cpu_s"], 2)}
                other_cpu_s += other["cpu_s"]
            cpu_s += result["cpu_s"]
            has_failed |= bool(result["findings"]) or not result.get("is_same_run", True)
            print(json.dumps({"case": case, **result}), flush=True)
    finally:
        for process in processes:
            process.kill()
            process.wait()
    comparison = {"other_cpu_s": round(other_cpu_s, 2), "speedup": round(other_cpu_s / cpu_s, 2)} if other_cpu_s else {}
    print(json.dumps({"cpu_s": round(cpu_s, 2), **comparison}))
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
