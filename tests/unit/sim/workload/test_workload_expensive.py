"""How the expensive client judges the response to a fetch."""

import random
from types import SimpleNamespace

import pytest

from logcluster.check.history import Recorder
from logcluster.sim.workload.expensive import ExpensiveRequests
from logcluster.sim.workload.ledger import Ledger
from logcluster.wire.gen.logcluster.v1 import data_pb2 as pb


@pytest.mark.parametrize(
    ("response", "findings"),
    [
        pytest.param(pb.FetchResponse(throttle_ms=70), [], id="throttled"),
        pytest.param(pb.FetchResponse(partitions=[{"high_watermark": 9, "next_offset": 6}]), [], id="progress"),
        pytest.param(
            pb.FetchResponse(partitions=[{"high_watermark": 9, "next_offset": 5}]),
            ["expensive-not-readable"],
            id="stuck",
        ),
    ],
)
async def test_a_fetch_must_make_progress_unless_it_is_throttled(response, findings):
    async def fetch(_request, *, timeout):
        return response

    ledger = Ledger(Recorder(lambda: 0))
    requests = ExpensiveRequests(ledger, random.Random(0), "t", timeout_ms=100)
    await requests.fetch(SimpleNamespace(data=SimpleNamespace(Fetch=fetch)), 5)
    assert [finding.name for finding in ledger.findings] == findings
