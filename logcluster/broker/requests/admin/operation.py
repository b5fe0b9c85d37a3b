"""`AdminOperation`, the complete definition of one admin request, and the parts that it is built from.

No field of an operation has a default. The common choices have names instead (`submit`, `do_not_wait`, ...), so a
definition shows every decision, and a definition that omits one fails when its module is imported.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, fields
from typing import Any, Final, NamedTuple, Protocol

from google.protobuf.descriptor import ServiceDescriptor
from google.protobuf.message import Message

from logcluster.broker.authentication.key_seals import NO_SEALS, KeySeals
from logcluster.broker.balance.balancer import Balancer
from logcluster.broker.controller.driver import ControllerDriver
from logcluster.broker.controller.quorum_changes import ChangeVoter, QuorumChanges
from logcluster.broker.requests.access import Operation
from logcluster.broker.requests.admin.retries import Retry
from logcluster.broker.requests.audit import AuditRecord
from logcluster.config.node import NodeConfig
from logcluster.core.controller import requests
from logcluster.core.controller.balance_requests import DescribeBalance
from logcluster.core.controller.rights_requests import CreateAccessKey
from logcluster.core.metadata.image import MetadataImage
from logcluster.model.balance import BalancePlan, BalanceStatus
from logcluster.model.errors import LogClusterError
from logcluster.model.rights import NewAccessKey
from logcluster.wire.gen.logcluster.v1 import admin_pb2, admin_pb2_grpc, errors_pb2, rights_pb2, rights_pb2_grpc
from logcluster.wire.status import error_detail, error_from_detail

AdminRequest = requests.AdminRequest | ChangeVoter | DescribeBalance | CreateAccessKey
AdminResult = requests.Response | bool | BalancePlan | BalanceStatus | NewAccessKey
"""The controller's response. For `ChangeVoter`, whether the change is complete."""


@dataclass(frozen=True, slots=True)
class Service:
    """A gRPC service of admin calls, with its generated stub class."""

    descriptor: ServiceDescriptor
    stub: Callable[[Any], object]

    def rpc(self, method: str) -> Rpc:
        """The RPC with this name; raises `ValueError` if the `.proto` file does not declare it."""
        if method not in self.descriptor.methods_by_name:
            raise ValueError(f"{self.descriptor.full_name} has no RPC {method}")
        return Rpc(self, method)


class Rpc(NamedTuple):
    """One method of a service."""

    service: Service
    method: str

    @property
    def path(self) -> str:
        """The gRPC path, such as `/logcluster.v1.AdminService/CreateTopics`."""
        return f"/{self.service.descriptor.full_name}/{self.method}"


