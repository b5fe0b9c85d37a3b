"""Admin operations on decommissions and rebalances."""

from __future__ import annotations

from typing import Final

from logcluster.broker.balance.balancer import Balancer
from logcluster.broker.requests.access import Operation
from logcluster.broker.requests.admin.operation import (
    ADMIN_SERVICE,
    ActiveController,
    AdminOperation,
    Audit,
    Codec,
    Outcome,
    all_applied,
    do_not_wait,
    if_validate_only,
    no_partitions,
    on_cluster,
)
from logcluster.broker.requests.admin.retries import RESEND
from logcluster.broker.requests.audit import AuditRecord
from logcluster.core.controller.balance_requests import DecommissionBroker, DescribeBalance, RebalanceCluster
from logcluster.model.balance import BalancePlan, BalanceStatus
from logcluster.model.errors import InvalidRequest, NotController
from logcluster.wire.balance_messages import plan_from_pb, plan_to_pb, status_from_pb, status_to_pb
from logcluster.wire.gen.logcluster.v1 import balance_pb2 as pb


def _balancer(controller: ActiveController) -> Balancer:
    if controller.balancer is None:
        raise NotController("this node is not the active controller")
    return controller.balancer


def _throttle(message: pb.DecommissionBrokerRequest | pb.RebalanceClusterRequest) -> int | None:
    return message.throttle_bytes_per_second if message.HasField("throttle_bytes_per_second") else None


def _once_planned(record: AuditRecord, plan: BalancePlan | None) -> list[Outcome]:
    """The client repeats the request until the plan is ready, so only the last response is logged."""
    if plan is None:
        return []
    is_refused = not plan.is_started and plan.blocked_count
    return [Outcome(record, InvalidRequest("too few brokers would remain") if is_refused else None)]


DECOMMISSION_BROKER: Final = AdminOperation[DecommissionBroker, BalancePlan | None](
    rpc=ADMIN_SERVICE.rpc("DecommissionBroker"),
    request_type=DecommissionBroker,
    codec=Codec(
        read_request=lambda message: DecommissionBroker(
            broker_id=message.broker_id,
            cancel=message.cancel,
            validate_only=message.validate_only,
            throttle_bytes_per_second=_throttle(message),
            allow_data_loss=message.allow_data_loss,
        ),
        write_request=lambda request: pb.DecommissionBrokerRequest(
            broker_id=request.broker_id,
            cancel=request.cancel,
            validate_only=request.validate_only,
            throttle_bytes_per_second=request.throttle_bytes_per_second,
            allow_data_loss=request.allow_data_loss,
        ),
        read_result=plan_from_pb,
        write_result=lambda plan: pb.DecommissionBrokerResponse(plan=plan_to_pb(plan)),
    ),
    permission=on_cluster(Operation.ALTER_CLUSTER),
    audit=Audit(
        lambda request: AuditRecord(
            "decommission_broker",
            [str(request.broker_id)],
            {"cancel": request.cancel, "allow_data_loss": request.allow_data_loss},
        ),
        _once_planned,
    ),
    is_dry_run=if_validate_only,
    partition_mutations=no_partitions,
    execute=lambda controller, request: _balancer(controller).decommission(request),
    is_visible=do_not_wait,
    retry=RESEND,
)

REBALANCE_CLUSTER: Final = AdminOperation[RebalanceCluster, BalancePlan | None](
    rpc=ADMIN_SERVICE.rpc("RebalanceCluster"),
    request_type=RebalanceCluster,
    codec=Codec(
        read_request=lambda message: RebalanceCluster(
            cancel=message.cancel, validate_only=message.validate_only, throttle_bytes_per_second=_throttle(message)
        ),
        write_request=lambda request: pb.RebalanceClusterRequest(
            cancel=request.cancel,
            validate_only=request.validate_only,
            throttle_bytes_per_second=request.throttle_bytes_per_second,
        ),
        read_result=plan_from_pb,
        write_result=lambda plan: pb.RebalanceClusterResponse(plan=plan_to_pb(plan)),
    ),
    permission=on_cluster(Operation.ALTER_CLUSTER),
    audit=Audit(lambda request: AuditRecord("rebalance_cluster", [], {"cancel": request.cancel}), _once_planned),
    is_dry_run=if_validate_only,
    partition_mutations=no_partitions,
    execute=lambda controller, request: _balancer(controller).rebalance(request),
    is_visible=do_not_wait,
    retry=RESEND,
)


async def _describe(controller: ActiveController, _request: DescribeBalance) -> BalanceStatus:
    return _balancer(controller).describe()


# Only the active controller knows the status, so this read is forwarded like a change that is always a dry run.
DESCRIBE_BALANCE: Final = AdminOperation[DescribeBalance, BalanceStatus](
    rpc=ADMIN_SERVICE.rpc("DescribeBalance"),
    request_type=DescribeBalance,
    codec=Codec(
        read_request=lambda _message: DescribeBalance(),
        write_request=lambda _request: pb.DescribeBalanceRequest(),
        read_result=status_from_pb,
        write_result=status_to_pb,
    ),
    permission=on_cluster(Operation.SEE_STATUS),
    audit=Audit(lambda _request: AuditRecord("describe_balance"), all_applied),
    is_dry_run=lambda _request: True,
    partition_mutations=no_partitions,
    execute=_describe,
    is_visible=do_not_wait,
    retry=RESEND,
)
