"""Admin operations on partition leaders, brokers, the feature level and the metadata quorum."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, cast

from logcluster.broker.controller.quorum_changes import ChangeVoter, VoterChange
from logcluster.broker.requests.access import Operation
from logcluster.broker.requests.admin.operation import (
    ADMIN_SERVICE,
    ActiveController,
    AdminOperation,
    Audit,
    Codec,
    LocalOperation,
    Outcome,
    all_applied,
    do_not_wait,
    if_validate_only,
    no_dry_run,
    no_partitions,
    no_result,
    on_cluster,
    read_error,
    split_by_error,
    submit,
    write_error,
)
from logcluster.broker.requests.admin.retries import RESEND
from logcluster.broker.requests.audit import AuditRecord
from logcluster.core.controller.requests import (
    DrainBroker,
    DrainBrokerResult,
    ElectLeaders,
    ElectResult,
    NodeFeatureLevel,
    UnregisterBroker,
    UpgradeCluster,
    UpgradeClusterResult,
)
from logcluster.model.errors import (
    InvalidRequest,
    NotController,
    UnsupportedVersion,
)
from logcluster.model.ids import Endpoint
from logcluster.wire.gen.logcluster.v1 import admin_pb2 as pb

# ElectLeaders.


def _read_elect_leaders(message: pb.ElectLeadersRequest) -> ElectLeaders:
    """An empty list means every partition that needs an election."""
    partitions = tuple((item.topic, item.partition) for item in message.partitions)
    return ElectLeaders(partitions=partitions or None, unclean=message.unclean)


def _write_elect_leaders(request: ElectLeaders) -> pb.ElectLeadersRequest:
    partitions = [pb.ElectPartition(topic=topic, partition=index) for topic, index in request.partitions or ()]
    return pb.ElectLeadersRequest(partitions=partitions, unclean=request.unclean)


def _read_election(message: pb.ElectResult) -> ElectResult:
    return ElectResult(
        topic=message.topic,
        partition=message.partition,
        leader_id=message.leader_id if message.HasField("leader_id") else None,
        error=read_error(message),
    )


def _write_election(result: ElectResult) -> pb.ElectResult:
    return pb.ElectResult(
        topic=result.topic,
        partition=result.partition,
        leader_id=result.leader_id,
        error=write_error(result.error),
    )


def _election_record(request: ElectLeaders) -> AuditRecord:
    partitions = [f"{topic}-{index}" for topic, index in request.partitions or ()]
    return AuditRecord("elect_leaders", partitions, {"unclean": request.unclean})


def _election_outcomes(record: AuditRecord, results: tuple[ElectResult, ...]) -> Iterator[Outcome]:
    # A request for all partitions has results but no targets.
    return split_by_error(record, zip(record.targets, (result.error for result in results), strict=False))


ELECT_LEADERS: Final = AdminOperation[ElectLeaders, tuple[ElectResult, ...]](
    rpc=ADMIN_SERVICE.rpc("ElectLeaders"),
    request_type=ElectLeaders,
    codec=Codec(
        read_request=_read_elect_leaders,
        write_request=_write_elect_leaders,
        read_result=lambda message: tuple(map(_read_election, message.partitions)),
        write_result=lambda results: pb.ElectLeadersResponse(partitions=map(_write_election, results)),
    ),
    permission=on_cluster(Operation.ALTER_CLUSTER),
    audit=Audit(_election_record, _election_outcomes),
    is_dry_run=no_dry_run,
    partition_mutations=no_partitions,
    execute=submit,
    is_visible=do_not_wait,
    retry=RESEND,
)


# DrainBroker and UnregisterBroker.


DRAIN_BROKER: Final = AdminOperation[DrainBroker, DrainBrokerResult](
    rpc=ADMIN_SERVICE.rpc("DrainBroker"),
    request_type=DrainBroker,
    codec=Codec(
        read_request=lambda message: DrainBroker(
            broker_id=message.broker_id, drain=message.drain, until_restart=message.until_restart
        ),
        write_request=lambda request: pb.DrainBrokerRequest(
            broker_id=request.broker_id, drain=request.drain, until_restart=request.until_restart
        ),
        read_result=lambda message: DrainBrokerResult(leaders_remaining=message.leaders_remaining),
        write_result=lambda result: pb.DrainBrokerResponse(leaders_remaining=result.leaders_remaining),
    ),
    permission=on_cluster(Operation.ALTER_CLUSTER),
    audit=Audit(
        lambda request: AuditRecord("drain_broker", [str(request.broker_id)], {"drain": request.drain}), all_applied
    ),
    is_dry_run=no_dry_run,
    partition_mutations=no_partitions,
    execute=submit,
    is_visible=do_not_wait,
    retry=RESEND,
)


UNREGISTER_BROKER: Final = AdminOperation[UnregisterBroker, None](
    rpc=ADMIN_SERVICE.rpc("UnregisterBroker"),
    request_type=UnregisterBroker,
    codec=Codec(
        read_request=lambda message: UnregisterBroker(broker_id=message.broker_id),
        write_request=lambda request: pb.UnregisterBrokerRequest(broker_id=request.broker_id),
        read_result=no_result,
        write_result=lambda _result: pb.UnregisterBrokerResponse(),
    ),
    permission=on_cluster(Operation.ALTER_CLUSTER),
    audit=Audit(lambda request: AuditRecord("unregister_broker", [str(request.broker_id)]), all_applied),
    is_dry_run=no_dry_run,
    partition_mutations=no_partitions,
    execute=submit,
    is_visible=do_not_wait,
    retry=RESEND,
)


# UpgradeCluster.


def _read_upgrade(message: pb.UpgradeClusterResponse) -> UpgradeClusterResult:
    return UpgradeClusterResult(
        feature_level=message.feature_level,
        feature_level_next=message.feature_level_next,
        feature_level_max=message.feature_level_max,
        nodes=tuple(
            NodeFeatureLevel(
                node_id=node.node_id,
                is_broker=node.is_broker,
                is_voter=node.is_voter,
                feature_level_max=node.feature_level_max if node.HasField("feature_level_max") else None,
            )
            for node in message.nodes
        ),
        hindrance=message.hindrance,
    )


def _write_upgrade(result: UpgradeClusterResult) -> pb.UpgradeClusterResponse:
    return pb.UpgradeClusterResponse(
        feature_level=result.feature_level,
        feature_level_next=result.feature_level_next,
        feature_level_max=result.feature_level_max,
        nodes=[
            pb.NodeFeatureLevel(
                node_id=node.node_id,
                is_broker=node.is_broker,
                is_voter=node.is_voter,
                feature_level_max=node.feature_level_max,
            )
            for node in result.nodes
        ],
        hindrance=result.hindrance,
    )


UPGRADE_CLUSTER: Final = AdminOperation[UpgradeCluster, UpgradeClusterResult](
    rpc=ADMIN_SERVICE.rpc("UpgradeCluster"),
    request_type=UpgradeCluster,
    codec=Codec(
        # The active controller fills in the voters.
        read_request=lambda message: UpgradeCluster(voters={}, validate_only=message.validate_only),
        write_request=lambda request: pb.UpgradeClusterRequest(validate_only=request.validate_only),
        read_result=_read_upgrade,
        write_result=_write_upgrade,
    ),
    permission=on_cluster(Operation.ALTER_CLUSTER),
    audit=Audit(lambda _request: AuditRecord("upgrade_cluster"), all_applied),
    is_dry_run=if_validate_only,
    partition_mutations=no_partitions,
    execute=lambda controller, request: controller.driver.upgrade(validate_only=request.validate_only),
    is_visible=lambda _request, result, image: image.feature_level >= result.feature_level_next,
    retry=RESEND,
)


# ChangeVoter.


_VOTER_CHANGES: Final = {
    pb.VOTER_CHANGE_ADD: VoterChange.ADD,
    pb.VOTER_CHANGE_REMOVE: VoterChange.REMOVE,
    pb.VOTER_CHANGE_REPLACE: VoterChange.REPLACE,
}
_VOTER_CHANGE_NUMBERS: Final = {change: number for number, change in _VOTER_CHANGES.items()}


def _read_change_voter(message: pb.ChangeVoterRequest) -> ChangeVoter:
    change = _VOTER_CHANGES.get(message.change)
    if change is None:
        raise UnsupportedVersion(f"voter change type {message.change} is not supported by this version")
    if not message.host and not message.port:
        return ChangeVoter(change=change, node_id=message.node_id)
    try:
        address = Endpoint.parse(str(Endpoint(message.host, message.port)))
    except ValueError as error:
        raise InvalidRequest(f"invalid node address: {error}") from error
    return ChangeVoter(change=change, node_id=message.node_id, address=address)


def _write_change_voter(request: ChangeVoter) -> pb.ChangeVoterRequest:
    host, port = request.address or ("", 0)
    change = _VOTER_CHANGE_NUMBERS[request.change]
    return pb.ChangeVoterRequest(change=change, node_id=request.node_id, host=host, port=port)


async def _change_voter(controller: ActiveController, request: ChangeVoter) -> bool:
    if controller.quorum is None:
        raise NotController("this node is not the leader of the metadata quorum")
    return await controller.quorum.change(request.change, request.node_id, request.address)


def _once_complete(record: AuditRecord, is_complete: bool) -> list[Outcome]:
    """The client repeats the request until the change is complete, so only the last response is logged."""
    return [Outcome(record)] if is_complete else []


CHANGE_VOTER: Final = AdminOperation[ChangeVoter, bool](
    rpc=ADMIN_SERVICE.rpc("ChangeVoter"),
    request_type=ChangeVoter,
    codec=Codec(
        read_request=_read_change_voter,
        write_request=_write_change_voter,
        read_result=lambda message: cast(bool, message.done),
        write_result=lambda done: pb.ChangeVoterResponse(done=done),
    ),
    permission=on_cluster(Operation.ALTER_CLUSTER),
    audit=Audit(
        lambda request: AuditRecord("change_voter", [str(request.node_id)], {"change": request.change.value}),
        _once_complete,
    ),
    is_dry_run=no_dry_run,
    partition_mutations=no_partitions,
    execute=_change_voter,
    is_visible=do_not_wait,
    retry=RESEND,
)


# Handled by the broker that receives the request.

DESCRIBE_REPLICAS: Final = LocalOperation(rpc=ADMIN_SERVICE.rpc("DescribeReplicas"), permission=Operation.CONNECT)
