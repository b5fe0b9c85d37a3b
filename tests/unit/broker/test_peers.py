"""Requests to other brokers: routing, retries, and when an error is definite."""

import asyncio
from types import SimpleNamespace

import grpc
import pytest

from logcluster.broker.coordinators.groups.forwarder import GroupForwarder
from logcluster.broker.coordinators.transactions.coordinator_client import CoordinatorClient
from logcluster.broker.peers import Peers, RetryPolicy
from logcluster.core.coordinators.groups.requests import LEAVE_EPOCH, Heartbeat
from logcluster.model.errors import (
    CoordinatorNotAvailable,
    Disconnected,
    LogClusterError,
    NotCoordinator,
    ProducerFenced,
    RequestTimedOut,
    UnknownMemberId,
    UnknownServerError,
)
from logcluster.model.ids import Endpoint
from logcluster.model.transactions import TransactionIdentity


class Cluster:
    """Broker 1, whose attempts raise `errors` in order and then succeed. Also the clock and the channels."""

    def __init__(self, *errors, leaders=(1,)):
        self.errors = list(errors)
        self.leaders = list(leaders)
        self.attempts = []
        self.now_ms = 0
        self.peers = Peers(self, broker_id=1, clock=self)

    def monotonic_ms(self):
        return self.now_ms

    async def sleep_ms(self, delay_ms):
        self.now_ms += delay_ms
        await asyncio.sleep(0)

    def channel(self, endpoint):
        return endpoint

    def coordinator_of(self, _key=""):
        leader_id = self.leaders.pop(0) if len(self.leaders) > 1 else self.leaders[0]
        if leader_id is None:
            raise CoordinatorNotAvailable()
        return SimpleNamespace(broker_id=leader_id, host=f"broker-{leader_id}", lane_port=7071)

    async def locate(self, groups):
        return [self.coordinator_of(group) for group in groups]

    async def attempt(self, target, timeout_ms):
        self.attempts.append((target, timeout_ms))
        if self.errors:
            self.now_ms += timeout_ms * isinstance(self.errors[0], RequestTimedOut)
            raise self.errors.pop(0)
        return "done"

    async def heartbeat(self, *_, timeout_ms, **_details):
        return await self.attempt("local", timeout_ms)

    async def leave_group(self):
        request = Heartbeat(group="g", member_id="m", member_epoch=LEAVE_EPOCH)
        return await GroupForwarder(self, self, broker_id=1, clock=self, pauses=None).pass_on(request)

    async def add_to_transaction(self):
        client = CoordinatorClient(self, local=self.heartbeat, broker_id=1, channels=self, clock=self)
        return await client(TransactionIdentity("t", 7, 0), groups=["g"], timeout_ms=1_000)


@pytest.mark.parametrize(
    ("request_", "rejection"), [(Cluster.leave_group, UnknownMemberId), (Cluster.add_to_transaction, ProducerFenced)]
)
async def test_a_coordinator_request_fails_definitely_only_if_no_attempt_can_have_been_applied(request_, rejection):
    with pytest.raises(rejection):
        await request_(Cluster(NotCoordinator(), rejection()))
    with pytest.raises(LogClusterError) as caught:
        await request_(Cluster(Disconnected(), rejection()))
    assert not caught.value.definite
    with pytest.raises(LogClusterError) as caught:
        await request_(Cluster(Disconnected(), leaders=(1, None)))
    assert not caught.value.definite


async def call(cluster, *, timeout_ms=1_000, **options):
    async def locate():
        return cluster.coordinator_of()

    return await cluster.peers.call(
        locate,
        local=lambda attempt_ms: cluster.attempt("local", attempt_ms),
        remote=cluster.attempt,
        timeout_ms=timeout_ms,
        **{"policy": RetryPolicy(backoff_ms=10), **options},
    )


async def test_every_attempt_goes_to_the_current_leader():
    lost = grpc.aio.AioRpcError(grpc.StatusCode.UNAVAILABLE, grpc.aio.Metadata(), grpc.aio.Metadata(), "lost")
    cluster, retries = Cluster(lost, NotCoordinator(), leaders=(2, None, 1, 3)), []
    assert await call(cluster, on_retry=lambda: retries.append(cluster.now_ms)) == "done"
    assert cluster.attempts == [(Endpoint("broker-2", 7071), 1_000), ("local", 980), (Endpoint("broker-3", 7071), 970)]
    assert retries == [0, 10, 20]


async def test_an_attempt_gets_more_time_after_a_timeout_but_ends_at_the_deadline():
    cluster = Cluster(NotCoordinator(), RequestTimedOut(), RequestTimedOut())
    await call(cluster, policy=RetryPolicy(backoff_ms=10, attempt_timeout_ms=200))
    assert [timeout_ms for _, timeout_ms in cluster.attempts] == [200, 200, 400, 370]


async def test_a_slow_request_gives_the_next_one_more_time():
    cluster = Cluster(RequestTimedOut())
    for _ in range(3):
        await call(cluster, policy=RetryPolicy(backoff_ms=10, attempt_timeout_ms=200))
    assert [timeout_ms for _, timeout_ms in cluster.attempts] == [200, 400, 420, 200]


async def test_retries_stop_before_the_deadline_with_the_last_error():
    cluster = Cluster(leaders=(None,))
    with pytest.raises(CoordinatorNotAvailable):
        await call(cluster, timeout_ms=100)
    assert cluster.now_ms == 90


async def test_the_caller_can_decide_which_errors_are_retried():
    with pytest.raises(UnknownServerError):
        await call(Cluster(UnknownServerError()))
    assert await call(Cluster(UnknownServerError()), is_retriable=lambda error: not error.definite) == "done"


async def test_an_unknown_outcome_keeps_the_last_error_as_its_cause():
    rejection = ProducerFenced("epoch 3 is fenced")
    with pytest.raises(RequestTimedOut, match="epoch 3 is fenced") as caught:
        await call(Cluster(Disconnected(), NotCoordinator(), rejection))
    assert caught.value.__cause__ is rejection


async def test_a_policy_without_an_unknown_outcome_raises_the_last_error():
    with pytest.raises(ProducerFenced):
        await call(Cluster(Disconnected(), ProducerFenced()), policy=RetryPolicy(backoff_ms=10, unknown_outcome=None))
