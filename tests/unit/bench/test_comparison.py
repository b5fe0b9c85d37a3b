"""The statistics, order, checks and output of `python -m bench.compare`."""

from __future__ import annotations

import math
import os
import shutil
import subprocess
import sys
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from bench.compare import __main__ as program, charts, installs, rounds, tables
from bench.compare.results import Measurement, Results, percentile_ms
from bench.compare.systems import SYSTEMS, Client, Servers, System
from scripts.reference import _measurements

pytestmark = pytest.mark.medium

FAST = Measurement("redis", False, 100, 1000, 1, 10_000, 1000, True, [[500, 10_000]], 10, 2, 1, 0, 0)
DATA = _measurements.DATA.read_text()
# Acknowledges ten records in each step, and stores at most as many as its argument says.
GENERATOR = """
import json, sys
total = 0
print("{}", flush=True)
for line in sys.stdin:
    answer = {"stored": min(total, int(sys.argv[-1]))}
    if line.startswith("{"):
        total += 10
        answer = {"acknowledged": 10, "per_s": 7000, "sustained": True, "histogram": []}
    print(json.dumps(answer), flush=True)
"""
needs_linux = pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
needs_go = pytest.mark.skipif(not shutil.which("go"), reason="no Go toolchain is installed")


@pytest.mark.parametrize(("delayed", "expected_ms"), [(30, 0.5), (31, 400)])
def test_a_stall_in_one_round_shows_in_the_tail_of_all(delayed: int, expected_ms: float) -> None:
    measured = [FAST, replace(FAST, histogram=[[500, 10_000 - delayed], [400_000, delayed]]), FAST]
    assert [percentile_ms(measured, per_mille) for per_mille in (500, 990, 999)] == [0.5, 0.5, expected_ms]


def test_a_percentile_needs_ten_samples_above_it() -> None:
    assert percentile_ms([FAST], 999) == 0.5
    assert percentile_ms([replace(FAST, histogram=[[500, 9_999]])], 999) is None


def test_an_overloaded_rate_is_marked_and_has_no_latency() -> None:
    steps = [FAST, replace(FAST, rate=2000), replace(FAST, rate=2000, sustained=False)]
    results = Results("", "", measurements=steps)
    assert "| 0.50 / 0.50 / 0.50 | not sustained in 1 of 2 |" in tables.markdown(results)
    line, marks = charts.latency(results).axes[0].lines
    assert list(line.get_ydata()) == pytest.approx([0.5, math.nan], nan_ok=True)
    assert marks.get_xydata().tolist() == [[1, charts.OVERLOAD_ROW]]


def test_throughput_has_its_range_and_its_cost() -> None:
    steps = [replace(FAST, rate=0, per_s=per_s) for per_s in (9000, 1000, 2000)]
    assert "| 2 (1 to 9)  | 200 + 100 " in tables.markdown(Results("", "", measurements=steps))


def test_rounds_alternate_and_a_server_setting_gets_a_new_cluster() -> None:
    assert rounds.schedule(["nats", "kafka"], 2) == [
        [(1, "nats", False)],
        [(1, "nats", True)],
        [(1, "kafka", False), (1, "kafka", True), (2, "kafka", False), (2, "kafka", True)],
        [(2, "nats", False)],
        [(2, "nats", True)],
    ]


def test_only_the_entry_of_the_load_is_replaced() -> None:
    results = Results("run", "machine", problems=['a "b" \\1'], measurements=[FAST], commit="1234abcd")
    text = tables.recorded(DATA, results)
    assert tables.recorded(text, results) == text
    before, after = _measurements.load(DATA), _measurements.load(text)
    assert [name for name in before if before[name] != after[name]] == ["comparison"]
    shown = _measurements.render(after["comparison"])
    assert 'a "b" \\1.' in shown and "| Redis Streams | 0.50 / 0.50 / 0.50 |" in shown and "`1234abcd`" in shown
    with pytest.raises(ValueError, match="must contain"):
        tables.recorded("", results)


def test_the_plain_build_cannot_pass_for_the_image(tmp_path: Path) -> None:
    with pytest.raises(RuntimeError, match="does not contain the compiled build"):
        installs.image(installs.ROOT, tmp_path)


def fake_system(name: str, capacity: int) -> System:
    servers = Servers([], lambda _: [Client(name, ["-c", GENERATOR, str(capacity)])])
    return System("", lambda *_: installs.Install(Path(), "1.0"), lambda *_: nullcontext(servers))


