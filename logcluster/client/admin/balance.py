"""The calls for decommissions and rebalances. The active controller does the work; all of them can be repeated."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from logcluster.client.admin.calls import AdminCalls
from logcluster.client.connections import Stubs
from logcluster.model.balance import BalancePlan, BalanceStatus
from logcluster.model.errors import InvalidRequest, RequestTimedOut
from logcluster.wire.balance_messages import plan_from_pb, status_from_pb
from logcluster.wire.gen.logcluster.v1 import balance_pb2 as pb

PLANNING_TIMEOUT_MS: Final = 120_000
_BROKER_ID_MAX: Final = 2**31 - 1
_THROTTLE_MAX: Final = 2**63 - 1


async def decommission(calls: AdminCalls, broker_id: int, throttle: int | None = None, **flags: bool) -> BalancePlan:
    """Send `DecommissionBroker` with the given flags."""
    if not 0 <= broker_id <= _BROKER_ID_MAX:
        raise InvalidRequest(f"the broker ID must be from 0 to {_BROKER_ID_MAX}, not {broker_id}")
    request = pb.DecommissionBrokerRequest(broker_id=broker_id, throttle_bytes_per_second=_checked(throttle), **flags)
    return await _plan(calls, lambda stubs: stubs.admin.DecommissionBroker, request)


async def rebalance(calls: AdminCalls, throttle: int | None = None, **flags: bool) -> BalancePlan:
    """Send `RebalanceCluster` with the given flags."""
    request = pb.RebalanceClusterRequest(throttle_bytes_per_second=_checked(throttle), **flags)
    return await _plan(calls, lambda stubs: stubs.admin.RebalanceCluster, request)


async def describe(calls: AdminCalls) -> BalanceStatus:
    """Return the status of the balancer."""
    return status_from_pb(await calls.ask(lambda stubs: stubs.admin.DescribeBalance, pb.DescribeBalanceRequest()))


def _checked(throttle: int | None) -> int | None:
    if throttle is not None and not 0 <= throttle <= _THROTTLE_MAX:
        raise InvalidRequest(
            f"the throttle must be from 0 to {_THROTTLE_MAX}, not {throttle}", hint="use 0 for no limit"
        )
    return throttle


async def _plan(calls: AdminCalls, method: Callable[[Stubs], Callable[..., Any]], request: object) -> BalancePlan:
    """Repeat the request until the plan is ready. The controller holds each attempt for up to a second."""
    clock = calls.context.clock
    deadline_ms = clock.monotonic_ms() + PLANNING_TIMEOUT_MS
    while (plan := plan_from_pb(await calls.ask(method, request))) is None:
        if clock.monotonic_ms() > deadline_ms:
            raise RequestTimedOut(f"the controller did not complete a plan within {PLANNING_TIMEOUT_MS // 1000} s")
    return plan
