"""The results as Markdown."""

from __future__ import annotations

import textwrap
from collections.abc import Sequence
from itertools import product

from bench.compare.results import (
    CALLER_SIZE_BYTES,
    LABELS,
    LATENCY_SIZE_BYTES,
    MODES,
    PER_MILLE,
    SHAPES,
    SIZES,
    Measurement,
    Results,
    overloaded,
    percentile_ms,
    server_s_per_million,
    thousands_per_s,
)
from bench.ratios import rounded, table

UNITS = "Thousand records per second (median and range), and CPU seconds per million (servers + client):"
BEGIN, END = "<!-- results: begin -->", "<!-- results: end -->"
SPREAD_MARKERS = "<!-- spread: begin -->", "<!-- spread: end -->"


def _throughput_cells(rounds: Sequence[Measurement]) -> list[str]:
    if not rounds:
        return ["-", "-"]
    client = sum(one.client_cpu_s for one in rounds) / sum(one.acknowledged for one in rounds) * 1e6
    return [
        "{} ({} to {})".format(*map(rounded, thousands_per_s(rounds))),
        f"{rounded(server_s_per_million(rounds).median)} + {rounded(client)}",
    ]


def _latency_cell(rounds: Sequence[Measurement]) -> str:
    if failed := overloaded(rounds):
        return f"not sustained in {failed} of {len(rounds)}"
    values = [percentile_ms(rounds, per_mille) for per_mille in PER_MILLE.values()]
    return " / ".join("-" if value is None else rounded(value) for value in values)


def _conditions(results: Results) -> str:
    lines = [results.machine, ", ".join(f"{name} {version}" for name, version in results.versions.items())]
    if steps := results.measurements:
        cores = sum(one.other_cpu_s for one in steps) / sum(one.elapsed_s for one in steps)
        lines.append(f"Other processes and kernel threads used {cores:.2f} cores on average")
    if steps := [one for one in steps if one.series == "kafka"]:
        share = sum(one.compiler_cpu_s for one in steps) / sum(one.server_cpu_s for one in steps)
        lines.append(f"After the warm-up, JIT compilation took {share:.0%} of Kafka's CPU time")
    lines += results.problems if results.finished else [*results.problems, "The run was interrupted"]
    return "\n".join(textwrap.fill(f"- {line}.", 100, subsequent_indent="  ") for line in lines)


def _spread_parts(results: Results) -> list[str]:
    rows = [
        [f"{shape}, {MODES[fsync]}", LABELS[name], *_throughput_cells(rounds), _latency_cell(rounds)]
        for fsync, shape, name in product(MODES, SHAPES, LABELS)
        if (rounds := [one for one in results.rounds(name, fsync, CALLER_SIZE_BYTES) if one.shape == shape])
    ]
    return [UNITS, table(["Load", "System", "Rate", "CPU", f"{' / '.join(PER_MILLE)}, ms"], rows)]


def _one_log_parts(results: Results) -> list[str]:
    parts = []
    for fsync, mode in MODES.items():
        throughput = [
            [LABELS[name], *(cell for size in SIZES for cell in _throughput_cells(results.rounds(name, fsync, size)))]
            for name in results.series(paced=False)
        ]
        latency = [
            [
                LABELS[name],
                *(_latency_cell(results.rounds(name, fsync, LATENCY_SIZE_BYTES, rate)) for rate in results.rates),
            ]
            for name in results.series(paced=True)
        ]
        parts += [
            f"### Writing {mode}",
            UNITS,
            table(["System", *(f"{size}, {what}" for size in SIZES.values() for what in ("rate", "CPU"))], throughput),
            f"Acknowledgement latency in milliseconds ({' / '.join(PER_MILLE)}):",
            table(["System", *(f"{rate:,} records/s" for rate in results.rates)], latency),
        ]
    return parts


def markdown(results: Results) -> str:
    """The conditions of the run, and its tables."""
    parts = _spread_parts(results) if results.is_spread else _one_log_parts(results)
    return "\n\n".join([f"Measured with\n`{results.command}`:", _conditions(results), *parts]) + "\n"


def filled(page: str, results: Results) -> str:
    """The page with the results between the markers of their load."""
    begin, end = SPREAD_MARKERS if results.is_spread else (BEGIN, END)
    before, _, rest = page.partition(begin)
    _, found, after = rest.partition(end)
    if not found:
        raise ValueError(f"the page must contain {begin} and then {end}")
    return f"{before}{begin}\n\n{markdown(results)}\n{end}{after}"
