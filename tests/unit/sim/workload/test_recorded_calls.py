"""The calls that the simulator and the chaos suite share record no more than their outcomes prove."""

from __future__ import annotations

from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock, Mock

import pytest

from logcluster.client.records import RecordsLost
from logcluster.model.errors import InvalidRecord, RequestTimedOut
from logcluster_sim.check.history import Recorder
from logcluster_sim.recording.consuming import drain
from logcluster_sim.recording.producing import send_many
from logcluster_sim.recording.queueing import JobRecorder
from logcluster_sim.recording.records import OutgoingRecord
from logcluster_sim.workload.ledger import Ledger


@pytest.fixture
def ledger():
    return Ledger(Recorder(lambda: 0))


def outcomes(ledger):
    return [event.type for event in ledger.recorder.events if event.type != "invoke"]


@pytest.mark.parametrize(
    ("f", "error", "expected"),
    [("poll", RequestTimedOut, "fail"), ("send", RequestTimedOut, "info"), ("send", InvalidRecord, "fail")],
)
def test_only_an_attempt_to_write_can_be_in_doubt(ledger, f, error, expected):
    with pytest.raises(error), ledger.voice("c").attempt(f, {}):
        raise error
    assert outcomes(ledger) == [expected]


async def test_a_bulk_send_is_in_doubt_unless_its_error_lists_each_outcome(ledger):
    lost = RecordsLost("two were lost", [InvalidRecord(), RequestTimedOut()])
    lost.outcomes = [SimpleNamespace(topic="t", partition=0, offset=4), *lost.exceptions]
    records = [OutgoingRecord(name, b"") for name in "abc"]
    for error in (lost, InvalidRecord()):
        await send_many(ledger.voice("c"), Mock(send_many=AsyncMock(side_effect=error)), records, "t", 0)
    assert outcomes(ledger) == ["ok", "fail", "info", "info", "info", "info"]


@pytest.mark.parametrize(("count", "expected"), [(1, "fail"), (2, "info")])
async def test_a_refused_accept_of_several_deliveries_is_in_doubt(ledger, count, expected):
    queue = Mock(ack=AsyncMock(side_effect=InvalidRecord()))
    await JobRecorder(ledger.voice("c"), "g", is_ordered=False).accept_all(queue, [Mock()] * count)
    assert outcomes(ledger) == [expected]


@pytest.mark.parametrize(("position", "is_drained"), [(4, False), (5, True)])
async def test_only_a_completed_drain_is_recorded_as_one(ledger, position, is_drained):
    client = MagicMock()
    client.consumer().__aenter__.return_value = Mock(positions=lambda: {("t", 0): position})
    assert await drain(ledger.voice("c"), client, {"t-0": 5}, lambda missing: False) == is_drained
    assert any(event.f == "poll" for event in ledger.recorder.events) == is_drained
