"""The check that two brokers use the same store, over a channel that calls the other broker's servicer directly."""

import asyncio
from types import SimpleNamespace

import grpc
import pytest

from logcluster.broker.tiering.sharing import BACKOFF_MS_MAX, FAILURES_REPORTED, SharingCheck
from logcluster.model.errors import InvalidRequest, RemoteStorageUnavailable
from logcluster.node.services.tiering_service import TieringServicer
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.internal.v1.tiering_pb2 import ProbeObjectRequest

NAME = "cluster-c/topic/0/manifest"


class Store:
    def __init__(self, *names):
        self.names, self.is_down = set(names), False

    async def get_range(self, name, position, size_bytes):
        if self.is_down:
            raise RemoteStorageUnavailable("the store is down")
        return b"x" if name in self.names else None


class Pair:
    """Broker 0 checks broker 1. Each `step` lets every check make one more attempt."""

    def __init__(self, scope, other_store):
        self.own, self.scope = Store(NAME), scope
        self.other = SimpleNamespace(broker_epoch=7, is_active=True, is_gateway=False, host="other", lane_port=1)
        self.process_epoch, self.is_reachable = 7, True
        self.servicer = TieringServicer(other_store, cluster_id="c", broker_epoch=lambda: self.process_epoch)
        self.request_count, self.delays_ms, self._tick = 0, [], asyncio.Event()
        image = SimpleNamespace(brokers={1: self.other})
        self.sharing = SharingCheck(self.own, broker_id=0, image=lambda: image, channels=self, clock=self, scope=scope)

    def channel(self, endpoint):
        return SimpleNamespace(unary_unary=lambda *_, **__: self._call)

    async def _call(self, request, **_options):
        self.request_count += 1
        if not self.is_reachable:
            raise grpc.aio.AioRpcError(grpc.StatusCode.UNAVAILABLE, grpc.aio.Metadata(), grpc.aio.Metadata())
        return await self.servicer.ProbeObject(request, None)

    async def sleep_ms(self, delay_ms):
        self.delays_ms.append(delay_ms)
        await self._tick.wait()

    async def step(self, count=1, name=NAME):
        for _ in range(count):
            self.sharing.check(name)
            self._tick.set()
            self._tick.clear()
            for _ in range(3):
                await asyncio.sleep(0)


@pytest.fixture
async def scope():
    async with TaskScope("test") as opened:
        yield opened


async def test_a_confirmation_holds_for_one_broker_epoch(scope):
    pair = Pair(scope, Store(NAME))
    assert pair.sharing.is_shared_with(0) and not pair.sharing.is_shared_with(1)
    await pair.step(5)
    assert pair.sharing.is_shared_with(1) and (pair.request_count, scope.task_count) == (1, 0)

    pair.other.broker_epoch = 8
    await pair.step(5)
    assert not pair.sharing.is_shared_with(1), "the response came from the previous process"
    pair.process_epoch = 8
    await pair.step()
    assert pair.sharing.is_shared_with(1)


@pytest.mark.parametrize(("store", "reason"), [(Store(), "does not have"), (None, "no tiering.url")])
async def test_only_repeated_failures_are_reported_and_they_back_off(scope, store, reason):
    pair = Pair(scope, store)
    await pair.step(FAILURES_REPORTED - 1)
    assert not pair.sharing.problems
    await pair.step(10)
    assert reason in pair.sharing.problems[1] and not pair.sharing.is_shared_with(1)
    assert pair.delays_ms[0] < pair.delays_ms[1] < pair.delays_ms[-1] == BACKOFF_MS_MAX

    pair.other.is_active = False
    await pair.step()
    assert not pair.sharing.problems and not scope.task_count


async def test_another_broker_is_not_blamed_for_a_deleted_object_or_an_outage(scope):
    pair = Pair(scope, Store())
    await pair.step(10, name="cluster-c/topic/0/deleted")
    pair.own.is_down = True
    await pair.step(10)
    assert pair.request_count == 0
    pair.own.is_down, pair.is_reachable = False, False
    await pair.step(10)
    assert pair.request_count and not pair.sharing.problems and not pair.sharing.is_shared_with(1)


@pytest.mark.parametrize("name", ["", "cluster-c", "cluster-d/x", "cluster-c/../x", "/cluster-c/x", "cluster-c/\0"])
async def test_only_objects_of_the_cluster_can_be_probed(name):
    servicer = TieringServicer(Store(name), cluster_id="c", broker_epoch=lambda: 1)
    with pytest.raises(InvalidRequest):
        await servicer.ProbeObject(ProbeObjectRequest(name=name), None)
