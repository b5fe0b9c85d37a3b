"""Arbitrary call sequences on the public API of queues, groups and transactions, compared with reference models."""

from __future__ import annotations

from contextlib import closing

import pytest
from client_drivers import AsyncDriver, BlockingDriver, SimulatedDriver
from group_machine import GroupMachine
from hypothesis import HealthCheck, Phase, settings
from hypothesis.stateful import run_state_machine_as_test
from queue_machine import QueueMachine
from transaction_machine import TransactionMachine

from logcluster import InvalidRecordState
from logcluster.client.queue.delivery import ACCEPT
from logcluster.client.queue.outcomes import automatic_outcome
from logcluster.core.queues.delivery_states import DeliveryHistory
from logcluster.testing import Cluster
from logcluster.wire.gen.logcluster.v1.queues_pb2 import SETTLEMENT_KIND_RELEASE

SETTINGS = {name: {"partitions": 1} for name in ("groups", "queues", "transactions", "schedules")}
QUICK = settings(
    max_examples=12,
    stateful_step_count=20,
    derandomize=True,
    phases=[Phase.generate],
    deadline=None,
    suppress_health_check=list(HealthCheck),
)
LONG = settings(QUICK, max_examples=200, stateful_step_count=40, derandomize=False, phases=list(Phase))


@pytest.fixture(scope="module")
def bootstrap():
    with Cluster.sync(1, settings=SETTINGS, ready_timeout_ms=120_000) as cluster:
        yield cluster.bootstrap


def simulated():
    return SimulatedDriver({f"{name}.partitions": 1 for name in SETTINGS})


@pytest.mark.cluster
@pytest.mark.parametrize(
    "effort",
    [
        pytest.param(QUICK, id="quick"),
        pytest.param(LONG, id="long", marks=[pytest.mark.long, pytest.mark.timeout(1800)]),
    ],
)
@pytest.mark.parametrize("driver_type", [AsyncDriver, BlockingDriver])
@pytest.mark.parametrize("machine", [QueueMachine, GroupMachine, TransactionMachine])
def test_the_client_behaves_like_the_model(machine, driver_type, effort, bootstrap):
    with closing(driver_type(bootstrap)) as driver:
        run_state_machine_as_test(lambda: machine(driver), settings=effort)


def check_queues_in_virtual_time():
    with closing(simulated()) as driver:
        run_state_machine_as_test(
            lambda: QueueMachine(driver, retry_delay_ms=500), settings=settings(QUICK, max_examples=25)
        )


def test_queues_behave_like_the_model_in_virtual_time():
    check_queues_in_virtual_time()


@pytest.mark.parametrize("is_fixed_on_leader", [True, False])
def test_the_queue_machine_notices_when_the_automatic_accept_overrules_nack(is_fixed_on_leader, monkeypatch):
    """Without the client's fix the leader refuses the accept; without the leader's too, the job is lost."""

    def overruling(lease, offset, outcome):
        first = lease.outcomes.get(offset)
        is_released = first is not None and first.outcome.kind == SETTLEMENT_KIND_RELEASE
        return outcome if outcome is ACCEPT and is_released else automatic_outcome(lease, offset, outcome)

    monkeypatch.setattr("logcluster.client.queue.queue.automatic_outcome", overruling)
    if not is_fixed_on_leader:
        monkeypatch.setattr(DeliveryHistory, "is_refused", lambda *_: False)
    with pytest.raises((AssertionError, InvalidRecordState)) as caught:
        check_queues_in_virtual_time()
    assert "'nack'" in "".join(caught.value.__notes__), "the failing sequence has an explicit nack"
