"""Every RPC is known by what it takes to call it, and asks for that before it does anything."""

from __future__ import annotations

from dataclasses import fields
from importlib import import_module
from inspect import isclass, isfunction, signature
from pkgutil import iter_modules, walk_packages
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from google.protobuf.descriptor import ServiceDescriptor

from logcluster.broker.requests.access import Access, Operation
from logcluster.broker.requests.admin import AdminRequests
from logcluster.broker.requests.backup_state import BackupStateRequests
from logcluster.broker.requests.fetch import FetchHandler
from logcluster.broker.requests.groups import GroupRequests
from logcluster.broker.requests.leases import LeaseRequests
from logcluster.broker.requests.metadata import MetadataRequests, QuorumRequests, ReplicaRequests
from logcluster.broker.requests.offsets import OffsetRequests
from logcluster.broker.requests.produce import ProduceHandler
from logcluster.broker.requests.producers import ProducerIdRequests
from logcluster.broker.requests.queues import QueueRequests
from logcluster.broker.requests.recurring_schedules import RecurringRequests
from logcluster.broker.requests.restore import RestoreRequests
from logcluster.broker.requests.rights import RightsRequests
from logcluster.broker.requests.routing import RoutingRequests
from logcluster.broker.requests.schedules import ScheduleRequests
from logcluster.broker.requests.transactions import PreparedRequests, TransactionRequests
from logcluster.core.metadata.image import EMPTY
from logcluster.model.caller import Caller
from logcluster.model.errors import ClusterAuthorizationFailed
from logcluster.node.services.operations import OPERATIONS, guard
from logcluster.protocols.grpc.admin_service import AdminServicer
from logcluster.protocols.grpc.backup_state_service import BackupStateServicer
from logcluster.protocols.grpc.data.service import DataServicer
from logcluster.protocols.grpc.group_service import GroupServicer
from logcluster.protocols.grpc.lease_service import LeaseServicer
from logcluster.protocols.grpc.messaging.backend import Backend
from logcluster.protocols.grpc.messaging.lag import Lag
from logcluster.protocols.grpc.messaging.sending import Sending
from logcluster.protocols.grpc.messaging.sending_batches import BatchSending
from logcluster.protocols.grpc.messaging.service import MessagingServicer
from logcluster.protocols.grpc.messaging.topics import Topics
from logcluster.protocols.grpc.messaging.transacting import Transacting
from logcluster.protocols.grpc.messaging.working import Working
from logcluster.protocols.grpc.metadata_service import MetadataServicer
from logcluster.protocols.grpc.queue_service import QueueServicer
from logcluster.protocols.grpc.restore_service import RestoreServicer
from logcluster.protocols.grpc.rights_service import RightsServicer
from logcluster.protocols.grpc.routing_service import RoutingServicer
from logcluster.protocols.grpc.schedule_service import ScheduleServicer
from logcluster.protocols.grpc.transaction_service import TransactionServicer
from logcluster.protocols.mqtt.admin.requests import MqttAdminRequests
from logcluster.protocols.mqtt.admin.service import MqttServicer
from logcluster.runtime.clock import SystemClock
from logcluster.runtime.disk import InlineDisk
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.wire.gen.logcluster.v1 import (
    admin_pb2,
    rights_pb2,
)

CALLER = Caller(principal="CN=billing", listener="lane", address="10.0.0.7", client_id="billing.py")
CONTEXT: Any = SimpleNamespace(caller=CALLER, time_remaining=lambda: 5.0, invocation_metadata=lambda: ())
PACKAGES = ("logcluster.wire.gen.logcluster.v1", "logcluster.wire.gen.logcluster.internal.v1")
FILES = [
    import_module(f"{package}.{module.name}")
    for package in PACKAGES
    for module in iter_modules(import_module(package).__path__)
    if module.name.endswith("_pb2")
]
SERVICES: list[ServiceDescriptor] = [service for file in FILES for service in file.DESCRIPTOR.services_by_name.values()]
OF_CLIENTS = {
    path: operation
    for path, operation in OPERATIONS.items()
    # Who is not known yet begins with the authentication service.
    if operation is not Operation.ACT_AS_NODE
    and "AuthenticationService" not in path
    # These carry calls of Produce and Fetch; see test_grpc_data_streams.py.
    and not path.endswith("Stream")
    # It has its own handler; see simulation/messaging.
    and not path.endswith("/Subscribe")
}

