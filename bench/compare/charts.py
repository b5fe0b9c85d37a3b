"""The results as charts. Their white background keeps them legible on dark pages."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from pathlib import Path

import matplotlib
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.ticker import LogLocator

from bench.compare.results import (
    LABELS,
    LATENCY_SIZE_BYTES,
    MODES,
    PER_MILLE,
    SIZES,
    Measurement,
    Results,
    Spread,
    overloaded,
    percentile_ms,
    server_s_per_million,
    thousands_per_s,
)
from bench.ratios import rounded

# The Okabe-Ito colors, which color-blind readers can tell apart, and a marker each.
STYLES = {
    "plain": ("#56b4e9", "o"),
    "image": ("#0072b2", "s"),
    "kafka": ("#555555", "D"),
    "rabbitmq": ("#e69f00", "^"),
    "nats": ("#009e73", "v"),
    "redis": ("#cc79a7", "P"),
}
OVERLOAD_ROW = 1.06
"""The height of the markers for rates that were not sustained, as a share of the plot's."""


def bars(results: Results, title: str, statistic: Callable[[Sequence[Measurement]], Spread]) -> Figure:
    figure = Figure(figsize=(8.5, 5.5), layout="constrained")
    figure.suptitle(title, fontweight="bold")
    names = results.series(paced=False)
    for row, fsync in zip(figure.subplots(2, 2, sharex="col", sharey=True), MODES, strict=True):
        for axes, size in zip(row, SIZES, strict=True):
            axes.set_title(f"{SIZES[size]}, {MODES[fsync]}")
            axes.set_yticks(range(len(names)), [LABELS[name] for name in names])
            axes.yaxis.set_inverted(True)
            axes.margins(x=0.15)
            for place, name in enumerate(names):
                text, high = "not measured", 0.0
                if rounds := results.rounds(name, fsync, size):
                    middle, low, high = statistic(rounds)
                    text = rounded(middle)
                    axes.barh(place, middle, color=STYLES[name.removesuffix("-python")][0])
                    axes.plot([low, high], [place, place], color="black", linewidth=1)
                axes.annotate(text, (high, place), (4, 0), textcoords="offset points", va="center")
    return figure


def _latency_panel(axes: Axes, results: Results, fsync: bool, per_mille: int) -> None:
    names = results.series(paced=True)
    for number, name in enumerate(names):
        color, marker = STYLES[name]
        steps = [results.rounds(name, fsync, LATENCY_SIZE_BYTES, rate) for rate in results.rates]
        values = [percentile_ms(rounds, per_mille) or math.nan for rounds in steps]
        axes.plot(values, color=color, marker=marker, markersize=5, label=LABELS[name])
        shift = (number - (len(names) - 1) / 2) * 0.13
        if failed := [place + shift for place, rounds in enumerate(steps) if overloaded(rounds)]:
            heights, above = [OVERLOAD_ROW] * len(failed), axes.get_xaxis_transform()
            axes.plot(failed, heights, marker, color=color, fillstyle="none", transform=above, clip_on=False)
    axes.set_xticks(range(len(results.rates)), [f"{rate:,}" for rate in results.rates])
    axes.set_xlim(-0.4, max(len(results.rates), 1) - 0.6)
    axes.grid(axis="y", color="#e4e7eb")


def latency(results: Results) -> Figure:
    figure = Figure(figsize=(8.5, 6.2), layout="constrained")
    title = f"Acknowledgement latency of {SIZES[LATENCY_SIZE_BYTES]} records (lower is better)"
    figure.suptitle(title, fontweight="bold")
    grid = figure.subplots(2, len(PER_MILLE), sharey=True)
    first = grid[0][0]
    first.set_yscale("log")
    first.update_datalim([(0, 1), (0, 10)])  # a logarithmic axis needs a range even if no rate was sustained
    first.yaxis.set_major_locator(LogLocator(subs=(1, 3)))
    first.yaxis.set_major_formatter("{x:g}")
    first.minorticks_off()
    for row, fsync in zip(grid, MODES, strict=True):
        for axes, (name, per_mille) in zip(row, PER_MILLE.items(), strict=True):
            axes.set_title(f"{name}, {MODES[fsync]}", pad=20)
            _latency_panel(axes, results, fsync, per_mille)
        row[0].set_ylabel("milliseconds")
        row[0].text(-0.02, OVERLOAD_ROW, "not sustained", transform=row[0].transAxes, ha="right", va="center")
    grid[1][1].set_xlabel("offered records per second")
    figure.legend(*first.get_legend_handles_labels(), loc="outside lower center", ncols=3, frameon=False)
    return figure


def draw(results: Results, folder: Path) -> None:
    """Write the three charts as SVG. The same results give the same bytes. The spread load has no charts."""
    if results.is_spread:
        return
    with matplotlib.rc_context():
        matplotlib.rc("svg", fonttype="none", hashsalt="comparison")
        matplotlib.rc("font", size=9, **{"sans-serif": ["DejaVu Sans"]})
        matplotlib.rc("axes.spines", top=False, right=False)
        figures = {
            "throughput": bars(results, "Thousand records written per second (higher is better)", thousands_per_s),
            "cpu": bars(results, "Servers' CPU seconds per million records (lower is better)", server_s_per_million),
            "latency": latency(results),
        }
        for name, figure in figures.items():
            figure.savefig(folder / f"comparison-{name}.svg", metadata={"Date": None, "Creator": None})
