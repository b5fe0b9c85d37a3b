"""The results of the matrix, and their tables."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from bench.matrix.cases import INTERFACES, ROWS, RUNS
from bench.matrix.systems import PEERS
from bench.publishing import Part

OURS = "logcluster"
GAP_MAX = 5
TITLES = {
    "small": "### Small records",
    "large": "### Large records",
    "secure": "### Small records, with TLS and a user",
}


class Cell(msgspec.Struct, frozen=True):
    """`system` is `OURS` or a key of `PEERS`."""

    run: str
    system: str
    row: str
    interface: str


class Results(msgspec.Struct):
    """Records per second, and the cells that failed."""

    rates: list[tuple[Cell, float]] = []
    problems: list[str] = []

    def row(self, run: str, system: str, row: str) -> dict[str, float]:
        """The rates by interface."""
        return {cell.interface: rate for cell, rate in self.rates if cell == Cell(run, system, row, cell.interface)}


def _rate(value: float) -> str:
    return f"{float(f'{value:.2g}'):,.0f}"


def _ratio(value: float) -> str:
    return f"{value:.2g}" if value < 10 else f"{value:.0f}"


def _cell(results: Results, run: str, row: str, interface: str) -> str:
    ours = results.row(run, OURS, row)
    if interface not in ours:
        return ""
    rate = ours[interface]
    if RUNS[run].is_secure:
        others = [results.row(RUNS[run].input, OURS, row).get(interface)]
    else:
        peers = ((name, peer) for name, peer in PEERS.items() if interface in peer.compared)
        others = [results.row(run, name, row).get(peer.interface) for name, peer in peers]
    if other := max(filter(None, others), default=None):
        return f"{_rate(rate)} ({_ratio(rate / other)})"
    return f"{_rate(rate)} [{_ratio(rate / max(ours.values()))}]" if len(ours) > 1 else _rate(rate)


def _tables(results: Results, run: str) -> Iterator[Part]:
    if rows := [row for row in ROWS if results.row(run, OURS, row)]:
        interfaces = [name for name in INTERFACES if any(name in results.row(run, OURS, row) for row in rows)]
        yield TITLES[run]
        yield ["Records/s", *(INTERFACES[name] for name in interfaces)]
        yield from ([ROWS[row].label, *(_cell(results, run, row, name) for name in interfaces)] for row in rows)
    if peers := [name for name in PEERS if any(results.row(run, name, row) for row in ROWS)]:
        yield "The peers:"
        yield ["Records/s", *(PEERS[name].label for name in peers)]
        for row in ROWS:
            cells = ["".join(map(_rate, results.row(run, name, row).values())) for name in peers]
            if any(cells):
                yield [ROWS[row].label, *cells]


def parts(results: Results) -> list[Part]:
    """The problems and the tables."""
    problems = [f"**Failed:** {problem}." for problem in results.problems]
    return [*problems, *(part for run in RUNS for part in _tables(results, run))]


def gaps(results: Results) -> list[Part]:
    """The cells that are more than `GAP_MAX` times behind our fastest interface for the same work, the worst first."""
    found = [
        (max(results.row(cell.run, OURS, cell.row).values()) / rate, cell.run, cell.row, cell.interface)
        for cell, rate in results.rates
        if cell.system == OURS
    ]
    rows = [
        [ROWS[row].label, INTERFACES[interface], run, _ratio(gap)]
        for gap, run, row, interface in sorted(found, reverse=True)
        if gap > GAP_MAX
    ]
    return ["### Gaps", ["Work", "Interface", "Run", "Our fastest / this"], *rows] if rows else []
