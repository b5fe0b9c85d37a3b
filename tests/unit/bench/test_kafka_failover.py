"""The gap that `bench.kafka.failover` reports, and its choice of Kafka."""

from __future__ import annotations

from argparse import ArgumentTypeError
from pathlib import Path

import pytest

from bench.kafka.failover import longest_gap_ms
from bench.kafka.run import unpacked


def test_the_gap_begins_with_the_last_acknowledgement_before_the_kill() -> None:
    assert longest_gap_ms([1.0, 5.0, 5.5, 9.5, 9.6], killed_s=5.9) == pytest.approx(4000)
    assert longest_gap_ms([1.0, 5.0, 5.5, 5.7, 5.8], killed_s=5.6) == pytest.approx(200)


def test_a_directory_without_kafka_is_refused(tmp_path: Path) -> None:
    with pytest.raises(ArgumentTypeError, match="kafka-clients"):
        unpacked(str(tmp_path))
    (tmp_path / "libs").mkdir()
    (tmp_path / "libs" / "kafka-clients-4.4.0.jar").touch()
    assert unpacked(str(tmp_path)) == tmp_path
