"""Expensive requests are valid, small and costly; brokers take them in turns, and it is found when they do not."""

from __future__ import annotations

import random
from types import SimpleNamespace

import pytest

from logcluster.broker.requests.typed_records import fill_in_steps
from logcluster.model.limits import MIB
from logcluster.protocols.grpc.typed_records import TypedRecords
from logcluster.record.batch import validate_batch, validate_records
from logcluster.record.builder import BatchBuilder
from logcluster.record.compression import Compression
from logcluster.runtime.loop_budget import TURN_COST_MAX
from logcluster.wire.gen.logcluster.v1 import data_pb2 as pb
from logcluster_sim import ablations
from logcluster_sim.check.history import Recorder
from logcluster_sim.invariants import Invariants
from logcluster_sim.invariants.loop_work import TURN_WORK_MAX
from logcluster_sim.record_work import counted
from logcluster_sim.workload import Workload, WorkloadOptions, expensive
from logcluster_sim.workload.ledger import Ledger
from logcluster_sim.workload.options import HostileOptions, TopicOptions
from logcluster_sim.world import World

pytestmark = pytest.mark.medium

ONLY_EXPENSIVE = WorkloadOptions(
    topics=(TopicOptions(name="strict", partitions=1, config={}),),
    producers=(),
    consumers=(),
    hostile=HostileOptions(name="hostile-0", interval_ms=20, expensive_probability=1.0),
)


def request(name: str) -> pb.ProduceRequest:
    return expensive.make_expensive(name, "orders", random.Random(1), timeout_ms=500)


def run(duration_ms: int = 400) -> tuple[Workload, Invariants]:
    """A cluster with nobody but a client whose every second request is expensive."""
    world = World(1)
    workload = Workload(world, ONLY_EXPENSIVE, Recorder(lambda: int(world.loop.time() * 1e9)))
    invariants = Invariants(world)
    world.observers.append(invariants)

    async def main() -> None:
        await world.start()
        await workload.prepare()
        await workload.start()
        await world.sleep_ms(duration_ms)
        await workload.stop()

    with invariants.counting():
        world.run(main)
    return workload, invariants


@pytest.mark.parametrize("name", expensive.EXPENSIVE_NAMES)
def test_a_request_is_small_and_valid_and_too_costly_for_one_turn(name: str) -> None:
    made = request(name)
    assert made.ByteSize() < MIB // 8
    costs: list[int] = []
    with counted(costs.append):
        for item in made.partitions:
            batch = item.batch
            if not batch:
                builder = BatchBuilder(compression=Compression.NONE, size_bytes_max=MIB)
                costs += fill_in_steps(builder, TypedRecords(item.records), now_ms=1_000)
                batch = builder.build()
            validate_records(batch, validate_batch(batch, size_bytes_max=MIB))
    assert sum(costs) > TURN_WORK_MAX


@pytest.mark.parametrize("name", expensive.EXPENSIVE_NAMES)
def test_brokers_take_them_in_turns(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(expensive, "EXPENSIVE_NAMES", (name,))
    workload, invariants = run()
    assert workload.statistics["expensive.ok"] > 0
    assert workload.statistics.get("expensive.fail", 0) == 0
    assert workload.findings + invariants.findings == []
    assert TURN_COST_MAX <= invariants.loop_work.heaviest <= TURN_WORK_MAX


@pytest.mark.parametrize(
    ("safeguard", "name"),
    [("check-in-steps", "many-records"), ("unpack-in-steps", "many-headers"), ("full-turn-takes-no-more", "swollen")],
)
def test_a_turn_that_is_too_long_is_found(safeguard: str, name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(expensive, "EXPENSIVE_NAMES", (name,))
    with ablations.disabled(safeguard):
        _, invariants = run(1_000)
    assert "turn-too-long" in {finding.name for finding in invariants.findings}


def test_what_is_counted_is_the_work_and_not_the_report(monkeypatch: pytest.MonkeyPatch) -> None:
    costs: list[int] = []
    made = request("many-records").partitions[0].batch
    header = validate_batch(made, size_bytes_max=MIB)
    with counted(costs.append):
        validate_records(made, header)
    assert expensive.RECORD_COUNT <= sum(costs) < 2 * expensive.RECORD_COUNT
    costs.clear()
    validate_records(made, header)
    assert not costs, "nothing is counted outside of the block"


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
    requests = expensive.ExpensiveRequests(ledger, random.Random(0), "t", timeout_ms=100)
    await requests.fetch(SimpleNamespace(data=SimpleNamespace(Fetch=fetch)), 5)
    assert [finding.name for finding in ledger.findings] == findings
