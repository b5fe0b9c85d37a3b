"""Benchmarks without load: startup time, idle memory and CPU time, creating a large topic, and import time."""

from __future__ import annotations

import subprocess
import sys
from typing import Final

from logcluster.cli.bench.report import Figures, Target
from logcluster.runtime.clock import SystemClock, perf_counter_ns

IDLE_PARTITIONS: Final = 200
LARGE_TOPIC_PARTITIONS: Final = 1_000


async def startup_once(*, brokers: int) -> Figures:
    """From the first spawn until every broker is ready, with empty directories."""
    from logcluster.testing import Cluster

    start_ns = perf_counter_ns()
    async with Cluster(brokers=brokers) as cluster:
        ready_ms = (perf_counter_ns() - start_ns) / 1e6
        usage = Target(cluster.bootstrap, {}, cluster).server_usage()
    return {
        "brokers": brokers,
        "ready_ms": round(ready_ms),
        "broker_rss_mb_max": round(usage["broker_rss_mb_max"], 1),
        "import_logcluster_ms": _process_ms("import logcluster"),
        "help_ms": _process_ms("import sys; sys.argv[1:] = ['--help']; from logcluster.__main__ import main; main()"),
        "python_ms": _process_ms("pass"),
    }


def _process_ms(source: str) -> float:
    """Best of five runs of a Python process."""
    best = float("inf")
    for _ in range(5):
        start_ns = perf_counter_ns()
        subprocess.run([sys.executable, "-c", source], stdout=subprocess.DEVNULL, check=True)
        best = min(best, (perf_counter_ns() - start_ns) / 1e6)
    return round(best, 1)


def _wakeups(target: Target) -> list[int]:
    """How often the event loop of each broker has waited; nothing for an external cluster."""
    cluster = target.cluster
    if cluster is None:
        return []
    import psutil  # only brokers depend on it

    return [psutil.Process(cluster.pid(broker_id)).num_ctx_switches().voluntary for broker_id in cluster.broker_ids]


async def idle_once(target: Target, *, seconds: float, large: int = LARGE_TOPIC_PARTITIONS) -> Figures:
    """Measure memory without topics, CPU time with 200 idle partitions, and the time to create a large topic."""
    clock = SystemClock()
    figures: Figures = {}
    usage = target.server_usage()
    if usage:
        figures["broker_rss_idle_mb_max"] = round(usage["broker_rss_mb_max"], 1)
    async with target.client() as client:
        await client.admin.create_topic("bench-idle", partitions=IDLE_PARTITIONS, replication_factor=3)
        await clock.sleep_ms(2_000)
        wakeups = _wakeups(target)
        before, start_ns = target.server_usage(), perf_counter_ns()
        await clock.sleep_ms(int(seconds * 1000))
        elapsed_s = (perf_counter_ns() - start_ns) / 1e9
        after = target.server_usage()
        if before:
            used_s = after["broker_cpu_s"] - before["broker_cpu_s"]
            figures["idle_partitions"] = IDLE_PARTITIONS
            figures["idle_cpu_percent_all_brokers"] = round(100 * used_s / elapsed_s, 2)
            rates = [(now - then) / elapsed_s for then, now in zip(wakeups, _wakeups(target), strict=True)]
            figures["idle_wakeups_per_s_min"], figures["idle_wakeups_per_s_max"] = round(min(rates)), round(max(rates))
        start_ns = perf_counter_ns()
        await client.admin.create_topic("bench-large", partitions=large, replication_factor=3, timeout_ms=120_000)
        figures["large_topic_partitions"] = large
        figures["large_topic_create_ms"] = round((perf_counter_ns() - start_ns) / 1e6)
        for name in ("bench-large", "bench-idle"):
            await client.admin.delete_topic(name)
    return figures