ORDERS = {"topic": "orders"}
REQUESTS: dict[str, Any] = {
    "Produce": {"partitions": [ORDERS]},
    "Fetch": {"partitions": [ORDERS]},
    "ListOffsets": {"partitions": [{**ORDERS, "timestamp_ms": 1}]},
    "GetEpochEndOffsets": {"partitions": [ORDERS]},
    "CreateTopics": {"topics": [{"name": "orders"}]},
    "DeleteTopics": {"names": ["orders"]},
    "CreatePartitions": ORDERS,
    "AppendOnce": ORDERS,
    "AlterTopicConfig": ORDERS,
    "DescribeTopicConfig": ORDERS,
    "DeleteRecords": {"partitions": [ORDERS]},
    "ChangeVoter": {"change": admin_pb2.VOTER_CHANGE_ADD},
    "CheckAcl": {"operation": rights_pb2.ACL_OPERATION_READ, "resource_type": rights_pb2.ACL_RESOURCE_TYPE_TOPIC},
    "FindCoordinators": {"groups": ["billing"]},
    "DescribeGroups": {"groups": ["billing"]},
    "DeleteGroups": {"groups": ["billing"]},
    "FindTransactionCoordinators": {"transactional_ids": ["billing"]},
    "InitTransactions": {"transactional_id": "billing"},
    "EndTransaction": {"transaction": {"transactional_id": "billing"}},
    "DescribeTransactions": {"transactional_ids": ["billing"]},
    "CreateRecurringSchedule": ORDERS,
    "FindScheduleCoordinators": {"partitions": [ORDERS]},
    **{method: {"partition": ORDERS} for method in ("ScheduleRecords", "CancelSchedules", "ListSchedules")},
    **{
        method: {"group": "billing"}
        for method in (
            "Heartbeat", "WatchMembership", "CommitOffsets", "FetchOffsets", "DeleteOffsets", "ListGroupEvents",
            "AlterGroupConfig", "DescribeGroupConfig", "OpenQueueSession", "AcquireRecords", "SettleRecords",
            "DescribeQueue", "PeekQueue", "DecideRecords", "PurgeQueue", "DeleteQueue", "ResetQueue",
            "ReceiveLeases", "DeleteLeases", "ChangeLeases",
        )
    },
}  # fmt: skip
"""What the methods are asked, where it names something."""


class Closed(Access):
    """Lets nobody do anything, and notes who wanted what."""

    def __init__(self) -> None:
        super().__init__()
        self.asked: list[tuple[Caller, Operation, str]] = []

    def check(self, caller: Caller, operation: Operation, name: str = "") -> None:
        self.asked.append((caller, operation, name))
        raise ClusterAuthorizationFailed


class Untouched:
    """Stands for all that must not be reached."""

    async def locate(self, names: object) -> Any:
        raise AssertionError(f"{names} are looked for, for somebody who may not")

    def __getattr__(self, name: str) -> Any:
        raise AssertionError(f"{name} was asked for somebody who may not")


