"""The results as Markdown, and as an entry of bench/measurements.toml."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import product

from bench import publishing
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
from bench.publishing import Part
from bench.ratios import rounded

UNITS = "Thousand records per second (median and range), and CPU seconds per million (servers + client):"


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


def _build(results: Results) -> str:
    return ", ".join(f"{name} {version}" for name, version in results.versions.items())


def _remarks(results: Results) -> list[Part]:
    lines = []
    if steps := results.measurements:
        cores = sum(one.other_cpu_s for one in steps) / sum(one.elapsed_s for one in steps)
        lines.append(f"Other processes and kernel threads used {cores:.2f} cores on average")
    if steps := [one for one in steps if one.series == "kafka"]:
        share = sum(one.compiler_cpu_s for one in steps) / sum(one.server_cpu_s for one in steps)
        lines.append(f"After the warm-up, JIT compilation took {share:.0%} of Kafka's CPU time")
    lines += results.problems if results.finished else [*results.problems, "The run was interrupted"]
    return [f"{line}." for line in lines]


def _spread_parts(results: Results) -> list[Part]:
    rows = [
        [f"{shape}, {MODES[fsync]}", LABELS[name], *_throughput_cells(rounds), _latency_cell(rounds)]
        for fsync, shape, name in product(MODES, SHAPES, LABELS)
        if (rounds := [one for one in results.rounds(name, fsync, CALLER_SIZE_BYTES) if one.shape == shape])
    ]
    return [UNITS, ["Load", "System", "Rate", "CPU", f"{' / '.join(PER_MILLE)}, ms"], *rows]


def _one_log_parts(results: Results) -> list[Part]:
    parts: list[Part] = []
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
            ["System", *(f"{size}, {what}" for size in SIZES.values() for what in ("rate", "CPU"))],
            *throughput,
            f"Acknowledgement latency in milliseconds ({' / '.join(PER_MILLE)}):",
            ["System", *(f"{rate:,} records/s" for rate in results.rates)],
            *latency,
        ]
    return parts


def _parts(results: Results) -> list[Part]:
    return [*_remarks(results), *(_spread_parts(results) if results.is_spread else _one_log_parts(results))]


def markdown(results: Results) -> str:
    """The conditions of the run, and its tables."""
    conditions = f"Measured with `{results.command}` on {results.machine}: {_build(results)}."
    return publishing.markdown([conditions, *_parts(results)])


def recorded(measurements: str, results: Results) -> str:
    """The text of bench/measurements.toml, with the results in the entry of their load."""
    name = "comparison-spread" if results.is_spread else "comparison"
    fields = {
        "pages": ["docs/reference/comparison.md"],
        "machine": results.machine,
        "build": _build(results),
        "command": results.command,
        "commit": results.commit,
    }
    return publishing.with_entry(measurements, name, fields, _parts(results))
