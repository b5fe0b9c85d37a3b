"""What comparisons in turns share: CPU time, the ratio of each pair of slices with its spread, tables."""

from __future__ import annotations

import mmap
import os
import statistics
import sys
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager

import psutil

Figures = Mapping[str, float]
IDLE_CORES = 0.2
TOUCHED_BYTES_MIN = 256 << 20
BULK_BYTES_PER_S = 1 << 30
"""More than three replicas write together on the machines of the manual."""


def processor_s(pids: Iterable[int]) -> float:
    """CPU time of these processes so far, with all their threads, to the nanosecond.

    The clocks' numbers are those of clock_getcpuclockid(3), which Python does not offer.
    """
    return sum(time.clock_gettime((~pid << 3) | 2) for pid in pids)


def settle(pids: Sequence[int], *, interval_s: float = 0.3, timeout_s: float = 30) -> None:
    """Wait until servers have finished background work, such as deleting files, and the disk has written everything."""
    for _ in range(round(timeout_s / interval_s) if pids else 0):
        used_s = processor_s(pids)
        time.sleep(interval_s)
        if processor_s(pids) - used_s < IDLE_CORES * interval_s:
            break
    os.sync()


def touch_memory(size_bytes: float = 0) -> None:
    """Allocate and free the memory that the next step will fill, or at most half of what is available.

    A virtual machine gives free pages back to its host. The first use of such a page is many times slower than that of
    a recently freed one, and would decide every measurement that fills the page cache.
    """
    size_bytes = min(TOUCHED_BYTES_MIN + size_bytes, psutil.virtual_memory().available / 2)
    mmap.mmap(-1, int(size_bytes), flags=mmap.MAP_PRIVATE | mmap.MAP_POPULATE).close()


def compared(pairs: Sequence[tuple[Figures, Figures]]) -> dict[str, dict[str, float]]:
    """For each figure the medians of both sides, and median and quartiles of second / first over the pairs.

    The two of a pair were measured one right after the other, so a slow moment of the machine is in both, and the
    median of their ratios is steadier than the ratio of the medians.
    """
    found: dict[str, dict[str, float]] = {}
    for name in pairs[0][0]:
        ratios = [second[name] / first[name] for first, second in pairs]
        low, middle, high = statistics.quantiles(ratios, n=4, method="inclusive") if len(ratios) > 1 else ratios * 3
        found[name] = {
            "first": statistics.median(first[name] for first, _ in pairs),
            "second": statistics.median(second[name] for _, second in pairs),
            "ratio": middle,
            "ratio_low": low,
            "ratio_high": high,
        }
    return found


def rounded(value: float) -> str:
    """Three digits, and no more than the thousands need."""
    if value >= 100:
        return f"{value:,.0f}"
    return f"{value:.3g}" if value >= 1 else f"{value:.2f}"


def table(header: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """A Markdown table whose columns are also straight where Markdown is not shown."""
    widths = [max(len(row[column]) for row in (header, *rows)) for column in range(len(header))]
    lines = [header, ["-" * width for width in widths], *rows]
    return "\n".join("| " + " | ".join(map(str.ljust, line, widths, strict=False)) + " |" for line in lines)


def in_turns[System](
    sides: Mapping[str, Callable[[], AbstractContextManager[System]]],
    rounds: int,
    measure: Callable[[System], list[float]],
) -> dict[str, list[list[float]]]:
    """Start and measure one side after the other, in each round. Returns each side's figures by round."""
    results: dict[str, list[list[float]]] = {side: [] for side in sides}
    for turn in range(rounds):
        for side, start in sides.items():
            with start() as system:
                touch_memory(BULK_BYTES_PER_S)
                results[side].append(measure(system))
            print(f"round {turn + 1}, {side}:", *map(rounded, results[side][-1]), file=sys.stderr)
    return results


def rounds_table(names: Sequence[str], results: Mapping[str, Sequence[Sequence[float]]]) -> str:
    """The medians of `in_turns`, and the median and range of the ratio of the first side to the second."""
    rows = []
    for index, name in enumerate(names):
        columns = [[figures[index] for figures in rounds] for rounds in results.values()]
        pairs = zip(*columns[:2], strict=True) if len(columns) > 1 else ()
        ratios = [first / second for first, second in pairs if second]
        ratio = f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})" if ratios else "-"
        rows.append([name, *(rounded(statistics.median(column)) for column in columns), ratio])
    return table(["Measurement", *results, "Ratio"], rows)
