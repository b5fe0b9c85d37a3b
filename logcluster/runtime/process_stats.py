"""Reads the memory use, CPU time and open files of this process from the operating system."""

from __future__ import annotations

from typing import NamedTuple

import psutil


class ProcessStats(NamedTuple):
    """Memory in bytes, and CPU time in milliseconds since the process started."""

    pid: int
    resident_size_bytes: int
    cpu_time_ms: int
    open_file_count: int


_process = psutil.Process()


def process_stats() -> ProcessStats:
    """Read them now; a few system calls."""
    with _process.oneshot():
        times = _process.cpu_times()
        return ProcessStats(
            pid=_process.pid,
            resident_size_bytes=_process.memory_info().rss,
            cpu_time_ms=int((times.user + times.system) * 1000),
            open_file_count=_process.num_fds(),
        )