@pytest.fixture
def compare(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    """Runs the command with a Redis that loses records and a NATS that does not. Returns exit code, results, data."""
    monkeypatch.setitem(SYSTEMS, "redis", fake_system("redis", 29))
    monkeypatch.setitem(SYSTEMS, "nats", fake_system("nats", 1000))
    monkeypatch.setattr(installs, "generator", lambda _: sys.executable)
    monkeypatch.setattr(os, "sync", lambda: None)
    monkeypatch.setattr(program, "DOCS", tmp_path)
    (tmp_path / "images").mkdir()
    data = tmp_path / "measurements.toml"
    monkeypatch.setattr(program, "MEASUREMENTS", data)
    data.write_text(DATA)

    def run(*arguments: str) -> tuple[int, Results, str]:
        code = program.main([f"--cache={tmp_path}", f"--output={tmp_path}", "--rounds=1", "--publish", *arguments])
        return code, Results.load(tmp_path / "results.json"), data.read_text()

    return run


@needs_linux
def test_a_complete_run_is_published(compare: Any, tmp_path: Path) -> None:
    code, _, data = compare("--systems", "nats")
    assert code == 0 and "7 (7 to 7)" in data and str(tmp_path) not in data
    assert ["NATS JetStream" in path.read_text() for path in tmp_path.glob("images/*.svg")] == [True] * 3


@needs_linux
def test_lost_records_and_missing_servers_are_reported_and_not_published(compare: Any, tmp_path: Path) -> None:
    code, results, data = compare("--systems", "redis", "nats", "kafka", f"--kafka={tmp_path}")
    missing, lost = results.problems
    assert "Apache Kafka is missing" in missing
    assert "30 records were acknowledged, but 29 are stored" in lost
    assert [one.series for one in results.measurements] == ["redis"] + ["nats"] * 10
    assert (code, data) == (1, DATA)


@needs_linux
def test_an_interrupted_run_keeps_its_measurements(compare: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(SYSTEMS, "kafka", fake_system("kafka", 0)._replace(start=lambda *_: sys.exit(143)))
    with pytest.raises(SystemExit):
        compare("--systems", "nats", "kafka")
    monkeypatch.setattr(charts, "draw", lambda *_: None)
    code, results, data = compare("--redraw")
    assert (code, len(results.measurements)) == (1, 10) and "The run was interrupted" in data


@needs_linux
def test_the_spread_load_is_published_beside_earlier_results(
    compare: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    generator = tmp_path / "generator"
    generator.write_text(f"#!{sys.executable} -S{GENERATOR}")
    generator.chmod(0o755)
    servers = Servers([], lambda _: [Client("rabbitmq", ["-driver=rabbitmq"])], amqp_urls=["100000"])
    monkeypatch.setitem(SYSTEMS, "rabbitmq", fake_system("", 0)._replace(start=lambda *_: nullcontext(servers)))
    monkeypatch.setattr(installs, "generator", lambda _: str(generator))
    earlier = Results("", "", measurements=[FAST])
    earlier.save(tmp_path / "results.json")
    code, results, data = compare("--spread", "--systems", "rabbitmq")
    assert (code, results) == (0, earlier) and not any(tmp_path.glob("images/*"))
    runs = _measurements.load(data)
    assert runs["comparison"] == _measurements.load(DATA)["comparison"]
    loads = [row[0] for row in runs["comparison-spread"].results if "7 (7 to 7)" in row]
    assert loads == ["100 queues, with fsync", "100 queues and consumers, with fsync"]


@needs_go
@pytest.mark.long
def test_the_generator_has_no_coordinated_omission() -> None:
    subprocess.run(["go", "test", "-vet=off", "."], cwd=installs.ROOT / "bench/compare/load", check=True)


@needs_go
@needs_linux
@pytest.mark.long
@pytest.mark.cluster
def test_both_clients_measure_a_real_cluster(tmp_path: Path) -> None:
    short = ["--systems=plain", "--rounds=1", "--seconds=0.2", "--rates=1000"]
    assert program.main([*short, f"--cache={tmp_path}", f"--output={tmp_path}"]) == 0
    steps = Results.load(tmp_path / "results.json").measurements
    assert [one.series for one in steps] == (["plain"] * 3 + ["plain-python"] * 2) * 2
    assert all(one.server_cpu_s > 0 and one.client_cpu_s > 0 for one in steps)
