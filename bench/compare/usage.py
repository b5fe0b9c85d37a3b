"""Accounts for the machine's CPU time during a step."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil

from bench.rabbitmq_cluster import family
from bench.ratios import processor_s


def _by_process() -> dict[int, float]:
    found = {}
    for pid in psutil.pids():
        with suppress(OSError):  # it has exited
            found[pid] = processor_s([pid])
    return found


def _by_compiler_thread(pids: Sequence[int]) -> dict[int, float]:
    found = {}
    for pid in pids:
        for thread in psutil.Process(pid).threads():
            with suppress(OSError):
                if "CompilerThre" in Path(f"/proc/{pid}/task/{thread.id}/comm").read_text():
                    found[thread.id] = thread.user_time + thread.system_time
    return found


def _growth(before: dict[int, float], after: dict[int, float]) -> dict[int, float]:
    return {key: value - before.get(key, 0) for key, value in after.items()}


@contextmanager
def cpu_usage(server_pids: Sequence[int], client_pid: int) -> Iterator[dict[str, float]]:
    """Yield a dictionary that holds the times of a `Measurement` after the block."""
    usage: dict[str, float] = {}
    compilers, processes, begin = _by_compiler_thread(server_pids), _by_process(), time.monotonic()
    yield usage
    usage["elapsed_s"] = time.monotonic() - begin
    used = _growth(processes, _by_process())
    usage["compiler_cpu_s"] = sum(_growth(compilers, _by_compiler_thread(server_pids)).values())
    usage["server_cpu_s"] = sum(used.pop(process.pid, 0) for process in family(server_pids))
    usage["client_cpu_s"] = used.pop(client_pid)
    usage["other_cpu_s"] = sum(used.values()) - used[os.getpid()]
