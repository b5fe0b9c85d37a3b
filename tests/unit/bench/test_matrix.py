"""The matrix notices lost records, compares each cell with the right one, and runs through every interface."""

import json
import shutil
import subprocess
import sys
from argparse import Namespace
from pathlib import Path

import pytest

from bench.matrix import cells, tables
from bench.matrix.__main__ import chosen_cells
from bench.matrix.cases import INTERFACES, ROWS, Input
from bench.matrix.load.steps import Meter, Result, Step
from bench.matrix.tables import OURS, Cell, Results

ROOT = Path(__file__).parents[3]
RATES = [
    (Cell("small", OURS, "write", "go"), 600_000),
    (Cell("small", OURS, "write", "amqp"), 30_400),
    (Cell("small", OURS, "write", "sqs"), 150_000),
    (Cell("small", OURS, "backup", "cli"), 1_000),
    (Cell("secure", OURS, "write", "go"), 300_000),
    (Cell("small", "kafka", "write", "kafka"), 400_000),
    (Cell("small", "rabbitmq", "write", "amqp"), 15_200),
]


class Server:
    """Confirms 100 records of each step, and then reports `stored` of them."""

    def __init__(self, stored):
        self.stored = stored

    def run(self, _interface, step):
        return Result(self.stored if step.action == "count" else 100, 0.5)


def measure(server, row, interface, folder):
    bench = cells.Cells(server, {}, Input((1, 2), 100), folder / "input")
    return bench.measure(ROWS[row], interface, 1)


def test_a_cell_is_compared_with_its_peer_our_fastest_or_the_same_without_tls():
    rows = [part for part in tables.parts(Results(RATES)) if part[0] in ("Write", "Back up")]
    assert rows == [
        ["Write", "600,000 (1.5)", "", "30,000 (2)", "150,000 [0.25]"],
        ["Back up", "", "1,000", "", ""],
        ["Write", "400,000", "15,000"],
        ["Write", "300,000 (0.5)"],
    ]


def test_cells_that_are_compared_follow_each_other():
    options = Namespace(
        rows=["delay", "write"], interfaces=["amqp"], runs=["small", "secure"], peers=["kafka", "rabbitmq"]
    )
    assert [(cell.row, cell.run, cell.system) for cell in chosen_cells(options)] == [
        ("delay", "small", OURS),
        ("delay", "secure", OURS),
        ("write", "small", OURS),
        ("write", "secure", OURS),
        ("write", "small", "rabbitmq"),
    ]


def test_only_gaps_of_more_than_five_are_listed():
    assert tables.gaps(Results(RATES))[2:] == [["Write", "AMQP", "small", "20"]]


@pytest.mark.parametrize(
    ("row", "interface", "right", "wrong"),
    [("write", "go", 100, 99), ("call", "mqtt", 100, 101), ("queue", "amqp", 0, 1)],
)
def test_a_cell_fails_unless_the_servers_agree_with_the_client(row, interface, right, wrong, tmp_path, monkeypatch):
    monkeypatch.setattr(cells, "PATIENCE_S", 0)
    monkeypatch.setattr(cells, "touch_memory", lambda _: None)
    monkeypatch.setattr(cells.os, "sync", lambda: None)
    assert measure(Server(right), row, interface, tmp_path) == 200
    with pytest.raises(RuntimeError, match=f"has {wrong} records instead of {right}"):
        measure(Server(wrong), row, interface, tmp_path)


def test_a_reader_stops_at_the_limit_and_refuses_a_repeated_offset():
    meter = Meter(Step("read", "orders", "", limit=3, seconds=60))
    assert [meter.add_read(0, 5), meter.add_read(1, 0), meter.add_read(0, 7)] == [True, True, False]
    with pytest.raises(RuntimeError, match="out of order"):
        meter.add_read(0, 7)


@pytest.mark.medium
@pytest.mark.long
@pytest.mark.cluster
@pytest.mark.timeout(1_200)
@pytest.mark.skipif(not all(map(shutil.which, ["go", "node", "mvn"])), reason="needs Go, Node.js and Maven")
def test_every_interface_writes_and_finishes_jobs_with_tls(tmp_path):
    options = ["--runs=secure", "--rows", "write", "queue", "--seconds=0.2", f"--cache={tmp_path}"]
    subprocess.run([sys.executable, "-m", "bench.matrix", *options, f"--output={tmp_path}/out"], cwd=ROOT, check=True)
    rates = json.loads((tmp_path / "out").read_text())["rates"]
    assert {(cell["row"], cell["interface"]) for cell, rate in rates if rate > 0} == {
        (row, interface) for row in ("write", "queue") for interface in INTERFACES
    }
