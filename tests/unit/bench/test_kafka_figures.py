"""What `bench/kafka` reads from the output of Kafka's tools, and what it makes of figures."""

from __future__ import annotations

import os
from argparse import ArgumentTypeError
from pathlib import Path
from typing import Any, ClassVar
from unittest.mock import MagicMock

import pytest

from bench.kafka import compare
from bench.kafka.contestants import Job, Progress, steady_consume_rate, steady_produce_rate
from bench.kafka.failover import longest_gap_ms
from bench.kafka.run import unpacked

PRODUCED = """\
Warmup first 5000 records. Steady state results will print after the complete test summary.
1 records sent, 0.2 records/sec (0.00 MB/sec), 6339.0 ms avg latency, 6339.0 ms max latency.
In steady state.
14200 records sent, 2840.0 records/sec (0.27 MB/sec), 2522.9 ms avg latency, 4092.0 ms max latency.
20000 records sent, 1630.523398 records/sec (0.16 MB/sec), 2091.31 ms avg latency, 6339.00 ms max latency, 2011 ms 50th, 4008 ms 95th, 4167 ms 99th, 4187 ms 99.9th.
15000 steady state records sent, 2794.857462 records/sec (0.27 MB/sec), 2609.13 ms avg latency, 4187.00 ms max latency, 2794 ms 50th, 4093 ms 95th, 4168 ms 99th, 4187 ms 99.9th.
"""  # noqa: E501
CONSUMED = """\
time, threadId, data.consumed.in.MB, MB.sec, data.consumed.in.nMsg, nMsg.sec, rebalance.time.ms, fetch.time.ms, fetch.MB.sec, fetch.nMsg.sec
2026-12-24 06:13:49:812, 0, 0.0001, 0.0000, 1, 0.1254, 7472, 502, 0.0002, 1.9920
2026-12-24 06:13:49:942, 0, 0.0955, 0.7336, 1001, 7692.3077, 0, 130, 0.7336, 7692.3077
2026-12-24 06:13:50:168, 0, 0.5723, 3.2885, 6001, 34482.7586, 0, 58, 3.2885, 34482.7586
2026-12-24 06:13:50:271, 0, 0.7630, 1.8518, 8001, 19417.4757, 0, 103, 1.8518, 19417.4757
2026-12-24 06:13:50:912, 0, 1.8982, 2.1597, 19904, 22646.1538, 0, 65, 2.1597, 22646.1538
"""  # noqa: E501


def test_the_producers_rate_is_that_after_the_warm_up() -> None:
    assert steady_produce_rate(PRODUCED) == 2794.857462


def test_the_consumers_rate_is_that_after_the_warm_up() -> None:
    assert steady_consume_rate(CONSUMED, 5_000) == pytest.approx((19_904 - 6_001) / 0.744)


def test_output_without_a_steady_state_is_no_figure() -> None:
    with pytest.raises(ValueError, match="no steady state"):
        steady_produce_rate("\n".join(PRODUCED.splitlines()[:-1]))
    with pytest.raises(ValueError, match="too little"):
        steady_consume_rate(CONSUMED, 15_000)


def test_a_consumer_that_misses_records_has_no_rate() -> None:
    progress = Progress(Job("orders", 100, records=1_000))
    progress.add(400)
    progress.add(400)
    with pytest.raises(RuntimeError, match="800 of 1000"):
        progress.per_s()
    progress.add(200)
    assert progress.per_s() > 0


def test_the_gap_begins_with_the_last_acknowledgement_before_the_kill() -> None:
    assert longest_gap_ms([1.0, 5.0, 5.5, 9.5, 9.6], killed_s=5.9) == pytest.approx(4000)
    assert longest_gap_ms([1.0, 5.0, 5.5, 5.7, 5.8], killed_s=5.6) == pytest.approx(200)


def test_a_directory_without_kafka_is_refused(tmp_path: Path) -> None:
    with pytest.raises(ArgumentTypeError, match="kafka-clients"):
        unpacked(str(tmp_path))
    (tmp_path / "libs").mkdir()
    (tmp_path / "libs" / "kafka-clients-4.4.0.jar").touch()
    assert unpacked(str(tmp_path)) == tmp_path


class FakeClient:
    settings: ClassVar[dict[str, Any]] = {}
    works: ClassVar[tuple[str, ...]] = ("produce", "consume")

    def __init__(self, name: str, done: list[str]) -> None:
        self._name = name
        self._done = done

    def produce(self, job: Job) -> float:
        self._done.append(f"{self._name} writes {job.records} to {job.topic}")
        return 1.0

    def consume(self, job: Job) -> float:
        self._done.append(f"{self._name} reads {job.records} from {job.topic}")
        return 2.0

    def acknowledge(self, topic: str) -> float:
        return 3.0


def test_in_a_round_every_client_does_everything_and_the_first_changes() -> None:
    done: list[str] = []
    found = [
        compare.System([os.getpid()], MagicMock(), {}, {name: FakeClient(name, done)})
        for name in ("logcluster", "java")
    ]
    result = compare.run_round(found, 1, {100: 10})
    assert done[:2] == ["logcluster writes 10 to logcluster-100-1", "logcluster reads 10 from logcluster-100-1"]
    assert done[2].startswith("java writes")
    for figures in result.values():
        assert figures["produce_100_per_s"] == 1
        assert figures["consume_100_per_s"] == 2
        assert figures["produce_100_brokers_s_per_million"] > 0
        assert figures["acknowledgement_ms"] == 3
    done.clear()
    compare.run_round(found, 2, {100: 10})
    assert done[0].startswith("java writes")
    for system in found:
        created = [call.args[0][0].topic for call in system.admin.create_topics.call_args_list]
        assert [call.args[0][0] for call in system.admin.delete_topics.call_args_list] == created


def figures(factor: float) -> dict[str, float]:
    names = [f"{work}_{size}" for size in (100, 1024) for work in ("produce", "consume")]
    return {
        **{f"{name}_per_s": 200_000 * factor for name in names},
        **{f"{name}_brokers_s_per_million": 10 / factor for name in names},
        "acknowledgement_ms": 4 / factor,
    }


def test_table_and_sentence_tell_the_same_figures() -> None:
    result = {
        "kafka": "4.4.0",
        "cores": 2,
        "figures": {
            "logcluster": {**figures(2.5), "columns_100_per_s": 800_000},
            "java": figures(1),
            "python": figures(0.5),
        },
    }
    table = compare.show(result)
    assert "| produce 100 B, records/s " in table
    assert "| consume 1 KiB, broker CPU time per million, s" in table
    assert "| **2.50** " in table
    (columns,) = [row for row in table.splitlines() if "columns" in row]
    assert [cell.strip() for cell in columns.split("|")[2:-1]] == ["800,000", "200,000", "100,000", "**4.00**"]
    assert "| **0.40** " in table
    sentence = compare.line(result)
    assert "Kafka 4.4.0" in sentence
    assert "writes 2.5 times as many" in sentence
    assert "reads 4.0 times as many as value columns, and 2.5 times as many as record objects." in sentence
    assert "is 1.6 ms (Kafka: 4 ms" in sentence
