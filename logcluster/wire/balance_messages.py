"""Converts the balancer's plans and status to and from protobuf. The fields have the same names on both sides."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import asdict

from logcluster.model.balance import (
    BalancePlan,
    BalanceStatus,
    BlockCause,
    BlockedPartition,
    BrokerLoad,
    DecommissionStatus,
)
from logcluster.wire.gen.logcluster.v1 import balance_pb2 as pb


def plan_to_pb(plan: BalancePlan | None) -> pb.BalancePlan | None:
    """Convert a plan; None means that it is not ready yet."""
    return None if plan is None else pb.BalancePlan(**asdict(plan))


def plan_from_pb(response: pb.DecommissionBrokerResponse | pb.RebalanceClusterResponse) -> BalancePlan | None:
    """Convert a response; None if the controller is still planning."""
    if not response.HasField("plan"):
        return None
    plan = response.plan
    return BalancePlan(
        is_started=plan.is_started,
        moves=plan.moves,
        leader_changes=plan.leader_changes,
        bytes_to_move=plan.bytes_to_move,
        before=_loads(plan.before),
        after=_loads(plan.after),
        blocked=_blocked(plan.blocked),
        blocked_count=plan.blocked_count,
        lowered_topics=tuple(plan.lowered_topics),
        voters_before=tuple(plan.voters_before),
        voters_after=tuple(plan.voters_after),
    )


def status_to_pb(status: BalanceStatus) -> pb.DescribeBalanceResponse:
    """Convert a status."""
    return pb.DescribeBalanceResponse(**asdict(status))


def status_from_pb(response: pb.DescribeBalanceResponse) -> BalanceStatus:
    """Convert a response."""
    return BalanceStatus(
        decommissions=tuple(
            DecommissionStatus(
                broker_id=one.broker_id,
                is_complete=one.is_complete,
                replicas=one.replicas,
                throttle_bytes_per_second=one.throttle_bytes_per_second,
                waiting_for=one.waiting_for,
            )
            for one in response.decommissions
        ),
        is_rebalancing=response.is_rebalancing,
        is_rebalance_canceled=response.is_rebalance_canceled,
        rebalance_waiting_for=response.rebalance_waiting_for,
        paused=tuple(response.paused),
        moves_running=response.moves_running,
        moves_waiting=response.moves_waiting,
        bytes_remaining=response.bytes_remaining,
        blocked=_blocked(response.blocked),
        blocked_count=response.blocked_count,
    )


def _loads(messages: Iterable[pb.BrokerLoad]) -> tuple[BrokerLoad, ...]:
    return tuple(
        BrokerLoad(broker_id=one.broker_id, replicas=one.replicas, leaders=one.leaders, size_bytes=one.size_bytes)
        for one in messages
    )


def _blocked(messages: Iterable[pb.BlockedPartition]) -> tuple[BlockedPartition, ...]:
    return tuple(
        BlockedPartition(topic=one.topic, partition=one.partition, broker_id=one.broker_id, cause=BlockCause(one.cause))
        for one in messages
    )
