"""Admin operations that move partitions between brokers."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from logcluster.broker.requests.access import Operation
from logcluster.broker.requests.admin.operation import (
    ADMIN_SERVICE,
    AdminOperation,
    Audit,
    Codec,
    LocalOperation,
    Outcome,
    if_validate_only,
    no_partitions,
    on_cluster,
    read_error,
    split_by_error,
    submit,
    write_error,
)
from logcluster.broker.requests.admin.retries import RESEND
from logcluster.broker.requests.audit import AuditRecord
from logcluster.core.controller.move_requests import AlterReassignments, Reassignment, ReassignmentResult
from logcluster.core.metadata.image import MetadataImage
from logcluster.model.errors import InvalidRequest
from logcluster.model.ids import TopicId
from logcluster.wire.gen.logcluster.v1 import admin_pb2 as pb
from logcluster.wire.move_messages import read_move, write_move

Results = tuple[ReassignmentResult, ...]

PARTITIONS_PER_MESSAGE_MAX: Final = 10_000
"""A message is converted in one turn of the event loop, and a larger one would delay the controller's heartbeats."""


def _read_request(message: pb.AlterReassignmentsRequest) -> AlterReassignments:
    if len(message.partitions) > PARTITIONS_PER_MESSAGE_MAX:
        raise InvalidRequest(
            f"a request may move at most {PARTITIONS_PER_MESSAGE_MAX} partitions, not {len(message.partitions)}",
            hint="split it into several requests",
        )
    has_throttle = message.HasField("throttle_bytes_per_second")
    return AlterReassignments(
        partitions=tuple(
            Reassignment(item.topic, item.partition, None if item.cancel else tuple(item.target))
            for item in message.partitions
        ),
        throttle_bytes_per_second=message.throttle_bytes_per_second if has_throttle else None,
        throttle_only=message.throttle_only,
        uses_throttle_settings=message.uses_throttle_settings,
        keeps_replication_factor=message.keeps_replication_factor,
        validate_only=message.validate_only,
    )


def _write_request(request: AlterReassignments) -> pb.AlterReassignmentsRequest:
    return pb.AlterReassignmentsRequest(
        partitions=[
            pb.Reassignment(topic=topic, partition=index, target=target, cancel=target is None)
            for topic, index, target in request.partitions
        ],
        throttle_bytes_per_second=request.throttle_bytes_per_second,
        throttle_only=request.throttle_only,
        uses_throttle_settings=request.uses_throttle_settings,
        keeps_replication_factor=request.keeps_replication_factor,
        validate_only=request.validate_only,
    )


def _read_result(message: pb.ReassignmentResult) -> ReassignmentResult:
    error = read_error(message)
    if error is not None:
        return ReassignmentResult(message.topic, message.partition, error)
    move, topic_id = read_move(message.move), TopicId(message.topic_id)
    return ReassignmentResult(
        message.topic, message.partition, None, move, message.is_moving, topic_id, message.partition_epoch
    )


def _write_result(result: ReassignmentResult) -> pb.ReassignmentResult:
    return pb.ReassignmentResult(
        topic=result.topic,
        partition=result.partition,
        error=write_error(result.error),
        move=write_move(result.move),
        is_moving=result.is_moving,
        topic_id=result.topic_id or b"",
        partition_epoch=result.partition_epoch,
    )


def _audit_record(request: AlterReassignments) -> AuditRecord:
    def describe(item: Reassignment) -> str:
        name = f"{item.topic}-{item.partition}"
        if request.throttle_only:
            return name
        return f"{name}:cancel" if item.target is None else f"{name}:{','.join(map(str, item.target))}"

    details = {"throttle_bytes_per_second": request.throttle_bytes_per_second}
    return AuditRecord("alter_reassignments", list(map(describe, request.partitions)), details)


def _outcomes(record: AuditRecord, results: Results) -> Iterator[Outcome]:
    return split_by_error(record, zip(record.targets, (result.error for result in results), strict=True))


def _is_visible(_request: AlterReassignments, results: Results, image: MetadataImage) -> bool:
    def is_known(result: ReassignmentResult) -> bool:
        if result.topic_id is None or result.topic_id in image.deleted_topic_ids:
            return True
        partition = image.partition(result.topic_id, result.partition)
        return partition is not None and partition.partition_epoch >= result.partition_epoch

    # The last partitions are changed last, so an image that lacks the change is usually rejected at once.
    return all(map(is_known, reversed(results)))


ALTER_REASSIGNMENTS: Final = AdminOperation[AlterReassignments, Results](
    rpc=ADMIN_SERVICE.rpc("AlterReassignments"),
    request_type=AlterReassignments,
    codec=Codec(
        read_request=_read_request,
        write_request=_write_request,
        read_result=lambda message: tuple(map(_read_result, message.partitions)),
        write_result=lambda results: pb.AlterReassignmentsResponse(partitions=map(_write_result, results)),
    ),
    permission=on_cluster(Operation.ALTER_CLUSTER),
    audit=Audit(_audit_record, _outcomes),
    is_dry_run=if_validate_only,
    partition_mutations=no_partitions,
    execute=submit,
    is_visible=_is_visible,
    retry=RESEND,
)

LIST_REASSIGNMENTS: Final = LocalOperation(
    rpc=ADMIN_SERVICE.rpc("ListReassignments"), permission=Operation.DESCRIBE_CLUSTER
)