ADMIN_SERVICE: Final = Service(admin_pb2.DESCRIPTOR.services_by_name["AdminService"], admin_pb2_grpc.AdminServiceStub)
RIGHTS_SERVICE: Final = Service(
    rights_pb2.DESCRIPTOR.services_by_name["RightsService"], rights_pb2_grpc.RightsServiceStub
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Codec[RequestT, ResultT]:
    """Converts a request and its result to and from protobuf. Brokers forward requests, so they need both ways."""

    read_request: Callable[[Any], RequestT]
    write_request: Callable[[RequestT], Message]
    read_result: Callable[[Any], ResultT]
    write_result: Callable[[ResultT], Message]


@dataclass(frozen=True, slots=True)
class Authorization[RequestT]:
    """The permissions that a request needs. If the caller lacks one of them, the whole request is denied."""

    operation: Operation
    resources: Callable[[RequestT], Iterable[str]]
    """The names of the topics or groups on which `operation` is checked."""
    additional: Callable[[RequestT, MetadataImage], Iterable[tuple[Operation, str]]] | None = None
    """Further checks that depend on the contents of the request. They run after those of `operation`."""


class Outcome(NamedTuple):
    """One audit event: the targets in `record` were changed, or were rejected with `error`."""

    record: AuditRecord
    error: LogClusterError | None = None


@dataclass(frozen=True, slots=True)
class Audit[RequestT, ResultT]:
    """How the active controller logs a request."""

    record: Callable[[RequestT], AuditRecord]
    """Describes the request. It is logged unchanged if the request fails as a whole."""
    outcomes: Callable[[AuditRecord, ResultT], Iterable[Outcome]]
    """The events for a request that returned a result: `all_applied`, or a function that uses `split_by_error`."""


class ActiveController(NamedTuple):
    """What an operation can use on the node that is the active controller."""

    driver: ControllerDriver
    quorum: QuorumChanges | None
    time_ms: Callable[[], int]
    """The wall clock."""
    config: NodeConfig | None = None
    """The configuration that the node started with."""
    balancer: Balancer | None = None
    seals: KeySeals = NO_SEALS


@dataclass(frozen=True, kw_only=True)
class AdminOperation[RequestT, ResultT]:
    """An admin request that changes the cluster, and is therefore executed by the active controller."""

    rpc: Rpc
    request_type: type[RequestT]
    codec: Codec[RequestT, ResultT]
    permission: Authorization[RequestT]
    """Checked by the broker that receives the request from the client."""
    audit: Audit[RequestT, ResultT]
    is_dry_run: Callable[[RequestT], bool]
    """A dry run is authorized and executed, but it is not audited, counted towards a quota or waited for."""
    partition_mutations: Callable[[RequestT, MetadataImage], int]
    """The number of partitions created or deleted, which counts towards the caller's quota."""
    execute: Callable[[ActiveController, RequestT], Awaitable[ResultT]]
    is_visible: Callable[[RequestT, ResultT, MetadataImage], bool]
    """Whether a metadata image contains the change. The broker delays its response until its own image does."""
    retry: Retry[RequestT, ResultT]
    """How the broker retries for a Kafka client if the controller fails before it responds."""

    def __post_init__(self) -> None:
        _require_all_fields(self)


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalOperation:
    """An RPC of an admin service that the receiving broker handles itself, such as a description.

    It has a hand-written servicer method, whose handler in `broker.requests` checks `permission`.
    """

    rpc: Rpc
    permission: Operation

    def __post_init__(self) -> None:
        _require_all_fields(self)


def _require_all_fields(operation: AdminOperation[Any, Any] | LocalOperation) -> None:
    for field in fields(operation):
        if getattr(operation, field.name) is None:
            raise TypeError(f"{field.name!r} of an admin operation must not be None")


# Common choices for the fields of an operation.


def on_cluster(operation: Operation) -> Authorization[Any]:
    """`permission`: the caller needs `operation` on the cluster resource."""
    return Authorization(operation, lambda _request: ("",))


def all_applied(record: AuditRecord, _result: object) -> Iterator[Outcome]:
    """`Audit.outcomes`: the request succeeds or fails as a whole, so a result means that every target changed."""
    yield Outcome(record)


def split_by_error(record: AuditRecord, errors: Iterable[tuple[str, LogClusterError | None]]) -> Iterator[Outcome]:
    """For results with an error per target: one event for the changed targets, and one for the rejected targets."""
    rejected: Mapping[str, LogClusterError] = {target: error for target, error in errors if error is not None}
    applied = [target for target in record.targets if target not in rejected]
    if applied or not rejected:
        yield Outcome(record._replace(targets=applied))
    if rejected:
        yield Outcome(record._replace(targets=list(rejected)), next(iter(rejected.values())))


class _HasValidateOnly(Protocol):
    @property
    def validate_only(self) -> bool: ...


def if_validate_only(request: _HasValidateOnly) -> bool:
    """`is_dry_run`: the request's `validate_only` field decides."""
    return request.validate_only


def no_dry_run(_request: object) -> bool:
    """`is_dry_run`: the request has no such mode."""
    return False


def no_partitions(_request: object, _image: MetadataImage) -> int:
    """`partition_mutations`: the request neither creates nor deletes partitions."""
    return 0


async def submit(controller: ActiveController, request: requests.AdminRequest) -> Any:
    """`execute`: pass the request to the controller's state machine, and wait until its records are committed."""
    return await controller.driver.submit(request)


def do_not_wait(_request: object, _result: object, _image: MetadataImage) -> bool:
    """`is_visible`: the broker responds at once, although its own metadata may not contain the change yet."""
    return True


# Helpers for codecs.


class _HasError(Protocol):
    @property
    def error(self) -> errors_pb2.ErrorDetail: ...
    def HasField(self, field_name: Any, /) -> bool: ...  # noqa: N802


def no_result(_message: Message) -> None:
    """`Codec.read_result` for an empty response."""


def read_error(message: _HasError) -> LogClusterError | None:
    """The error of one item of a response, if it has one."""
    return error_from_detail(message.error) if message.HasField("error") else None


def write_error(error: LogClusterError | None) -> errors_pb2.ErrorDetail | None:
    """The `error` field for one item of a response."""
    return None if error is None else error_detail(error)
