"""Load alone is no fault."""

from types import SimpleNamespace

import pytest

from logcluster.broker.health.peer_watch import BUSY_BYTES_MIN, PeerWatch
from logcluster.core.health.evidence import ROUND_MS, Evidence
from logcluster.model.ids import Endpoint
from logcluster.testing.devcluster.cluster import READY_TIMEOUT_MS, start_timeout_ms


@pytest.mark.parametrize(("bytes_per_round", "failing_ms"), [(BUSY_BYTES_MIN, {}), (100, {1: 4_000})])
def test_a_probe_that_waits_behind_records_is_not_reported(bytes_per_round, failing_ms):
    channel, evidence, now_ms = SimpleNamespace(endpoint=Endpoint("peer", 1), received_bytes=0), Evidence(), 0
    watch = PeerWatch(
        0,
        cluster_id="c",
        evidence=evidence,
        channels=SimpleNamespace(channel=lambda _: channel),
        clock=SimpleNamespace(monotonic_ms=lambda: now_ms),
        disk_slow_ms=int,
        has_controller=bool,
    )
    never_responds = SimpleNamespace(spawn=lambda probe, name: probe.close())
    for _ in range(5):
        watch.probe({1: channel.endpoint}, never_responds, timeout_ms=10_000)
        now_ms += ROUND_MS
        channel.received_bytes += bytes_per_round
    assert evidence.report_of(0, since_ms=0).failing_ms == failing_ms


@pytest.mark.parametrize(("load", "factor"), [(0.5, 1), (8, 4), (400, 10)])
def test_dev_up_waits_longer_on_a_busy_machine(monkeypatch, load, factor):
    monkeypatch.setattr("os.getloadavg", lambda: (load, 0, 0))
    monkeypatch.setattr("os.cpu_count", lambda: 2)
    assert start_timeout_ms() == factor * READY_TIMEOUT_MS