def servicers(access: Access) -> dict[str, Any]:
    beyond: Any = Untouched()
    common: Any = {"disk": InlineDisk(), "access": access}
    routing: Any = SimpleNamespace(access=access, catalog=beyond)
    admin = AdminRequests(broker_id=1, driver=beyond, client=beyond, loader=beyond, replicas=beyond, access=access)
    backend = Backend(**{**{field.name: beyond for field in fields(Backend)}, "access": access})
    return {
        "MessagingService": MessagingServicer(
            backend,
            sending=Sending(backend, ids=beyond, quotas=beyond, scheduling=beyond),
            batch_sending=BatchSending(backend, ids=beyond, quotas=beyond, unpacking=beyond),
            working=Working(backend, beyond),
            transacting=Transacting(backend, topic=beyond, leases=beyond, timeout_ms_max=beyond),
            topics=Topics(backend, beyond),
            lag=Lag(backend),
        ),
        "DataService": DataServicer(
            produce=ProduceHandler(beyond, image=lambda: EMPTY, clock=SystemClock(), **common),
            fetch=FetchHandler(beyond, clock=SystemClock(), **common),
            offsets=OffsetRequests(beyond, **common, confirm=AsyncMock()),
            producer_ids=ProducerIdRequests(beyond, access=access),
            turns=LoopBudget(),
        ),
        "AdminService": AdminServicer(admin, broker_id=1, replicas=ReplicaRequests(beyond, access=access)),
        "RightsService": RightsServicer(admin, RightsRequests(beyond, access=access), lambda: 0),
        "GroupService": GroupServicer(GroupRequests(beyond, access=access), coordinator_id=1),
        "QueueService": QueueServicer(
            QueueRequests(beyond, kept=beyond, locate_states=beyond, unpacker=beyond, access=access, quotas=beyond),
            turns=LoopBudget(),
        ),
        "LeaseService": LeaseServicer(
            LeaseRequests(beyond, beyond, beyond, image=beyond, access=access, quotas=beyond, storage=beyond),
            turns=LoopBudget(),
        ),
        "BackupStateService": BackupStateServicer(BackupStateRequests(beyond, beyond, beyond, beyond, access=access)),
        "MqttService": MqttServicer(MqttAdminRequests(beyond, beyond, access=access)),
        "RestoreService": RestoreServicer(RestoreRequests(beyond, access=access)),
        "RoutingService": RoutingServicer(
            RoutingRequests(routing, broker_id=1, incarnation_id=b"", has_users=beyond),
            messages=beyond,
            turns=LoopBudget(),
        ),
        "ScheduleService": ScheduleServicer(
            ScheduleRequests(beyond, access=access, quotas=beyond, storage=beyond, check_not_deleted=beyond),
            RecurringRequests(beyond, access=access, quotas=beyond, storage=beyond),
        ),
        "TransactionService": TransactionServicer(
            TransactionRequests(beyond, image=beyond, access=access),
            PreparedRequests(beyond, access=access, quotas=beyond, storage=beyond, check_records=beyond),
            coordinator_id=1,
        ),
        "MetadataService": MetadataServicer(
            MetadataRequests(access=access),
            QuorumRequests(beyond, access=access),
            loader=beyond,
            client=beyond,
            node_status=beyond,
        ),
    }


def test_every_method_of_every_service_is_in_the_table() -> None:
    methods = {f"/{service.full_name}/{method.name}" for service in SERVICES for method in service.methods}
    assert set(OPERATIONS) == methods


def test_whatever_decides_on_requests_must_be_given_the_acls() -> None:
    """A default would be a cluster without users."""
    optional = []
    for package in ("logcluster.protocols", "logcluster.node.services", "logcluster.broker.requests"):
        for module in walk_packages(import_module(package).__path__, f"{package}."):
            for name, value in vars(import_module(module.name)).items():
                if isclass(value) and value.__module__ == module.name and isfunction(value.__init__):
                    access = signature(value.__init__).parameters.get("access")
                    if access is not None and access.default is not access.empty:
                        optional.append(name)
    assert optional == []


def test_only_nodes_call_what_is_internal() -> None:
    internal = {path for path in OPERATIONS if path.startswith("/logcluster.internal.")}
    assert internal == {path for path, operation in OPERATIONS.items() if operation is Operation.ACT_AS_NODE}


@pytest.mark.parametrize("path", OF_CLIENTS)
async def test_a_method_asks_who_may_call_it_before_it_does_anything(path: str) -> None:
    service_name, method = path.split(".")[-1].split("/")
    service = next(service for service in SERVICES if service.name == service_name)
    request_type: Any = service.methods_by_name[method].input_type._concrete_class
    access = Closed()
    called = getattr(servicers(access)[service_name], method)(request_type(**REQUESTS.get(method, {})), CONTEXT)
    try:
        answer = await (anext(called) if hasattr(called, "__anext__") else called)
    except ClusterAuthorizationFailed:
        pass
    else:
        assert f"code: {ClusterAuthorizationFailed.code}\n" in str(answer)
    named = REQUESTS.get(method, {})
    name = "orders" if "orders" in str(named) else "billing" if "billing" in str(named) else ""
    assert access.asked == [(CALLER, OF_CLIENTS[path], name)]


@pytest.mark.parametrize(
    ("demands_proof", "is_node", "is_refused"), [(False, False, False), (True, True, False), (True, False, True)]
)
def test_nodes_prove_what_they_are_where_the_configuration_asks_for_it(
    demands_proof: bool, is_node: bool, is_refused: bool
) -> None:
    ask = guard(Access(demands_proof_of_nodes=demands_proof))
    caller = CALLER._replace(is_node=is_node)
    ask(caller, "/logcluster.v1.DataService/Produce")
    for path in ("/logcluster.internal.v1.RaftService/Vote", "/logcluster.internal.v2.Later/Unknown"):
        if is_refused:
            with pytest.raises(ClusterAuthorizationFailed, match="CN=billing"):
                ask(caller, path)
        else:
            ask(caller, path)
